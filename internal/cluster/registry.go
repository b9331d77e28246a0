package cluster

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
	"github.com/cleatkv/cleat/internal/wal"
)

// registry holds the groups known to this server. Any goroutine may look them up; only the reconciler adds and removes
// streams.
type registry struct {
	host      *host.Host
	metaGroup *group // set before host.Meta returns a state machine
	*accounts
	readPool *tenant.ReadPool

	// issuedAtStart is the last id that the meta group had issued when ReadMeta first succeeded, or 0 before that. It is
	// set before any reader continues, so a stream that is created once the server is ready has later ids.
	issuedAtStart atomic.Uint64

	mu      sync.RWMutex
	streams map[meta.Key]*Stream
	byGroup map[wal.GroupID]*group
}

func newRegistry(h *host.Host, tenants *tenant.Registry) *registry {
	reg := &registry{host: h, readPool: &tenants.Reads, streams: make(map[meta.Key]*Stream), byGroup: make(map[wal.GroupID]*group)}
	reg.accounts = newAccounts(tenants, &h.Shards, reg.ProposeMeta)
	return reg
}

func (reg *registry) register(g *group) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	reg.byGroup[g.id] = g
	if s := g.stream; s != nil {
		reg.streams[s.key] = s
	}
}

func (reg *registry) unregister(s *Stream) {
	reg.mu.Lock()
	defer reg.mu.Unlock()
	delete(reg.streams, s.key)
	delete(reg.byGroup, s.id)
}

// Stream returns a known stream, or nil.
func (reg *registry) Stream(account, name string) *Stream {
	reg.mu.RLock()
	defer reg.mu.RUnlock()
	if s := reg.streams[meta.Key{Account: account, Name: name}]; s != nil && !s.gone.Load() {
		return s
	}
	return nil
}

// Streams lists the known streams, in no particular order.
func (reg *registry) Streams() []*Stream {
	reg.mu.RLock()
	defer reg.mu.RUnlock()
	return slices.AppendSeq(make([]*Stream, 0, len(reg.streams)), maps.Values(reg.streams))
}

func (reg *registry) group(id wal.GroupID) *group {
	reg.mu.RLock()
	defer reg.mu.RUnlock()
	return reg.byGroup[id]
}

// groups lists the known groups, in no particular order.
func (reg *registry) groups() []*group {
	reg.mu.RLock()
	defer reg.mu.RUnlock()
	return slices.AppendSeq(make([]*group, 0, len(reg.byGroup)), maps.Values(reg.byGroup))
}

// ProposeMeta offers a command to the meta group. The waiter's result is a *meta.Result.
func (reg *registry) ProposeMeta(command []byte, w Waiter) {
	if reg.host.Meta() == nil {
		w.Done(nil, ErrUnavailable)
		return
	}
	reg.metaGroup.route.Propose(stream.Proposal{Encoded: command}, containedWaiter{w, reg.host.Options.Logger})
}

// ReadMeta calls done(nil) once this server's copy of the meta group state includes every change that was acknowledged
// before the call.
func (reg *registry) ReadMeta(done func(error)) {
	if reg.host.Meta() == nil {
		done(ErrUnavailable)
		return
	}
	r := reg.metaGroup.rep.Load()
	if r == nil {
		done(ErrUnavailable)
		return
	}
	r.ReadIndex(func(err error) {
		defer panics.Contain(reg.host.Options.Logger, "meta group read")
		if err == nil {
			reg.issuedAtStart.CompareAndSwap(0, reg.host.Meta().Issued())
		}
		done(err)
	})
}

// MetaLeader is the server that leads the meta group, as far as is known here; 0 if unknown.
func (reg *registry) MetaLeader() uint64 {
	if reg.host.Meta() == nil {
		return 0
	}
	return reg.metaGroup.leader()
}
