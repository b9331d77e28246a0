package api

import (
	"cmp"
	"fmt"
	"time"
)

// LockSubject follows Prefix in the subjects of the lock requests:
//
//	ACQUIRE.<bucket>.<key>    LockAcquireRequest  LockResponse
//	WAIT.<bucket>.<key>       LockWaitRequest     LockResponse
//	RELEASE.<bucket>.<key>    LockReleaseRequest  LockResponse
//	RENEW.<bucket>            LockRenewRequest    LockRenewResponse
//	LIST.<bucket>.<filter>    LockListRequest     LockListResponse
//
// Every request can be repeated.
const LockSubject = "CLEAT.LOCK."

// Limits and defaults of locks.
const (
	LockTTLDefault    = 10 * time.Second
	LockWaitMax       = time.Hour // a longer wait is shortened
	LockWaitersMax    = 20_000    // of one lock
	LockRenewalsMax   = 1024      // in one request
	LockIDBytesMax    = 64
	LockValueBytesMax = 4096

	// A bucket remembers the id of a final release for LockDelayMax, unless LockFinalIDsMax newer ones displace it.
	LockDelayMax    = 15 * time.Minute
	LockFinalIDsMax = 65_536
)

// Errors about locks. nats-server does not use these codes.
var (
	ErrLockInvalid = define(20080, 400, "invalid lock request: {reason}")
	ErrLockLimit   = define(20081, 429, "lock limit reached: {limit}")

	// ErrLockUnsupported tells a client to take the lock with ordinary writes instead.
	ErrLockUnsupported = define(20082, 412, "the server cannot keep this lock: {reason}")

	// ErrLockToken refuses a forced release, including the repetition of one that has succeeded.
	ErrLockToken = define(20083, 409, "the server has no holder of this lock with token {token}")
)

// The states of a contender.
const (
	LockHeld     = "held"
	LockWaiting  = "waiting"
	LockLost     = "lost"     // it expired, released, was deposed, or is unknown
	LockBusy     = "busy"     // an acquire with Try found the lock taken, and did not join the queue
	LockReleased = "released" // the reply to every release
)

// The reasons for which a contender does not hold a lock.
const (
	LockReasonHeld     = "held"     // another contender holds it
	LockReasonOccupied = "occupied" // the key has a value that is not a lock
	LockReasonDeposed  = "deposed"  // the lock was taken from its holder, which may still run
	LockReasonFinal    = "final"    // its id was retired by a final release

	// With these reasons the lock is probably free, and the server is waiting to be sure.
	LockReasonAbandoned = "abandoned" // a holder that uses ordinary writes seems dead
	LockReasonTurn      = "turn"      // a waiter that uses ordinary writes is first, unless it is dead
	LockReasonEpoch     = "epoch"     // a holder from before the bucket's current epoch may still run
)

// LockHintOccupied explains LockReasonOccupied to a user.
const LockHintOccupied = "the key holds data, which a lock never replaces; lock another key, or delete this one"

// LockAcquireRequest takes a lock or joins its queue. Repeating it keeps the contender's place, TTL and value, and renews
// its lease.
type LockAcquireRequest struct {
	ID    string        `json:"id"`              // chosen by the contender, and unique among those of the key
	TTL   time.Duration `json:"ttl,omitempty"`   // whole seconds; 0 means LockTTLDefault
	Value string        `json:"value,omitempty"` // stored in the key while the contender holds the lock
	Data  []byte        `json:"data,omitempty"`  // instead of Value, if that is not UTF-8
	Try   bool          `json:"try,omitempty"`   // do not join the queue

	// Wait is how long the server may delay the reply while the contender is waiting. The lease is not renewed meanwhile.
	Wait time.Duration `json:"wait,omitempty"`

	// Epoch and HolderTTL repeat the contender's previous reply. If the bucket has another epoch now, the contender does
	// not get the lock before a holder of the old epoch has stopped.
	Epoch     string        `json:"epoch,omitempty"`
	HolderTTL time.Duration `json:"holder_ttl,omitempty"`
}

// LockWaitRequest is answered when a contender's state changes, when its reason becomes LockReasonOccupied, and at the
// latest after Wait. It renews nothing, and an unchanged state in its reply may be stale. It fails with ErrUnavailable
// when the bucket's leader changes.
type LockWaitRequest struct {
	ID    string        `json:"id"`
	Token uint64        `json:"token,omitempty"` // the state that the contender knows: 0 while it waits
	Lease string        `json:"lease,omitempty"` // from the acquire; it saves the leader a round trip
	Wait  time.Duration `json:"wait,omitempty"`
}

