package jetstream

import (
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
)

// A change of a stream's replica count changes the account's usage without any write. The meta group cannot check it,
// because it does not know the sizes of streams. Before a server proposes such an update, it therefore claims the space
// from the meta leader, and it releases the claim when the outcome is known. The meta leader decides the claims of an
// account in order, against fresh sizes and the claims that it has granted.
//
// Claims are kept in memory, so a new meta leader does not know those of the updates in flight. Earlier versions serve
// none of these subjects. While one of them leads, each server decides its own claims.
const (
	claimSubject   = "CLEAT.REPLICAS.CLAIM"
	releaseSubject = "CLEAT.REPLICAS.RELEASE"
	sizesSubject   = "CLEAT.REPLICAS.SIZES"

	claimLife = time.Minute // of a claim that is not released, because its server failed or the outcome is unknown
	claimsMax = 16384       // undecided claims of one account
)

// claimRequest is the body of claimSubject and releaseSubject.
type claimRequest struct {
	ID       uint64 `json:"id"` // unique on the sender
	Stream   string `json:"stream"`
	Replicas int    `json:"replicas"`
	Tiered   bool   `json:"tiered,omitempty"`
	Limit    int64  `json:"limit"` // see meta.Reservations.Account

	// Keeps marks an update that needs no more space than the stream has. It is granted without a check, and keeps that
	// space from being given away if an earlier update in flight lowers the replica count.
	Keeps bool `json:"keeps,omitempty"`
}

// claimVerdict is the reply to claimSubject.
type claimVerdict struct {
	Err     *api.Error `json:"error,omitempty"`
	Partial bool       `json:"partial,omitempty"` // some server did not report its sizes
}

// streamSizes is the reply to sizesSubject: the bytes of a server's replicas of the account's streams, by group.
type streamSizes struct {
	Led      map[uint64]uint64 `json:"led"`
	Followed map[uint64]uint64 `json:"followed"`
}

// claimReplicas calls propose unless the account has no space for the replicas in cfg. propose must call release once
// the update has been applied or has definitely failed.
func (c streamCall) claimReplicas(cfg *api.StreamConfig, propose func(release func())) {
	r, cl := c.streamLimits(cfg).Reserve, c.svc.cluster
	if c.svc.remote == nil || r.Account < 0 || !r.Tiered && cfg.Replicas <= 1 {
		propose(func() {})
		return
	}
	q := claimRequest{ID: c.svc.quotas.claims.lastID.Add(1), Stream: cfg.Name, Replicas: cfg.Replicas, Tiered: r.Tiered, Limit: r.Account}
	if old := c.currentConfig(cfg.Name); old != nil {
		q.Keeps = cfg.Replicas == old.Replicas || !r.Tiered && cfg.Replicas < old.Replicas
	}
	if q.Keeps {
		leader := cl.MetaLeader()
		c.account.sendClaim(leader, q, func(claimVerdict) {})
		propose(func() { c.account.sendRelease(leader, q.ID) })
		return
	}
	c.retry(time.Now().Add(forward.LeaderTimeout), func() { c.refuse(api.ErrUnavailable) }, func() bool {
		leader := cl.MetaLeader()
		if leader == 0 {
			return false
		}
		release := func() { c.account.sendRelease(leader, q.ID) }
		c.account.sendClaim(leader, q, func(v claimVerdict) {
			defer c.contain()
			refuse := func(err *api.Error) {
				release()
				c.refuse(err)
			}
			switch {
			case v.Err != nil:
				refuse(v.Err)
			case v.Partial:
				c.unlessCountExceeds(cfg, refuse, func() { propose(release) })
			default:
				propose(release)
			}
		})
		return true
	})
}

// unlessCountExceeds checks a change of the replica count against the account's last count, which also covers the
// streams on servers with an earlier version. A stream whose size is unknown passes, because changing the replicas may
// be the way to repair it.
func (c streamCall) unlessCountExceeds(cfg *api.StreamConfig, refuse func(*api.Error), fn func()) {
	name := c.account.broker.Name()
	cs, own := c.svc.cluster.Stream(name, cfg.Name), c.svc.quotas.of(name)
	if cs == nil || cs.Config().Replicas == cfg.Replicas {
		fn()
		return
	}
	old := cs.Config()
	c.lookUp(cs, infoSubject, forward.GatherTimeout, func(info *api.StreamInfo, known bool) {
		if known && !own.FitsReplicas(old.Storage, int64(info.State.Bytes), old.Replicas, cfg.Replicas) {
			refuse(meta.ErrNoSpace(old.Storage))
			return
		}
		fn()
	})
}

