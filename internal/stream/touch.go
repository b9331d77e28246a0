package stream

import (
	"bytes"
	"encoding/binary"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// These decide replicated state, so changing one needs a new cluster format.
const (
	// A touch stores nothing if it would extend the key's life by less than 1/touchSlackParts of its TTL, and by less than
	// touchSlackMax.
	touchSlackParts, touchSlackMax = 100, time.Second

	// touchedBytesMax bounds the values that the touches of one log entry copy. The leader ends an entry much earlier (see
	// Stream.Displaced), unless the values were written just before.
	touchedBytesMax = 4 * StepBytes
)

// touchNoValue is the flag for a reply without the value.
const touchNoValue = 1

// EncodeTouch returns a KindTouch command. block has the headers that the proposer adds to a put, and a new TTL, if any.
func EncodeTouch(subject string, block []byte, noValue bool) []byte {
	flags := []byte{0}
	if noValue {
		flags[0] = touchNoValue
	}
	command := append(make([]byte, 0, 1+messageLen(subject, block, flags)), byte(KindTouch))
	return appendMessage(command, subject, block, flags)
}

// Touched returns the reply to a successful KindTouch.
func (r *Result) Touched() (block, value []byte) {
	d := fields.Reader{B: []byte(r.Value)}
	block = d.Bytes()
	return block, d.B
}

// touch stores a key's value again, unless that would hardly change its deadline.
func (a *apply) touch(parts publishParts, r *Result) error {
	if len(parts.data) != 1 {
		return errCommand
	}
	if a.set == nil || a.set.Config.Restoring() || a.touched >= touchedBytesMax {
		r.Err = api.ErrUnavailable
		return nil
	}
	r.Err = a.set.Config.CheckRewrite(api.ErrTouchInvalid)
	if r.Err != nil {
		return nil
	}
	name, noValue := string(parts.subject), parts.data[0]&touchNoValue != 0
	m, err := a.liveValue(name, r)
	switch {
	case err != nil || r.Err != nil:
		return err
	case m.Seq == 0:
		r.Err = api.ErrNoMessageFound
		return nil
	case a.belongsToLock(name, &m):
		r.Err = api.ErrIncrementOfLock
		return nil
	case a.awaitsLease(name, &m):
		r.Err = api.ErrUnavailable
		return nil
	}
	a.touched += m.Size()
	a.noteRenewal(name, parts.header)
	if a.needsTouch(&m, header.Get(parts.header, header.TTL)) {
		m, err = a.storeAgain(parts, &m, r)
		if err != nil || r.Err != nil {
			return err
		}
	}
	if noValue {
		m.Data = nil
	}
	r.Seq, r.Value = m.Seq, a.touchReply(name, &m)
	return nil
}

// ownTTL returns the TTL in a stored message's header, if it takes effect.
func (set *settings) ownTTL(m *storage.Message) messageTTL {
	ttl, ok := parseTTL(header.Get(m.Header, header.TTL))
	if !ok || !set.Config.AllowMsgTTL {
		return messageTTL{}
	}
	return ttl
}

// restartedTTL returns how long a message would live if it were stored again, or 0 if it would not expire.
func (set *settings) restartedTTL(m *storage.Message) time.Duration {
	own, age := set.ownTTL(m), set.Config.MaxAge
	if own.never || own.after > 0 && (age <= 0 || own.after < age) {
		return own.after
	}
	return max(age, 0)
}

// needsTouch reports whether a touch must store a revision. requested is its TTL header, if it has one.
func (a *apply) needsTouch(m *storage.Message, requested []byte) bool {
	if ttl, ok := parseTTL(requested); requested != nil && (!ok || ttl != a.set.ownTTL(m)) {
		return true
	}
	ttl := a.set.restartedTTL(m)
	left := time.Duration(a.set.expiresAt(m) - a.stamp)
	return ttl > 0 && ttl-left >= min(ttl/touchSlackParts, touchSlackMax)
}

// storeAgain stores a put of prior's value, with its own headers and its owner, and returns that revision.
func (a *apply) storeAgain(parts publishParts, prior *storage.Message, r *Result) (storage.Message, error) {
	block := header.AppendOpen(nil, header.Remove(parts.header, api.HeaderSession)) // A touch adopts no key.
	block = header.AppendExcept(block, prior.Header, func(name []byte) bool { return !kv.OfValue(string(name)) })
	p := &publish{publishParts: parts}
	p.header = header.NilIfEmpty(append(block, header.End...))
	p.data = bytes.Clone(prior.Data) // The engine may reuse the memory of the revision that the put replaces.
	a.keepLifetime(p, string(parts.subject), prior)
	if ok, err := a.admit(p, r); err != nil || !ok {
		return storage.Message{}, err
	}
	if err := a.store(p, r); err != nil {
		return storage.Message{}, err
	}
	return a.justStored(p, r), nil
}

// touchReply encodes the reply that a direct get of m would get: | header length uvarint | header | value |.
func (a *apply) touchReply(name string, m *storage.Message) string {
	stored := header.RemoveLenient(header.RemoveLenient(m.Header, api.HeaderExpiry), api.HeaderRemaining)
	h := AppendStored(nil, a.set.Config.Name, stored)
	a.remainingAfterTouch(name, m).SetHeaders(func(name, value string) { h = header.AppendLine(h, name, value) })
	h = header.AppendLine(h, HdrStream, a.set.Config.Name)
	h = header.AppendLine(h, HdrSubject, name)
	h = header.AppendUint(h, HdrSequence, m.Seq)
	h = append(header.AppendTime(h, HdrTimeStamp, m.Time), header.End...)
	return string(binary.AppendUvarint(nil, uint64(len(h)))) + string(h) + string(m.Data)
}

// remainingAfterTouch returns what is left of the TTL that a touch restarts.
func (a *apply) remainingAfterTouch(name string, m *storage.Message) api.Remaining {
	left := a.remaining(name, m)
	if left.HasDeadline() && a.set.restartedTTL(m) == 0 {
		return api.Remaining{Expiry: api.ExpiryUnknown}
	}
	return left
}

// ValueBytes returns the size of a key's newest revision, which a touch copies. Any goroutine may call it.
func (s *Stream) ValueBytes(subj string) int {
	key, ok := s.engine.Subject(subj)
	if !ok {
		return 0
	}
	return int(storage.SizeOf(s.engine, key.Last))
}

func touchGrowth(s *Stream, command []byte) int64 {
	p, _ := decodePublish(command[1:])
	return int64(s.ValueBytes(string(p.subject)))
}
