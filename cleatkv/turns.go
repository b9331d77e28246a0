package cleatkv

import (
	"context"
	"sync"
	"time"
)

// Of n transactions that change one key at the same time, only one commits, so retrying them all takes n² attempts. The
// transactions of this process therefore take turns after a conflict. Turns only save attempts: the server checks every
// commit.

// A turn ends after twice the time of the transaction's previous attempt, within these bounds. A transaction that is stuck,
// waits for another one, or keeps losing to other processes thus holds up the others only briefly.
const turnMin, turnMax = time.Second, 5 * time.Second

// turns is shared by all connections.
var turns = turnTable{keys: map[turnKey]*keyQueue{}}

type turnTable struct {
	mu   sync.Mutex
	keys map[turnKey]*keyQueue
}

type turnKey struct {
	bucket  string
	created int64 // tells the buckets of different accounts and clusters apart
	key     string
}

// keyQueue is the end of a key's queue: the last turn that writes it, and the later ones that only read it.
type keyQueue struct {
	writer  *turn
	readers map[*turn]bool
}

// claims has the keys of a transaction, and whether it writes each.
type claims map[turnKey]bool

// turn is a transaction's place in the queues of its keys. It waits only for earlier turns, so there is no deadlock.
type turn struct {
	claims claims
	after  []<-chan struct{} // the earlier turns that it conflicts with
	done   chan struct{}
	ending sync.Once
	timer  *time.Timer
}

func (tx *Tx) claims() claims {
	b := tx.bucket.core
	c, k := make(claims, len(tx.reads)+len(tx.writes)), turnKey{bucket: b.Name, created: b.Info.Created.UnixNano()}
	for k.key = range tx.reads { // order: into a map
		c[k] = false
	}
	for i := range tx.writes {
		k.key = tx.writes[i].Key
		c[k] = true
	}
	return c
}

// blocks reports whether a transaction conflicts with one that has a turn, or waits for one.
func (table *turnTable) blocks(tx *Tx) bool {
	table.mu.Lock()
	defer table.mu.Unlock()
	if len(table.keys) == 0 {
		return false
	}
	for k, writes := range tx.claims() { // order: any conflict will do
		if q := table.keys[k]; q != nil && (writes || q.writer != nil) {
			return true
		}
	}
	return false
}

// join appends a turn to the queues. The caller must call its await.
func (table *turnTable) join(c claims) *turn {
	t := &turn{claims: c, done: make(chan struct{})}
	table.mu.Lock()
	defer table.mu.Unlock()
	for k, writes := range c { // order: the turn waits for all
		q := table.keys[k]
		if q == nil {
			q = &keyQueue{readers: map[*turn]bool{}}
			table.keys[k] = q
		}
		if q.writer != nil {
			t.after = append(t.after, q.writer.done)
		}
		if !writes {
			q.readers[t] = true
			continue
		}
		for reader := range q.readers { // order: the turn waits for all
			t.after = append(t.after, reader.done)
		}
		q.writer = t
		clear(q.readers)
	}
	return t
}

// await waits for the turn, which then lasts until end is called or the limit has passed. It returns false if ctx ends first.
func (t *turn) await(ctx context.Context, limit time.Duration) bool {
	for _, earlier := range t.after {
		select {
		case <-earlier:
		case <-ctx.Done():
			go t.pass()
			return false
		}
	}
	t.timer = time.AfterFunc(limit, t.leave)
	return true
}

// pass ends an abandoned turn as soon as it comes. Before that, the later ones would run beside the earlier ones.
func (t *turn) pass() {
	for _, earlier := range t.after {
		<-earlier
	}
	t.leave()
}

// active reports whether a turn that has come still lasts. t may be nil.
func (t *turn) active() bool {
	if t == nil {
		return false
	}
	select {
	case <-t.done:
		return false
	default:
		return true
	}
}

// end ends a turn that has come. t may be nil.
func (t *turn) end() {
	if t != nil {
		t.timer.Stop()
		t.leave()
	}
}

func (t *turn) leave() {
	t.ending.Do(func() {
		turns.mu.Lock()
		defer turns.mu.Unlock()
		for k := range t.claims { // order: the queues are independent
			q := turns.keys[k] // It has this turn, or a later one that waits for it.
			delete(q.readers, t)
			if q.writer == t {
				q.writer = nil
			}
			if q.writer == nil && len(q.readers) == 0 {
				delete(turns.keys, k)
			}
		}
		close(t.done)
	})
}
