// Package ledger records what clients were told about their writes, independently of the servers, and checks a bucket
// against that record. Every write has a unique value. The bucket must keep them all, so it either has an unlimited
// history or gets each key only once.
package ledger

import (
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Outcome is what a client knows about a write.
type Outcome int

// The outcomes.
const (
	Pending Outcome = iota
	Acknowledged
	Refused // a definite error: the write did not happen and will not
	Unknown // a timeout or a lost connection
)

// OutcomeOf classifies the result of a write. An error reply is definite, and so is the lack of a responder.
func OutcomeOf(err error) Outcome {
	if err == nil {
		return Acknowledged
	}
	if _, ok := errors.AsType[*jetstream.APIError](err); ok || errors.Is(err, jetstream.ErrNoStreamResponse) {
		return Refused
	}
	return Unknown
}

// Write is one attempt to write.
type Write struct {
	Key      string
	CAS      bool
	Expected uint64 // the revision that a compare-and-swap requires

	Outcome  Outcome
	Revision uint64 // if it was acknowledged

	began, ended time.Time
}

// Record is one stored value.
type Record struct {
	Revision   uint64
	Key, Value string
}

// Ledger holds the writes to one bucket. It is safe for concurrent use.
type Ledger struct {
	Bucket string

	mu       sync.Mutex
	writes   map[string]Write // by value
	verified uint64           // CheckNew has found every acknowledged revision up to this one
}

// New returns an empty ledger.
func New(bucket string) *Ledger { return &Ledger{Bucket: bucket, writes: map[string]Write{}} }

// Begin records a write before it is sent.
func (l *Ledger) Begin(value string, w Write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w.began = time.Now()
	l.writes[value] = w
}

// Next begins a write to a new key under prefix.
func (l *Ledger) Next(prefix string) (key, value string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key = fmt.Sprint(prefix, ".", len(l.writes))
	value = "value of " + key
	l.writes[value] = Write{Key: key, began: time.Now()}
	return key, value
}

// End records the outcome of a write.
func (l *Ledger) End(value string, o Outcome, revision uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.writes[value]
	w.Outcome, w.Revision, w.ended = o, revision, time.Now()
	l.writes[value] = w
}

// ForgetAfter excuses the loss of the writes that a backup taken at the given time need not have.
func (l *Ledger) ForgetAfter(saved time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for value, w := range l.writes {
		if w.Outcome == Acknowledged && w.ended.After(saved) {
			w.Outcome = Unknown
			l.writes[value] = w
		}
	}
}

// Count returns the number of writes with each outcome.
func (l *Ledger) Count() map[Outcome]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := map[Outcome]int{}
	for _, w := range l.writes {
		n[w.Outcome]++
	}
	return n
}

// Snapshot returns the writes so far, by value.
func (l *Ledger) Snapshot() map[string]Write {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.writes)
}
