package stream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// jump starts the history that begins with c, or only advances the revision of a mirror that c promotes. It is applied
// in the same log entry that makes the bucket writable, so no write can get a revision that the origin may have issued.
func (a *apply) jump(c *Configure) error {
	if c.Branch != nil && (a.set == nil || a.set.Config.Mirror != nil && c.Config.Mirror == nil) {
		return a.branch(c.Branch)
	}
	if c.Jump == 0 || a.set == nil || a.set.Config.Mirror == nil {
		return nil
	}
	last := a.tx.State().LastSeq
	if last >= api.FirstSeqMax {
		return nil
	}
	return a.skipUnissued(last + c.Jump)
}

// A mirror has no leases, because its origin deletes their keys. After a promotion nothing would, and a lock would be
// held forever. The bucket therefore recreates the leases of its copied keys, as a restore does, in bounded steps.

// The bounds of one step.
const adoptMessagesMax, adoptBytesMax = 1000, 4 << 20

// NextPassStep returns the command with which the leader must continue a pass over the stored messages, or nil. Any
// goroutine may call it.
func (s *Stream) NextPassStep() []byte {
	switch {
	case s.allowance.Load().counting():
		return []byte{byte(KindCountAllowance)}
	case s.lineage.Load().Unleased != api.SeqSpan{}:
		return EncodeAdoptLeases()
	}
	return nil
}

// EncodeAdoptLeases returns a KindAdoptLeases command.
func EncodeAdoptLeases() []byte { return []byte{byte(KindAdoptLeases)} }

func (a *apply) applyAdoptLeases([]byte, *Result) error {
	l := *a.lineage
	for n, size := 0, 0; l.Unleased != (api.SeqSpan{}) && n < adoptMessagesMax && size < adoptBytesMax; n++ {
		seq, subj, ok := a.tx.NextSeq(nil, l.Unleased.First())
		if !ok || seq > l.Unleased.Last() || !a.set.leasable && a.set.Lifetimes.Untimed == 0 {
			l.Unleased = api.SeqSpan{}
			break
		}
		l.Unleased[0] = seq + 1
		if key, _ := a.tx.Subject(subj); key.Last != seq || subject.HasWildcard(subj) {
			continue
		}
		m, err := a.tx.Load(seq)
		if err != nil {
			return err
		}
		size += len(m.Data)
		if err := a.restoreDeadline(&m); err != nil {
			return err
		}
		if _, live := a.tx.Subject(subj); live {
			a.adoptLease(&m)
		}
	}
	a.setLineage(l)
	return nil
}

// adoptLease attaches a key to the lease that its mirrored revision names.
func (a *apply) adoptLease(m *storage.Message) {
	t := a.leaseTable()
	if id, lease, ok := a.leaseOf(m.Header); ok && !header.IsMarker(m.Header) && t.byKey[m.Subject] == nil {
		if t.byID[id] == nil {
			lease.Since = m.Time
			t.save(a.tx, lease)
		}
		t.attach(a.tx, m.Subject, t.byID[id])
	}
}
