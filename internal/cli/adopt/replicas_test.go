package adopt

import (
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

// sideWithOnly returns a side that reports one stream, and records a request to delete it.
func sideWithOnly(t *testing.T, cfg *api.StreamConfig, deleted *atomic.Bool) *Side {
	s, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, NoLog: true})
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	side := connectSide(t, "", nats.InProcessServer(s))
	reply, _ := json.Marshal(map[string]any{"config": cfg})
	_, err = side.Conn.Subscribe("$JS.API.STREAM.*."+cfg.Name, func(m *nats.Msg) {
		if strings.Contains(m.Subject, ".DELETE.") {
			deleted.Store(true)
		}
		m.Respond(reply)
	})
	if err != nil {
		t.Fatal(err)
	}
	return side
}

// Only an unfinished copy has no data of its own.
func TestOnlyUnfinishedLargerCopiesAreDropped(t *testing.T) {
	for name, c := range map[string]struct {
		target  *api.StreamConfig
		dropped bool
	}{
		"unfinished":        {(&api.StreamConfig{Name: "S", Replicas: 3}).ForParts(), true},
		"small enough":      {(&api.StreamConfig{Name: "S", Replicas: 1}).ForParts(), false},
		"switched":          {&api.StreamConfig{Name: "S", Replicas: 3, Metadata: map[string]string{metaAdopted: "old"}}, false},
		"created by a user": {&api.StreamConfig{Name: "S", Replicas: 3}, false},
	} {
		t.Run(name, func(t *testing.T) {
			var deleted atomic.Bool
			move := &Move{Name: "S", From: sideWithOnly(t, &api.StreamConfig{Name: "S"}, &deleted), To: sideWithOnly(t, c.target, &deleted)}
			m := &Migration{Options: Options{Replicas: 1, Log: t.Logf}, Old: move.From, New: move.To}
			m.oldSession, m.newSession = &cli.Session{Conn: m.Old.Conn}, &cli.Session{Conn: m.New.Conn}
			if err := m.DropLargerCopies(t.Context(), []*Move{move}); err != nil || deleted.Load() != c.dropped {
				t.Errorf("deleted: %v, want %v; error: %v", deleted.Load(), c.dropped, err)
			}
		})
	}
}
