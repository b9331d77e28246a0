package kvclient

import (
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Cause is why a key has no value.
type Cause int

// The causes. A Lookup resolves the first two into the others.
const (
	Unexamined   Cause = iota // there is no marker
	Expired                   // by its own TTL or by the bucket's; the marker does not say which
	Deleted                   // by a client, by its own TTL, or with its lease
	Lost                      // by the bucket's TTL or a stream purge
	ProbablyLost              // there is no marker, and the bucket has had a TTL, a purge or a new epoch that explains it
	Hidden                    // the user may not read it
	Unexplained               // it was either lost, or deleted and then compacted
)

// Absence is what is known about a key that has no value.
type Absence struct {
	Cause   Cause
	Reason  string    // of a loss, as a clause
	Written time.Time // of the last value; zero if unknown
	Marked  time.Time // of the marker; zero if there is none
}

const (
	reasonTTL     = "the bucket's TTL has removed it"
	reasonRemoved = "a stream purge or the bucket's TTL has removed it"

	clockSlack = time.Second // Another server than the leader may have reported a time.
)

func absenceOf(d natskv.Departure) (f Absence) {
	var ttl time.Duration
	if d.Value != nil {
		f.Written, ttl = d.Value.Created, parseTTL(d.Value.Header.Get(jetstream.MsgTTLHeader))
	}
	ended := time.Now()
	if d.Marker != nil {
		f.Marked, ended = d.Marker.Created, d.Marker.Created
	}
	switch {
	case d.Marker != nil && !isExpiry(d.Marker), ttl > 0 && f.Written.Add(ttl).Before(ended.Add(clockSlack)):
		f.Cause = Deleted
	case d.Live && d.Marker == nil:
		f.Cause, f.Reason = Lost, reasonRemoved
	case d.Live && d.Value != nil:
		f.Cause, f.Reason = Lost, reasonTTL
	case d.Marker != nil:
		f.Cause = Expired
	}
	return f
}

func isExpiry(marker *natskv.Entry) bool { return marker.Header.Get(header.MarkerReason) == "MaxAge" }

// Absences returns what the markers among entries say about their keys.
func Absences(entries map[string]jetstream.KeyValueEntry) map[string]Absence {
	absences := map[string]Absence{}
	for key, entry := range entries { // order: into a map
		if e, ok := entry.(*Entry); ok && !e.entry.Exists() {
			absences[key] = absenceOf(natskv.Departure{Marker: &e.entry})
		}
	}
	return absences
}

// Update returns the absence after news about the same key. A view that reloads reports a marker again, but knows less about
// it than when it saw it arrive.
func (f Absence) Update(news Absence) Absence {
	if news.Cause == Expired && news.Marked.Equal(f.Marked) {
		return f
	}
	return news
}

// parseTTL returns the duration in a Nats-TTL header, or 0.
func parseTTL(text string) time.Duration {
	if _, err := strconv.Atoi(text); err == nil {
		text += "s"
	}
	d, _ := time.ParseDuration(text) // "never" has none.
	return d
}

// journal passes departures from a watch to its action, which skips states and runs on another goroutine.
type journal struct {
	mu      sync.Mutex
	taken   int
	pending []keyAbsence
}

type keyAbsence struct {
	key     string
	absence Absence
}

func (j *journal) add(d natskv.Departure) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.pending = append(j.pending, keyAbsence{d.Key, absenceOf(d)})
}

func (j *journal) count() int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.taken + len(j.pending)
}

// take removes and returns the departures up to an earlier count.
func (j *journal) take(count int) map[string]Absence {
	j.mu.Lock()
	defer j.mu.Unlock()
	absences := map[string]Absence{}
	for _, p := range j.pending[:count-j.taken] {
		absences[p.key] = absences[p.key].Update(p.absence)
	}
	j.pending, j.taken = j.pending[count-j.taken:], count
	return absences
}
