package cluster

import (
	"bytes"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// admission is a stream's state for validating writes and charging them to quotas. Every command that stores messages
// passes Stream.admit, regardless of its origin. The check runs on the server that proposes the command, and again on
// the leader if that is another server.
type admission struct {
	account atomic.Pointer[quota.Account]
	counted atomic.Int64 // the size of the local replica that the account's usage includes
	widest  atomic.Int64 // the longest increment of a counter so far
	aux     auxiliary

	// hidden counts the delete markers admitted over quota, keyed by the sequence number of the value that they delete.
	// A marker is admitted if its key has a value, and the key keeps that value until the first delete is applied.
	// Without a cap on this count, a burst of deletes of one key could add any number of markers.
	hidden struct {
		sync.Mutex
		markers map[uint64]int
		since   time.Time
	}
}

const (
	// markerHeaderMax bounds the header of a delete marker that is admitted over quota. It is large enough for the
	// headers of a transaction.
	markerHeaderMax = 256

	hiddenMax    = 4 // The account and the server each count a marker, and it may be retried.
	hiddenWindow = 5 * time.Second
)

// SetQuota names the account that the stream's writes are charged to.
func (s *Stream) SetQuota(a *quota.Account) { s.admission.account.Store(a) }

// admit validates a command and charges it to the account's quota. If settle is not nil, the caller must call it with
// the command's outcome.
func (s *Stream) admit(p *stream.Proposal) (settle func(result any, err error), refused *api.Error) {
	if refused = p.Check(s.Config()); refused != nil {
		return nil, refused
	}
	account := s.admission.account.Load()
	if account == nil || !account.Limited() {
		return nil, nil
	}
	w := s.writeOf(p)
	charge, ok := account.Charge(w)
	if !ok && (w.Markers && s.deletes(p) || s.moves(p)) {
		w.Force = true
		charge, ok = account.Charge(w)
	}
	if !ok {
		return nil, api.ErrAccountResourcesExceeded
	}
	aux, ok := s.chargeAuxiliary(account, p, w.Markers)
	if !ok {
		charge.Cancel()
		return nil, errAuxiliaryExceeded
	}
	if aux.Bytes() == 0 {
		return func(result any, err error) { charge.Settle(s.grown(charge, false, result, err)) }, nil
	}
	return func(result any, err error) {
		charge.Settle(s.grown(charge, false, result, err))
		aux.Settle(s.grown(aux, true, result, err))
	}, nil
}

// Fits reports whether the account's quota allows adding a message to a batch of batchBytes. It charges nothing,
// because the whole batch is charged when it is proposed.
func (s *Stream) Fits(p *stream.Proposal, batchBytes int) bool {
	account := s.admission.account.Load()
	if account == nil || !account.Limited() {
		return true
	}
	w := s.writeOf(p)
	w.Bytes += int64(batchBytes)
	return w.Markers || account.Fits(w)
}

func (s *Stream) writeOf(p *stream.Proposal) quota.Write {
	cfg := s.Config()
	w := quota.Write{Storage: cfg.Storage, Replicas: cfg.Replicas, Bytes: p.Size(), Markers: onlyMarkers(p)}
	m := s.Machine()
	if m == nil {
		return w // Without a local replica, only the leader can estimate further growth.
	}
	w.Bytes += m.Growth(p)
	if cfg.AllowMsgCounter {
		bytes, widest := m.CounterGrowth(p, s.admission.widest.Load())
		s.admission.widest.Store(widest)
		w.Bytes += bytes
	}
	return w
}

// grown returns the bytes by which a completed command has changed the size of one replica, or of its auxiliary state.
func (s *Stream) grown(c quota.Charge, auxiliary bool, result any, err error) int64 {
	r, _ := result.(*stream.Result)
	m := s.Machine()
	switch {
	case errors.Is(err, replica.ErrUnknown):
		return c.Bytes()
	case err != nil, r == nil, r.Far && (r.Err != nil || r.Duplicate):
		return 0
	case r.Far || m == nil:
		return c.Bytes()
	case auxiliary:
		now := m.AuxiliaryBytes()
		return now - s.admission.aux.counted.Swap(now)
	}
	now := int64(m.StoredBytes()) // The local replica has applied the command, so its size also reflects replaced messages.
	return now - s.admission.counted.Swap(now)
}

// CountBytes is called when the account's usage is recounted. It returns the sizes of the local replica and of its
// auxiliary state, or 0 if there is no replica. It saves them as the baseline for measuring the growth caused by later
// writes.
func (s *Stream) CountBytes() (bytes uint64, auxiliary int64) {
	if m := s.Machine(); m != nil {
		bytes = m.StoredBytes()
	}
	s.admission.counted.Store(int64(bytes))
	return bytes, s.countAuxiliary()
}

// onlyMarkers reports whether a command stores nothing but small delete and purge markers.
func onlyMarkers(p *stream.Proposal) bool {
	return p.EachMessage(func(m stream.Message) bool {
		return len(m.Data) == 0 && len(m.Header)-stream.AuditBytes(m.Header) <= markerHeaderMax && kv.OperationOf(m.Header) != kv.Put
	})
}

// deletes reports whether each delete or purge marker in a command removes or supersedes a stored message. Such a
// command is admitted even over quota. It cannot grow the stream without bound, because each marker needs an existing
// message to delete. Only the leader has the current state, so on other servers deletes always returns true.
func (s *Stream) deletes(p *stream.Proposal) bool {
	machine := s.Machine()
	if machine == nil || !s.IsLeader() {
		return true
	}
	return p.EachMessage(func(m stream.Message) bool {
		if machine.Replaces(m) {
			return true
		}
		last, ok := machine.Hides(m)
		return ok && kv.OperationOf(last.Header) == kv.Put && s.admission.hide(last.Seq)
	})
}

// moves reports whether a command moves a key of a promoted mirror, which must work in a full account because the key is
// unreadable until then. A server without a replica leaves the decision to the leader.
func (s *Stream) moves(p *stream.Proposal) bool {
	machine := s.Machine()
	return p.Kind() == stream.KindPublish && p.EachMessage(func(m stream.Message) bool {
		return header.Has(m.Header, api.HeaderMove) && (machine == nil || machine.Moves(m))
	})
}

// hide counts one more over-quota delete marker for the message at seq. It reports whether the marker may be admitted,
// which is true for the first hiddenMax markers in each hiddenWindow.
func (a *admission) hide(seq uint64) bool {
	h := &a.hidden
	h.Lock()
	defer h.Unlock()
	if now := time.Now(); now.Sub(h.since) > hiddenWindow {
		h.markers, h.since = make(map[uint64]int), now
	}
	h.markers[seq]++
	return h.markers[seq] <= hiddenMax
}

// settling is a Waiter that settles the command's quota charge before it passes the outcome on.
type settling struct {
	Waiter
	settle func(result any, err error)
}

func (w *settling) Done(result any, err error) {
	w.settle(result, err)
	w.Waiter.Done(result, err)
}

// Propose offers a command to the stream's leader, here or on another server, at once or as soon
// as there is one. It copies the command. The waiter is always called, perhaps before Propose
// returns.
func (s *Stream) Propose(command []byte, w Waiter) {
	s.Publish(&stream.Proposal{Encoded: command}, containedWaiter{w, s.c.opts.Logger})
}

// Publish is Propose for a message that need not be encoded yet.
func (s *Stream) Publish(p *stream.Proposal, w Waiter) {
	if s.gone.Load() || !s.formatHas(p.Kind()) {
		w.Done(nil, ErrUnavailable)
		return
	}
	if account := s.admission.account.Load(); account != nil {
		if why := account.Suspended(); why != nil && p.Stores() {
			w.Done(nil, why)
			return
		}
		if account.Paced() {
			s.publishPaced(account, p, w)
			return
		}
	}
	settle, refused := s.admit(p)
	if refused != nil {
		w.Done(nil, refused)
		return
	}
	if settle != nil {
		w = &settling{w, settle}
	}
	s.route.Propose(*p, w)
}

// formatHas reports whether every server can apply a kind of command. An unknown kind would stop an older server's
// replica. Proposers check the format too, to choose an older command or to give a better error.
func (s *Stream) formatHas(kind stream.Kind) bool {
	format := kind.Format()
	return format <= max(meta.FormatMin, s.c.Identity().Format) || s.c.Understands(format)
}

// publishPaced proposes a command once the account's limit on in-flight bytes allows it; see quota.Account.Enter.
// Commands that store nothing also wait, so that all commands stay in order.
func (s *Stream) publishPaced(account *quota.Account, p *stream.Proposal, w Waiter) {
	if refused := p.Check(s.Config()); refused != nil {
		w.Done(nil, refused)
		return
	}
	write := s.writeOf(p)
	if pass, ok := account.Enter(write); ok {
		s.publishWith(pass, p, w)
		return
	}
	own := *p // The caller reuses its buffers.
	own.Encoded, own.Subject = bytes.Clone(p.Encoded), strings.Clone(p.Subject)
	own.Header, own.Data = bytes.Clone(p.Header), bytes.Clone(p.Data)
	intake, size := &s.tenant.streams, own.Len()
	fits := intake.Fits(0, size)
	intake.Add(size)
	release := func(pass quota.Pass) {
		intake.Add(-size)
		s.publishWith(pass, &own, w)
	}
	if !fits || !account.Hold(write, size, release) {
		intake.Add(-size)
		w.Done(nil, ErrOverloaded)
	}
}

func (s *Stream) publishWith(pass quota.Pass, p *stream.Proposal, w Waiter) {
	if s.gone.Load() {
		pass.Cancel()
		w.Done(nil, ErrUnavailable)
		return
	}
	settle, refused := s.admitContained(p)
	if refused != nil {
		pass.Cancel()
		w.Done(nil, refused)
		return
	}
	s.route.Propose(*p, &settling{w, func(result any, err error) {
		if settle != nil {
			settle(result, err)
		}
		pass.Done()
	}})
}

// The callbacks of requests run on goroutines that all accounts share: shards, the reconciler and the readers of peer
// connections. A panic in one fails that request only.

// errAdmissionPanicked is returned when validating a write panics. The write was certainly not executed, because
// validation runs before the command is proposed.
var errAdmissionPanicked = api.ErrStreamGeneral.With("internal error: the request was not executed; see the server's log")

// admitContained is Stream.admit with panic recovery. Use it on goroutines that do not belong to the client that sent
// the write, so that a panic fails only that write.
func (s *Stream) admitContained(p *stream.Proposal) (settle func(result any, err error), refused *api.Error) {
	defer panics.ContainAnd(s.c.opts.Logger, "admission", func() { refused = errAdmissionPanicked })
	return s.admit(p)
}

// ProposeIn offers a command that means something only in the term in which the local replica leads. It copies the
// command. The waiter is always called, with ErrUnavailable if the term was over before.
func (s *Stream) ProposeIn(term uint64, command []byte, w Waiter) {
	r := s.rep.Load()
	inTerm, err := forward.InTerm{Waiter: containedWaiter{w, s.c.opts.Logger}}, ErrUnavailable
	if r != nil && !s.gone.Load() && s.formatHas(stream.Kind(command[0])) {
		err = s.offer(gated{Proposal: stream.Proposal{Encoded: command}, replica: r, term: term, waiter: inTerm}, false)
	}
	if err != nil {
		w.Done(nil, ErrUnavailable)
	}
}
