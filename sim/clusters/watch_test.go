package clusters

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
)

// watcher follows a bucket as the official clients do: with an ordered consumer, push or pull, which it recreates after
// its last revision when it sees a gap or hears nothing for too long.
type watcher struct {
	w     *world
	home  *host
	b     *bucket
	h     *history // of the bucket that it began with
	name  string   // unique in the run
	pulls bool
	roams bool // it reconnects to another server when its own is down

	resumed   uint64 // the revision after which it began; 0 if it began with an initial view
	resumedAt time.Time

	begun  int       // consumers that were created
	first  int       // how many entries belong to the first one's view
	whole  bool      // all of that view has arrived
	until  time.Time // when the last of it arrived
	viewAt time.Time // the initial view was taken no later than this
	last   uint64
	seen   []seen       // guarded by h.mu
	gaps   []gap        // that servers have reported; guarded by h.mu
	alarms atomic.Int64 // errors that a client library would report: missed heartbeats, no responders, 409 statuses
}

// seen is an entry that a watcher received.
type seen struct {
	key string
	rev uint64
	at  time.Time
}

// gap is the body of a skip advisory.
type gap struct {
	Consumer string
	First    uint64 `json:"first_seq"`
	Last     uint64 `json:"last_seq"`
}

const (
	heartbeat = 2 * time.Second
	silence   = 3 * heartbeat // how long a watcher waits
	pullBatch = 20

	skipAdvisories = "$JS.EVENT.ADVISORY.CONSUMER.SKIPPED.>"
)

// noteSkip receives a skip advisory on the server that publishes it, where no fault can lose it, and on the
// watcher's server, because a server delivers to remote clients before it accepts subscriptions of its own.
func (w *world) noteSkip(m *broker.Msg) {
	var g gap
	if err := json.Unmarshal(m.Data, &g); err != nil {
		w.violated(err)
	}
	name, _, _ := strings.Cut(g.Consumer, "-")
	if v, ok := w.watchers.Load(name); ok {
		v := v.(*watcher)
		v.h.mu.Lock()
		defer v.h.mu.Unlock()
		if !slices.Contains(v.gaps, g) {
			w.note("%s skips %d to %d", g.Consumer, g.First, g.Last)
			v.gaps = append(v.gaps, g)
		}
	}
}

