package node

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// timedBucket creates a bucket with per-key TTLs.
func (c leaseCluster) timedBucket(name string, change func(*jetstream.StreamConfig)) {
	cfg := jetstream.StreamConfig{Name: "KV_" + name, Subjects: []string{"$KV." + name + ".>"}, Replicas: 3, MaxMsgsPerSubject: 1,
		AllowDirect: true, SubjectDeleteMarkerTTL: time.Minute, Discard: jetstream.DiscardNew}
	change(&cfg)
	_, js := c.connect(1)
	_, err := js.CreateStream(c.t.Context(), cfg)
	c.check(err)
}

func (c leaseCluster) putWith(subject string, h nats.Header) {
	c.t.Helper()
	c.check(c.ask(1, &nats.Msg{Subject: subject, Header: h}, new(struct{})))
}

func (c leaseCluster) open(i int, bucket string) *natskv.Bucket {
	c.t.Helper()
	_, js := c.connect(i)
	b, err := natskv.Open(c.t.Context(), js, bucket)
	c.check(err)
	return b
}

func (c leaseCluster) wantRemaining(b *natskv.Bucket, key string, expiry api.Expiry, left time.Duration) {
	c.t.Helper()
	e, got, err := b.LastWithRemaining(c.t.Context(), key)
	c.check(err)
	if !e.Exists() || got.Expiry != expiry || (got.Time-left).Abs() > 500*time.Millisecond {
		c.t.Errorf("%s > %s at %s: exists %v with %v, want %s %v", b.Name, key, b.Conn().ConnectedServerName(), e.Exists(), got, expiry, left)
	}
}

// Every server gives the same answer: the leader, a follower, and one without a replica.
func TestRemainingTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		for n, change := range []func(*jetstream.StreamConfig){
			func(*jetstream.StreamConfig) {},
			func(cfg *jetstream.StreamConfig) { cfg.AllowDirect = false },
			func(cfg *jetstream.StreamConfig) { cfg.Replicas = 1 },
			func(cfg *jetstream.StreamConfig) { cfg.Replicas, cfg.AllowDirect = 1, false },
		} {
			name := fmt.Sprint("T", n)
			c.timedBucket(name, func(cfg *jetstream.StreamConfig) { cfg.MaxAge = time.Hour; change(cfg) })
			var l api.LeaseResponse
			c.check(c.ask(1, &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.GRANT." + name, Data: fmt.Appendf(nil, `{"ttl":%d}`, time.Minute)}, &l))
			for key, h := range map[string]nats.Header{
				"plain":  nil,
				"short":  {header.TTL: {"10m"}},
				"long":   {header.TTL: {"2h"}},
				"never":  {header.TTL: {"never"}},
				"leased": {header.TTL: {"never"}, api.HeaderLease: {l.ID}},
				"both":   {header.TTL: {"40s"}, api.HeaderLease: {l.ID}},
				"forged": {header.TTL: {"10m"}, api.HeaderExpiry: {"never"}, api.HeaderRemaining: {"1"}},
			} {
				c.putWith("$KV."+name+"."+key, h)
			}
			time.Sleep(20 * time.Second)
			c.check(c.ask(1, &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.RENEW." + name + "." + l.ID}, new(struct{})))
			time.Sleep(10 * time.Second)
			for i := 1; i <= 3; i++ {
				b := c.open(i, name)
				c.wantRemaining(b, "plain", api.ExpiryBucketTTL, time.Hour-30*time.Second)
				c.wantRemaining(b, "short", api.ExpiryKeyTTL, 570*time.Second)
				c.wantRemaining(b, "long", api.ExpiryBucketTTL, time.Hour-30*time.Second)
				c.wantRemaining(b, "never", api.ExpiryNever, 0)
				c.wantRemaining(b, "leased", api.ExpiryLease, 50*time.Second)
				c.wantRemaining(b, "both", api.ExpiryKeyTTL, 10*time.Second)
				c.wantRemaining(b, "forged", api.ExpiryKeyTTL, 570*time.Second)
				if e, err := b.Last(t.Context(), "short"); err != nil || e.Header.Get(api.HeaderExpiry) != "" {
					t.Errorf("a plain get: %+v, %v", e, err)
				}
			}
		}
		c.member(1, "member", "m.a", "permanent")
		c.timedBucket("M", func(cfg *jetstream.StreamConfig) {
			cfg.Subjects, cfg.SubjectDeleteMarkerTTL, cfg.Mirror = nil, 0, &jetstream.StreamSource{Name: "KV_T0"}
		})
		time.Sleep(5 * time.Second)
		for i := 1; i <= 3; i++ {
			c.wantRemaining(c.open(i, "B"), "m.a", api.ExpirySession, leaseTTL)
			c.wantRemaining(c.open(i, "B"), "permanent", api.ExpiryNever, 0)
			c.wantRemaining(c.open(i, "M"), "plain", api.ExpiryUnknown, 0) // Its origin has a TTL.
		}
	})
}

// A stale read needs no leader, so it must not fail for the lack of a lease's time.
func TestRemainingTimeWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		_, js := c.connect(1)
		_, err := js.UpdateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3, Metadata: map[string]string{api.MetadataReads: api.ReadsStale}})
		c.check(err)
		c.grant("a")
		follower := c.leader()%3 + 1
		b := c.open(follower, "B")
		time.Sleep(time.Second)
		c.wantRemaining(b, "a", api.ExpiryLease, leaseTTL-time.Second)
		c.stop(follower%3 + 1)
		c.stop((follower+1)%3 + 1)
		time.Sleep(leaseTTL) // The last leader may have transferred its leadership to the remaining server.
		c.wantRemaining(b, "a", api.ExpiryUnknown, 0)
	})
}

func TestOnlySingleGetsNameAnExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.timedBucket("T", func(*jetstream.StreamConfig) {})
		c.timedBucket("A", func(cfg *jetstream.StreamConfig) { cfg.Metadata = map[string]string{api.MetadataAdopted: "old"} })
		c.putWith("$KV.T.k", nats.Header{header.TTL: {"1s"}})
		c.putWith("$KV.A.k", nats.Header{header.TTL: {"1s"}})
		time.Sleep(3 * time.Second)
		nc, js := c.connect(2)
		for _, get := range []struct{ subject, body, want string }{
			{"DIRECT.GET.KV_T.$KV.T.k", "", "PURGE"},
			{"DIRECT.GET.KV_T", `{"last_by_subj":"$KV.T.k"}`, "PURGE"},
			{"DIRECT.GET.KV_T", `{"seq":2}`, "PURGE"},
			{"DIRECT.GET.KV_T", `{"seq":1,"batch":5}`, ""},
			{"DIRECT.GET.KV_T", `{"multi_last":["$KV.T.k"]}`, ""},
			{"STREAM.MSG.GET.KV_T", `{"last_by_subj":"$KV.T.k"}`, "PURGE"},
			{"STREAM.MSG.GET.KV_T", `{"seq":2}`, "PURGE"},
			{"STREAM.MSG.GET.KV_A", `{"last_by_subj":"$KV.A.k"}`, "PURGE"},
			{"STREAM.MSG.GET.KV_A", `{"seq":2}`, ""}, // A migration compares the stored bytes.
		} {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			m, err := nc.RequestWithContext(ctx, api.Prefix+get.subject, []byte(get.body))
			cancel()
			c.check(err)
			if len(m.Data) > 0 {
				var reply api.MsgGetResponse
				c.check(natskv.DecodeReply(m.Data, &reply))
				m.Header, err = nats.DecodeHeadersMsg(reply.Message.Header)
				c.check(err)
			}
			if m.Header.Get(header.MarkerReason) != "MaxAge" || m.Header.Get(header.Operation) != get.want {
				t.Errorf("%s %s: %v, want the operation %q", get.subject, get.body, m.Header, get.want)
			}
		}
		consumer, err := js.OrderedConsumer(t.Context(), "KV_T", jetstream.OrderedConsumerConfig{})
		c.check(err)
		m, err := consumer.Next()
		c.check(err)
		if h := m.Headers(); h.Get(header.MarkerReason) != "MaxAge" || h.Get(header.Operation) != "" {
			t.Errorf("a consumer receives %v", h)
		}
	})
}
