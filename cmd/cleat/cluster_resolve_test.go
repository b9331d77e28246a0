package main

import (
	"crypto/sha256"
	"reflect"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster"
)

func TestResolveDecidesOneNamedReplica(t *testing.T) {
	for _, c := range []struct {
		flags resolveFlags
		want  [3]cluster.Decision
		fails bool
	}{
		{flags: resolveFlags{}},
		{flags: resolveFlags{keep: "meta"}, want: [3]cluster.Decision{cluster.Keep}},
		{flags: resolveFlags{keep: "b"}, fails: true},
		{flags: resolveFlags{keep: "other"}, fails: true},
		{flags: resolveFlags{discard: "b", account: "B"}},
		{flags: resolveFlags{discard: "b", account: "B", accept: true}, want: [3]cluster.Decision{2: cluster.Discard}},
	} {
		all := []*cluster.Conflict{{}, {Account: "A", Stream: "KV_b"}, {Account: "B", Stream: "KV_b"}}
		err := c.flags.decide(all)
		if got := [3]cluster.Decision{all[0].Decision, all[1].Decision, all[2].Decision}; got != c.want || (err != nil) != c.fails {
			t.Errorf("%+v: %v, %v", c.flags, got, err)
		}
	}
}

func TestResolveComparesReplicas(t *testing.T) {
	replica := func(server string, contents map[string][sha256.Size]byte) *cluster.Conflict {
		return &cluster.Conflict{Server: server, Stream: "S", Contents: contents}
	}
	r := conflictRecord{Conflict: replica("n1", map[string][sha256.Size]byte{"a": {1}, "b": {1}, "c": {1}})}
	r.compareWith([]*cluster.Conflict{{Stream: "T"}, replica("n2", map[string][sha256.Size]byte{"b": {2}, "c": {1}, "d": {1}})})
	if want := []comparison{{"n2", []string{"a"}, []string{"d"}, []string{"b"}}}; !reflect.DeepEqual(r.Compared, want) {
		t.Errorf("got %v, want %v", r.Compared, want)
	}
}
