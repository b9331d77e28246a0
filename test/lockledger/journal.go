// Package lockledger runs contenders for locks in every form that cleat offers, and checks that no lock has two holders.
//
// The evidence is independent of the servers. Each holder reports the time to a shared journal for as long as it works,
// so the journal shows when it really stopped, even if it was killed. Only a paused process is excused.
package lockledger

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The events in a journal. Each line is "MICROSECONDS EVENT TOKEN CONTENDER PID".
const (
	started = "started"
	working = "working"
	wrote   = "wrote" // a fenced write was accepted; the time is from before it was sent
	lost    = "lost"
)

type event struct {
	at        time.Time
	name      string
	token     uint64
	contender int // an index
	pid       int
}

func parse(journal string) (events []event, _ error) {
	for line := range strings.Lines(journal[:strings.LastIndexByte(journal, '\n')+1]) {
		var e event
		var micros int64
		if _, err := fmt.Sscanln(line, &micros, &e.name, &e.token, &e.contender, &e.pid); err != nil {
			return nil, fmt.Errorf("journal line %q: %w", line, err)
		}
		e.at = time.UnixMicro(micros)
		events = append(events, e)
	}
	return events, nil
}

// pause is a time during which a process cannot be expected to stop.
type pause struct {
	pid      int
	from, to time.Time
}

// Result summarizes a journal.
type Result struct {
	Holds, Lost int
	Writes      map[string]int // accepted fenced writes, by Contender.String
	Violations  []string
}

// hold is the history of one token.
type hold struct {
	by                 Contender
	token              uint64
	start, stop, wrote time.Time
}

// check requires that each token is issued once, and that nothing works or writes under a token after a higher one has
// started. That also rules out falling tokens.
func check(contenders []Contender, events []event, pauses []pause) Result {
	r := Result{Writes: map[string]int{}}
	violation := func(format string, args ...any) { r.Violations = append(r.Violations, fmt.Sprintf(format, args...)) }
	holds := map[uint64]*hold{} // Tokens are revisions, so they are unique in a bucket.
	for _, e := range events {
		by := contenders[e.contender]
		switch e.name {
		case lost:
			r.Lost++
			continue
		case wrote:
			r.Writes[by.String()]++
			holds[e.token].wrote = e.at
			continue
		case started:
			if first := holds[e.token]; first != nil {
				violation("REUSED: %s and %s both got token %d", first.by, by, e.token)
			}
			holds[e.token] = &hold{by: by, token: e.token, start: e.at}
		}
		if !slices.ContainsFunc(pauses, func(p pause) bool { return p.pid == e.pid && e.at.After(p.from) && e.at.Before(p.to) }) {
			holds[e.token].stop = e.at
		}
	}
	r.Holds = len(holds)

	successors := map[string]*hold{} // by key, the first to start among the higher tokens
	for _, h := range slices.SortedFunc(maps.Values(holds), func(a, b *hold) int { return cmp.Compare(b.token, a.token) }) {
		next := successors[h.by.Key]
		if next != nil && h.stop.After(next.start) {
			violation("OVERLAP: %s worked under token %d for %s after %s had started with token %d",
				h.by, h.token, h.stop.Sub(next.start), next.by, next.token)
		}
		if next != nil && h.wrote.After(next.start) {
			violation("NOT FENCED: %s wrote with token %d after %s had started with token %d", h.by, h.token, next.by, next.token)
		}
		if next == nil || h.start.Before(next.start) {
			successors[h.by.Key] = h
		}
	}
	return r
}
