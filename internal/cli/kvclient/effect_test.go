package kvclient_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/wait"
)

var updateLifetimes = flag.Bool("lifetimes.update", false, "record the server's results in testdata/lifetimes.tsv; read the diff before keeping it")

const lifetimesPath = "testdata/lifetimes.tsv"

const lifetimesHead = `# What a write does to a key's TTL and owner, for every combination of the bucket's and the key's settings. The tests of
# the tool check each row against a server and against kvclient.LifetimeRules.Effect; the console's tests read it too.
# To record it again: go test ./internal/cli/kvclient -run TestLifetimeTable -lifetimes.update
#
# Columns are separated by tabs. TTLs are seconds or "never", and "-" is none.
#
# The bucket:  bucket_ttl   max_age
#              key_ttls     off; on (allow_msg_ttl); keep (also cleat.keep_ttl)
#              ephemeral    whether a filter of cleat.ephemeral matches the key
# The key:     key          absent, deleted (a purge marker) or value
#              key_ttl      the TTL that its entry was written with
#              key_owner    lease; self (the session of the connection that writes); other (that of another, open one)
# The write:   write        put, touch or incr
#              write_ttl    the TTL that it requests
#              write_lease  lease (the key's lease) or new (another one)
# The result:  result       stored; refused (by the server; the other results are "-"); takeover (the server stores it, but it
#                           takes an ephemeral key from another connection, so the tool and the console refuse it)
#              ttl          the key's own TTL
#              expiry       the TTL that ends the key first: key_ttl, bucket_ttl or never; its owner may end it earlier
#              after        seconds from the write until then
#              owner        lease, new, self or other
bucket_ttl	key_ttls	ephemeral	key	key_ttl	key_owner	write	write_ttl	write_lease	result	ttl	expiry	after	owner
`

type lifetimeBucket struct{ ttl, keyTTLs, ephemeral string }

type lifetimeCase struct{ key, keyTTL, keyOwner, write, writeTTL, writeLease string }

func (b lifetimeBucket) cases() (all []lifetimeCase) {
	keys := []lifetimeCase{{key: "absent", keyTTL: "-", keyOwner: "-"}}
	markerTTL, ttls := "600", []string{"-", "600", "never"}
	if b.keyTTLs == "off" {
		markerTTL, ttls = "-", ttls[:1]
	}
	keys = append(keys, lifetimeCase{key: "deleted", keyTTL: markerTTL, keyOwner: "-"})
	for _, ttl := range ttls {
		for _, owner := range []string{"-", "lease", "self", "other"} {
			keys = append(keys, lifetimeCase{key: "value", keyTTL: ttl, keyOwner: owner})
		}
	}
	for _, c := range keys {
		add := func(write, ttl, lease string) {
			c.write, c.writeTTL, c.writeLease = write, ttl, lease
			all = append(all, c)
		}
		for _, ttl := range []string{"-", "1800", "7200", "never"} {
			add("put", ttl, "-")
			add("put", ttl, "new")
			if c.keyOwner == "lease" {
				add("put", ttl, "lease")
			}
		}
		for _, ttl := range []string{"-", "1800"} {
			add("incr", ttl, "-")
			if c.key == "value" {
				add("touch", ttl, "-")
			}
		}
	}
	return all
}

func (b lifetimeBucket) config(name string, ephemeral bool) jetstream.StreamConfig {
	cfg := jetstream.StreamConfig{Name: kv.StreamName(name), Subjects: []string{kv.Subject(name, ">")}, MaxMsgsPerSubject: 1,
		AllowRollup: true, AllowDirect: true, Storage: jetstream.MemoryStorage, MaxAge: parseCell(b.ttl), AllowMsgTTL: b.keyTTLs != "off",
		Metadata: map[string]string{api.MetadataEphemeral: "none", api.MetadataSessionTTL: "24h"}}
	if b.keyTTLs == "keep" {
		cfg.Metadata[api.MetadataKeepTTL] = "true"
	}
	if ephemeral {
		cfg.Metadata[api.MetadataEphemeral] = ">"
	}
	return cfg
}

func parseCell(ttl string) time.Duration { return header.ParseTTL(ttl) }

