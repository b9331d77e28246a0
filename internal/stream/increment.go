package stream

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

// counterBytesMax is the length of the longest counter.
const counterBytesMax = len("-9223372036854775808")

// The flags of a KindTimedIncrement.
const (
	incrementKeepExpiry = 1 << iota
	incrementMustExist
)

// EncodeIncrement returns a KindIncrement command. block is the header of the put that will store the result.
func EncodeIncrement(subject string, block []byte, amount int64) []byte {
	return encodeIncrement(KindIncrement, subject, block, amount, 0)
}

// EncodeTimedIncrement is EncodeIncrement for a KindTimedIncrement command.
func EncodeTimedIncrement(subject string, block []byte, amount int64, o api.IncrementOptions) []byte {
	var flags byte
	if o.KeepExpiry {
		flags |= incrementKeepExpiry
	}
	if o.MustExist {
		flags |= incrementMustExist
	}
	return encodeIncrement(KindTimedIncrement, subject, block, amount, flags)
}

// encodeIncrement pads the data to the length of the longest result, so that quotas need no rule for increments.
func encodeIncrement(kind Kind, subject string, block []byte, amount int64, flags byte) []byte {
	var data [counterBytesMax]byte
	binary.BigEndian.PutUint64(data[:], uint64(amount))
	data[8] = flags
	command := append(make([]byte, 0, 1+messageLen(subject, block, data[:])), byte(kind))
	return appendMessage(command, subject, block, data[:])
}

// Incremented returns the reply to a successful increment. Its Value is the new number, which a KindTimedIncrement
// follows with the api.Expiry and the remaining nanoseconds, separated by spaces.
func (r *Result) Incremented() api.IncrementResponse {
	number, rest, _ := strings.Cut(r.Value, " ")
	reply := api.IncrementResponse{Revision: r.Seq}
	reply.Value, _ = strconv.ParseInt(number, 10, 64) // The state machine has formatted both numbers.
	if expiry, left, timed := strings.Cut(rest, " "); timed {
		nanoseconds, _ := strconv.ParseInt(left, 10, 64)
		reply.Expiry, reply.Remaining = api.Expiry(expiry), time.Duration(nanoseconds)
	}
	return reply
}

// increment stores a put of the key's number plus the amount.
func (a *apply) increment(parts publishParts, r *Result) error {
	if len(parts.data) != counterBytesMax {
		return errCommand
	}
	return a.storeSum(&publish{publishParts: parts}, 0, r)
}

// timedIncrement is increment with options, and with the key's remaining time in the result.
func (a *apply) timedIncrement(parts publishParts, r *Result) error {
	if len(parts.data) != counterBytesMax {
		return errCommand
	}
	p := &publish{publishParts: parts}
	if err := a.storeSum(p, parts.data[8], r); err != nil || r.Err != nil {
		return err
	}
	m := a.justStored(p, r)
	left := a.remaining(p.name, &m)
	r.Value += " " + string(left.Expiry) + " " + strconv.FormatInt(int64(left.Time), 10)
	return nil
}

// storeSum turns p, whose data is that of an increment, into the put of the new number, and stores it.
func (a *apply) storeSum(p *publish, flags byte, r *Result) error {
	if a.set == nil || a.set.Config.Restoring() {
		r.Err = api.ErrUnavailable
		return nil
	}
	r.Err = a.set.Config.CheckRewrite(api.ErrIncrementInvalid)
	if r.Err != nil {
		return nil
	}
	name, amount := string(p.subject), int64(binary.BigEndian.Uint64(p.data))
	prior, err := a.liveValue(name, r)
	if err != nil || r.Err != nil {
		return err
	}
	if prior.Seq == 0 && flags&incrementMustExist != 0 {
		r.Err = api.ErrNoMessageFound
		return nil
	}
	p.data, r.Err = a.sum(name, &prior, amount)
	if r.Err != nil {
		return nil
	}
	a.noteRenewal(name, p.header)
	keeps := prior.Seq != 0 && flags&incrementKeepExpiry != 0
	if keeps && a.set.Config.AllowMsgTTL { // Otherwise admit refuses a TTL, as it would for a new key.
		p.header = nilIfEmpty(header.RemoveFirst(p.header, header.TTL))
	}
	a.keepLifetime(p, name, &prior)
	if ok, err := a.admit(p, r); err != nil || !ok {
		return err
	}
	if keeps { // The header keeps the whole TTL, which a touch or a plain increment restarts.
		p.ttl = exactTTL(cmp.Or(a.set.expiresAt(&prior), prior.Expires))
	}
	r.Value = string(p.data)
	return a.store(p, r)
}

