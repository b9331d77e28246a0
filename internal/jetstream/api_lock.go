package jetstream

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// lockPageBytes is the size of keys and values at which a page of locks ends. Escaped, it stays below the default
// max_payload.
const lockPageBytes = 128 << 10

// lockRoutes returns the routes of api.LockSubject. The client's server proposes acquires and releases, so they stay in
// order with each other and with the connection's writes. Renewals and waits go to the leader.
func lockRoutes() []route {
	return []route{
		{subject: api.LockSubject + "ACQUIRE.*.>", kind: "lock_response", handle: lockHandler(lockCall.acquire), looksUp: true},
		{subject: api.LockSubject + "RELEASE.*.>", kind: "lock_response", handle: lockHandler(lockCall.release), looksUp: true},
		{subject: api.LockSubject + "WAIT.*.>", kind: "lock_response", handle: lockHandler(lockCall.wait), looksUp: true, reads: true},
		{subject: api.LockSubject + "RENEW.*", kind: "lock_renew_response", handle: lockHandler(lockCall.renew), looksUp: true, reads: true},
		{subject: api.LockSubject + "LIST.*.>", kind: "lock_list_response", handle: lockHandler(lockCall.list), looksUp: true, reads: true},
	}
}

// lockCall is a request about the locks of a bucket.
type lockCall struct {
	leaseCall
	bucket, key string // key is the filter of a listing, and empty for a renewal
}

func lockHandler(handle func(lockCall)) func(*call) {
	return func(c *call) {
		if !kv.ValidBucket(c.tokens[3]) {
			c.refuse(api.ErrLockInvalid.With("the bucket name is invalid"))
			return
		}
		c.findBucket(func(cs *cluster.Stream) {
			handle(lockCall{leaseCall{c, cs}, c.tokens[3], strings.Join(c.tokens[4:], ".")})
		})
	}
}

func (c lockCall) keySubject() string { return kv.Subject(c.bucket, c.key) }

// writable returns the test for the subjects that the sender may write. A forwarded request has passed it already.
func (c lockCall) writable() func(string) bool {
	if c.via == nil {
		if scope := c.scope(); scope != "" {
			return scope.Matcher()
		}
	}
	return func(string) bool { return true }
}

// accepts decodes and validates a request about one contender. If it returns false, it has sent the refusal.
func (c lockCall) accepts(req interface{ Problem() string }) bool {
	if !api.EmptyRequest(c.body) && !c.decode(req) {
		return false
	}
	switch problem := req.Problem(); {
	case !kv.ValidKey(c.key) || len(c.keySubject()) > api.SubjectBytesMax:
		c.refuse(api.ErrLockInvalid.With("the key is invalid"))
	case strings.Contains(c.key+".", "._cleat."):
		c.refuse(api.ErrLockInvalid.With("the token _cleat is reserved"))
	case problem != "":
		c.refuse(api.ErrLockInvalid.With(problem))
	case !c.writable()(c.keySubject()):
		c.refuse(api.ErrKeysDenied.With(fmt.Sprintf("the user may not write the key %s in bucket %s", c.key, c.bucket)))
	default:
		return true
	}
	return false
}

func (c lockCall) writer() string { return c.svc.writerFor(c.cs, c.cs.Config(), c.by.Client) }

func (c lockCall) report(reply api.LockResponse) {
	reply.Header = c.header()
	c.respond(&reply)
}

// commit proposes a lock command, and passes its outcome to done unless it is refused.
func (c lockCall) commit(command []byte, done func(outcome api.LockResponse, repeated bool)) {
	c.propose(c.cs, command, func(r *stream.Result) {
		if len(r.Republish) > 0 {
			c.svc.acks.Republish(c.account.broker, r.Republish)
		}
		if outcome, err := r.Lock(); err == nil { // Otherwise the outcome is unknown, and the client times out.
			done(outcome, r.Duplicate)
		}
	})
}

