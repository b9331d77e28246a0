package direct

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// This file has what the reply to a single get, direct or not, says about expiry beyond the stored header. See
// docs/dev/adr/0098-expiry-in-gets.md.

// AsksRemaining reports whether the header of a get asks for the key's remaining time.
func AsksRemaining(request []byte) bool {
	return len(request) > 0 && len(header.Get(request, api.HeaderExpiry)) > 0
}

// LeaseTime is the leader's answer to how long a lease or session has left. The zero value is no answer.
type LeaseTime struct {
	ID        string
	Remaining time.Duration
}

// LeaseOf returns the id of the lease or session whose time Remaining needs for a message, or "".
func LeaseOf(cs *cluster.Stream, msg *storage.Message) string {
	if header.IsMarker(msg.Header) || isCopy(cs, msg) {
		return ""
	}
	if id := header.Get(msg.Header, api.HeaderLease); len(id) > 0 {
		return string(id)
	}
	return string(header.Get(msg.Header, api.HeaderSession))
}

// isCopy reports whether a message came from another bucket, whose TTL and leases may end it at a time unknown here.
func isCopy(cs *cluster.Stream, msg *storage.Message) bool {
	cfg := cs.Config()
	return cfg.Mirror != nil || len(cfg.Sources) > 0 && header.Has(msg.Header, header.StreamSource)
}

// Remaining returns how long a key's latest message has left, in log time.
func Remaining(cs *cluster.Stream, m *stream.Stream, msg *storage.Message, lease LeaseTime) api.Remaining {
	id := LeaseOf(cs, msg)
	if isCopy(cs, msg) || id != "" && id != lease.ID {
		return api.Remaining{Expiry: api.ExpiryUnknown}
	}
	r := api.Remaining{Expiry: api.ExpiryNever}
	if at := m.ExpiresAt(msg); at != 0 {
		r = api.Remaining{Expiry: api.ExpiryBucketTTL, Time: max(time.Duration(at-cs.LogTime()), 0)}
		if at == msg.Expires {
			r.Expiry = api.ExpiryKeyTTL
		}
	}
	if id != "" && (!r.HasDeadline() || lease.Remaining < r.Time) {
		r = api.Remaining{Expiry: api.ExpiryLease, Time: lease.Remaining}
		if _, _, session := api.ParseSessionID(id); session {
			r.Expiry = api.ExpirySession
		}
	}
	return r
}

// WithRemaining returns a header that reports r, in place of anything that the writer has stored under those names.
func WithRemaining(block []byte, r api.Remaining) []byte {
	block = header.RemoveLenient(header.RemoveLenient(block, api.HeaderExpiry), api.HeaderRemaining)
	r.SetHeaders(func(name, value string) { block = header.Add(block, name, value) })
	return block
}

// single replies to a get of one message. It returns false if the get first has to wait for the time of the key's
// lease, or for room in its client's connection. The get then runs again, so that no value is held in memory meanwhile.
func (g *get) single(s *stream.Stream, msg *storage.Message, ok bool, err error) (replied bool) {
	if ok && g.d.bucket {
		if g.remaining {
			if id := LeaseOf(g.d.stream, msg); id != "" && !g.leaseAsked {
				g.leaseAsked = true
				g.hold()
				g.d.opts.LeaseTime(id, g.leaseAnswered)
				return false
			}
			msg.Header = WithRemaining(msg.Header, Remaining(g.d.stream, s, msg, g.lease))
		}
		msg.Header = header.WithOperation(msg.Header)
	}
	if ok && !g.admit(msg.Data) {
		return false
	}
	g.one(msg, ok, err, g.noHeaders)
	return true
}

func (g *get) leaseAnswered(t LeaseTime) {
	g.lease = t
	g.enqueue()
}
