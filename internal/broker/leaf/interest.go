package leaf

import (
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

// wants is what the other end wants, by subject and queue.
type wants struct {
	mu   sync.Mutex // Only the reader changes subs, so it may look without.
	subs map[wanted]*broker.Sub
}

func (w *wants) add(subj, queue string, subscribe func() *broker.Sub) {
	key := wanted{subj, queue}
	if w.subs[key] != nil {
		return // Another weight.
	}
	s := subscribe()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.subs == nil {
		w.subs = make(map[wanted]*broker.Sub)
	}
	w.subs[key] = s
}

func (w *wants) drop(subj, queue string) {
	key := wanted{subj, queue}
	s := w.subs[key]
	if s == nil {
		return
	}
	w.mu.Lock()
	delete(w.subs, key)
	w.mu.Unlock()
	s.Close()
}

func (w *wants) close() {
	for key := range w.subs { // order: all are closed
		w.drop(key.subject, key.queue)
	}
}

// book is what was announced to the other end: how many subscriptions here ask for the same.
type book struct {
	mu     sync.Mutex
	counts map[wanted]int
	begun  bool // The first interest was announced; what follows is sent at once.
}

type wanted struct{ subject, queue string }

// follow begins to tell the other end what is wanted here.
func (c *conn) follow() {
	c.told.counts = make(map[wanted]int)
	c.tell(wanted{subject: c.loop}, 1)
	c.cancel = c.client.Account().Observe(func(i broker.Interest, on bool) {
		queue, ok := c.concerns(&i)
		if !ok {
			return
		}
		by := 1
		if !on {
			by = -1
		}
		c.tell(wanted{i.Subject, queue}, by)
	})
	c.told.mu.Lock()
	c.told.begun = true
	c.told.mu.Unlock()
	c.client.Flush()
}

// concerns reports whether the other end is to know of interest here, and in which queue group it is there.
func (c *conn) concerns(i *broker.Interest) (queue string, ok bool) {
	switch {
	case i.Via == broker.Remote(c):
		return "", false
	case i.Beyond != nil && i.Beyond.Cluster == c.beyond.Cluster:
		return "", false // It is its own.
	case strings.HasPrefix(i.Subject, loopPrefix):
		return i.Queue, true
	case c.isolated && i.Beyond != nil:
		return "", false
	case !c.fixed().concerns(i.Subject) || !exempt(i.Subject) && !c.get.concerns(i.Subject):
		return "", false
	case !c.beyond.Hub:
		return i.Queue, true
	}
	// Every server of a cluster tells the hub of its own clients.
	switch i.Whose {
	case broker.OfPeer:
		return "", false
	case broker.OfLeaf:
		return i.Queue, !i.Beyond.Hub
	case broker.OfServer:
		return c.shared, true
	}
	return i.Queue, true
}

// tell counts interest and tells the other end if it is the first, or was the last.
func (c *conn) tell(w wanted, by int) {
	c.told.mu.Lock()
	defer c.told.mu.Unlock()
	was := c.told.counts[w]
	c.told.counts[w] = was + by
	switch {
	case was+by == 0:
		delete(c.told.counts, w)
	case was != 0:
		return
	}
	c.client.Send(nil, string(wire.AppendLeafInterest(nil, w.subject, w.queue, by > 0)))
	if c.told.begun {
		c.client.Flush()
	}
}
