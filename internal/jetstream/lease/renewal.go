package lease

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// Renewal holds a request to renew one lease. Keeper.Renew fills in its outcome.
type Renewal struct {
	ID    string
	Scope subject.Scope // the keys that the sender may write

	Err  *api.Error // one of renewalErrors
	Keys int        // the number of keys that are attached to the lease
}

// Renew restarts the TTLs of a batch of leases and records each outcome. It calls done once the renewals are safe:
// neither this leader nor a later one can expire a renewed lease before its full TTL has passed.
func (k *Keeper) Renew(batch []Renewal, done func()) {
	m := k.stream.Machine()
	k.renew(m, k.stream.Term(), batch, func(err error) {
		for i := range batch {
			if r := &batch[i]; err != nil {
				r.Err = api.ErrUnavailable
			} else if l, ok := m.Leases().Get(r.ID); !ok || l.Timer {
				r.Err = api.ErrLeaseNotFound
			} else {
				r.Keys = l.Keys
			}
		}
		done()
	})
}

// renew extends the deadlines, and calls finish(nil) once that is safe.
func (k *Keeper) renew(m *stream.Stream, term uint64, batch []Renewal, finish func(error)) {
	switch logged, leads := k.extend(m, term, batch); {
	case !leads:
		finish(cluster.ErrUnavailable)
	case len(logged) > 0:
		k.stream.ProposeIn(term, stream.EncodeLeases(stream.KindLeaseRenewed, logged...), cluster.WaiterFunc(func(_ any, err error) { finish(err) }))
	default:
		k.confirm(term, finish)
	}
}

// extend moves the deadlines of a batch forward. It returns the leases whose renewal must be committed to the Raft log
// before it is acknowledged.
func (k *Keeper) extend(m *stream.Stream, term uint64, batch []Renewal) (logged []string, leads bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if m == nil || !k.enter(term, m) {
		return nil, false
	}
	now := time.Now()
	for i := range batch {
		r := &batch[i]
		l, ok := m.Leases().Get(r.ID)
		r.Err = nil
		if !ok {
			continue
		}
		switch d := k.deadline(&l, l.TTL, now); {
		case l.Timer, r.Scope != "" && !m.Leases().Usable(r.ID, r.Scope):
			r.Err = api.ErrLeaseUseDenied
		case d.ending:
			r.Err = api.ErrUnavailable
		case planted.RenewalIgnored.On():
		case planted.RenewalUnrecorded.On():
			d.at = now.Add(l.TTL)
		default:
			d.at, d.renewed = now.Add(l.TTL), true
			// Renewals are normally kept only in memory, which is safe because a new leader restarts every lease's TTL.
			// But that happens at most stream.LeaseExtensionsMax times per lease. This lease has reached the limit, so
			// the renewal must be committed to the Raft log or a failover would lose it.
			if l.Extensions >= stream.LeaseExtensionsMax || l.Extensions == stream.LeaseExtensionsMax-1 && !k.tookOver {
				logged = append(logged, r.ID)
			}
		}
	}
	return logged, true
}

// A server forwards a batch of renewals to the bucket's leader in this form:
//
//	request: | id | scope | ...                      each with a length uvarint
//	reply:   | error uvarint | keys uvarint | ...    the error is an index of renewalErrors
var renewalErrors = []*api.Error{nil, api.ErrUnavailable, api.ErrLeaseNotFound, api.ErrLeaseUseDenied}

const (
	// RenewalsMax bounds the renewals in one batch.
	RenewalsMax = 1024

	renewalBytes = 22 // the typical size of a renewal in a request, for allocating buffers
)

// EncodeRenewals returns the request for a batch.
func EncodeRenewals(batch []Renewal) []byte {
	b := make([]byte, 0, len(batch)*renewalBytes)
	for _, r := range batch {
		b = fields.AppendBytes(fields.AppendBytes(b, r.ID), string(r.Scope))
	}
	return b
}

// DecodeRenewals parses a request, and reports whether it is well-formed.
func DecodeRenewals(request []byte) ([]Renewal, bool) {
	batch := make([]Renewal, 0, min(len(request)/renewalBytes+1, RenewalsMax))
	for d := (fields.Reader{B: request}); len(d.B) > 0; {
		batch = append(batch, Renewal{ID: string(d.Bytes()), Scope: subject.Scope(d.Bytes())})
		if d.Bad {
			return nil, false
		}
	}
	return batch, true
}

// EncodeOutcomes returns the reply for a batch that Keeper.Renew has completed.
func EncodeOutcomes(batch []Renewal) []byte {
	b := make([]byte, 0, 2*len(batch))
	for _, r := range batch {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(slices.Index(renewalErrors, r.Err))), uint64(r.Keys))
	}
	return b
}

// DecodeOutcomes reads a reply into its batch, and reports whether the reply is well-formed.
func DecodeOutcomes(reply []byte, batch []Renewal) bool {
	d := fields.Reader{B: reply}
	for i := range batch {
		code := d.Uvarint()
		if code >= uint64(len(renewalErrors)) {
			return false
		}
		batch[i].Err, batch[i].Keys = renewalErrors[code], int(d.Uvarint())
	}
	return !d.Bad && len(d.B) == 0
}
