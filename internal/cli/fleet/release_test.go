package fleet

import (
	"bytes"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/wait"
)

// release writes app.a as put --wait does.
func (s *site) release(value string) (p *Release, revision uint64) {
	p, err := (&Rollout{Client: s.Client, Bucket: "B", Filter: "app.a", Reports: "R", Hosts: []string{"a"}}).PrepareRelease(s.ctx, 0)
	s.must(err)
	s.t.Cleanup(p.Close)
	revision, err = s.keys.PutString(s.ctx, "app.a", value)
	s.must(err)
	return p, revision
}

func TestReleaseAcceptsOnlyItsValue(t *testing.T) {
	const unchanged = -1
	for name, c := range map[string]struct {
		then    func(*site)
		changed int // the revision that the error names
	}{
		"nothing":        {func(*site) {}, unchanged},
		"another key":    {func(s *site) { s.put("app.b", "x") }, unchanged},
		"equal rewrites": {func(s *site) { s.put("app.a", "1"); s.put("app.a", "1") }, unchanged},
		"another value":  {func(s *site) { s.put("app.a", "1"); s.put("app.a", "2"); s.put("app.a", "3") }, 3},
		"a failing one":  {func(s *site) { s.put("app.a", "bad") }, 2},
		"there and back": {func(s *site) { s.put("app.a", "2"); s.put("app.a", "1") }, 2},
		"delete":         {func(s *site) { s.must(s.keys.Delete(s.ctx, "app.a")) }, 2},
		"stream purge":   {func(s *site) { s.must(s.Request(s.ctx, "STREAM.PURGE.KV_B", nil, nil)) }, 0},
		"recreated":      {func(s *site) { s.must(s.JS.DeleteKeyValue(s.ctx, "B")); s.create("B"); s.put("app.a", "2") }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			p, revision := s.release("1")
			c.then(s)
			s.follow(watching("a"))
			_, err := p.Wait(s.ctx, []byte("1"), revision, wait.Timeout)
			changed, ok := errors.AsType[*ChangedError](err)
			if c.changed == unchanged && err != nil || c.changed != unchanged && (!ok || changed.Entry.Revision != uint64(c.changed)) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestReleaseDistrustsARevisionThatItHasMissed(t *testing.T) {
	s := newSite(t)
	p, revision := s.release("1")
	s.expect(p.rollout, "a not reported", cli.ExitUnavailable)
	p.Close() // as after an interruption
	s.put("app.a", "2")
	_, version, err := s.VersionedEntries(s.ctx, "B", "app.a", kvclient.WatchOptions{})
	s.must(err)
	s.store(report{Export: Export{Host: "a", Bucket: "B", Keys: "app.a"}, Outcome: Outcome{State: Applied, Version: version}})
	s.must(s.Request(s.ctx, "STREAM.PURGE.KV_B", nil, nil)) // A new watch cannot replay that revision.
	s.put("app.a", "1")
	if _, err := p.Wait(s.ctx, []byte("1"), revision, 0); cli.ExitCode(err) != cli.ExitUnavailable {
		t.Errorf("a host has another value, but: %v", err)
	}
}

// lossyDialer loses the first API request of its connections.
type lossyDialer struct{ lost atomic.Bool }

type lossyConn struct {
	net.Conn
	dialer *lossyDialer
}

func (d *lossyDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return lossyConn{conn, d}, err
}

func (c lossyConn) Write(p []byte) (int, error) {
	// The server does not answer a subject outside the API, which the test has subscribed to.
	if bytes.Contains(p, []byte("$JS.API.")) && !c.dialer.lost.Swap(true) {
		p = bytes.Replace(p, []byte("$JS.API."), []byte("nowhere."), 1)
	}
	return c.Conn.Write(p)
}

func TestPrepareReleaseOutlastsALostRequest(t *testing.T) {
	s := newSite(t)
	for limit, want := range map[time.Duration]int{0: cli.ExitUnavailable, wait.Timeout: cli.ExitOK} {
		c := s.connect(nats.SetCustomDialer(new(lossyDialer)))
		_, err := c.Conn.SubscribeSync("nowhere.>")
		s.must(err)
		c.JS, err = jetstream.New(c.Conn.Conn, jetstream.WithDefaultTimeout(time.Second))
		s.must(err)
		c.Timeout = time.Second
		p, err := (&Rollout{Client: c, Bucket: "B", Filter: "app.a", Reports: "R"}).PrepareRelease(s.ctx, limit)
		if err == nil {
			p.Close()
		}
		if cli.ExitCode(err) != want {
			t.Errorf("with a limit of %s: %v", limit, err)
		}
	}
}

func TestRepeatedReleaseDoesNotSkipAHostThatFailedOnItsValue(t *testing.T) {
	for name, c := range map[string]struct {
		bucket  jetstream.KeyValueConfig
		repeats int // for which the bucket knows the failed revision
	}{
		"plain":     {jetstream.KeyValueConfig{}, 1},
		"history":   {jetstream.KeyValueConfig{History: 5}, 2},
		"retention": {jetstream.KeyValueConfig{Metadata: map[string]string{api.MetadataRetain: "1h"}}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			c.bucket.Bucket = "B"
			_, err := s.JS.UpdateKeyValue(s.ctx, c.bucket)
			s.must(err)
			s.put("app.a", "bad")
			stop := s.follow(Export{Host: "a", Bucket: "B", Keys: "app.a", Watching: true})
			s.followAs(s.connect(), Export{Host: "b", Bucket: "B", Keys: "app.a", Watching: true}, "never")
			s.expect(s.rollout(), "a check failed, b applied", cli.ExitGeneral)
			stop()
			release := func(value string, code int) {
				t.Helper()
				p, revision := s.release(value)
				p.rollout.Hosts, p.rollout.SkipOffline = nil, true
				p.rollout.settling = settling{reset: time.Now(), noticed: time.Now().Add(-SettleTime)} // Skips the delay.
				if rows, err := p.Wait(s.ctx, []byte(value), revision, wait.Timeout); cli.ExitCode(err) != code {
					t.Errorf("%s at revision %d: %+v, %v", value, revision, rows, err)
				}
			}
			for range c.repeats {
				release("bad", cli.ExitGeneral)
			}
			release("corrected", cli.ExitOK)
		})
	}
}
