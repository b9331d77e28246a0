package delivery

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A client that misses a delivery creates a new consumer after its last revision. The request does not say that the
// client is still counting its initial values, and looks like that of a program that wants every change since a saved
// revision. So the servers remember the views that a client may not have received in full, and recognize a resume by its
// sender, filters and position. See ADR 82.

const (
	// largeView is the number of initial values from which a view is expected to outlast a failure that comes before
	// announceAfter.
	largeView = 1000

	interruptedMax = 1 << 15 // of one account

	// An inbox has a token of nuidLength characters. Its first nuidShared ones are random, and the same for all inboxes of a
	// connection or a process.
	nuidLength, nuidShared = 22, 12
)

// openView is a view whose client may resume inside it. Its JSON keys are part of the peer protocol.
type openView struct {
	Watch   string   `json:"watch"` // see watchID
	Address string   `json:"address"`
	View    api.View `json:"view"`
	Created int64    `json:"created"` // the stream's creation time

	// Continued marks a view whose client has resumed. The entry stays, because its old consumer may still report it.
	Continued bool `json:"continued,omitempty"`

	// Age is set only in the watchers file, so that restarts do not keep a view forever.
	Age time.Duration `json:"age,omitempty"`

	since time.Time
}

// watchID returns what a client's resume has in common with its previous consumer, or "" if that cannot be told.
func watchID(stream string, cfg *api.ConsumerConfig) string {
	tokens := strings.Split(cfg.DeliverSubject, ".")
	i := slices.IndexFunc(tokens, func(token string) bool { return len(token) == nuidLength })
	if i < 0 || !FailsOver(cfg) {
		return ""
	}
	parts := append(tokens[:i], tokens[i][:nuidShared], stream, cfg.FilterSubject)
	parts = append(parts, cfg.FilterSubjects...)
	if cfg.HeadersOnly {
		parts = append(parts, "headers")
	}
	return strings.Join(parts, " ")
}

// openView returns nil unless the watcher has initial values, and a resume inside them would have to be recognized.
func (w *watcherState) openView(stream string) *openView {
	_, named := w.Config.View()
	if named || w.Start.Seq > w.View.Revision {
		return nil
	}
	id := watchID(stream, &w.Config)
	if id == "" {
		return nil
	}
	return &openView{Watch: api.ShortHash(id), Address: w.Config.DeliverAddress(), View: w.View, Created: w.Created}
}

// openViews holds each view until its client resumes or proves to have it, and at most for forgetAfter.
type openViews struct {
	mu     sync.Mutex
	all    map[openViewKey][]openView
	counts map[string]int // by account
	swept  time.Time
}

type openViewKey struct{ account, watch string }

func (o *openViews) add(account string, v *openView) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.all == nil {
		o.all, o.counts = make(map[openViewKey][]openView), make(map[string]int)
	}
	entry, key, now := *v, openViewKey{account, v.Watch}, time.Now()
	entry.since, entry.Age = now.Add(-v.Age), 0
	if now.Sub(o.swept) > time.Minute {
		o.swept = now
		for k := range o.all { // order: each is independent
			o.drop(k, openView.expired)
		}
	}
	if slices.ContainsFunc(o.all[key], func(old openView) bool { return old.Continued && v.same(old) }) {
		return
	}
	o.drop(key, v.same)
	if o.counts[account] < interruptedMax {
		o.all[key] = append(o.all[key], entry)
		o.counts[account]++
	}
}

func (o *openViews) remove(account string, v *openView) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.drop(openViewKey{account, v.Watch}, func(old openView) bool { return v.same(old) && !old.Continued })
}

// list returns the views of a watch.
func (o *openViews) list(account, watch string) []openView {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.all[openViewKey{account, watch}])
}

// updates returns the views in the form of the watchers file.
func (o *openViews) updates() (all []watcherUpdate) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for k, views := range o.all { // order: readers do not depend on it
		for _, v := range views {
			if !v.expired() {
				v.Age = time.Since(v.since)
				all = append(all, watcherUpdate{Account: k.account, Interrupted: &v})
			}
		}
	}
	return all
}

// drop requires o.mu.
func (o *openViews) drop(k openViewKey, unwanted func(openView) bool) {
	before := len(o.all[k])
	if before == 0 {
		return
	}
	rest := slices.DeleteFunc(o.all[k], unwanted)
	o.all[k] = rest
	if len(rest) == 0 {
		delete(o.all, k)
	}
	o.counts[k.account] -= before - len(rest)
	if o.counts[k.account] == 0 {
		delete(o.counts, k.account)
	}
}

func (v openView) same(other openView) bool { return v.Address == other.Address }
func (v openView) expired() bool            { return time.Since(v.since) > forgetAfter }