func ttlCell(d time.Duration) string {
	switch d {
	case 0:
		return "-"
	case kvclient.NeverExpires:
		return "never"
	}
	return fmt.Sprint(d.Seconds())
}

// row formats an effect whose lease and session are named as in the table.
func (b lifetimeBucket) row(c lifetimeCase, e kvclient.Effect) string {
	cells := []string{b.ttl, b.keyTTLs, b.ephemeral, c.key, c.keyTTL, c.keyOwner, c.write, c.writeTTL, c.writeLease}
	result, owner := "stored", strings.Replace(e.Lease+e.Session, kvclient.OwnSession, "self", 1)
	if e.Refused {
		return strings.Join(cells, "\t") + "\trefused\t-\t-\t-\t-"
	} else if e.TakesOver {
		result = "takeover"
	}
	if owner == "" {
		owner = "-"
	}
	return strings.Join(append(cells, result, ttlCell(e.TTL), string(e.Expiry), ttlCell(e.After), owner), "\t")
}

func (b lifetimeBucket) computed(c lifetimeCase) kvclient.Effect {
	var prior kvclient.Lifetime
	if c.key == "value" {
		prior = map[string]kvclient.Lifetime{"lease": {Lease: "lease"}, "self": {Session: kvclient.OwnSession}, "other": {Session: "other"}}[c.keyOwner]
		prior.TTL = parseCell(c.keyTTL)
	}
	cfg := b.config("B", b.ephemeral == "yes")
	kind := map[string]kvclient.WriteKind{"touch": kvclient.WriteTouch, "incr": kvclient.WriteIncrement}[c.write]
	return kvclient.RulesOf(&cfg).Effect(prior,
		kvclient.Write{Key: "k", TTL: parseCell(c.writeTTL), Lease: strings.Trim(c.writeLease, "-"), Kind: kind})
}

// lifetimeRig tries the cases of one bucket on a server, each on a key of its own.
type lifetimeRig struct {
	t           *testing.T
	self, other *natskv.Bucket
	ids         map[string]string // of the leases and sessions, by their names in the table
}

func (r *lifetimeRig) must(_ any, err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *lifetimeRig) entry(key, ttl, lease string) *natskv.Entry {
	e := &natskv.Entry{Key: key, Value: []byte("1"), Header: nats.Header{}}
	if ttl != "-" {
		e.Header.Set(header.TTL, ttl)
	}
	if lease == "lease" || lease == "new" {
		e.Header.Set(api.HeaderLease, r.ids[lease])
	}
	return e
}

// each runs the cases concurrently, so that their writes share an fsync.
func (r *lifetimeRig) each(cases []lifetimeCase, do func(i int, key string, c lifetimeCase) error) {
	errs := make([]error, len(cases))
	var running sync.WaitGroup
	for i, c := range cases {
		running.Go(func() { errs[i] = do(i, fmt.Sprint("k", i), c) })
	}
	running.Wait()
	r.must(nil, errors.Join(errs...))
}

// prepare writes the keys that have a session, or those that have none.
func (r *lifetimeRig) prepare(ctx context.Context, cases []lifetimeCase, sessions bool) {
	r.each(cases, func(_ int, key string, c lifetimeCase) error {
		if c.key == "absent" || sessions != (c.keyOwner == "self" || c.keyOwner == "other") {
			return nil
		}
		e, writer := r.entry(key, c.keyTTL, c.keyOwner), r.self
		if c.key == "deleted" {
			e.Operation, e.Value = kv.Purge, nil
		}
		if c.keyOwner == "other" {
			writer = r.other
		}
		_, err := writer.Write(ctx, e, nil)
		return err
	})
}