// run watches until the run or the bucket ends.
func (v *watcher) run() {
	v.w.watchers.Store(v.name, v)
	for !v.ended() {
		if v.roams && v.home.open() == nil {
			v.home = v.w.hosts[(slices.Index(v.w.hosts, v.home)+1)%len(v.w.hosts)]
		}
		if l := v.home.now(); l != nil && l.parts.Load() != nil {
			v.follow(l)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func (v *watcher) ended() bool { return v.w.done.Load() || v.w.over() || v.b.leaving.Load() }

// subscription is the client's side of one consumer.
type subscription struct {
	l           *life
	name, inbox string
	next        uint64 // expected consumer sequence
	asked       int    // messages that pull requests still wait for
}

// follow creates a consumer and takes what it sends, until something is amiss.
func (v *watcher) follow(l *life) {
	defer l.parts.Load().account.SubscribeWide(skipAdvisories, "", v.w.noteSkip).Close()
	come := make(chan *message, 1<<13)
	inbox, stop := l.subscribe(func(m *broker.Msg) {
		select {
		case come <- newMessage(m):
		default: // It shows as a gap.
		}
	})
	defer stop()
	s := &subscription{l: l, name: fmt.Sprint(v.name, "-", v.begun), inbox: inbox, next: 1}
	v.begun++
	if !v.create(s) {
		return
	}
	for look := 0 * time.Second; look < silence; look += heartbeat / 4 {
		if !v.pull(s) {
			return
		}
		select {
		case m := <-come:
			look = 0
			if !v.take(s, m) {
				return
			}
		case <-time.After(heartbeat / 4):
			if v.ended() || l.over.Load() {
				return
			}
		}
	}
	v.alarms.Add(1)
}

func (v *watcher) create(s *subscription) bool {
	stream, filter := kv.StreamName(v.b.Name), kv.Subject(v.b.Name, ">")
	config := map[string]any{
		"name": s.name, "filter_subject": filter, "ack_policy": "none", "mem_storage": true, "num_replicas": 1,
		"inactive_threshold": time.Minute, "deliver_policy": "last_per_subject",
	}
	if !v.pulls {
		config["deliver_subject"], config["max_deliver"], config["flow_control"], config["idle_heartbeat"] = s.inbox, 1, true, heartbeat
	}
	if v.last > 0 {
		config["deliver_policy"], config["opt_start_seq"] = "by_start_sequence", v.last+1
	}
	m, err := v.home.call("CONSUMER.CREATE."+stream+"."+s.name+"."+filter, map[string]any{"stream_name": stream, "config": config})
	if err != nil {
		v.w.note("%s at %s: %v", v.name, v.home.name, err)
		return false
	}
	if v.last == 0 {
		var made struct {
			Pending int `json:"num_pending"`
		}
		if json.Unmarshal(m.data, &made) == nil && made.Pending == 0 {
			v.whole = true
		}
		v.viewAt = time.Now()
	}
	return true
}

// pull tops up the requests of a pull watcher. It returns false if there are no responders.
func (v *watcher) pull(s *subscription) bool {
	if !v.pulls || s.asked > pullBatch/2 || s.l.over.Load() {
		return true
	}
	request, _ := json.Marshal(map[string]any{"batch": pullBatch - s.asked, "expires": 5 * heartbeat, "idle_heartbeat": heartbeat})
	s.asked = pullBatch
	if !s.l.publish("$JS.API.CONSUMER.MSG.NEXT."+kv.StreamName(v.b.Name)+"."+s.name, s.inbox, "", request) {
		v.alarms.Add(1)
		return false
	}
	return true
}

// control handles a status message and reports whether the consumer is still usable.
func (v *watcher) control(s *subscription, m *message) bool {
	switch {
	case strings.HasPrefix(m.status, "408"):
		n, _ := strconv.Atoi(m.header["Nats-Pending-Messages"])
		s.asked = max(0, s.asked-n)
		return true
	case !strings.HasPrefix(m.status, "100"):
		v.alarms.Add(1)
		return false
	case v.pulls:
		return true // Pull clients do not check the sequence in a heartbeat.
	}
	if m.reply != "" {
		s.l.publish(m.reply, "", "", nil) // Flow control.
	}
	if to := m.header["Nats-Consumer-Stalled"]; to != "" {
		s.l.publish(to, "", "", nil)
	}
	sent := m.header["Nats-Last-Consumer"]
	return sent == "" || sent == strconv.FormatUint(s.next-1, 10)
}

// take handles a message and reports whether all is in order.
func (v *watcher) take(s *subscription, m *message) bool {
	if m.status != "" {
		return v.control(s, m)
	}
	// $JS.ACK.<stream>.<consumer>.<deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>
	f := strings.Split(m.reply, ".")
	if len(f) != 9 {
		return true
	}
	rev, _ := strconv.ParseUint(f[5], 10, 64)
	if f[6] != strconv.FormatUint(s.next, 10) {
		return false
	}
	s.next++
	s.asked--
	key := strings.TrimPrefix(m.subject, kv.Subject(v.b.Name, ""))
	e := entry{rev: rev, value: m.header["Sim-Write"], op: m.header["KV-Operation"]}
	o := v.h.start(&op{who: v.name + "@" + v.home.name, key: key, old: true})
	v.h.finish(o, e, nil)
	if rev <= v.last {
		if v.b.excused.Load() {
			return false
		}
		v.w.violated(broken([]*op{o}, "%s: a watcher that had revision %d receives %d", v.b.Name, v.last, rev))
		return false
	}
	v.last = rev
	v.h.mu.Lock()
	v.seen = append(v.seen, seen{key, rev, time.Now()})
	if !v.whole && v.begun == 1 {
		v.first++
		v.whole = f[8] == "0"
		v.until = time.Now()
	}
	v.h.mu.Unlock()
	return true
}

// complete checks what a watcher received against what was written.
func (j *judge) complete(v *watcher) error {
	v.h.mu.Lock()
	defer v.h.mu.Unlock()
	got := map[uint64]bool{}
	view := uint64(0) // the least revision at which the initial values were consistent
	for i, s := range v.seen {
		got[s.rev] = true
		if i < v.first {
			view = s.rev
		}
	}
	for _, s := range v.seen[:v.first] {
		if n := j.overlooked(s.key, s.rev, view, v.until); n != nil && !got[n.rev] { // A key may change while its first value is on the way.
			return broken([]*op{j.byRev[s.rev], n}, "%s: the initial values of %s are inconsistent: they have revision %d, and %s as of %d", v.b.Name, v.name, view, s.key, s.rev)
		}
	}
	for _, key := range sorted(j.byKey) {
		all := j.byKey[key]
		for i, w := range all {
			after := slices.IndexFunc(v.seen, func(s seen) bool { return s.rev >= w.rev })
			if after < 0 || got[w.rev] || j.mayMiss(v, w, all[i+1:], v.seen[after].at) {
				continue
			}
			return broken(all[i:min(i+4, len(all))], "%s: %s received revision %d but not %d, and no skip was reported", v.b.Name, v.name, v.seen[after].rev, w.rev)
		}
	}
	return j.revived(v)
}

// mayMiss reports whether a watcher was allowed to miss write w, which it passed at the given time. later are the
// following writes of the same key. The bucket's history excuses nothing unless a server has reported a skip.
func (j *judge) mayMiss(v *watcher, w *op, later []*op, at time.Time) bool {
	if w.rev <= v.resumed {
		return true
	}
	if v.b.retains() && w.from.After(v.viewAt) {
		return j.mayMissRetained(v, w, later, at)
	}
	if len(later) > 0 && !w.from.After(v.viewAt) {
		return true // It may have been superseded before the initial view.
	}
	purges := func(n *op) bool { return n.marker == "PURGE" && !n.from.After(at) }
	expires := func(n *op) bool { return j.h.mayExpire(n, at) }
	erased := expires(w) || slices.ContainsFunc(later, purges) || slices.ContainsFunc(later, expires) || slices.ContainsFunc(j.lost[w.key], expires)
	skipped := slices.ContainsFunc(v.gaps, func(g gap) bool { return g.First <= w.rev && w.rev <= g.Last })
	if skipped {
		return erased || len(later) >= j.h.keep
	}
	return erased && (w.marker == "" || !w.from.After(v.viewAt)) // Markers stay in the change log, but not in an initial view.
}
