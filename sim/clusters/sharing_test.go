package clusters

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
)

// Workers on all servers share a durable consumer of each bucket. Every message that the bucket holds at the end must
// have been delivered. No message may be redelivered to a request that began after its acknowledgement was confirmed.

const (
	workers = "workers"       // the consumer
	ackWait = 3 * time.Second // until an unacknowledged message is redelivered
)

// worked is the shared record of a bucket's workers. The history's lock guards it.
type worked struct {
	given map[uint64]bool
	acked map[uint64]int // by revision: the history position at which its acknowledgement was confirmed
	again error          // the first invalid redelivery
}

// share fetches from each bucket's consumer in turn.
func (c *client) share() {
	for !c.w.done.Load() && !c.w.over() {
		time.Sleep(time.Duration(c.random.Int64N(int64(4 * pause))))
		b := c.w.buckets[c.random.IntN(len(c.w.buckets))]
		if b.enter() {
			c.fetch(b)
			b.leave()
		}
	}
}

// fetch asks for a few messages and acknowledges them.
func (c *client) fetch(b *bucket) {
	l := c.home.now()
	if l == nil || l.parts.Load() == nil {
		return
	}
	come := make(chan *message, 8)
	inbox, stop := l.subscribe(func(m *broker.Msg) {
		select {
		case come <- newMessage(m):
		default: // It is redelivered.
		}
	})
	defer stop()
	h := b.history
	asked := h.tick()
	const expires = time.Second
	request, _ := json.Marshal(map[string]any{"batch": cap(come) - 1, "expires": expires})
	if !l.publish("$JS.API.CONSUMER.MSG.NEXT."+kv.StreamName(b.Name)+"."+workers, inbox, "", request) {
		c.employ(b)
		return
	}
	for late := time.After(2 * expires); ; {
		select {
		case <-late:
			c.employ(b) // The consumer may not exist.
			return
		case m := <-come:
			// $JS.ACK.<stream>.<consumer>.<deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>
			f := strings.Split(m.reply, ".")
			if len(f) != 9 {
				return // No more messages are available.
			}
			rev, _ := strconv.ParseUint(f[5], 10, 64)
			h.handOut(rev, asked, c.name+"@"+c.home.name)
			if c.random.IntN(10) == 0 {
				continue // It must be redelivered.
			}
			if a, err := c.home.request(m.reply, "", []byte("+ACK")); err == nil && a.status == "" && len(a.data) == 0 {
				h.confirm(rev)
			}
		}
	}
}

// employ creates the consumer if it does not exist.
func (c *client) employ(b *bucket) {
	_, err := c.home.call("CONSUMER.DURABLE.CREATE."+kv.StreamName(b.Name)+"."+workers, map[string]any{
		"stream_name": kv.StreamName(b.Name),
		"config":      map[string]any{"durable_name": workers, "ack_policy": "explicit", "ack_wait": ackWait, "deliver_policy": "all", "max_ack_pending": 50},
	})
	if err != nil && *trace {
		c.w.note("%s at %s: %s: %v", c.name, c.home.name, b.Name, err)
	}
}

// tick returns a new position in the history.
func (h *history) tick() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	return h.clock
}

// handOut records that a revision was delivered to a request that began at the given position.
func (h *history) handOut(rev uint64, asked int, who string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.worked.given == nil {
		h.worked.given, h.worked.acked = map[uint64]bool{}, map[uint64]int{}
	}
	h.worked.given[rev] = true
	if at := h.worked.acked[rev]; at != 0 && at < asked && h.worked.again == nil {
		h.worked.again = broken(nil, "%s: revision %d was handed out to %s, who asked at [%d], and its acknowledgement was confirmed at [%d]", h.bucket, rev, who, asked, at)
	}
}

func (h *history) confirm(rev uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	if h.worked.acked[rev] == 0 {
		h.worked.acked[rev] = h.clock
	}
}

// served waits until a bucket's workers have received all of its messages.
func (w *world) served(b *bucket, found map[string][]entry) error {
	ok := w.within(healTime, "workers get all of "+b.Name, func() error {
		h := b.history
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, key := range sorted(found) {
			if strings.HasPrefix(key, mortal) {
				continue // Some of it may have expired since.
			}
			for _, e := range found[key] {
				if !h.worked.given[e.rev] {
					return fmt.Errorf("nobody was given %s of %s", e, key)
				}
			}
		}
		return nil
	})
	if !ok {
		return errors.New("the workers of " + b.Name + " are not well") // The reason is noted.
	}
	return nil
}