func (r *lifetimeRig) try(ctx context.Context, key string, c lifetimeCase) (e kvclient.Effect, err error) {
	switch c.write {
	case "put":
		_, err = r.self.Write(ctx, r.entry(key, c.writeTTL, c.writeLease), nil)
	case "touch":
		_, err = natskv.NewTouches(r.self).Touch(ctx, key, api.TouchRequest{TTL: parseCell(c.writeTTL)})
	case "incr":
		_, err = natskv.NewCounters(r.self).Increment(ctx, key, api.IncrementRequest{TTL: parseCell(c.writeTTL)})
	}
	if natskv.HasCode(err, api.ErrTTLDisabled.ErrCode) {
		return kvclient.Effect{Refused: true}, nil
	} else if err != nil {
		return e, err
	}
	stored, left, err := r.self.LastWithRemaining(ctx, key)
	if err != nil {
		return e, err
	}
	e.TTL, e.Expiry = header.ParseTTL(stored.Header.Get(header.TTL)), left.Expiry
	for name, id := range r.ids {
		if id == stored.Header.Get(api.HeaderLease)+stored.Header.Get(api.HeaderSession) {
			e.Lease = name
		}
	}
	switch left.Expiry {
	case api.ExpiryLease, api.ExpirySession: // They last longer than any TTL here.
		e.Expiry = api.ExpiryNever
	default:
		e.After = left.Time.Round(10 * time.Minute)
	}
	return e, nil
}

func (b lifetimeBucket) observed(t *testing.T, self, other jetstream.JetStream, name string) []kvclient.Effect {
	ctx, cases := t.Context(), b.cases()
	r := &lifetimeRig{t: t, ids: map[string]string{}}
	r.must(self.CreateStream(ctx, b.config(name, false)))
	var err error
	r.self, err = natskv.Open(ctx, self, name)
	r.must(nil, err)
	r.other, err = natskv.Open(ctx, other, name)
	r.must(nil, err)
	for _, lease := range []string{"lease", "new"} {
		info, err := r.self.API().GrantLease(ctx, name, 24*time.Hour)
		r.must(nil, err)
		r.ids[lease] = info.ID
	}
	r.prepare(ctx, cases, false)
	r.must(self.UpdateStream(ctx, b.config(name, true)))
	r.prepare(ctx, cases, true)
	for owner, writer := range map[string]*natskv.Bucket{"self": r.self, "other": r.other} {
		r.must(writer.Write(ctx, r.entry(owner, "-", "-"), nil))
		e, err := writer.Last(ctx, owner)
		r.must(nil, err)
		r.ids[owner] = e.Header.Get(api.HeaderSession)
	}
	r.must(self.UpdateStream(ctx, b.config(name, b.ephemeral == "yes")))
	effects := make([]kvclient.Effect, len(cases))
	r.each(cases, func(i int, key string, c lifetimeCase) (err error) {
		effects[i], err = r.try(ctx, key, c)
		effects[i].TakesOver = b.ephemeral == "yes" && c.keyOwner == "other" && effects[i].Lease != "other"
		return err
	})
	return effects
}

func TestLifetimeTable(t *testing.T) {
	server, err := embedded.Start()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	connect := func() jetstream.JetStream {
		nc, err := nats.Connect(server.URL())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout))
		if err != nil {
			t.Fatal(err)
		}
		return js
	}
	self, other := connect(), connect()
	var observed, computed []string
	for _, ttl := range []string{"-", "3600"} {
		for _, keyTTLs := range []string{"off", "on", "keep"} {
			for _, ephemeral := range []string{"no", "yes"} {
				b := lifetimeBucket{ttl, keyTTLs, ephemeral}
				effects := b.observed(t, self, other, ttl+keyTTLs+ephemeral)
				for i, c := range b.cases() {
					observed, computed = append(observed, b.row(c, effects[i])), append(computed, b.row(c, b.computed(c)))
				}
			}
		}
	}
	if *updateLifetimes {
		if err := os.WriteFile(lifetimesPath, []byte(lifetimesHead+strings.Join(observed, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(lifetimesPath)
	if err != nil {
		t.Fatal(err)
	}
	table := strings.Split(strings.TrimSpace(strings.TrimPrefix(string(text), lifetimesHead)), "\n")
	if len(table) != len(observed) {
		t.Fatalf("the table has %d rows for %d combinations", len(table), len(observed))
	}
	for i, want := range table {
		if observed[i] != want || computed[i] != want {
			t.Errorf("\ntable:  %s\nserver: %s\ntool:   %s", want, observed[i], computed[i])
		}
	}
}
