package cleatkv_test

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

// appOnlyReadsLock has the user app, whose fenced writes must work without further grants.
const appOnlyReadsLock = `no_auth_user: admin
	authorization { users: [{user: admin, password: p},
		{user: app, password: p, kv: [{bucket: B, allow: [write]}, {bucket: B, keys: lock, allow: [read]}]}] }`

// hangingServer dials connections whose server hangs at the next commit: it reads nothing more until resume.
type hangingServer struct {
	hang    func()
	mu      sync.Mutex
	hanging bool
	unread  []byte
	net.Conn
}

func (s *hangingServer) Dial(network, address string) (_ net.Conn, err error) {
	s.Conn, err = net.Dial(network, address)
	return s, err
}

func (s *hangingServer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.hanging && bytes.Contains(b, []byte("Nats-Batch-Commit")) {
		s.hanging = true
		s.hang()
	}
	if !s.hanging {
		return s.Conn.Write(b)
	}
	s.unread = append(s.unread, b...)
	return len(b), nil
}

func (s *hangingServer) resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	must(s.Conn.Write(s.unread))
	s.hanging = false
}

func TestDelayedFencedCommitDoesNotUndoALaterOne(t *testing.T) {
	r := newRig(t, appOnlyReadsLock, jetstream.KeyValueConfig{})
	healthy := must(cleatkv.Open(r.ctx, r.connect(nats.UserInfo("app", "p")), "B"))
	lock := must(healthy.Lock(r.ctx, "lock", forever))
	r.put("old", "0")
	for _, key := range []string{"old", "new"} {
		ctx, cancel := context.WithCancel(r.ctx)
		server := &hangingServer{hang: cancel}
		js := r.connect(nats.UserInfo("app", "p"), nats.SetCustomDialer(server))
		r.is(must(cleatkv.Open(r.ctx, js, "B")).Update(ctx, putting("other", key), lock.Fence()), cleatkv.ErrUnknownOutcome)
		check(healthy.Update(r.ctx, func(tx *cleatkv.Tx) error { tx.Put(key, []byte("later")); return nil }, lock.Fence()))
		server.resume()
		must(js.Publish(r.ctx, "$KV.B.resumed", nil)) // The writes of a connection are stored in order.
		if r.get(key) != "later" || r.get("other") != "" {
			t.Errorf("the delayed commit has set %s to %q and other to %q", key, r.get(key), r.get("other"))
		}
	}
	check(lock.Unlock())
}

func TestFencedWriteOfABusyKey(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	lock := must(r.b.Lock(r.ctx, "lock", forever))
	ctx, cancel := context.WithCancel(r.ctx)
	var loseUnguarded atomic.Bool
	r.link.onWrite.Store(new(func(sent []byte) (lost bool) {
		commit := sent[max(0, bytes.LastIndex(sent, []byte("HPUB "))):]
		if !bytes.Contains(commit, []byte("Nats-Batch-Commit")) || ctx.Err() != nil {
			return false
		}
		r.put("busy", "competitor")
		if lost = loseUnguarded.Load() && !bytes.Contains(commit, []byte(jetstream.ExpectedLastSubjSeqHeader)); lost {
			cancel()
		}
		return lost
	}))
	check(r.b.Update(ctx, putting("busy"), lock.Fence()))
	if r.get("busy") != "v" {
		t.Errorf("the key is %q", r.get("busy"))
	}
	loseUnguarded.Store(true)
	r.is(r.b.Update(ctx, putting("busy"), lock.Fence()), cleatkv.ErrUnknownOutcome)
	r.is(r.b.Update(r.ctx, putting("busy"), lock.Fence()), cleatkv.ErrLost)
	r.is(lock.Unlock(), cleatkv.ErrLost)
}
