package kvclient

import (
	"cmp"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// NeverExpires is the TTL "never", which exempts a value from its bucket's TTL.
const NeverExpires time.Duration = -1

// OwnSession stands for the session of the connection that writes.
const OwnSession = "own"

// Lifetime is what ends a value. The zero value also describes a missing or deleted key.
type Lifetime struct {
	TTL     time.Duration // the value's own TTL, NeverExpires or 0
	Lease   string
	Session string
}

func lifetimeIn(h nats.Header) Lifetime {
	return Lifetime{header.ParseTTL(h.Get(header.TTL)), h.Get(api.HeaderLease), h.Get(api.HeaderSession)}
}

func lifetimeOf(e *natskv.Entry) Lifetime {
	if !e.Exists() {
		return Lifetime{}
	}
	return lifetimeIn(e.Header)
}

// WriteKind is the way in which a value is written.
type WriteKind int

// The kinds of writes. Unlike a put, a touch and an increment keep the key's TTL and owner.
const (
	WritePut WriteKind = iota
	WriteTouch
	WriteIncrement
)

// Write is a write of a value, as far as it affects the key's lifetime.
type Write struct {
	Kind  WriteKind
	Key   string
	TTL   time.Duration // requested, NeverExpires or 0
	Lease string        // requested by a put, or ""
}

// Effect is the result of a Write.
type Effect struct {
	Lifetime
	Refused bool // by the server, because the bucket has no per-key TTLs; the other fields are then zero

	Expiry api.Expiry    // the TTL that ends the key first, or api.ExpiryNever; its owner may end it earlier
	After  time.Duration // the length of that TTL

	// TakesOver is set if the write moves an ephemeral key away from another connection, whose client is not notified.
	TakesOver bool
}

// LifetimeRules are the settings of a bucket that decide how long its keys live.
type LifetimeRules struct {
	maxAge           time.Duration
	keyTTLs, keepTTL bool
	ephemeral        []string
	sessionTTL       time.Duration
}

// RulesOf returns the rules of the bucket that takes the writes, which for a mirror is its origin.
func RulesOf(cfg *jetstream.StreamConfig) LifetimeRules {
	settings := &api.StreamConfig{Metadata: cfg.Metadata}
	keyTTLs := cfg.AllowMsgTTL || settings.KeepsTTL() // The server enables them for that setting.
	return LifetimeRules{cfg.MaxAge, keyTTLs, settings.KeepsTTL(), settings.EphemeralFilters(), settings.SessionTTL()}
}

func (r LifetimeRules) isEphemeral(key string) bool {
	return slices.ContainsFunc(r.ephemeral, func(filter string) bool { return subject.Match(filter, key) })
}

// Effect returns what a write does to a key whose value has the lifetime prior. testdata/lifetimes.tsv has the result
// for every combination, and a test checks it against both this function and a server.
func (r LifetimeRules) Effect(prior Lifetime, w Write) Effect {
	if w.TTL != 0 && !r.keyTTLs {
		return Effect{Refused: true}
	}
	e := Effect{Lifetime: Lifetime{TTL: w.TTL, Lease: w.Lease}}
	if r.keyTTLs && (r.keepTTL || w.Kind != WritePut) {
		e.TTL = cmp.Or(w.TTL, prior.TTL)
	}
	if w.Kind != WritePut {
		e.Lease, e.Session = prior.Lease, prior.Session
	}
	if r.isEphemeral(w.Key) && w.Kind != WriteTouch {
		if e.Lease == "" && e.Session == "" {
			e.Session = OwnSession
		}
		foreign := prior.Session != "" && prior.Session != OwnSession
		e.TakesOver = foreign && e.Session != prior.Session
	}
	ownTTLFirst := e.TTL > 0 && (r.maxAge == 0 || e.TTL <= r.maxAge)
	switch {
	case ownTTLFirst:
		e.Expiry, e.After = api.ExpiryKeyTTL, e.TTL
	case e.TTL != NeverExpires && r.maxAge > 0:
		e.Expiry, e.After = api.ExpiryBucketTTL, r.maxAge
	default:
		e.Expiry = api.ExpiryNever
	}
	return e
}

// ttlToShed returns the TTL that a put must request so that the key inherits none from prior, or 0 if it needs none.
// That is the bucket's TTL if there is one, because NeverExpires would exempt the key from it.
func (r LifetimeRules) ttlToShed(prior Lifetime) time.Duration {
	switch inherited := r.Effect(prior, Write{}).TTL; {
	case inherited != 0 && r.maxAge > 0:
		return max(r.maxAge, time.Second)
	case inherited > 0:
		return NeverExpires
	}
	return 0
}
