package adopt

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// sideWith starts a nats-server whose stream S accepts replayed messages and has the given duplicate window.
func sideWith(t *testing.T, window time.Duration) *Side {
	t.Helper()
	s, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, NoLog: true, JetStream: true, StoreDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	side, cfg := connectSide(t, "", nats.InProcessServer(s)), config{}
	cfg.set("name", "S")
	cfg.set("storage", "memory")
	cfg = cfg.forReplay(0)
	cfg.set("duplicate_window", window)
	if err := side.request(t.Context(), "STREAM.CREATE.S", cfg, nil); err != nil {
		t.Fatal(err)
	}
	return side
}

func connectSide(t *testing.T, url string, options ...nats.Option) *Side {
	t.Helper()
	nc, err := nats.Connect(url, append(options, nats.Timeout(time.Minute))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	core, err := jetstream.New(nc, jetstream.WithDefaultTimeout(20*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	return &Side{Conn: &cli.Conn{Conn: nc}, API: natskv.APIOf(core), Timeout: 20 * time.Second}
}

// nats-server expires ids on a timer, which runs late on a busy host. A longer window simulates that.
func TestReplayOutwaitsRememberedID(t *testing.T) {
	m := &Move{Name: "S", From: sideWith(t, 6*replayWindow), To: sideWith(t, replayWindow)}
	js, err := m.To.Conn.JetStream()
	if err != nil {
		t.Fatal(err)
	}
	for n, id := range []string{"same", "same", "other"} {
		for duplicate := true; duplicate; time.Sleep(10 * time.Millisecond) {
			ack, err := js.Publish(fenceSubject("S")+".s", fmt.Append(nil, n), nats.MsgId(id))
			if err != nil {
				t.Fatal(err)
			}
			duplicate = ack.Duplicate
		}
	}
	if n, err := m.replay(t.Context()); n != 3 || err != nil {
		t.Fatalf("%d of 3 messages went back: %v", n, err)
	}
	if n, err := compare(t.Context(), "S", m.From, m.To, 1, 3, false); n != 3 || err != nil {
		t.Errorf("%d of 3 messages are equal: %v", n, err)
	}
}
