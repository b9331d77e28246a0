package bootstrap

import (
	"flag"
	"math/rand/v2"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/test/effort"
)

var (
	seeds = flag.Uint64("seeds", 8, "how many runs of each kind and size")
	first = flag.Uint64("seed", 0, "the first seed")
)

// A naming says whom the routes of each of n servers lead to.
var namings = map[string]func(n int, rng *rand.Rand) [][]int{
	"all": func(n int, _ *rand.Rand) [][]int { return fill(n, func(int, int) bool { return true }) },
	"the others": func(n int, _ *rand.Rand) [][]int {
		if n == 1 {
			return [][]int{{0}}
		}
		return fill(n, func(i, j int) bool { return i != j })
	},
	"all or the others": func(n int, rng *rand.Rand) [][]int {
		return fill(n, func(i, j int) bool { return i != j || n == 1 || rng.IntN(2) == 0 })
	},
	"a seed that names nobody": func(n int, rng *rand.Rand) [][]int {
		if n == 1 {
			return [][]int{{0}}
		}
		return fill(n, func(i, j int) bool { return i != 0 && j == 0 })
	},
	"one seed in all": func(n int, _ *rand.Rand) [][]int { return fill(n, func(_, j int) bool { return j == 0 }) },
	"a seed that names nobody, and all in the others": func(n int, _ *rand.Rand) [][]int {
		return fill(n, func(i, _ int) bool { return i != 0 || n == 1 })
	},
	"some in all": func(n int, rng *rand.Rand) [][]int {
		named := 1 + rng.IntN(n)
		return fill(n, func(_, j int) bool { return j < named })
	},
	"the one before": func(n int, _ *rand.Rand) [][]int {
		return fill(n, func(i, j int) bool { return j == i-1 || n == 1 })
	},
	"the next one": func(n int, _ *rand.Rand) [][]int { return fill(n, func(i, j int) bool { return j == (i+1)%n }) },
	"two seeds that name nobody": func(n int, _ *rand.Rand) [][]int {
		if n < 3 {
			return fill(n, func(_, j int) bool { return j == 0 })
		}
		return fill(n, func(i, j int) bool { return i > 1 && j < 2 })
	},
}

func fill(n int, names func(i, j int) bool) [][]int {
	all := make([][]int, n)
	for i := range n {
		for j := range n {
			if names(i, j) {
				all[i] = append(all[i], j)
			}
		}
	}
	return all
}

// Whatever is started, stopped, cut off and lost in whatever order: there is never a second cluster, and when all are there
// and can talk each of them is a member.
func TestOneClusterForms(t *testing.T) {
	for name, naming := range namings { // order: each is judged alone
		t.Run(name, func(t *testing.T) {
			for n := 1; n <= 7; n++ {
				for seed := *first; seed < *first+*seeds; seed++ {
					rng := rand.New(rand.NewPCG(seed, 2))
					w := newWorld(seed, naming(n, rng))
					w.storm(rng.IntN(3000))
					if len(w.clusters()) > 1 {
						w.fail(t, "%d servers, seed %d: there are clusters %x", n, seed, w.clusters())
					}
					if !w.settle() || len(w.clusters()) != 1 {
						w.fail(t, "%d servers, seed %d: no cluster of all, but %x", n, seed, w.clusters())
					}
				}
			}
		})
	}
}

// As many disks are lost as the cluster bears, at any moment: founders too, with what they have promised.
func TestOneClusterFormsWhenDisksAreLost(t *testing.T) {
	for _, name := range []string{"all", "the others", "all or the others", "the next one"} {
		t.Run(name, func(t *testing.T) {
			for n := 3; n <= 7; n++ {
				for seed := *first; seed < *first+*seeds; seed++ {
					rng := rand.New(rand.NewPCG(seed, 3))
					w := newWorld(seed, namings[name](n, rng))
					w.wipes = (n - 1) / 2
					w.storm(rng.IntN(3000))
					if !w.settle() || len(w.clusters()) != 1 {
						w.fail(t, "%d servers, seed %d: no cluster of all, but %x", n, seed, w.clusters())
					}
				}
			}
		})
	}
}

// Any configuration at all, with addresses where nobody is: no founder of one cluster names anybody outside of it, so that
// there are two only where the configuration has two.
func TestFoundersNameNobodyElse(t *testing.T) {
	for seed := *first; seed < *first+effort.Pick[uint64](5, 20)*(*seeds); seed++ {
		rng := rand.New(rand.NewPCG(seed, 4))
		n, density := 1+rng.IntN(7), 1+rng.IntN(7)
		w := newWorld(seed, fill(n, func(int, int) bool { return rng.IntN(8) < density }))
		if rng.IntN(4) == 0 {
			s := w.any()
			s.routes = append(s.routes, -1)
		}
		w.storm(rng.IntN(3000))
		w.settle()
		for _, s := range w.servers {
			for _, r := range s.routes {
				if s.founder != nil && (r < 0 || !has(s.founder, w.servers[r].id)) {
					w.fail(t, "seed %d: founder s%d names %d, which is none", seed, s.index, r)
				}
			}
		}
	}
}

// A server that asked while it belonged to no cluster may be a member when it is answered. If members answered each other,
// they would never end.
func TestMembersAreNotAnswered(t *testing.T) {
	g := &Genesis{Cluster: 1, Servers: []meta.Server{{ID: 1}}}
	for _, asked := range []Message{
		{Step: StepNotice, Notice: &Notice{}},
		{Step: StepPropose, Genesis: g}, {Step: StepAccept, Genesis: g},
		{Step: StepPropose, Genesis: &Genesis{Cluster: 2, Servers: g.Servers}},
	} {
		a := Answer(1, &asked)
		if a == nil {
			t.Fatalf("no answer to %+v", asked)
		}
		for _, cluster := range []uint64{1, 2} {
			if again := Answer(cluster, a); again != nil {
				t.Errorf("a member of %d answers %+v with %+v", cluster, a, again)
			}
		}
	}
}