func (c lockCall) acquire() {
	var req api.LockAcquireRequest
	if !c.accepts(&req) {
		return
	}
	q := stream.Acquire{
		Subject: c.keySubject(), ID: req.ID, Lease: c.newLeaseID(cmp.Or(req.TTL, api.LockTTLDefault)),
		Value: req.Value + string(req.Data), Writer: c.writer(), Try: req.Try, Epoch: req.Epoch, HolderTTL: req.HolderTTL,
		Delay: c.svc.orphans.delay(c.cs.Account(), c.keySubject()),
	}
	if len(q.Value) > api.LockValueBytesMax {
		c.refuse(api.ErrLockUnsupported.With(fmt.Sprintf("its value is larger than %d bytes", api.LockValueBytesMax)))
		return
	}
	confirmed := func(known api.LockResponse) {
		if known.State != api.LockWaiting || req.Wait == 0 {
			c.report(known)
			return
		}
		c.await(api.LockWaitRequest{ID: req.ID, Lease: known.Lease, Wait: req.Wait}, func() { c.report(known) })
	}
	c.commit(q.Encode(true), func(outcome api.LockResponse, repeated bool) {
		if !repeated {
			confirmed(outcome)
			return
		}
		c.later(func() {
			c.renewAll([]api.LockContender{{Key: c.key, ID: req.ID}}, func(r *api.LockRenewResponse) {
				confirmed(api.LockResponse{LockStatus: r.Locks[0], Epoch: r.Epoch})
			})
		})
	})
}

func (c lockCall) release() {
	var req api.LockReleaseRequest
	switch {
	case !c.accepts(&req):
	case req.Force:
		c.forceRelease(req.Token)
	default:
		q := stream.Release{Subject: c.keySubject(), ID: req.ID, Writer: c.writer(), Abandon: req.Abandon, Token: req.Token, Final: req.Final}
		c.commit(q.Encode(true), func(outcome api.LockResponse, _ bool) { c.report(outcome) })
	}
}

func (c lockCall) forceRelease(token uint64) {
	var user string
	if c.by.Client != nil {
		user = c.by.User()
	}
	q := stream.Release{Subject: c.keySubject(), Writer: c.writer(), Token: token, Force: true, Scope: c.scope()}
	c.commit(q.Encode(true), func(outcome api.LockResponse, _ bool) {
		c.svc.log.Warn("Lock released by force", "account", c.cs.Account(), "bucket", c.bucket, "key", c.key, "token", token, "user", user)
		c.report(outcome)
	})
}

func (c lockCall) wait() {
	var req api.LockWaitRequest
	if c.accepts(&req) {
		c.await(req, c.noLeader)
	}
}

// await replies with the contender's next state. It calls interrupted instead if the leader changes or cannot be reached.
func (c lockCall) await(req api.LockWaitRequest, interrupted func()) {
	h := c.svc.of(c.cs)
	if h == nil {
		interrupted()
		return
	}
	var once sync.Once
	stop := func() bool { return false }
	if c.via == nil { // The old leader may never answer.
		stop = context.AfterFunc(h.leases.Reign(), func() { once.Do(c.contained(interrupted)) })
	}
	req.Wait = min(req.Wait, api.LockWaitMax)
	serve := func(k *lease.Keeper, done func(*api.LockResponse)) { k.AwaitLock(c.key, req, done) }
	askKeeper(c, "WAIT."+c.bucket+"."+c.key, &req, req.Wait, serve, func(reply *api.LockResponse) {
		stop()
		if reply == nil {
			once.Do(interrupted)
		} else {
			once.Do(func() { c.report(*reply) })
		}
	})
}

func (c lockCall) renew() {
	var req api.LockRenewRequest
	if !c.decodeRequired(&req) {
		return
	}
	if len(req.Locks) == 0 || len(req.Locks) > api.LockRenewalsMax {
		c.refuse(api.ErrLockInvalid.With(fmt.Sprintf("locks must have 1 to %d entries", api.LockRenewalsMax)))
		return
	}
	writable := c.writable()
	for i, l := range req.Locks {
		if !kv.ValidKey(l.Key) || !writable(kv.Subject(c.bucket, l.Key)) {
			req.Locks[i] = api.LockContender{}
		}
	}
	c.renewAll(req.Locks, func(reply *api.LockRenewResponse) {
		reply.Header = c.header()
		c.respond(reply)
	})
}

