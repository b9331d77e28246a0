package mirror

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
)

func member(seq uint64, n int, commit bool) *storage.Message {
	h := fmt.Sprintf("NATS/1.0\r\nNats-Batch-Id: same\r\nNats-Batch-Sequence: %d\r\n", n)
	if commit {
		h += "Nats-Batch-Commit: 1\r\n"
	}
	return &storage.Message{Seq: seq, Header: []byte(h + "\r\n")}
}

func TestAssemblerUnits(t *testing.T) {
	begun := time.Now()
	plain := func(seq uint64) *storage.Message { return &storage.Message{Seq: seq} }
	for name, c := range map[string]struct {
		msgs []*storage.Message
		then func(*assembler)
		want string
	}{
		"puts are not held":     {msgs: []*storage.Message{plain(1), plain(5)}, want: "[[1] [5]]"},
		"a transaction":         {msgs: []*storage.Message{member(1, 1, false), member(2, 2, true), member(3, 1, false)}, want: "[[1 2]]"},
		"ended by eob":          {msgs: []*storage.Message{member(1, 1, false), member(2, 2, false), member(3, 1, false)}, want: "[[1 2]]"},
		"a member is missing":   {msgs: []*storage.Message{member(2, 2, true), plain(3)}, want: "[]"},
		"the commit is missing": {msgs: []*storage.Message{member(1, 1, false), plain(3)}, want: "[]"},
		"the origin has no more": {
			msgs: []*storage.Message{member(2, 2, true), plain(3)}, then: func(a *assembler) { a.reachedNewest() }, want: "[[2 3]]",
		},
		"the origin is in a transaction": {msgs: []*storage.Message{member(1, 1, false)}, then: func(a *assembler) { a.reachedNewest() }, want: "[]"},
		"held for too long": {
			msgs: []*storage.Message{member(2, 2, true), member(3, 1, false), member(4, 2, true), member(6, 2, true), member(7, 1, false)},
			then: func(a *assembler) {
				a.expire(begun.Add(heldFor))
				a.expire(begun.Add(time.Hour))
				a.expire(begun.Add(2 * time.Hour))
			},
			want: "[[2 3 4] [6]]",
		},
	} {
		var units [][]uint64
		a := assembler{emit: func(msgs []storage.Message) {
			var seqs []uint64
			for _, m := range msgs {
				seqs = append(seqs, m.Seq)
			}
			units = append(units, seqs)
		}}
		for _, m := range c.msgs {
			a.add(m, begun)
		}
		if c.then != nil {
			c.then(&a)
		}
		if got := fmt.Sprint(units); got != c.want {
			t.Errorf("%s: units are %s, want %s", name, got, c.want)
		}
	}
}

// However far a mirror lags behind a bucket with history 1 that transactions change, it shows only states that the origin had.
func TestAssemblerYieldsOnlyStatesOfTheOrigin(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var stored []*storage.Message
		var last, read uint64
		origin, mirror := map[string]uint64{}, map[string]uint64{}
		states := map[uint64]map[string]uint64{}
		a := assembler{emit: func(msgs []storage.Message) {
			for _, m := range msgs {
				mirror[m.Subject] = m.Seq
			}
			if at := msgs[len(msgs)-1].Seq; !maps.Equal(mirror, states[at]) {
				t.Fatalf("seed %d: at %d the mirror has %v, and the origin had %v", seed, at, mirror, states[at])
			}
		}}
		deliver := func() bool {
			i := slices.IndexFunc(stored, func(m *storage.Message) bool { return m.Seq > read })
			if i < 0 {
				a.current(last)
				return false
			}
			read = stored[i].Seq
			a.add(stored[i], time.Time{})
			if read == last {
				a.reachedNewest()
			}
			return true
		}
		for range 100 {
			keys, eob := random.Perm(6)[:1+random.IntN(3)], random.IntN(3) == 0
			for i, key := range keys {
				last++
				m := member(last, i+1, !eob && i == len(keys)-1)
				m.Subject = fmt.Sprint(key)
				stored = append(slices.DeleteFunc(stored, func(old *storage.Message) bool { return old.Subject == m.Subject }), m)
				origin[m.Subject] = last
			}
			states[last] = maps.Clone(origin)
			for range random.IntN(5) {
				deliver()
			}
		}
		for deliver() {
		}
		if !maps.Equal(mirror, origin) {
			t.Fatalf("seed %d: the mirror ends with %v, the origin with %v", seed, mirror, origin)
		}
	}
}
