package leaf

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Every server of a leaf cluster has its own connection to the hub, and each could store a message or answer an API
// request. If the hub spread one client's writes over several connections, the writes could be reordered. The leaf
// servers therefore elect one connection per account and hub, called the entry. Only the entry announces the subjects
// that the cluster serves. See docs/dev/adr/0027-order-across-leaf-connections.md.
//
// The election's state is a set of subscriptions in the system account. The cluster already replicates those, and
// removes them when their server becomes unreachable:
//
//	$NRG.LEAF.ENTRY.<key>.candidate.<id>     the connection is up and its server has a quorum
//	$NRG.LEAF.ENTRY.<key>.claim.<time>-<id>  the connection is the entry, or is draining
//
// If there is no claim, the candidate with the lowest ID makes one. If there are several claims, all but the oldest are
// withdrawn. A server without a quorum becomes a candidate only after minorityDelay.

const (
	electionTick = 500 * time.Millisecond

	// vacancyDelay is how long the election waits after the elected connection's claim has disappeared, for example in
	// a crash. It lets that connection's last writes reach their stream leaders before a successor starts.
	vacancyDelay = 100 * time.Millisecond

	// minorityDelay is how long a server without a quorum waits before it offers to carry the hub's writes into this
	// cluster (the entry role). The delay lets a server on the majority side claim the role first, and the hub prefers
	// the earlier claim. If there is no majority, the delayed claim still gives the hub access to the streams that need
	// no quorum.
	minorityDelay = 10 * time.Second

	// entryLease is how long a connection may carry the hub's writes into the cluster without renewing that role. The
	// lease expires before peers would drop a silent server and elect a successor. A process that was paused for longer
	// than the lease must discard its buffered input, because a successor may already be writing.
	entryLease = 4 * time.Second
)

// entryElection runs the election for one connection.
type entryElection struct {
	conn    *conn
	queue   string // the queue group in which the entry announces the cluster's subjects
	prefix  string
	id      string
	started time.Time
	changed chan struct{}

	// leaseEnd is when this connection's lease on the entry role (carrying the hub's writes into the cluster) expires,
	// measured from the started field. It is zero while this connection does not have the role.
	leaseEnd atomic.Int64

	// Owned by the election goroutine.
	candidacy  *broker.Sub
	claim      *broker.Sub
	claimID    string
	quorumLost time.Time // zero while the server has a quorum

	mu         sync.Mutex
	candidates map[string]bool
	claims     map[string]bool
	vacated    time.Time // when a claim last disappeared
}

func newEntryElection(c *conn) *entryElection {
	o := c.svc.options()
	// Servers with and without JetStream hold separate elections. A server without JetStream cannot announce JetStream
	// subjects to the hub, so it must not win against a server that can.
	key := subjectToken(c.client.Account().Name(), c.beyond.Cluster, c.remoteAccount, strconv.FormatBool(o.JetStream))
	return &entryElection{
		conn: c, queue: broker.ClusterQueuePrefix + o.Cluster,
		prefix:  internalPrefix + "ENTRY." + key + ".",
		id:      fmt.Sprintf("%s-%d", o.ServerID, c.id),
		started: time.Now(), changed: make(chan struct{}, 1),
		candidates: make(map[string]bool), claims: make(map[string]bool),
	}
}

// start enters this connection in the election for carrying the hub's writes, until the connection closes. The first
// round runs synchronously, so that a sole candidate has already won when it sends its initial subscriptions to the
// hub, and can include the cluster's JetStream subjects.
func (e *entryElection) start() {
	c := e.conn
	stopObserving := e.system().Observe(e.observe)
	timer := time.NewTimer(e.step())
	c.svc.running.Go(func() {
		defer stopObserving()
		defer timer.Stop()
		for {
			select {
			case <-c.ctx.Done():
				e.setCandidate(false)
				e.resign()
				return
			case <-e.changed:
			case <-timer.C:
			}
			timer.Reset(e.step())
		}
	})
}

