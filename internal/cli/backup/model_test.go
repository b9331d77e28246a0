package backup

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

func TestModel(t *testing.T) {
	type put struct{ subject, header string }
	for name, c := range map[string]struct {
		config api.StreamConfig
		puts   []put // one per second
		want   []uint64
	}{
		"max messages": {api.StreamConfig{MaxMsgs: 2}, []put{{"a", ""}, {"b", ""}, {"c", ""}}, []uint64{2, 3}},
		"max bytes":    {api.StreamConfig{MaxBytes: 70}, []put{{"a", ""}, {"b", ""}, {"c", ""}}, []uint64{2, 3}},
		"rollup all":   {api.StreamConfig{AllowRollup: true}, []put{{"a", ""}, {"b", "Nats-Rollup: all"}, {"c", ""}}, []uint64{2, 3}},
		"max age":      {api.StreamConfig{MaxAge: 1e9, AllowMsgTTL: true}, []put{{"a", "Nats-TTL: never"}, {"b", ""}, {"c", ""}}, []uint64{1, 3}},
		"an expired value does not revive its predecessor": {api.StreamConfig{MaxMsgsPerSubject: 1, AllowMsgTTL: true},
			[]put{{"a", ""}, {"a", "Nats-TTL: 1s"}, {"b", ""}}, []uint64{3}},
		"an expired value frees its place in the history": {api.StreamConfig{MaxMsgsPerSubject: 2, AllowMsgTTL: true},
			[]put{{"a", ""}, {"a", "Nats-TTL: 1"}, {"a", ""}}, []uint64{1, 3}},
	} {
		m := newModel(&c.config)
		for i, p := range c.puts {
			m.apply(&storage.Message{Seq: uint64(i + 1), Time: int64(i+1) * 1e9, Subject: p.subject, Header: []byte(p.header)})
		}
		if got := m.revisions(); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestHeaderKeepsTheWriterFirst(t *testing.T) {
	got := string(encodeHeader(nats.Header{"A": {"2", "1"}, api.HeaderWriter: {"w"}, "Z": {"3"}}))
	if want := "NATS/1.0\r\n" + api.HeaderWriter + ": w\r\nA: 2\r\nA: 1\r\nZ: 3\r\n\r\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
