package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simnet"
)

// A follower with a read lease finds a key expired, and forwards the expiry to a leader that has stopped answering.
func TestExpiryForAReadOutlivesTheLeader(t *testing.T) {
	const key = "$KV.b.k"
	for name, read := range map[string]func(*Stream, func(error)){
		"key":    func(s *Stream, done func(error)) { s.ExpireKey(key, done) },
		"stream": func(s *Stream, done func(error)) { s.expire(expiryRead{done: done}) },
	} {
		runInBubble(t, name, func(t *testing.T) {
			c, epoch := prepareTrio(t, 3), time.Now()
			c.more = func(o *Options) { o.LeaseClock = func() time.Duration { return time.Since(epoch) } }
			c.startAll()
			c.formatRecorded()
			cfg := bucket("b", 3, api.FileStorage)
			cfg.AllowMsgTTL, cfg.Metadata = true, map[string]string{api.MetadataReads: api.ReadsLease}
			create(t, c.servers[0], cfg)
			c.settled("KV_b", 3)
			lead := c.leaderOf("KV_b")
			s := waitStream(t, c.servers[(lead+1)%3], "KV_b")
			if _, err := call(t, func(done func(any, error)) {
				s.Propose(stream.AppendPublish(nil, key, []byte("NATS/1.0\r\nNats-TTL: 1s\r\n\r\n"), []byte("v")), WaiterFunc(done))
			}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(950 * time.Millisecond)
			synctest.Wait()
			c.silence(lead)
			time.Sleep(60 * time.Millisecond)

			began := time.Now()
			_, err := call(t, func(done func(any, error)) { read(s, func(err error) { done(nil, err) }) })
			if err != nil {
				t.Fatalf("the read failed after %v: %v", time.Since(began), err)
			}
			if _, found, err := s.Machine().Last(key); found || err != nil {
				t.Errorf("the key has not expired: %v", err)
			}
			c.net.Heal()
		})
	}
}

// A read arrives after the meta group has ended a restore, and before the replica has applied that.
func TestExpiryAwaitsTheEndOfARestore(t *testing.T) {
	const key = "$KV.b.k"
	final := bucket("b", 3, api.FileStorage)
	final.MaxMsgsPerSubject, final.AllowMsgTTL = 5, true
	migrating := final.ForParts()
	migrating.MaxAge = time.Second
	for name, restore := range map[string]struct {
		first *api.StreamConfig
		ttl   string // of the key's second revision
		live  bool
	}{
		"an expired key stays ended":     {final.ForRestore(), "1s", false},
		"a removed max age ends nothing": {migrating, "1h", true},
	} {
		runInBubble(t, name, func(t *testing.T) {
			c := prepareTrio(t, 3)
			c.startAll()
			c.formatRecorded()
			create(t, c.servers[0], restore.first)
			c.settled("KV_b", 3)
			s := waitStream(t, c.servers[c.leaderOf("KV_b")], "KV_b")
			block := []byte("NATS/1.0\r\nNats-TTL: " + restore.ttl + "\r\n\r\n")
			for _, command := range [][]byte{
				stream.AppendRestored(nil, &stream.Restored{Seq: 1, Time: s.LogTime(), Subject: key}),
				stream.AppendRestored(nil, &stream.Restored{Prev: 1, Seq: 2, Time: s.LogTime(), Subject: key, Header: block}),
				stream.EncodeKeyEnd(1),
			} {
				_, err := s.commit(command)
				succeed(t, err)
			}
			time.Sleep(2 * time.Second)

			ended := *s.Assignment() // It keeps its revision, so the leader does not propose it.
			ended.Config = *final
			s.assign.Store(&ended)
			read := make(chan error, 1)
			s.ReadNewest(key, func(err error) { read <- err })
			time.Sleep(100 * time.Millisecond)
			_, err := s.commit(stream.EncodeConfigure(&stream.Configure{Config: *final, Revision: ended.Revision + 1,
				Created: ended.Created, Incarnation: ended.Incarnation()}))
			succeed(t, err)
			succeed(t, <-read)
			if m, live, err := s.Machine().Last(key); live != restore.live || err != nil {
				t.Errorf("the key is at revision %d: %v", m.Seq, err)
			}
		})
	}
}

// silence holds back all traffic of a server without closing its connections, as a paused process does.
func (c *trio) silence(server int) {
	host := func(i int) string { return c.routes[i][:len(c.routes[i])-len(":6222")] }
	for other := range c.routes {
		if other != server {
			c.net.Change(host(server), host(other), func(l *simnet.Link) { l.Cut = true })
			c.net.Change(host(other), host(server), func(l *simnet.Link) { l.Cut = true })
		}
	}
}
