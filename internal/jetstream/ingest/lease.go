package ingest

import (
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// leaseGate validates the lease headers of incoming messages and marks ephemeral keys. Whether a lease exists, and
// whether the sender may use it, is decided later, when the message is applied.
type leaseGate struct {
	ephemeral atomic.Pointer[[]string] // subject filters; nil if there are none
	on        atomic.Bool              // the stream is known to act on lease headers
}

func (g *leaseGate) configure(cfg *api.StreamConfig) {
	bucket, _ := kv.BucketName(cfg.Name)
	filters := cfg.EphemeralFilters()
	if len(filters) == 0 {
		g.ephemeral.Store(nil)
		return
	}
	for i, f := range filters {
		filters[i] = kv.Subject(bucket, f)
	}
	g.ephemeral.Store(&filters)
}

// admit validates a message's lease headers, and returns the message with the headers that will be stored. name is the
// subject under which it will be stored, and extended is the result of header.HasExtension.
func (g *leaseGate) admit(h *Handler, m *broker.Msg, name string, extended bool) (*broker.Msg, *api.Error) {
	filters := g.ephemeral.Load()
	ephemeral := filters != nil && slices.ContainsFunc(*filters, func(f string) bool { return subject.Match(f, name) })
	if !ephemeral && !extended {
		return m, nil
	}
	block := header.RemoveLenient(m.Header, api.HeaderLeaseEnd)
	block = header.Remove(header.Remove(block, api.HeaderSession), authz.HeaderScope)
	if m.Client == nil { // A republished message names a lease of the bucket that it came from.
		block = header.Remove(block, api.HeaderLease)
	}
	switch {
	case header.Has(block, api.HeaderLease):
		if obstacle := h.stream.Config().LeaseObstacle(); obstacle != "" {
			return m, api.ErrLeaseInvalid.With(obstacle)
		}
		id := string(header.Get(block, api.HeaderLease))
		if _, ok := api.ParseLeaseID(id); !ok {
			return m, api.ErrLeaseMalformed
		}
		g.enable(h)
		bucket, _ := kv.BucketName(h.stream.Name())
		by := h.opts.Server.SenderOf(m)
		if scope := by.Writable(bucket).And(authz.ScopeIn(m.Header)); scope != "" {
			block = stream.WithLeaseScope(block, id, scope)
		}
	case ephemeral && kv.OperationOf(block) == kv.Put:
		g.enable(h)
		block = header.Set(block, api.HeaderSession, api.SessionID(m.Client.Session()))
		if h.opts.Ephemeral != nil {
			h.opts.Ephemeral(m.Client, h.stream)
		}
	}
	return withHeader(m, block), nil
}

// enable turns on leases for the stream. A stream that was configured before format 8 ignores lease headers, so for
// such a stream enable proposes a stream.KindLeasesOn command ahead of the caller's message.
func (g *leaseGate) enable(h *Handler) {
	if m := h.stream.Machine(); g.on.Load() || m != nil && m.LeasesOn() {
		return
	}
	h.stream.Propose(stream.EncodeLeases(stream.KindLeasesOn), cluster.WaiterFunc(func(_ any, err error) {
		if err == nil {
			g.on.Store(true)
		}
	}))
}