// resumedView returns the view that a resume at a revision continues, or the zero View. A view is continued only once.
func (s *Set) resumedView(r storage.Reader, cfg *api.ConsumerConfig) api.View {
	if view, named := cfg.View(); named {
		return view
	}
	id, seen, source := watchID(s.group.Name(), cfg), max(cfg.OptStartSeq, 1)-1, s.group.Machine()
	if id == "" || source == nil {
		return api.View{}
	}
	// One process can have several such watchers. inside is the newest that has not passed its view, and after is one that has.
	var inside, after *openView
	for _, v := range slices.Backward(s.svc.openViews.list(s.group.Account(), api.ShortHash(id))) {
		best := &inside
		if v.View.Revision <= seen {
			best = &after
		}
		// Clients unsubscribe before they resume.
		if (*best == nil || v.View.Revision > (*best).View.Revision) && !v.Continued && !v.expired() &&
			v.Created == source.Created().UnixNano() && len(s.account.ClientsAt(v.Address)) == 0 {
			*best = &v
		}
	}
	// If both fit, the last revision decides: a view has none that was overwritten before it.
	if next, _, _ := r.NextSeq(nil, seen); inside != nil && (after == nil || seen == 0 || next == seen) {
		inside.Continued = true
		s.shareView(inside)
		return inside.View
	}
	if after != nil {
		after.Continued = true
		s.shareView(after)
	}
	return api.View{}
}

// viewProgress is what a watcher's server knows of its client's progress through the view. Consumer.mu guards it.
type viewProgress struct {
	open        *openView // nil if there is nothing to recognize
	sending     bool      // the view is large, and not sent in full
	interrupted bool      // deliveries may have been lost, and the client has not confirmed any since
}

// beginView starts to track a new watcher's view.
func (c *Consumer) beginView() {
	state := stateOf(c)
	if state == nil || !c.pushWatcher {
		return
	}
	var large bool
	c.locked(func() {
		p := &c.progress
		p.open, p.interrupted = state[0].openView(c.set.group.Name()), c.takenOver
		large = c.machine.InView() && c.machine.Pending() >= largeView && FailsOver(&state[0].Config)
		p.sending = large
		if large && p.open != nil {
			c.set.svc.openViews.add(c.set.group.Account(), p.open)
		}
	})
	if large {
		c.set.svc.failover.announceNow(c)
	}
}

// settleProgress forgets the view once nothing suggests that the client lacks a part of it. c.mu is held.
func (c *Consumer) settleProgress() {
	if p := &c.progress; p.open != nil && !p.sending && !p.interrupted {
		c.set.svc.openViews.remove(c.set.group.Account(), p.open)
	}
}

// confirmView handles a flow control reply after an interruption. It returns the view if the other servers must forget
// it. c.mu is held.
func (c *Consumer) confirmView() *openView {
	if !c.progress.interrupted {
		return nil
	}
	c.progress.interrupted = false
	c.settleProgress()
	return c.progress.open
}

// shareView records a view on every server. v may be nil.
func (s *Set) shareView(v *openView) {
	if v != nil {
		s.svc.openViews.add(s.group.Account(), v)
		s.tellPeers(watcherUpdate{Interrupted: v})
	}
}

// tellPeers does not queue behind other announcements, because the client reacts to its watcher's next delivery.
func (s *Set) tellPeers(u watcherUpdate) {
	if f := s.svc.failover; f != nil {
		f.sendFor(s.group, u, f.serversOf(audience{s.group, true}))
	}
}

// endView runs before a watcher is removed. expired is set if it has had no subscriber for its inactive threshold, as
// when the client has lost its connection.
func (c *Consumer) endView(expired bool) {
	var open *openView
	c.locked(func() {
		if c.progress.open != nil && !c.closed && (expired || c.machine.InView() || c.doubted.Load() && c.doubt()) {
			open = c.progress.open
		}
	})
	c.set.shareView(open)
}

// doubt passes on doubtDeliveries, and reports whether the client may lack a delivery. c.mu is held.
func (c *Consumer) doubt() bool {
	c.doubted.Store(false)
	c.machine.Doubt()
	lacks := c.machine.InDoubt()
	c.progress.interrupted = c.progress.interrupted || lacks
	return lacks
}

// planView plans a watcher that continues at a revision, which may be inside its view.
func (s *Set) planView(r storage.Reader, spec *consumer.Spec, from uint64) {
	view := &spec.View.Revision
	*view = min(*view, r.State().LastSeq) // This replica may lag.
	spec.FeedStart = s.planResume(r, spec.FeedStart.Log, &spec.Config, max(from, *view+1))
	if from <= *view && spec.FeedStart.Log != nil {
		spec.ContinueView(r, from)
	}
	if _, asks := spec.Config.View(); asks && s.group.Config().Mirror != nil && spec.FeedStart.Log != nil {
		spec.Dropped = spec.FeedStart.Log.At(r).Dropped(r, consumer.Filters(&spec.Config), max(from-1, *view))
	}
}