func (e *entryElection) system() *broker.Account { return e.conn.svc.options().Broker.System() }

// observe updates the election's candidates and claims, each of which is a subscription in the system account. The
// broker calls it under a lock.
func (e *entryElection) observe(i broker.Interest, on bool) {
	rest, ok := strings.CutPrefix(i.Subject, e.prefix)
	if !ok {
		return
	}
	kind, id, _ := strings.Cut(rest, ".")
	e.mu.Lock()
	switch {
	case kind == "candidate" && on:
		e.candidates[id] = true
	case kind == "candidate":
		delete(e.candidates, id)
	case kind == "claim" && on:
		e.claims[id] = true
	case kind == "claim":
		delete(e.claims, id)
		e.vacated = time.Now()
	}
	e.mu.Unlock()
	loop.Wake(e.changed)
}

// step runs one round of the election for the entry role (carrying the hub's writes into this cluster). It claims,
// renews or resigns the role for this connection, and returns the time until the next round.
func (e *entryElection) step() time.Duration {
	if e.claim != nil && !e.active() {
		return electionTick // The lease has expired and the connection is closing.
	}
	switch quorum := e.conn.svc.options().HasQuorum(); {
	case quorum:
		e.quorumLost = time.Time{}
	case e.quorumLost.IsZero():
		e.quorumLost = time.Now()
		e.resign()
	}
	e.setCandidate(e.quorumLost.IsZero() || time.Since(e.quorumLost) >= minorityDelay)

	e.mu.Lock()
	firstCandidate, oldestClaim := lowest(e.candidates), lowest(e.claims)
	wait := vacancyDelay - time.Since(e.vacated)
	e.mu.Unlock()
	switch {
	case e.claim != nil && oldestClaim != e.claimID:
		e.resign()
	case e.claim != nil:
		e.renewLease()
	case oldestClaim != "" || firstCandidate != e.id:
	case wait > 0:
		return wait
	default:
		// The claim with the lowest ID wins. All servers compare the same IDs, so clock skew can change which claim
		// wins but cannot produce two winners.
		e.claimID = fmt.Sprintf("%016x-%s", time.Now().UnixNano(), e.id)
		e.claim = e.subscribe("claim." + e.claimID)
		e.renewLease()
		e.conn.setEntry(true)
	}
	return electionTick
}

func (e *entryElection) subscribe(suffix string) *broker.Sub {
	return e.system().SubscribeWide(e.prefix+suffix, "", func(*broker.Msg) {})
}

func (e *entryElection) setCandidate(on bool) {
	switch {
	case on && e.candidacy == nil:
		e.candidacy = e.subscribe("candidate." + e.id)
	case !on && e.candidacy != nil:
		e.candidacy.Close()
		e.candidacy = nil
	}
}

func (e *entryElection) renewLease() { e.leaseEnd.Store(int64(time.Since(e.started) + entryLease)) }

// resign makes this connection stop accepting the hub's writes immediately. It withdraws the connection's claim to the
// entry role only after the accepted writes have reached their stream leaders, so that a successor's writes cannot
// overtake them.
func (e *entryElection) resign() {
	if e.claim == nil {
		return
	}
	e.leaseEnd.Store(0)
	e.conn.setEntry(false)
	e.conn.svc.closeAfterDrain(e.claim)
	e.claim = nil
}

// active reports whether this connection holds the entry role, which means that it carries the hub's writes into this
// cluster. If the lease on that role has expired, the method also closes the connection.
func (e *entryElection) active() bool {
	end := time.Duration(e.leaseEnd.Load())
	if end != 0 && time.Since(e.started) >= end {
		e.conn.close("Server Stalled")
		return false
	}
	return end != 0
}

// lowest returns the lowest member of a set, or "" if it is empty.
func lowest(set map[string]bool) (first string) {
	for id := range set { // order: the minimum does not depend on it
		if first == "" || id < first {
			first = id
		}
	}
	return first
}
