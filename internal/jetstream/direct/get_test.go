package direct

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/stream"
)

type noHooks struct{}

func (noHooks) StreamStarted(*cluster.Stream) {}
func (noHooks) StreamUpdated(*cluster.Stream) {}
func (noHooks) StreamStopped(*cluster.Stream) {}
func (noHooks) LeaderChanged(*cluster.Stream) {}
func (noHooks) Applied(*cluster.Stream)       {}
func (noHooks) TurnEnd()                      {}

// A get must not use one replica's read index to read from another replica that has replaced it.
func TestGetFromReplicaThatHasGone(t *testing.T) {
	c := cluster.New(cluster.Options{FS: vfs.NewMem(), Dir: "data", Name: "S1", Hooks: noHooks{}, Logger: slog.New(slog.DiscardHandler)})
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		c.Stop()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	cfg, _ := api.StreamConfig{Name: "S"}.Normalize(false)
	created := make(chan error)
	c.CreateStream("$G", &cfg, meta.Limits{}, func(_ *cluster.Stream, _ bool, err error) { go func() { created <- err }() })
	if err := <-created; err != nil {
		t.Fatal(err)
	}
	cs, account, got := c.Stream("$G", "S"), broker.New().Account("$G"), ""
	account.Subscribe("reply", "", func(m *broker.Msg) { got = string(m.Header) })
	d := New(cs, Options{Account: account, Ops: new(opstats.Counter)})
	for source, want := range map[*stream.Stream]string{new(stream.Stream): statusUnavailable, cs.Machine(): statusNotFound} {
		g := newGet()
		g.d, g.reply, g.last, g.source = d, "reply", "S", source
		g.finish(nil)
		if !strings.Contains(got, want) {
			t.Errorf("%q, want %s", got, want)
		}
	}
}
