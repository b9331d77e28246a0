package broker

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// Mapping gives subjects another name: what a client publishes to a subject that Source matches goes to one of the
// destinations, and is judged by that name alone.
type Mapping struct {
	Source   string
	To       []Destination
	Clusters map[string][]Destination // In place of To in the clusters of these names. See MappingsIn.
}

// Destination is a subject with the percentage of messages that go there. What is left to a hundred stays at the
// source, unless that is a destination itself: then it is lost, as the mapping asks.
type Destination struct {
	Subject string // By the language of subject.Transform.
	Weight  int
}

// MappingsIn is what of some mappings counts in a cluster, with the most exact subjects first.
func MappingsIn(cluster string, all []Mapping) []Mapping {
	here := make([]Mapping, 0, len(all))
	for _, m := range all {
		if to, ok := m.Clusters[cluster]; ok && cluster != "" {
			m.To = to
		}
		here = append(here, Mapping{Source: m.Source, To: m.To})
	}
	slices.SortFunc(here, func(a, b Mapping) int {
		return slices.CompareFunc(strings.Split(a.Source, "."), strings.Split(b.Source, "."), moreExact)
	})
	return here
}

// moreExact puts tokens before the wildcards that match them.
func moreExact(a, b string) int {
	rank := func(token string) int { return strings.Index("*>", token) } // -1: no wildcard.
	return cmp.Or(rank(a)-rank(b), strings.Compare(a, b))
}

// CheckMappings tells why Map would refuse, if it would.
func CheckMappings(all []Mapping) error {
	_, err := compileMappings(all)
	return err
}

// mapping is a Mapping, compiled.
type mappingTo struct {
	source string
	start  string // What every subject that source matches begins with.
	to     []weighted
}

type weighted struct {
	transform *subject.Transform
	until     int // Of a number below 100.
}

// Map replaces the mappings of the account. The first one that matches counts. Nothing changes if there is an error.
func (a *Account) Map(all []Mapping) error {
	list, err := compileMappings(all)
	if err == nil {
		a.names.mapped.Store(&list)
		a.renamed()
	}
	return err
}

// Alias replaces the names that the server itself adds to the subjects of an account, such as those of its domain.
// They are looked up after the mappings, so that a mapping may lead to one. It panics if they are wrong.
func (a *Account) Alias(all []Mapping) {
	list, err := compileMappings(all)
	if err != nil {
		panic(err) // They are the server's own.
	}
	a.names.aliases.Store(&list)
	a.renamed()
}

func compileMappings(all []Mapping) ([]mappingTo, error) {
	var list []mappingTo
	for _, m := range all {
		start := m.Source
		if i := strings.IndexAny(start, "*>"); i >= 0 {
			start = start[:i]
		}
		c, sum, own := mappingTo{source: m.Source, start: start}, 0, false
		to := m.To
		for i := 0; i < len(to); i++ {
			t, err := subject.NewTransform(m.Source, to[i].Subject)
			if err != nil {
				return nil, fmt.Errorf("broker: map %q to %q: %w", m.Source, to[i].Subject, err)
			}
			sum += to[i].Weight
			own = own || to[i].Subject == m.Source
			if to[i].Weight < 0 || sum > 100 {
				return nil, fmt.Errorf("broker: map %q: the destination weights must total at most 100", m.Source)
			}
			c.to = append(c.to, weighted{t, sum})
		}
		if sum < 100 && !own {
			c.to = append(c.to, weighted{nil, 100})
		}
		list = append(list, c)
	}
	return list, nil
}

// Resolve is the subject that a name leads to.
func (a *Account) Resolve(name string) string {
	if m := a.names.mapped.Load(); m != nil {
		name = resolveIn(*m, name)
	}
	return a.unalias(name)
}

// resolveAll appends each subject that Resolve may return for a name, because a mapping can choose at random.
func (a *Account) resolveAll(names []string, name string) []string {
	var m *mappingTo
	if list := a.names.mapped.Load(); list != nil {
		m = mappingOf(*list, name)
	}
	if m == nil {
		return append(names, a.unalias(name))
	}
	for _, w := range m.to {
		to := name
		if w.transform != nil {
			to, _ = w.transform.Apply(name, rand.Uint64())
		}
		names = append(names, a.unalias(to))
	}
	return names
}

func (a *Account) unalias(name string) string {
	if m := a.names.aliases.Load(); m != nil {
		if to := resolveIn(*m, name); to != name && !a.Imported(name) { // Another account may be reached by that name.
			return to
		}
	}
	return name
}

// mappingOf returns the first mapping that matches a name, or nil.
func mappingOf(list []mappingTo, name string) *mappingTo {
	for i := range list {
		if m := &list[i]; strings.HasPrefix(name, m.start) && subject.Match(m.source, name) {
			return m
		}
	}
	return nil
}

func resolveIn(list []mappingTo, name string) string {
	m := mappingOf(list, name)
	if m == nil {
		return name
	}
	n := 0
	if m.to[0].until < 100 {
		n = rand.IntN(100)
	}
	for _, w := range m.to {
		switch {
		case n >= w.until:
		case w.transform == nil:
			return name
		default:
			to, _ := w.transform.Apply(name, rand.Uint64())
			return to
		}
	}
	return "" // Lost.
}