// renewAll calls done after a confirmed renewal, and otherwise refuses the request.
func (c lockCall) renewAll(contenders []api.LockContender, done func(*api.LockRenewResponse)) {
	serve := func(k *lease.Keeper, done func(*api.LockRenewResponse)) { k.RenewLocks(contenders, done) }
	askKeeper(c, "RENEW."+c.bucket, &api.LockRenewRequest{Locks: contenders}, 0, serve, func(reply *api.LockRenewResponse) {
		if reply == nil || len(reply.Locks) != len(contenders) {
			c.noLeader()
		} else {
			done(reply)
		}
	})
}

// noLeader refuses a request that the leader has not answered.
func (c lockCall) noLeader() {
	if c.cs.Gone() {
		c.refuse(api.ErrStreamNotFound)
	} else {
		c.refuse(cmp.Or(c.cs.RefusalIfLost(), api.ErrUnavailable))
	}
}

// askKeeper calls serve if this server leads the bucket, and otherwise sends the equivalent request to the leader, which
// may delay its reply by hold. done receives nil if there is no reply.
func askKeeper[R any](c lockCall, subj string, request any, hold time.Duration, serve func(*lease.Keeper, func(*R)), done func(*R)) {
	finish := func(reply *R) {
		defer c.contain()
		done(reply)
	}
	if c.via != nil {
		c.atKeeper(func(k *lease.Keeper) { serve(k, finish) })
		return
	}
	failed := func() { finish(nil) }
	here := func() {
		if h := c.svc.of(c.cs); h != nil && leadsHere(c.cs) {
			serve(h.leases, finish)
		} else {
			failed()
		}
	}
	if c.svc.remote == nil || leadsHere(c.cs) {
		here()
		return
	}
	body, _ := json.Marshal(request) // It holds only strings and numbers.
	lastAttempt := time.Now().Add(forward.LeaderTimeout + forward.ReadRetryAfter)
	c.svc.remote.Do(&forward.Request{
		Route: c.cs.Route(), Account: c.cs.Account(), Subject: apiPrefix + api.LockSubject + subj, Body: body,
		Reads: true, Until: lastAttempt.Add(hold),
		Here: func() bool { return leadsHere(c.cs) || time.Now().After(lastAttempt) }, Run: here, Gone: failed, Failed: failed,
		Answered: func(o forward.Outcome) {
			if reply := new(R); !o.Refused && json.Unmarshal(o.Body, reply) == nil {
				finish(reply)
			} else {
				failed()
			}
		},
	})
}

func (c lockCall) list() {
	var req api.LockListRequest
	switch {
	case !c.decodeOptional(&req):
	case !subject.Valid(c.keySubject()):
		c.refuse(api.ErrLockInvalid.With("the filter is invalid"))
	case c.request.NeedsDirect() && !c.cs.Config().AllowDirect:
		c.refuse(api.ErrKeysDenied.With("the user may read only with direct gets, which " + c.cs.Name() + " does not allow"))
	default:
		c.atLeader(c.cs, func() { c.read(c.cs, func(m *stream.Stream) { c.respond(c.page(m, req.After)) }) })
	}
}

func (c lockCall) page(m *stream.Stream, after string) *api.LockListResponse {
	const lockOverhead, waiterOverhead = 32, 1
	page := &api.LockListResponse{Header: c.header(), Locks: []api.LockInfo{}, Epoch: m.History().OrFirst(m.Created()).ID}
	prefix, filter, size := kv.Subject(c.bucket, ""), c.keySubject(), 0
	for _, subj := range m.Locks().Subjects() {
		key := strings.TrimPrefix(subj, prefix)
		if key <= after || !subject.Match(filter, subj) || !c.request.Reads(subj) {
			continue
		}
		if size >= lockPageBytes {
			page.Next = page.Locks[len(page.Locks)-1].Key
			break
		}
		if info, ok := m.Locks().Describe(subj); ok {
			info.Key = key
			page.Locks, size = append(page.Locks, info), size+lockOverhead+len(key)+len(info.Value)
			for _, w := range info.Waiters {
				size += waiterOverhead + len(w)
			}
		}
	}
	return page
}
