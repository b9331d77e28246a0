package stream

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
)

// Acquire is the command that adds a contender to a lock. If the contender exists, the result is a Duplicate, and its
// lease is not renewed. See docs/dev/adr/0065-locks-on-the-server.md.
type Acquire struct {
	Subject, ID string
	Lease       string // a new lease id, which has the TTL
	Value       string
	Writer      string // see api.HeaderWriter
	Try         bool

	// See api.LockAcquireRequest.
	Epoch     string
	HolderTTL time.Duration

	Delay time.Duration // how long a holder in a deleted bucket of the same name may still run
}

// Encode returns the command: KindSafeAcquire if safe is set, and otherwise KindLockAcquire.
func (q *Acquire) Encode(safe bool) []byte {
	if safe {
		return q.appendTo([]byte{byte(KindSafeAcquire)})
	}
	return q.appendTo([]byte{byte(KindLockAcquire)})
}

func (q *Acquire) appendTo(b []byte) []byte {
	for _, field := range [...]string{q.Subject, q.ID, q.Lease, q.Value, q.Writer, q.Epoch} {
		b = fields.AppendBytes(b, field)
	}
	return append(binary.AppendVarint(binary.AppendVarint(b, int64(q.HolderTTL)), int64(q.Delay)), flagByte(q.Try))
}

func flagByte(set bool) byte {
	if set {
		return 1
	}
	return 0
}

func decodeAcquire(body []byte) (q Acquire, err error) {
	d := fields.Reader{B: body}
	for _, field := range [...]*string{&q.Subject, &q.ID, &q.Lease, &q.Value, &q.Writer, &q.Epoch} {
		*field = string(d.Bytes())
	}
	q.HolderTTL, q.Delay, q.Try = time.Duration(d.Varint()), time.Duration(d.Varint()), d.Byte() != 0
	if d.Bad || len(d.B) > 0 || q.ID == "" {
		return q, errCommand
	}
	return q, nil
}

func (q *Acquire) ttl() time.Duration {
	ttl, _ := api.ParseLeaseID(q.Lease)
	return ttl
}

func (q *Acquire) bytes() int64 {
	return int64(contenderOverhead + len(q.Subject) + len(q.ID) + len(q.Value) + len(q.Writer))
}

func contenderGrowth(s *Stream, body []byte, _ *api.StreamConfig) int64 {
	q, _ := decodeAcquire(body) // A malformed command fails when it is applied.
	if status, _ := s.locks.Status(q.Subject, q.ID); status.State != api.LockLost {
		return 0
	}
	return leaseOverhead + q.bytes()
}

// withSafeLocks wraps the lock commands of format 14. The first one turns on that format's rules for every later
// command of the bucket, because a put or an expiry also settles a lock.
func withSafeLocks(run applyFunc) applyFunc {
	return func(a *apply, body []byte, r *Result) error {
		if t := &a.s.locks; !t.safe.Load() {
			t.safe.Store(true)
			a.tx.SetAux(auxSafeLocks, binary.AppendUvarint(nil, 0))
		}
		return run(a, body, r)
	}
}

// Lock returns the outcome of an Acquire or a Release that was not refused.
func (r *Result) Lock() (api.LockResponse, error) {
	if r.lock != nil {
		return *r.lock, nil
	}
	var outcome api.LockResponse
	err := json.Unmarshal([]byte(r.Value), &outcome)
	return outcome, err
}

func (a *apply) reportLock(r *Result, status api.LockStatus) {
	r.lock = &api.LockResponse{LockStatus: status, Epoch: a.epoch().ID}
}

var errTooManyWaiters = api.ErrLockLimit.With(fmt.Sprintf("a lock has at most %d waiters", api.LockWaitersMax))

func (a *apply) acquire(q Acquire, r *Result) error {
	r.Err = a.beginLeaseCommand()
	if r.Err != nil {
		return nil
	}
	t := &a.s.locks
	_, c := t.find(q.Subject, q.ID)
	if c == nil && t.isFinal(q.Subject, q.ID) {
		a.reportLock(r, api.LockStatus{State: api.LockLost, Reason: api.LockReasonFinal, Hint: "this id had its final release; use a new one"})
		return nil
	}
	r.Duplicate = c != nil
	if !r.Duplicate {
		if err := a.addContender(&q, r); err != nil || r.Err != nil {
			return err
		}
	} else if !c.repeated {
		c.repeated = true
		c.save(a.tx)
	}
	if err := a.settleLocks(r); err != nil {
		return err
	}
	status, _ := t.Status(q.Subject, q.ID)
	if q.Try && !r.Duplicate && status.State == api.LockWaiting {
		status.State, status.Lease = api.LockBusy, ""
		l, c := t.find(q.Subject, q.ID)
		if err := a.dismiss(l, c, nil, r); err != nil {
			return err
		}
	}
	a.reportLock(r, status)
	return nil
}

// addContender queues a contender, unless the bucket would refuse its value.
func (a *apply) addContender(q *Acquire, r *Result) error {
	if a.overdue() {
		if _, err := a.expireNewest(q.Subject, r); err != nil {
			return err
		}
	}
	t := &a.s.locks
	if t.removable(a.stamp, &a.set.Config, a.tx) {
		if err := a.removeReleased(acquireRemovals); err != nil {
			return err
		}
	}
	if _, err := a.holderValue(q, r); err != nil || r.Err != nil {
		return err
	}
	l := t.byKey[q.Subject]
	if l == nil {
		l = newLock(q.Subject)
		a.readFallbackQueue(l)
	}
	switch {
	case q.Writer == "" && a.set.audits():
		r.Err = errNoWriter
	case l.waiting() >= api.LockWaitersMax && !q.Try:
		r.Err = errTooManyWaiters
	default:
		r.Err = a.grantLease(q.Lease)
	}
	if r.Err == nil {
		a.leaseTable().bind(q.Lease, q.Subject, q.ID)
		t.join(a.tx, l, &contender{Acquire: *q, notBefore: a.earlierHolderStops(q)})
		t.touch(q.Subject)
	}
	return nil
}

// holderValue returns the message that makes a contender the holder, or sets r.Err if the bucket refuses it.
func (a *apply) holderValue(q *Acquire, r *Result) (*publish, error) {
	cfg := &a.set.Config
	if obstacle := cfg.LockObstacle(); obstacle != "" {
		r.Err = api.ErrLockUnsupported.With(obstacle)
		return nil, nil
	}
	if cfg.Restoring() || a.lineage.Retired != 0 {
		r.Err = api.ErrUnavailable
		return nil, nil
	}
	block := header.AppendLine([]byte(header.Line), api.HeaderLease, q.Lease)
	if cfg.MaxAge > 0 || a.set.keepsTTL {
		block = header.AppendLine(block, header.TTL, "never")
	}
	p := &publish{parsed: new(header.Parsed), published: true}
	p.subject, p.header, p.data = []byte(q.Subject), a.closeHeader(block, q.Writer), []byte(q.Value)
	a.prepare(p)
	r.Err = a.checkMessage(p)
	if r.Err != nil {
		return nil, nil
	}
	p.prior, _ = a.tx.Subject(p.name)
	return p, a.checkRoom(p, r)
}

// closeHeader ends the header block of a message that the state machine writes. In an audited bucket it adds the writer,
// which is the server if writer is empty.
func (a *apply) closeHeader(lines []byte, writer string) []byte {
	lines = append(lines, "\r\n"...)
	if a.set.audits() {
		return WithWriter(lines, cmp.Or(writer, api.Writer{Via: api.ViaServer}.Encode()))
	}
	return lines
}
