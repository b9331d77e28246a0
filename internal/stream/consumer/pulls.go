package consumer

import (
	"slices"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// Pull is a client's request for messages.
type Pull struct {
	Reply         string // where messages and status go
	Batch         int    // messages asked for
	MaxBytes      int    // bytes asked for; 0: no bound
	Expires       time.Duration
	NoWait        bool
	IdleHeartbeat time.Duration

	// Of priority groups.
	Plain         bool // the request is only a number, so it cannot name a group
	Group         string
	MinPending    int64
	MinAckPending int64
	PinID         string
	Priority      int
}

// waiting is a pull request in the queue.
type waiting struct {
	Pull
	batch     int   // messages still to come
	bytes     int   // bytes still to come, if MaxBytes is set
	sent      int   // messages delivered so far
	held      int   // Pull.memory when the request arrived
	expires   int64 // Unix nanoseconds, 0: never
	heartbeat int64 // when the next heartbeat is due, 0: none wanted
}

// waitingOverhead is the memory of a waiting request apart from its strings.
const waitingOverhead = 192

// memory is the number of bytes that the request takes while it waits.
func (p *Pull) memory() int { return waitingOverhead + len(p.Reply) + len(p.Group) + len(p.PinID) }

// beat puts the next heartbeat off after something was sent.
func (w *waiting) beat(now int64) {
	if w.IdleHeartbeat > 0 {
		w.heartbeat = now + int64(w.IdleHeartbeat)
	}
}

// pulls is the queue of pull requests of one consumer. Requests take turns, one message each;
// within a prioritized group those with the lower number go first. It is not replicated: after a
// change of leader clients get a status that makes them ask again.
type pulls struct {
	list   []*waiting
	max    int
	memory int // of the requests in list
	noWait int // requests in list that have NoWait

	// A sweep looks at every request, so a long queue is not swept on every turn.
	sweepAt int64 // no sweep before this time; 0: any time
	unswept bool  // a sweep was skipped, so the list may have requests that have ended
}

// sweepPausePerByte, times the memory of a long queue, is the pause between its sweeps. It is about ten times the
// duration of a sweep. Timeouts and heartbeats can be that late: 2 ms with 1,000 ordinary requests.
const sweepPausePerByte = 8 * time.Nanosecond

func (q *pulls) len() int { return len(q.list) }

// asksFor reports whether the waiting requests ask for at least n messages in total.
func (q *pulls) asksFor(n int) bool {
	for i := 0; n > 0 && i < len(q.list); i++ {
		n -= q.list[i].batch
	}
	return n <= 0
}

// count updates the totals for a request that enters (1) or leaves (-1) the list.
func (q *pulls) count(w *waiting, sign int) {
	q.memory += sign * w.held
	if w.NoWait {
		q.noWait += sign
	}
}

func (q *pulls) add(w *waiting, prioritized bool) {
	q.count(w, 1)
	if !prioritized {
		q.list = append(q.list, w)
		return
	}
	i := len(q.list)
	for i > 0 && q.list[i-1].Priority > w.Priority {
		i--
	}
	q.list = slices.Insert(q.list, i, w)
}

func (q *pulls) remove(w *waiting) {
	i := slices.Index(q.list, w)
	switch {
	case i < 0:
		return
	case i == 0 && len(q.list) > maxWaitingDefault: // Moving a long list for every message would take quadratic time.
		q.list[0], q.list = nil, q.list[1:]
	default:
		q.list = slices.Delete(q.list, i, i+1)
	}
	q.count(w, -1)
}

// removeFunc removes the requests for which ended returns true. It calls ended once for each request, in order.
func (q *pulls) removeFunc(ended func(*waiting) bool) {
	q.list = slices.DeleteFunc(q.list, func(w *waiting) bool {
		if !ended(w) {
			return false
		}
		q.count(w, -1)
		return true
	})
	if cap(q.list) > 4*max(len(q.list), maxWaitingDefault) {
		q.list = append([]*waiting(nil), q.list...)
	}
}

// yield lets the others go first after w was served.
func (q *pulls) yield(w *waiting, prioritized bool) {
	if len(q.list) > 1 {
		q.remove(w)
		q.add(w, prioritized)
	}
}

// deadline is when the queue has to be looked at next, 0 if never.
func (q *pulls) deadline() int64 {
	if q.unswept {
		return q.sweepAt
	}
	d := int64(0)
	for _, w := range q.list {
		d = earlier(d, w.expires)
		d = earlier(d, w.heartbeat)
	}
	return d
}

// earlier is the smaller of two times, of which 0 means never.
func earlier(a, b int64) int64 {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// Ask takes a pull request, and answers what can be answered at once.
func (c *Consumer) Ask(p Pull, t *Turn) {
	p.Expires, p.IdleHeartbeat = min(p.Expires, api.DurationMax), min(p.IdleHeartbeat, api.DurationMax)
	if err := c.refusal(&p); err != "" {
		t.status(p.Reply, err, nil)
		return
	}
	c.lastAsked = t.Now
	w := &waiting{Pull: p, batch: max(p.Batch, 1), bytes: p.MaxBytes, held: p.memory()}
	if p.Expires != 0 { // What its client waits for no longer, if below.
		w.expires = t.Now + int64(p.Expires)
	}
	w.beat(t.Now)
	if !c.pins.admit(w, &c.cfg, t) {
		return
	}
	if p.NoWait && !c.worthWaiting(w, t) {
		return
	}
	if !c.pulls.fits(w, t) {
		c.expirePulls(t)
	}
	if !c.pulls.fits(w, t) {
		if p.IdleHeartbeat == 0 {
			t.status(p.Reply, "409 Exceeded MaxWaiting", nil)
		}
		return
	}
	c.pulls.add(w, c.cfg.PriorityPolicy == api.PriorityPrioritized)
}

// fits reports whether the queue has room for another request.
func (q *pulls) fits(w *waiting, t *Turn) bool {
	return len(q.list) < q.max && (t.MayHold == nil || t.MayHold(q.memory+w.held))
}

// PullMemory returns the number of bytes that the waiting pull requests take.
func (c *Consumer) PullMemory() int { return c.pulls.memory }

// worthWaiting reports whether a request that does not want to wait has something to hope for, and
// answers it if not.
func (c *Consumer) worthWaiting(w *waiting, t *Turn) bool {
	available := int(min(c.source.pending(), 1<<30))
	if c.acks.NextDue() != 0 && c.acks.NextDue() <= t.Now {
		available++
	}
	if c.paused(t.Now) {
		available = 0
	}
	if available == 0 {
		if w.expires != 0 {
			return true
		}
		t.status(w.Reply, "404 No Messages", nil)
		return false
	}
	if c.pulls.asksFor(available) {
		t.status(w.Reply, "408 Requests Pending", nil)
		return false
	}
	return true
}

// refusal is the status for a request that breaks the consumer's rules, empty if it does not.
func (c *Consumer) refusal(p *Pull) string {
	cfg := &c.cfg
	switch {
	case !c.IsPull():
		return "409 Consumer is push based"
	case cfg.MaxRequestBatch > 0 && p.Batch > cfg.MaxRequestBatch:
		return "409 Exceeded MaxRequestBatch of " + strconv.Itoa(cfg.MaxRequestBatch)
	case cfg.MaxRequestExpires > 0 && p.Expires > cfg.MaxRequestExpires:
		return "409 Exceeded MaxRequestExpires of " + cfg.MaxRequestExpires.String()
	case cfg.MaxRequestMaxBytes > 0 && p.MaxBytes > cfg.MaxRequestMaxBytes:
		return "409 Exceeded MaxRequestMaxBytes of " + strconv.Itoa(cfg.MaxRequestMaxBytes)
	case p.IdleHeartbeat > 0 && p.Expires > 0 && 2*p.IdleHeartbeat > p.Expires:
		return "400 Bad Request - heartbeat value too large"
	}
	return c.groupRefusal(p)
}

// expirePulls ends the requests whose time has come or whose client has gone, and sends the
// heartbeats that are due.
func (c *Consumer) expirePulls(t *Turn) {
	q := &c.pulls
	if q.unswept = q.len() > maxWaitingDefault && t.Now < q.sweepAt; q.unswept {
		return
	}
	q.removeFunc(func(w *waiting) bool {
		if w.expire(t) {
			return true
		}
		if w.heartbeat != 0 && w.heartbeat <= t.Now {
			t.heartbeat(w.Reply, "", c, "")
			w.beat(t.Now)
		}
		return false
	})
	q.sweepAt = t.Now + int64(q.memory)*int64(sweepPausePerByte)
}

// expire answers the request and returns true if its time has come or its client has gone.
func (w *waiting) expire(t *Turn) bool {
	switch {
	case w.expires != 0 && w.expires <= t.Now:
		t.status(w.Reply, "408 Request Timeout", w)
	case !t.Interest(w.Reply, ""):
		t.status(w.Reply, "408 Interest Expired", w)
	default:
		return false
	}
	return true
}

// servePulls delivers to the waiting requests while there is something to deliver.
func (c *Consumer) servePulls(t *Turn) {
	for t.room() && c.pulls.len() > 0 {
		d, ok := c.peek(t)
		if !ok {
			break
		}
		w := c.choose(t)
		if w == nil {
			return // Nobody who waits may have it.
		}
		if c.pulls.unswept && w.expire(t) {
			c.pulls.remove(w)
			continue
		}
		if w.MaxBytes > 0 && c.size(d, t) > w.bytes {
			t.status(w.Reply, "409 Message Size Exceeds MaxBytes", w)
			c.pulls.remove(w)
			continue
		}
		if !c.admits(t, d, w.Reply) {
			return
		}
		size := c.send(d, w.Reply, "", c.pins.claim(w, c, t), t)
		c.served(w, size, t)
	}
	if !t.room() || c.pulls.len() == 0 {
		return
	}
	c.endNoWait(t)
}

// served accounts for one message sent to a request.
func (c *Consumer) served(w *waiting, size int, t *Turn) {
	w.batch--
	w.sent++
	if w.MaxBytes > 0 {
		w.bytes -= size
	}
	w.beat(t.Now)
	if w.batch > 0 {
		c.pulls.yield(w, c.cfg.PriorityPolicy == api.PriorityPrioritized)
		return
	}
	c.pulls.remove(w)
	c.lastAsked = t.Now
	if w.MaxBytes > 0 && w.bytes > 0 {
		t.status(w.Reply, "409 Batch Completed", w)
	}
}

// endNoWait ends the requests that do not wait and have got what there was.
func (c *Consumer) endNoWait(t *Turn) {
	if _, more := c.peek(t); more || t.Err != nil {
		return // What could not be read is not what is not there.
	}
	if c.pulls.noWait == 0 {
		return
	}
	c.pulls.removeFunc(func(w *waiting) bool {
		if !w.NoWait || w.sent == 0 && w.expires != 0 {
			return false
		}
		t.status(w.Reply, "408 Request Timeout", w)
		return true
	})
}

// Why all waiting requests end at once.
const (
	EndDeleted  = "409 Consumer Deleted"
	EndLeader   = "409 Leadership Change"
	EndShutdown = "409 Server Shutdown"
	EndOutdated = "409 Bucket Settings Changed" // only for cleat's own watchers, which then resume
)

// EndPulls ends all waiting requests.
func (c *Consumer) EndPulls(t *Turn, why string) {
	if (c.events != nil && why == EndDeleted) || why == EndOutdated { // Such a reader does not poll, so it needs the status too.
		t.status(c.deliverTo, why, nil)
	}
	for _, w := range c.pulls.list {
		if why == EndShutdown {
			t.status(w.Reply, why, w)
		} else {
			t.status(w.Reply, why, nil)
		}
	}
	c.pulls = pulls{max: c.pulls.max}
}

// PullOf makes a pull request of its JSON form.
func PullOf(r *api.NextRequest, reply string) Pull {
	return Pull{
		Reply: reply, Batch: r.Batch, MaxBytes: r.MaxBytes, Expires: r.Expires, NoWait: r.NoWait,
		IdleHeartbeat: r.IdleHeartbeat, Group: r.Group, MinPending: r.MinPending,
		MinAckPending: r.MinAckPending, PinID: r.ID, Priority: r.Priority,
	}
}