// sendClaim has the meta leader decide a claim, or this server if the leader cannot.
func (a *account) sendClaim(leader uint64, q claimRequest, done func(claimVerdict)) {
	self := a.svc.cluster.ServerID()
	here := func() { a.svc.quotas.claims.add(a, self, q, done) }
	if leader == self || leader == 0 {
		here()
		return
	}
	body, _ := json.Marshal(q) // Our own type, always encodable.
	a.svc.remote.Ask(leader, a.broker.Name(), apiPrefix+claimSubject, body, forward.LeaderTimeout, func(o forward.Outcome) {
		var v claimVerdict
		switch {
		case o.Verdict == forward.NotHere || o.Verdict == forward.Unsent:
			if !q.Keeps { // Its update does not wait for the verdict, and may have released the claim already.
				here()
			}
		case o.Verdict != forward.Answered || json.Unmarshal(o.Body, &v) != nil:
			done(claimVerdict{Err: api.ErrUnavailable})
		default:
			done(v)
		}
	})
}

// sendRelease ends a claim, whichever of the two servers has decided it.
func (a *account) sendRelease(leader, id uint64) {
	self := a.svc.cluster.ServerID()
	a.svc.quotas.claims.release(a, claimKey{self, id})
	if leader != self && leader != 0 {
		body, _ := json.Marshal(claimRequest{ID: id}) // Our own type, always encodable.
		a.svc.remote.Ask(leader, a.broker.Name(), apiPrefix+releaseSubject, body, forward.GatherTimeout, func(forward.Outcome) {})
	}
}

func (c *call) serveClaim() {
	var q claimRequest
	if api.DecodeLenient(c.body, &q) != nil {
		c.refuse(api.ErrBadRequest)
		return
	}
	c.svc.quotas.claims.add(c.account, c.via.Server, q, func(v claimVerdict) { c.respond(&v) })
}

func (c *call) serveRelease() {
	var q claimRequest
	if api.DecodeLenient(c.body, &q) == nil {
		c.svc.quotas.claims.release(c.account, claimKey{c.via.Server, q.ID})
	}
	c.success()
}

func (c *call) serveSizes() {
	m := c.svc.cluster.Meta()
	if m == nil {
		c.refuse(api.ErrUnavailable)
		return
	}
	c.respond(c.account.sizesHere(m))
}

func (a *account) sizesHere(m *meta.Machine) *streamSizes {
	sizes := &streamSizes{Led: make(map[uint64]uint64), Followed: make(map[uint64]uint64)}
	for _, ms := range m.Streams(a.broker.Name()) {
		cs := a.svc.cluster.Stream(ms.Account, ms.Config.Name)
		if cs == nil || cs.Assignment().Group != ms.Group {
			continue
		}
		if local := cs.Machine(); local != nil && cs.IsLeader() {
			sizes.Led[ms.Group] = local.StoredBytes()
		} else if local != nil {
			sizes.Followed[ms.Group] = local.StoredBytes()
		}
	}
	return sizes
}

// replicaClaims holds the claims that this server decides.
type replicaClaims struct {
	lastID atomic.Uint64 // of the claims that this server has made

	mu   sync.Mutex // guards the values in slot
	slot tenant.Slot[*accountClaims]
}

type accountClaims struct {
	all      map[claimKey]*claim // until they are released or expire
	queue    []*claim            // for the next round
	deciding bool                // a round is in progress
}

type claimKey struct{ server, id uint64 }

type claim struct {
	claimRequest
	done func(claimVerdict)

	// Guarded by replicaClaims.mu.
	granted bool
	expiry  *time.Timer
}

// add registers a claim of a server, and passes the verdict to done.
func (r *replicaClaims) add(a *account, server uint64, q claimRequest, done func(claimVerdict)) {
	own, key := r.slot.Of(a.svc.tenants.Get(a.broker.Name())), claimKey{server, q.ID}
	r.mu.Lock()
	if len(own.queue) >= claimsMax {
		r.mu.Unlock()
		done(claimVerdict{Err: api.ErrTooManyRequests})
		return
	}
	one := &claim{claimRequest: q, done: done, granted: q.Keeps}
	own.all[key], one.expiry = one, time.AfterFunc(claimLife, func() { r.release(a, key) })
	if q.Keeps {
		r.mu.Unlock()
		done(claimVerdict{})
		return
	}
	own.queue = append(own.queue, one)
	r.mu.Unlock()
	r.nextRound(a, own)
}