// LockReleaseRequest gives up a lock or a place in its queue.
type LockReleaseRequest struct {
	ID string `json:"id"`

	// Token limits the release to one hold, so that a delayed copy cannot end a later hold with the same ID.
	Token uint64 `json:"token,omitempty"`

	// Final retires the ID, so that a delayed acquire cannot take the lock again. It is needed only if an acquire was not
	// answered. The reply confirms it with LockReasonFinal.
	Final bool `json:"final,omitempty"`

	// Force releases the holder that has Token, without its ID and without waiting for it to stop.
	Force bool `json:"force,omitempty"`

	// Abandon is for a gateway whose caller has hung up: the lease in the reply that it could not deliver. A held lock is then
	// kept if the acquire was repeated, because the caller may have received the token in another reply.
	Abandon string `json:"abandon,omitempty"`
}

// LockStatus is the state of one contender.
type LockStatus struct {
	State     string        `json:"state"`
	Token     uint64        `json:"token,omitempty"`      // while it holds the lock
	Lease     string        `json:"lease,omitempty"`      // while it holds or waits
	Reason    string        `json:"reason,omitempty"`     // why it does not hold the lock, if that is known
	Hint      string        `json:"hint,omitempty"`       // what a user must do, if waiting will not help
	HolderTTL time.Duration `json:"holder_ttl,omitempty"` // of the holder that it waits for
}

// LockResponse answers a request about one contender.
type LockResponse struct {
	Header
	LockStatus
	Epoch string `json:"epoch"` // the bucket's History.ID; a recreated bucket has another
}

// LockContender identifies a contender within a bucket.
type LockContender struct {
	Key string `json:"key"`
	ID  string `json:"id"`
}

// LockRenewRequest renews the leases of holders and waiters.
type LockRenewRequest struct {
	Locks []LockContender `json:"locks"`
}

// LockRenewResponse has the states in the order of the request. A contender whose key the user may not write is lost.
type LockRenewResponse struct {
	Header
	Locks []LockStatus `json:"locks"`
	Epoch string       `json:"epoch"`
}

// LockListRequest is the optional body of a listing.
type LockListRequest struct {
	After string `json:"after,omitempty"` // the Next of the previous page
}

// LockInfo describes a lock that has a holder or waiters on the server. It omits contenders that use ordinary writes.
// Token and Value also describe a deposed holder, for as long as it blocks the lock.
type LockInfo struct {
	Key     string   `json:"key"`
	Reason  string   `json:"reason"` // why the lock is not free
	Token   uint64   `json:"token,omitempty"`
	Lease   string   `json:"lease,omitempty"`
	Value   string   `json:"value,omitempty"`
	Waiting int      `json:"waiting"`
	Waiters []string `json:"waiters"` // the first waiters in order, each as the start of its value
}

// LockListResponse is one page of locks, in the order of their keys.
type LockListResponse struct {
	Header
	Locks []LockInfo `json:"locks"`
	Next  string     `json:"next,omitempty"`
	Epoch string     `json:"epoch"`
}

// LockCounts describes the locks that the server keeps in one bucket.
type LockCounts struct {
	Held, Waiters int
	Expired       uint64 // holders that ended without a release
}

func lockProblem(id string, wait time.Duration) string {
	switch {
	case id == "" || len(id) > LockIDBytesMax:
		return fmt.Sprintf("id must be a unique string of 1 to %d bytes", LockIDBytesMax)
	case wait < 0:
		return "wait must not be negative"
	}
	return ""
}

// Problem returns why the request is invalid, or "".
func (q *LockAcquireRequest) Problem() string {
	switch {
	case !ValidLeaseTTL(cmp.Or(q.TTL, LockTTLDefault)):
		return "ttl must be whole seconds from 1s to 8760h, given in nanoseconds"
	case q.Value != "" && len(q.Data) > 0:
		return "value and data exclude each other"
	case q.HolderTTL < 0 || q.HolderTTL > LeaseTTLMax || !historyWord.MatchString(q.Epoch):
		return "epoch and holder_ttl must be those of an earlier reply"
	}
	return lockProblem(q.ID, q.Wait)
}

// Problem returns why the request is invalid, or "".
func (q *LockWaitRequest) Problem() string { return lockProblem(q.ID, q.Wait) }

// Problem returns why the request is invalid, or "".
func (q *LockReleaseRequest) Problem() string {
	if q.Force {
		if q.Token == 0 || q.ID != "" || q.Final || q.Abandon != "" {
			return "force needs the holder's token, and excludes the other fields"
		}
		return ""
	}
	if q.Abandon != "" {
		if _, ok := ParseLeaseID(q.Abandon); !ok {
			return "abandon must be a lease id"
		}
	}
	return lockProblem(q.ID, 0)
}

// LockObstacle returns why the server cannot keep locks in a stream, or "".
func (c *StreamConfig) LockObstacle() string {
	switch {
	case c.LeaseObstacle() != "":
		return c.LeaseObstacle()
	case c.SubjectTransform != nil && c.SubjectTransform.Destination != "":
		return "the bucket has a subject transform"
	// With history, a value that is exempt from the TTL would reappear when its delete marker expires.
	case c.MaxAge > 0 && (!c.AllowMsgTTL || c.MaxMsgsPerSubject != 1):
		return "the bucket's TTL could expire the key; use a bucket without a TTL"
	}
	return ""
}
