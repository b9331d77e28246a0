package stream

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/subject"
)

// Promotes reports whether the configuration next turns a bucket's mirror into an ordinary bucket; see Configure.Jump.
func (s *Stream) Promotes(next *api.StreamConfig) bool {
	current := s.Config()
	return current != nil && current.Mirror != nil && next.Mirror == nil && strings.HasPrefix(next.Name, "KV_")
}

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

// AdoptsLeases reports whether the leader must propose KindAdoptLeases.
func (s *Stream) AdoptsLeases() bool { return s.lineage.Load().Unleased != api.SeqSpan{} }

// EncodeAdoptLeases returns a KindAdoptLeases command.
func EncodeAdoptLeases() []byte { return []byte{byte(KindAdoptLeases)} }

func (a *apply) applyAdoptLeases([]byte, *Result) error {
	l, t := *a.lineage, a.leaseTable()
	for n, size := 0, 0; l.Unleased != (api.SeqSpan{}) && n < adoptMessagesMax && size < adoptBytesMax; n++ {
		seq, subj, ok := a.tx.NextSeq(nil, l.Unleased.First())
		if !ok || seq > l.Unleased.Last() || !a.set.leasable {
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
		if id, lease, ok := a.leaseOf(m.Header); ok && !header.IsMarker(m.Header) && t.byKey[subj] == nil {
			if t.byID[id] == nil {
				lease.Since = m.Time
				t.save(a.tx, lease)
			}
			t.attach(a.tx, subj, t.byID[id])
		}
	}
	a.setLineage(l)
	return nil
}