// justStored returns the message that store has made of p. It is not loaded, because a size limit may have removed it
// already.
func (a *apply) justStored(p *publish, r *Result) storage.Message {
	m := storage.Message{Seq: r.Seq, Time: a.tx.State().LastTime, Header: p.header, Data: p.data}
	a.setExpiry(&m, p.ttl)
	return m
}

// remaining returns what is left of a key's TTL, or of the bucket's. A lease may end the key earlier, but only its leader
// knows when.
func (a *apply) remaining(name string, m *storage.Message) api.Remaining {
	switch at := a.set.expiresAt(m); {
	case at != 0 && at == m.Expires:
		return api.Remaining{Expiry: api.ExpiryKeyTTL, Time: time.Duration(at - a.stamp)}
	case at != 0:
		return api.Remaining{Expiry: api.ExpiryBucketTTL, Time: time.Duration(at - a.stamp)}
	case a.leaseTable().byKey[name] != nil, header.Has(m.Header, header.StreamSource):
		return api.Remaining{Expiry: api.ExpiryUnknown}
	}
	return api.Remaining{Expiry: api.ExpiryNever}
}

// liveValue returns the value that a get of a key would return, or a message with sequence 0. It first removes the
// key's expired revisions, so the result is the same whether or not that has happened yet.
func (a *apply) liveValue(name string, r *Result) (storage.Message, error) {
	for expired := false; ; expired = true {
		key, ok := a.tx.Subject(name)
		if !ok {
			return storage.Message{}, nil
		}
		m, err := a.tx.Load(key.Last)
		if err != nil {
			return m, fmt.Errorf("stream: load message %d: %w", key.Last, err)
		}
		switch at := a.set.expiresAt(&m); {
		case header.IsMarker(m.Header) && (at == 0 || at > a.stamp):
			return storage.Message{}, nil
		case at == 0 || at > a.stamp:
			return m, nil
		case expired: // It has more expired revisions than one command removes.
			r.Err = api.ErrUnavailable
			return m, nil
		}
		if _, err := a.expireNewest(name, r); err != nil {
			return m, err
		}
	}
}

// sum returns the new value of a key whose value is prior.
func (a *apply) sum(name string, prior *storage.Message, amount int64) ([]byte, *api.Error) {
	var n int64
	ok := true
	if prior.Seq != 0 {
		n, ok = kv.ParseCounter(prior.Data)
	}
	switch {
	case a.belongsToLock(name, prior):
		return nil, api.ErrIncrementOfLock
	case !ok:
		return nil, api.ErrNotInteger
	case a.awaitsLease(name, prior):
		return nil, api.ErrUnavailable
	}
	if n, ok = kv.AddCounter(n, amount); !ok {
		return nil, api.ErrIncrementOverflow
	}
	return strconv.AppendInt(nil, n, 10), nil
}

// belongsToLock reports whether a key is a lock with a holder or a waiter, including holders that use ordinary writes.
func (a *apply) belongsToLock(name string, prior *storage.Message) bool {
	if l := a.s.locks.byKey[name]; l != nil && l.first() != nil || claimTTL(prior.Header) > 0 {
		return true
	}
	if !header.Has(prior.Header, api.HeaderLease) {
		return false
	}
	guard := newestIn(a.tx, name+kv.LockGuardSuffix)
	return parseGuard(guard.Header, guard.Data).TTL > 0
}

// awaitsLease reports whether a promoted mirror has yet to recreate the key's lease; see applyAdoptLeases.
func (a *apply) awaitsLease(name string, prior *storage.Message) bool {
	span := a.lineage.Unleased
	if span == (api.SeqSpan{}) || prior.Seq < span.First() || prior.Seq > span.Last() || a.leaseTable().byKey[name] != nil {
		return false
	}
	_, _, leased := a.leaseOf(prior.Header)
	return leased
}

// keepLifetime adds the TTL and the lease of the key's value to the put that replaces it. They are stored in its
// header, where the next write, mirrors and backups find them.
func (a *apply) keepLifetime(p *publish, name string, prior *storage.Message) {
	if prior.Seq == 0 {
		return
	}
	if text := header.Get(prior.Header, header.TTL); len(text) > 0 && a.set.Config.AllowMsgTTL && !header.Has(p.header, header.TTL) {
		if _, ok := parseTTL(text); ok {
			p.header = header.Add(p.header, header.TTL, string(text))
			p.bare = true // As with a kept TTL, the line does not count against the size of a value.
		}
	}
	// The proposer has named its own session if the key is ephemeral. That applies only to a key without an owner.
	if e := a.leaseTable().byKey[name]; e != nil && e.Session() {
		p.header = header.Set(p.header, api.HeaderSession, e.ID)
	} else if e != nil {
		p.header = header.Add(header.Remove(p.header, api.HeaderSession), api.HeaderLease, e.ID)
	}
}
