package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

// servers parses "az:a,ssd az:b -az:c": one word for each server, with its tags. A minus marks it offline.
func servers(text string) (all []Server) {
	for _, word := range strings.Fields(text) {
		tags, offline := strings.CutPrefix(word, "-")
		all = append(all, Server{Tags: strings.Split(tags, ","), Online: !offline})
	}
	return all
}

func TestPick(t *testing.T) {
	for _, c := range []struct{ name, unique, tags, candidates, holders, want string }{
		{"no rules", "", "", "x x x", "", "[0 1 2]"},
		{"one for each zone", "az:", "", "az:a az:a az:b az:c", "", "[0 2 3]"},
		{"case does not count", "AZ:", "SSD", "Az:A,ssd az:a,ssd az:b,Ssd", "", "[0 2]"},
		{"a zone is required", "az:", "", "x az:a", "", "[1]"},
		{"zones of holders are taken", "az:", "", "az:a az:b", "az:a", "[1]"},
		{"online first", "az:", "", "-az:a -az:b az:a az:c", "", "[2 3 1]"},
		{"excluded server", "", "", "!jetstream x !JetStream,x", "", "[1]"},
		{"negated tag", "", "ssd !old", "ssd,old ssd old x", "", "[1]"},
		{"a named zone lifts uniqueness", "az:", "az:a", "az:a az:b az:a", "", "[0 2]"},
		{"a negated zone still spreads", "az:", "!az:c", "az:a az:a az:b az:c", "", "[0 2 1]"},
	} {
		got := Rules{c.unique, strings.Fields(c.tags)}.Pick(servers(c.candidates), servers(c.holders))
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: picked %v, want %s", c.name, got, c.want)
		}
	}
}

func TestReplacements(t *testing.T) {
	for _, c := range []struct{ name, candidates, holders, leaving, want string }{
		{"a free zone", "az:a az:c az:d az:c,!jetstream", "az:a az:b", "az:c", "[1 2]"},
		{"never a taken zone", "az:a az:b x", "az:a az:b", "az:c", "[]"},
		{"an old violation gets no worse", "az:a az:b az:c", "az:a az:b", "az:a", "[2 0]"},
		{"servers without zones", "x", "x x", "x", "[0]"},
	} {
		got := Rules{UniqueTag: "az:"}.Replacements(servers(c.candidates), servers(c.holders), servers(c.leaving)[0])
		if fmt.Sprint(got) != c.want {
			t.Errorf("%s: %v, want %s", c.name, got, c.want)
		}
	}
}

func TestObstacles(t *testing.T) {
	got := Rules{"az:", []string{"ssd", "!old"}}.Obstacles(servers("az:a,ssd -az:a,ssd az:b,old !jetstream"), 3)
	want := "peer offline; exclude tag set; server tag not unique; tags not matched ['ssd']; tags excluded ['old']"
	if strings.Join(got, "; ") != want {
		t.Errorf("got %q", got)
	}
}

// layoutOf has servers named 0, 1, ..., and a stream for each word of streams, which lists its servers: "012 3".
func layoutOf(unique, tags, streams string) *api.Layout {
	l := &api.Layout{UniqueTag: unique}
	for i, s := range servers(tags) {
		l.Servers = append(l.Servers, api.LayoutServer{ID: fmt.Sprint(i), Name: fmt.Sprint(i), Tags: s.Tags, Online: s.Online})
	}
	for i, on := range strings.Fields(streams) {
		l.Streams = append(l.Streams, api.LayoutStream{Name: fmt.Sprint("s", i), Servers: strings.Split(on, "")})
	}
	return l
}

func TestRisks(t *testing.T) {
	var got []string
	for _, r := range NewLayout(layoutOf("az:", "az:a az:a az:b az:c -az:d", "023 012 2 23 024 4 01234")).Risks() {
		got = append(got, fmt.Sprint(r.Stream.Name, r.Servers, r.Zones))
	}
	want := "s1[] [az:a]; s2[2] [az:b]; s3[2 3] [az:b az:c]; s4[0 2] [az:a az:b]; s6[] [az:a]"
	if strings.Join(got, "; ") != want {
		t.Errorf("got %q", got)
	}
}