func (r *replicaClaims) release(a *account, key claimKey) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if own, ok := r.slot.Peek(a.svc.tenants.Lookup(a.broker.Name())); ok && own.all[key] != nil {
		own.all[key].expiry.Stop()
		delete(own.all, key)
	}
}

// nextRound decides all queued claims, unless a round is in progress. The sizes are measured after the claims have
// arrived, so they include every write that was acknowledged before the updates were requested.
func (r *replicaClaims) nextRound(a *account, own *accountClaims) {
	r.mu.Lock()
	if own.deciding || len(own.queue) == 0 {
		r.mu.Unlock()
		return
	}
	batch := own.queue
	own.queue, own.deciding = nil, true
	r.mu.Unlock()
	peers := a.svc.cluster.PeerIDs()
	a.gatherFrom(peers, apiPrefix+sizesSubject, nil, func(parts []forward.Outcome) {
		// The claims are listed before the meta group is read. An update whose claim has been released by then is
		// therefore visible in the meta group.
		granted := r.granted(own)
		a.svc.cluster.ReadMeta(func(err error) {
			r.finish(a, own, batch, func() []claimVerdict {
				if err != nil {
					return nil
				}
				return a.decideClaims(batch, granted, parts, len(parts) < len(peers))
			})
		})
	})
}

func (r *replicaClaims) granted(own *accountClaims) (all []*claim) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, one := range own.all { // order: a set
		if one.granted {
			all = append(all, one)
		}
	}
	return all
}

// finish ends a round with the verdicts from decide, or refuses its claims as unavailable if there are none. It starts a
// goroutine, because the caller may be the meta group's shard. Each account has one round at a time.
func (r *replicaClaims) finish(a *account, own *accountClaims, batch []*claim, decide func() []claimVerdict) {
	go func() {
		var verdicts []claimVerdict
		panics.Run(a.svc.log, "replica claims", func() { verdicts = decide() })
		if verdicts == nil {
			verdicts = slices.Repeat([]claimVerdict{{Err: api.ErrUnavailable}}, len(batch))
		}
		r.mu.Lock()
		for i, one := range batch {
			one.granted = verdicts[i].Err == nil
		}
		r.mu.Unlock()
		for i, one := range batch {
			panics.Run(a.svc.log, "replica claims", func() { one.done(verdicts[i]) })
		}
		r.mu.Lock()
		own.deciding = false
		r.mu.Unlock()
		r.nextRound(a, own)
	}()
}

// decideClaims returns the verdict on each claim of a batch. parts are the other servers' replies to sizesSubject.
func (a *account) decideClaims(batch, granted []*claim, parts []forward.Outcome, partial bool) []claimVerdict {
	m := a.svc.cluster.Meta()
	sizes := mergeSizes(a.sizesHere(m), parts, a.svc.quotas.state(a.broker.Name()).lastUnreplicated())
	var usage quota.Projection
	storage := make(map[string]api.StorageKind)
	for _, ms := range m.Streams(a.broker.Name()) {
		usage.AddStream(ms.Config.Name, ms.Config.Storage, int64(sizes[ms.Group]), ms.Config.Replicas)
		storage[ms.Config.Name] = ms.Config.Storage
	}
	for _, one := range granted {
		usage.AddChange(one.Stream, one.Replicas)
	}
	verdicts := make([]claimVerdict, len(batch))
	for i, one := range batch {
		if !usage.Fits(one.Stream, one.Replicas, one.Tiered, one.Limit) {
			verdicts[i].Err = meta.ErrNoSpace(storage[one.Stream])
			continue
		}
		usage.AddChange(one.Stream, one.Replicas)
		verdicts[i].Partial = partial
	}
	return verdicts
}

// mergeSizes returns the size of each stream by group. It prefers the leader's report to the followers', which may lag,
// and those to the earlier reports in last.
func mergeSizes(all *streamSizes, parts []forward.Outcome, last map[uint64]uint64) map[uint64]uint64 {
	for _, o := range parts {
		var part streamSizes
		if json.Unmarshal(o.Body, &part) != nil {
			continue
		}
		for group, bytes := range part.Led { // order: a maximum
			all.Led[group] = max(all.Led[group], bytes)
		}
		for group, bytes := range part.Followed { // order: a maximum
			all.Followed[group] = max(all.Followed[group], bytes)
		}
	}
	maps.Copy(last, all.Followed)
	maps.Copy(last, all.Led)
	return last
}
