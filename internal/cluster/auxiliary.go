package cluster

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// auxiliary is what a stream needs to enforce the quota on its message ids, leases and consumers; see
// stream.Stream.AuxiliaryBytes.
type auxiliary struct {
	counted atomic.Int64 // the size on the local replica that the account's usage includes
	barred  atomic.Bool  // see barAuxiliary

	sweeping atomic.Bool
	// The rest belongs to the goroutine that has set sweeping.
	nextSweep time.Time
	removed   uint64 // how many messages the stream had removed at the last complete sweep
}

const (
	// idSlack is how long expired message ids may wait for a write to drop them, before the leader proposes a command.
	idSlack = int64(time.Second)

	sweepBatch = 256 // schedules that are ended at a time
	sweepPause = 10  // the pause after a sweep, as a multiple of its duration
)

// errAuxiliaryExceeded explains the refusal, because the usage that the API reports does not include auxiliary state.
var errAuxiliaryExceeded = func() *api.Error {
	e := *api.ErrAccountResourcesExceeded
	e.Description += ": too many message ids, leases, schedules or consumers; shorten a duplicate window, revoke leases, or delete schedules or consumers"
	return &e
}()

// chargeAuxiliary charges the auxiliary state that a command adds to the account's allowance for it. The Charge is
// empty if the command adds none, or if there is no local replica: the leader then makes the check.
func (s *Stream) chargeAuxiliary(account *quota.Account, p *stream.Proposal, markers bool) (_ quota.Charge, ok bool) {
	m, cfg := s.Machine(), s.Config()
	if m == nil {
		return quota.Charge{}, true
	}
	bytes := m.AuxiliaryGrowth(p, cfg)
	if bytes == 0 {
		return quota.Charge{}, true
	}
	return account.Charge(quota.Write{Storage: cfg.Storage, Bytes: bytes, Markers: markers, Auxiliary: true})
}

// countAuxiliary is the part of Stream.CountBytes for auxiliary state. On the leader, it also starts to remove the
// records that are no longer needed.
func (s *Stream) countAuxiliary() (bytes int64) {
	account := s.admission.account.Load()
	s.reclaimAuxiliary(account != nil && account.AuxiliaryTight(s.Config().Storage))
	if m := s.Machine(); m != nil {
		bytes = m.AuxiliaryBytes()
	}
	s.admission.aux.counted.Store(bytes)
	return bytes
}

// reclaimAuxiliary has the leader remove expired message ids and, if space is tight, orphaned schedules. A stream drops
// ids only when it applies a command, so an account whose writes are all refused would otherwise stay full forever.
func (s *Stream) reclaimAuxiliary(tight bool) {
	m := s.Machine()
	if m == nil || !s.leads() || s.Config().Restoring() || s.c.Ctx.Err() != nil {
		return
	}
	aux := &s.admission.aux
	if m.AuxiliaryBytes() > 0 && m.HasExpiredIDs(s.LogTime()-idSlack) {
		s.expire()
	}
	if !tight || !m.HasSchedules() || !aux.sweeping.CompareAndSwap(false, true) {
		return
	}
	st := m.State()
	removed := st.LastSeq - st.Msgs
	if removed == aux.removed || time.Now().Before(aux.nextSweep) {
		aux.sweeping.Store(false)
		return
	}
	s.c.Go(func() {
		defer aux.sweeping.Store(false)
		defer panics.Contain(s.c.opts.Logger, "schedule sweep")
		begun := time.Now()
		orphans := s.orphanedSchedules()
		aux.nextSweep = time.Now().Add(max(time.Second, sweepPause*time.Since(begun)))
		if s.endSchedules(orphans) {
			aux.removed = removed
		}
	})
}

func (s *Stream) orphanedSchedules() []stream.Schedule {
	s.maint.Lock() // It keeps the engine open.
	defer s.maint.Unlock()
	if l := s.local.Load(); l != nil && !l.closed {
		return l.machine.OrphanedSchedules()
	}
	return nil
}

// endSchedules proposes the command that would end each orphaned schedule when it is due, and reports whether all of
// them were applied. The commands store nothing, so they bypass the storage limits.
func (s *Stream) endSchedules(orphans []stream.Schedule) bool {
	defer env{s.c}.TurnEnd()
	term, outcomes := s.Term(), make(chan error, sweepBatch)
	for batch := range slices.Chunk(orphans, sweepBatch) {
		for _, one := range batch {
			s.ProposeIn(term, stream.EncodeScheduled(&stream.Scheduled{Schedule: one}), WaiterFunc(func(_ any, err error) { outcomes <- err }))
		}
		for range batch {
			select {
			case err := <-outcomes:
				if err != nil {
					return false
				}
			case <-s.c.Ctx.Done():
				return false
			}
		}
	}
	return true
}

// barAuxiliary stops accounts from adding auxiliary state that this server has no space for. messages are the bytes
// that its streams store. Only the part of each account's state beyond quota.AuxiliaryFree counts, so that ordinary
// message ids cannot fill a server with a small limit. Messages are never refused because of it, since the usage that
// the API reports would not explain that.
func (c *Cluster) barAuxiliary(streams []*Stream, messages quota.Bytes) {
	if c.opts.Allowance == nil {
		return
	}
	type owner struct {
		account string
		memory  bool
	}
	ownerOf := func(s *Stream) owner { return owner{s.Account(), s.Config().Storage == api.MemoryStorage} }
	totals := make(map[owner]int64)
	for _, s := range streams {
		if m := s.Machine(); m != nil {
			totals[ownerOf(s)] += m.AuxiliaryBytes()
		}
	}
	held := messages
	for o, bytes := range totals { // order: a sum
		if excess := max(0, bytes-quota.AuxiliaryFree); o.memory {
			held.Memory += excess
		} else {
			held.File += excess
		}
	}
	maxMemory, maxFile := c.opts.Allowance()
	logged := make(map[owner]bool)
	for _, s := range streams {
		o, full := ownerOf(s), maxFile >= 0 && held.File >= maxFile
		if o.memory {
			full = maxMemory >= 0 && held.Memory >= maxMemory
		}
		barred := full && totals[o] > quota.AuxiliaryFree
		if was := s.admission.aux.barred.Swap(barred); barred && !was && !logged[o] {
			logged[o] = true
			c.opts.Logger.Warn("Storage limit reached; refusing an account's new message ids, leases, schedules and consumers",
				"account", o.account, "bytes", totals[o], "max_mem", maxMemory, "max_file", maxFile)
		}
		if barred {
			s.reclaimAuxiliary(true)
		}
	}
}

// auxiliaryBarred reports whether a command would add auxiliary state that this server has no space for.
func (s *Stream) auxiliaryBarred(p *stream.Proposal) bool {
	if !s.admission.aux.barred.Load() {
		return false
	}
	m := s.Machine()
	return m != nil && s.leads() && m.AuxiliaryGrowth(p, s.Config()) > 0
}
