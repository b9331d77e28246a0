package stream

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Outage is a mirror's record of the keys that it has ended by its origin's TTL while it was cut off (ADR 28).
type Outage struct {
	// TTL is set from the first such key until the origin has confirmed or corrected it. First is that key's revision.
	TTL   time.Duration `json:"ttl,omitempty"`
	First uint64        `json:"first,omitempty"`

	// Missed is set if the origin had raised its TTL, and may still have those keys. None was written after Written.
	Missed  *api.Missed `json:"missed,omitempty"`
	Written int64       `json:"written,omitempty"`
}

// Encode returns the KindOutage command that replaces the record.
func (o Outage) Encode() []byte { return appendJSON([]byte{byte(KindOutage)}, o) }

func (a *apply) applyOutage(body []byte, r *Result) error {
	var o Outage
	if err := json.Unmarshal(body, &o); err != nil {
		return fmt.Errorf("%w: %w", errCommand, err)
	}
	if !a.set.isBucket() || a.set.Config.Mirror == nil {
		r.Err = api.ErrBadRequest
		return nil
	}
	key := a.set.Config.Mirror.Key()
	record, _ := originOf(a.tx, key)
	record.Outage = o
	a.tx.SetAux(auxOrigin+key, appendJSON(nil, &record))
	return nil
}

// Outage returns the record of the mirror whose origin has the given key. Any goroutine may call it.
func (s *Stream) Outage(key string) Outage {
	record, _ := originOf(s.engine, key)
	return record.Outage
}

// Lacks returns Missed as long as an origin with the given TTL may have one of the keys, and otherwise nil.
func (o Outage) Lacks(ttl time.Duration, now int64) *api.Missed {
	if ttl > 0 && o.Written+int64(ttl) <= now {
		return nil
	}
	return o.Missed
}

// OriginTTL returns the TTL that a mirror's origin has last reported, or 0. Any goroutine may call it.
func (s *Stream) OriginTTL() time.Duration {
	if set := s.settings.Load(); set != nil && set.Config.Mirror != nil && set.Lifetimes.Origin != nil {
		return set.Lifetimes.Origin.MaxAge
	}
	return 0
}

// AgedKeys is a step of the search for the keys whose newest revision is older than a TTL.
type AgedKeys struct {
	Keys []api.KeyRemoval
	Next uint64 // the revision at which to continue
	Time int64  // when that revision was stored, or 0 if there is none
}

// KeysWrittenBy examines a bounded number of revisions, and returns the keys whose newest one was stored by the given time
// and is not exempt from the TTL. Any goroutine may call it.
func (s *Stream) KeysWrittenBy(written int64, from uint64) (AgedKeys, error) {
	held := s.Freeze()
	defer held.Release()
	if h, ok := held.(storage.HeaderReader); ok {
		h.HeadersOnly()
	}
	step := AgedKeys{Next: from}
	var messages, bytes int
	err := held.Scan(nil, from, indexMessagesMax, func(m *storage.Message) bool {
		if m.Time > written || messages == indexMessagesMax || bytes >= indexBytesMax {
			step.Time = m.Time
			return false
		}
		messages, bytes, step.Next = messages+1, bytes+int(m.Size())+m.Omitted, m.Seq+1
		if key, _ := s.engine.Subject(m.Subject); key.Last == m.Seq && m.Expires != storage.NeverExpires {
			step.Keys = append(step.Keys, api.KeyRemoval{Subject: strings.Clone(m.Subject), Seq: m.Seq})
		}
		return true
	})
	return step, errors.Join(err, held.Err())
}
