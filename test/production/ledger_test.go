//go:build unix

package production

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"
)

// ledger records what the clients were told, independently of the cluster. Every write has a key and a value of its own.
type ledger struct {
	mu     sync.Mutex
	writes map[string]*write
}

type write struct {
	value    string
	outcome  outcome
	revision uint64
	answered time.Time
}

type outcome int

const (
	unknown outcome = iota
	acknowledged
	refused
)

type stored struct {
	value    string
	revision uint64
}

// begin records a write before it is sent.
func (l *ledger) begin(writer string) (key, value string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key = fmt.Sprint(writer, ".", len(l.writes))
	l.writes[key] = &write{value: "value of " + key}
	return key, l.writes[key].value
}

func (l *ledger) finish(key string, o outcome, revision uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.writes[key]
	w.outcome, w.revision, w.answered = o, revision, time.Now()
}

// forgetAfter excuses the loss of the writes that a backup taken at the given time need not have.
func (l *ledger) forgetAfter(saved time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.writes {
		if w.outcome == acknowledged && w.answered.After(saved) {
			w.outcome = unknown
		}
	}
}

// judge compares the ledger with a bucket's contents, which were read after the given time.
func (l *ledger) judge(contents map[string]stored, readAfter time.Time) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var wrong []error
	for key, s := range contents {
		if w := l.writes[key]; w == nil || w.value != s.value {
			wrong = append(wrong, fmt.Errorf("%s has the value %q, which nobody wrote", key, s.value))
		} else if w.outcome == refused {
			wrong = append(wrong, fmt.Errorf("%s was refused, but is stored", key))
		}
	}
	issued := map[uint64]string{}
	for key, w := range l.writes {
		if w.outcome == acknowledged && w.answered.Before(readAfter) && contents[key].revision != w.revision {
			wrong = append(wrong, fmt.Errorf("%s was acknowledged at revision %d, but the bucket has %+v", key, w.revision, contents[key]))
		}
		if other, twice := issued[w.revision]; twice && w.revision != 0 {
			wrong = append(wrong, fmt.Errorf("revision %d was issued for both %s and %s", w.revision, key, other))
		}
		issued[w.revision] = key
	}
	return errors.Join(wrong[:min(len(wrong), 10)]...)
}

// judgeJournal checks the lines "begin TOKEN" and "end TOKEN" that jobs append under a lock. A job that lost its lock has no end.
func judgeJournal(journal string) (jobs int, err error) {
	var holder uint64
	for line := range strings.Lines(journal) {
		event, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		token, _ := strconv.ParseUint(number, 10, 64)
		switch {
		case event == "begin" && token > holder:
			holder = token
		case event == "end" && token == holder:
			jobs++
		default:
			return jobs, fmt.Errorf("%q follows the start of the job with token %d", line, holder)
		}
	}
	return jobs, nil
}
