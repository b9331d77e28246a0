package search

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// listCursor walks a sorted list and counts its moves.
type listCursor struct {
	all   []string
	at    int
	moves *int
}

func (c *listCursor) moveTo(at int) bool {
	*c.moves++
	c.at = at
	return at < len(c.all)
}

func (c *listCursor) Seek(key string) bool {
	at, _ := slices.BinarySearch(c.all, key)
	return c.moveTo(at)
}

func (c *listCursor) Next() bool                  { return c.moveTo(c.at + 1) }
func (c *listCursor) Key() string                 { return c.all[c.at] }
func (c *listCursor) State() storage.SubjectState { return storage.SubjectState{} }

func walkList(all, filters []string, after string) (found []string, moves int) {
	for w := Walk(filters, after, func() SubjectCursor { return &listCursor{all: all, moves: &moves} }); w.Next(); {
		found = append(found, w.Key())
	}
	return found, moves
}

func TestManyFiltersMatchLikeEachAlone(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	all := make([]string, 500)
	for i := range all {
		all[i] = randomName(rng, parts[:8])
	}
	slices.Sort(all)
	all = slices.Compact(all)
	for range 100 {
		var filters []string
		for n := 1 + rng.IntN(200); len(filters) < n; {
			if f := []string{"", "*.", "a.*."}[rng.IntN(3)] + randomName(rng, parts); subject.Valid(f) && f != ">" && f != "*.>" {
				filters = append(filters, f)
			}
		}
		after, matches := []string{"", all[rng.IntN(len(all))]}[rng.IntN(2)], Matcher(filters)
		var want []string
		for _, s := range all {
			ok := slices.ContainsFunc(filters, func(f string) bool { return subject.Match(f, s) })
			if matches(s) != ok {
				t.Fatalf("%q matches %q: want %v", filters, s, ok)
			}
			if ok && s > after {
				want = append(want, s)
			}
		}
		if got, _ := walkList(all, filters, after); !slices.Equal(got, want) {
			t.Fatalf("%q after %q: got %q, want %q", filters, after, got, want)
		}
	}
}

func TestManyFiltersVisitEachSubjectOnce(t *testing.T) {
	var all, filters []string
	for i := range 2000 {
		all, filters = append(all, fmt.Sprintf("b.k%04d.v%d", i, 2*i)), append(filters, fmt.Sprint("b.*.v", i))
	}
	if found, moves := walkList(all, filters, ""); len(found) != 1000 || moves > 2*len(all) {
		t.Errorf("found %d of 1000 subjects in %d moves", len(found), moves)
	}
}