func TestDrain(t *testing.T) {
	l := layoutOf("az:", "az:a az:b az:c az:d", "012 0 0123 123")
	l.Servers[0].Removed = true
	if got, want := NewLayout(l).Drain("0"), (Drain{Rebuilding: 2, Unplaced: 1, Needed: 1}); got != want {
		t.Errorf("online: %+v, want %+v", got, want)
	}
	l.Servers[0].Online = false
	if got, want := NewLayout(l).Drain("0"), (Drain{Rebuilding: 1, Unplaced: 2}); got != want {
		t.Errorf("offline: %+v, want %+v", got, want)
	}
}

// carryOut plans and makes all moves, and checks each against the rules.
func carryOut(t *testing.T, l *api.Layout, sizes map[string]uint64) []Move {
	t.Helper()
	layout := NewLayout(l)
	zones := func(s *api.LayoutStream) int {
		seen := map[string]bool{}
		for _, i := range layout.holders(s) {
			seen[layout.rules(s).Zone(l.Servers[i].Tags)] = true
		}
		return len(seen)
	}
	moves := layout.Balance(func(s *api.LayoutStream) uint64 { return sizes[s.Name] })
	for _, m := range moves {
		s, before := m.Stream, zones(m.Stream)
		if slices.Contains(s.Servers, m.To.ID) || !m.To.Online || !layout.rules(s).Accepts(m.To.Tags) {
			t.Fatalf("%+v goes to %+v", s, m.To)
		}
		s.Servers[slices.Index(s.Servers, m.From.ID)] = m.To.ID
		if zones(s) < before {
			t.Fatalf("%+v is in fewer zones after the move from %+v", s, m.From)
		}
	}
	return moves
}

func TestBalance(t *testing.T) {
	const mb = 1 << 20
	for _, c := range []struct {
		name, unique, servers, streams string
		sizes                          map[string]uint64
		moves                          int
		counts                         string
	}{
		{"a new server", "", "x x x x", "012 012 012 012", nil, 3, "[3 3 3 3]"},
		{"within its zone", "az:", "az:a az:b az:c az:c", "012 012 012 012", nil, 2, "[4 4 2 2]"},
		{"a shared zone", "az:", "az:a az:a az:b az:c", "012", nil, 1, "[0 1 1 1]"},
		{"an excluded server", "", "x !jetstream x", "0 1 1", nil, 2, "[2 0 1]"},
		{"by bytes", "", "x x", "0 0 1 1", map[string]uint64{"s0": 9 * mb, "s1": 9 * mb}, 2, "[2 2]"},
		{"small differences", "", "x x", "0 0 1", map[string]uint64{"s0": 900, "s1": 500}, 0, "[2 1]"},
		{"degraded streams stay", "", "x x -x x", "012 012 012", nil, 0, "[3 3 3 0]"},
	} {
		l := layoutOf(c.unique, c.servers, c.streams)
		moves := carryOut(t, l, c.sizes)
		counts := make([]int, len(l.Servers))
		for i := range l.Streams {
			for _, server := range NewLayout(l).holders(&l.Streams[i]) {
				counts[server]++
			}
		}
		if len(moves) != c.moves || fmt.Sprint(counts) != c.counts {
			t.Errorf("%s: %d moves to %v, want %d to %s", c.name, len(moves), counts, c.moves, c.counts)
		}
	}
}

// Any plan keeps the rules, and leaves nothing for a second one.
func TestBalanceSettles(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		var tags, streams []string
		for range 3 + random.IntN(6) {
			tags = append(tags, fmt.Sprint("az:", random.IntN(4), []string{"", "", "", ",!jetstream"}[random.IntN(4)]))
		}
		sizes := map[string]uint64{}
		for i := range random.IntN(30) {
			on := fmt.Sprint(random.Perm(3 + random.IntN(len(tags)-2))[:1+2*random.IntN(2)])
			streams = append(streams, strings.NewReplacer("[", "", "]", "", " ", "").Replace(on))
			sizes[fmt.Sprint("s", i)] = random.Uint64N(1 << random.IntN(32))
		}
		l := layoutOf([]string{"", "az:"}[seed%2], strings.Join(tags, " "), strings.Join(streams, " "))
		carryOut(t, l, sizes)
		if again := carryOut(t, l, sizes); len(again) > 0 {
			t.Fatalf("seed %d: a second plan has %d moves, the first for %s", seed, len(again), again[0].Reason)
		}
	}
}
