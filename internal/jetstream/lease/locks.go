package lease

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

func (k *Keeper) subjectOf(key string) string {
	bucket, _ := kv.BucketName(k.stream.Name())
	return kv.Subject(bucket, key)
}

// RenewLocks renews the leases of contenders, and reports their states. The reply is nil if this server does not lead.
func (k *Keeper) RenewLocks(contenders []api.LockContender, done func(*api.LockRenewResponse)) {
	m, term := k.stream.Machine(), k.stream.Term()
	if m == nil || term == 0 {
		done(nil)
		return
	}
	status := func(i int) api.LockStatus {
		s, _ := m.Locks().Status(k.subjectOf(contenders[i].Key), contenders[i].ID)
		return s
	}
	batch := make([]Renewal, len(contenders))
	for i := range batch {
		batch[i].ID = status(i).Lease
	}
	k.renew(m, term, batch, func(err error) {
		if err != nil {
			done(nil)
			return
		}
		// The states are read again, because a holder that was deposed before the confirmation must not continue. A
		// contender that has appeared since the first read has a lease that is younger than this request.
		reply := &api.LockRenewResponse{Locks: make([]api.LockStatus, len(batch)), Epoch: m.History().ID}
		for i, r := range batch {
			reply.Locks[i] = status(i)
			if r.Err != nil { // Its expiry has been proposed.
				reply.Locks[i] = api.LockStatus{State: api.LockLost}
			}
		}
		done(reply)
	})
}

// AwaitLock reports a contender's state once it differs from the one in q, or after q.Wait. The reply is nil if this server
// does not lead, or stops leading.
//
// A grant is reported without confirming the leadership: it is committed, and the contender counts its TTL from an earlier
// acquire or renewal.
func (k *Keeper) AwaitLock(key string, q api.LockWaitRequest, done func(*api.LockResponse)) {
	reign, m, term, subj := k.Reign(), k.stream.Machine(), k.stream.Term(), k.subjectOf(key)
	if m == nil || term == 0 {
		done(nil)
		return
	}
	report := func(err error) {
		if status, _ := m.Locks().Status(subj, q.ID); err == nil && k.stream.Term() == term {
			done(&api.LockResponse{LockStatus: status, Epoch: m.History().ID})
		} else {
			done(nil)
		}
	}
	await := func(err error) {
		status, changed := m.Locks().Status(subj, q.ID)
		if err != nil || status.State == api.LockLost || status.Token != q.Token || q.Wait == 0 {
			report(err)
			return
		}
		ctx, end := k.polls.begin(reign, status.Lease, q.Wait)
		go func() {
			defer end()
			select {
			case <-changed:
			case <-ctx.Done():
			}
			report(reign.Err())
		}()
	}
	// A deposed leader may not know the contender, or may know an earlier one with the same id.
	if status, _ := m.Locks().Status(subj, q.ID); q.Lease != "" && q.Lease == status.Lease && status.Token >= q.Token {
		await(nil)
	} else {
		k.confirm(term, await)
	}
}

// Reign returns a context that ends when the bucket's leader changes or the keeper stops.
func (k *Keeper) Reign() context.Context {
	p := &k.polls
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.reign == nil {
		p.reign, p.endReign = context.WithCancel(context.Background())
	}
	if p.stopped {
		p.endReign()
	}
	return p.reign
}

// pollsMax bounds the delayed replies for one contender. A further request causes the oldest to be answered.
const pollsMax = 4

// polls tracks the requests whose replies AwaitLock delays.
type polls struct {
	mu       sync.Mutex
	reign    context.Context // nil until it is needed
	endReign context.CancelFunc
	stopped  bool
	byLease  map[string][]*context.CancelFunc
}

// begin registers a request. It must be answered when ctx is done, and then call end.
func (p *polls) begin(reign context.Context, lease string, wait time.Duration) (ctx context.Context, end func()) {
	ctx, cancel := context.WithTimeout(reign, wait)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byLease == nil {
		p.byLease = make(map[string][]*context.CancelFunc)
	}
	if others := p.byLease[lease]; len(others) >= pollsMax {
		(*others[len(others)-pollsMax])()
	}
	p.byLease[lease] = append(p.byLease[lease], &cancel)
	return ctx, func() {
		cancel()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.byLease[lease] = slices.DeleteFunc(p.byLease[lease], func(c *context.CancelFunc) bool { return c == &cancel })
		if len(p.byLease[lease]) == 0 {
			delete(p.byLease, lease)
		}
	}
}

// interrupt ends the current reign, and with stop all later ones.
func (p *polls) interrupt(stop bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.reign != nil {
		p.endReign()
	}
	p.reign, p.stopped = nil, p.stopped || stop
}
