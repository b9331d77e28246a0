package natskv_test

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/process"
)

// counterRig has the bucket B, and its counters as one user sees them.
type counterRig struct {
	*testing.T
	ctx      context.Context
	admin    jetstream.JetStream
	bucket   *natskv.Bucket // opened by admin
	counters *natskv.Counters
	touches  *natskv.Touches
	connect  func(user string) jetstream.JetStream
}

// The user "fallback" may send no increments, touches or lock requests.
const counterUsers = `authorization { users: [{user: request, password: pw},
	{user: fallback, password: pw, permissions: {publish: {deny: ["$JS.API.CLEAT.INCR.>", "$JS.API.CLEAT.TOUCH.>", "$JS.API.CLEAT.LOCK.>"]}}}] }`

func (r *counterRig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func newCounterRig(t *testing.T, way string) *counterRig {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	r := &counterRig{T: t, ctx: ctx}
	config, url := jetstream.KeyValueConfig{Bucket: "B", LimitMarkerTTL: time.Second}, ""
	if way == "nats-server" {
		command, err := process.Reference()
		r.must(err)
		way, url = "request", process.NewWrittenCluster(t, 1, func(_ int, s *process.Server, _ []string) string {
			s.Command = command
			return "listen: " + s.Addr + "\nhttp: " + s.HTTP + "\njetstream { store_dir: \"" + s.Dir + "/data\" }\n" + counterUsers
		})[0].URL()
	} else {
		server, err := embedded.Start(embedded.WithConfig(counterUsers))
		r.must(err)
		t.Cleanup(func() { r.must(server.Close()) })
		url, config.Metadata = server.URL(), map[string]string{api.MetadataEphemeral: "members.>", api.MetadataSessionTTL: "1h"}
	}
	r.connect = func(user string) jetstream.JetStream {
		nc, err := nats.Connect(url, nats.UserInfo(user, "pw"), nats.Timeout(time.Minute), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		r.must(err)
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
		r.must(err)
		return js
	}
	r.admin = r.connect("request")
	_, err := r.admin.CreateKeyValue(ctx, config)
	r.must(err)
	r.bucket, err = natskv.Open(ctx, r.admin, "B")
	r.must(err)
	b, err := natskv.Open(ctx, r.connect(way), "B")
	r.must(err)
	r.counters, r.touches = natskv.NewCounters(b), natskv.NewTouches(b)
	return r
}

func (r *counterRig) put(key, value string, h nats.Header) {
	_, err := r.bucket.Write(r.ctx, &natskv.Entry{Key: key, Value: []byte(value), Header: h}, nil)
	r.must(err)
}

func (r *counterRig) last(key string) *natskv.Entry {
	e, err := r.bucket.Last(r.ctx, key)
	r.must(err)
	return e
}

// adds expects an increment to succeed, and returns the stored header.
func (r *counterRig) adds(key string, amount int64, ttl time.Duration, want int64) nats.Header {
	r.Helper()
	got, err := r.counters.Increment(r.ctx, key, api.IncrementRequest{Amount: &amount, TTL: ttl})
	e := r.last(key)
	if err != nil || got.Value != want || got.Revision != e.Revision {
		r.Fatalf("%s plus %d is %+v, %v; want %d at revision %d", key, amount, got, err, want, e.Revision)
	}
	return e.Header
}

func (r *counterRig) refuses(key string, amount int64, want *api.Error) {
	r.Helper()
	before := r.last(key)
	_, err := r.counters.Increment(r.ctx, key, api.IncrementRequest{Amount: &amount})
	if !natskv.HasCode(err, want.ErrCode) || !natskv.Permanent(err) || !r.last(key).Same(before) {
		r.Errorf("%s plus %d: error %v, want %v and no change", key, amount, err, want)
	}
}

func TestIncrementIsTheSameEverywhere(t *testing.T) {
	for _, way := range []string{"request", "fallback", "nats-server"} {
		t.Run(way, func(t *testing.T) {
			r := newCounterRig(t, way)
			r.adds("n", -2, 0, -2)
			r.adds("n", 5, time.Hour, 3)
			if ttl := r.adds("n", 1, 0, 4).Get(header.TTL); ttl != "1h0m0s" {
				t.Errorf("the kept TTL is %q", ttl)
			}
			// r.adds would read the key back, and after a slow fsync it may have expired by then.
			if got, err := r.counters.Increment(r.ctx, "n", api.IncrementRequest{TTL: time.Second}); err != nil || got.Value != 5 {
				t.Fatalf("with a short TTL: %+v, %v", got, err)
			}
			for r.last("n").Exists() {
				time.Sleep(50 * time.Millisecond)
			}
			if ttl := r.adds("n", 1, 0, 1).Get(header.TTL); ttl != "" {
				t.Errorf("the marker's TTL %q was kept", ttl)
			}
			r.put("n", "7", nats.Header{header.Operation: {"DEL"}})
			r.adds("n", math.MaxInt64, 0, math.MaxInt64)
			r.refuses("n", 1, api.ErrIncrementOverflow)
			r.put("text", "1.0", nil)
			r.refuses("text", 1, api.ErrNotInteger)
			r.put("claimed", "1", nats.Header{"Cleat-Lock": {"id 10s"}})
			r.refuses("claimed", 1, api.ErrIncrementOfLock)

			var workers sync.WaitGroup
			var values [40]int64
			var errs [40]error
			for i := range values {
				workers.Go(func() {
					var got natskv.Counted
					got, errs[i] = r.counters.Increment(r.ctx, "shared", api.IncrementRequest{})
					values[i] = got.Value
				})
			}
			workers.Wait()
			r.must(errors.Join(errs[:]...))
			slices.Sort(values[:])
			if len(slices.Compact(values[:])) != len(values) || values[len(values)-1] != int64(len(values)) {
				t.Errorf("concurrent increments returned %v", values)
			}
		})
	}
}

func TestIncrementKeepsOwnersAndSparesLocks(t *testing.T) {
	for _, way := range []string{"request", "fallback"} {
		t.Run(way, func(t *testing.T) {
			r := newCounterRig(t, way)
			var lease api.LeaseResponse
			r.must(r.bucket.API().Request(r.ctx, "CLEAT.LEASE.GRANT.B", api.LeaseGrantRequest{TTL: time.Hour}, &lease))
			for _, key := range []string{"leased", "members.leased"} {
				r.put(key, "1", nats.Header{api.HeaderLease: {lease.ID}})
				r.adds(key, 1, 0, 2)
				r.adds(key, 1, time.Hour, 3)
			}
			r.must(r.bucket.API().Request(r.ctx, "CLEAT.LEASE.REVOKE.B."+lease.ID, nil, nil))
			r.adds("leased", 1, 0, 1)
			own := r.adds("members.leased", 1, 0, 1).Get(api.HeaderSession)

			r.put("members.other", "1", nil)
			owner := r.last("members.other").Header.Get(api.HeaderSession)
			if way == "fallback" { // A put cannot name another connection's session.
				owner = own
			}
			if got := r.adds("members.other", 1, 0, 2).Get(api.HeaderSession); got != owner || own == "" {
				t.Errorf("the key belongs to session %q, want %q; the client's is %q", got, owner, own)
			}

			r.must(r.bucket.API().Request(r.ctx, api.LockSubject+"ACQUIRE.B.kept", api.LockAcquireRequest{ID: "a", TTL: time.Hour, Value: "1"}, nil))
			r.refuses("kept", 1, api.ErrIncrementOfLock)
			b, err := cleatkv.Open(r.ctx, r.connect("fallback"), "B")
			r.must(err)
			lock, err := b.Lock(r.ctx, "written", cleatkv.TTL(time.Hour))
			r.must(err)
			r.refuses("written", 1, api.ErrIncrementOfLock)
			r.must(lock.Unlock())
		})
	}
}

func TestIncrementOfAMirrorChangesItsOrigin(t *testing.T) {
	r := newCounterRig(t, "request")
	for _, pair := range [][2]string{{"M", "B"}, {"MM", "M"}} {
		_, err := r.admin.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: pair[0], Mirror: &jetstream.StreamSource{Name: pair[1]}})
		r.must(err)
	}
	b, err := natskv.Open(r.ctx, r.admin, "M")
	r.must(err)
	r.counters = natskv.NewCounters(b)
	r.adds("n", 2, 0, 2)
	b, err = natskv.Open(r.ctx, r.admin, "MM")
	r.must(err)
	if _, err = natskv.NewCounters(b).Increment(r.ctx, "n", api.IncrementRequest{}); !errors.Is(err, natskv.ErrMirrorOfMirror) || !natskv.Permanent(err) {
		t.Errorf("a mirror of a mirror returned %v", err)
	}
}

func TestFallbackObeysOrRefusesEachOption(t *testing.T) {
	r := newCounterRig(t, "fallback")
	_, err := r.counters.Increment(r.ctx, "n", api.IncrementRequest{IncrementOptions: api.IncrementOptions{MustExist: true}})
	if !natskv.HasCode(err, api.ErrNoMessageFound.ErrCode) || r.last("n").Exists() {
		t.Errorf("with must_exist: error %v, want a missing key that stays missing", err)
	}
	r.put("n", "1", nats.Header{header.TTL: {"1h"}})
	before := r.last("n")
	_, err = r.counters.Increment(r.ctx, "n", api.IncrementRequest{IncrementOptions: api.IncrementOptions{KeepExpiry: true}})
	if !natskv.Denied(err) || !r.last("n").Same(before) {
		t.Errorf("with keep_expiry: error %v, want a denial and no change", err)
	}
}
