package delivery

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// failover recreates the consumers of watchers after their server is lost.
//
// A watcher's consumer lives in the memory of one server. Its client would notice the loss only through missed
// heartbeats, which takes some clients a minute. Each server therefore announces its watchers to its peers (see
// audience) and saves them in a file for its own restart. When a server is lost, its watchers are recreated once their
// clients are subscribed again: by the client's new server if that has a replica, otherwise by the stream's leader.
// The leader may have started after the announcement, so the other servers pass lost watchers on to it.
//
// The client may be ahead of the announced position or behind it. The first delivery then has a consumer sequence that
// the client does not expect, so the client discards it and resumes after the last revision that it has seen; see also
// consumer.Receipt. Only ordered consumers (NATS ADR-17) behave this way, and only they fail over. Pull watchers need
// more; see failover_pull.go.
type failover struct {
	saving sync.Mutex // serializes the periodic and the final save, which write the same file; taken before mu

	svc       *Service
	cluster   Cluster
	reachable func(server uint64) bool

	mu        sync.Mutex
	young     []*Consumer            // local watchers that are announced after announceAfter, oldest first
	urgent    []*Consumer            // local watchers that are announced immediately
	announced map[*Consumer]struct{} // local watchers that the peers know
	ended     []endedWatcher         // not yet reported to the peers
	syncTo    []uint64               // peers that need all local watchers
	syncFrom  []uint64               // peers to ask for all of theirs
	remote    map[watcherKey]*remoteWatcher
	byStream  streamIndex // of remote
	lost      int         // entries of remote that have no server

	dirty      bool // announced has changed since the file was written
	finalSaved bool // the file is not written again
	saveAt     time.Time

	wake     chan struct{} // for run
	wakeSave chan struct{} // for saveLoop
	done     chan struct{}
	group    sync.WaitGroup
}

// Cluster is what watcher failover needs from cluster.Cluster: the streams, frames to and from the other servers, and a
// file in the data directory.
type Cluster interface {
	Stream(account, name string) *cluster.Stream
	Progress() progress.Server

	ServerID() uint64
	PeerIDs() []uint64
	LacksJetStream(server uint64) bool
	Reachable(server uint64) bool
	WatchPeers(func(server uint64, name string, up bool))
	Handle(kind peer.Kind, receive func(from uint64, payload []byte) error)
	SendPeer(server uint64, lane peer.Lane, kind peer.Kind, build func([]byte) []byte) error

	Keep(name string, content []byte) error
	Kept(name string) ([]byte, error)
}

// endedWatcher is a local watcher that no longer exists.
type endedWatcher struct {
	consumer *Consumer
	lost     bool // this server cannot deliver to it any more, but its client is still there
}

type watcherKey struct{ account, stream, name string }

// remoteWatcher is a watcher that this server may have to recreate. It was announced by another server, or saved by
// this server before a restart.
type remoteWatcher struct {
	watcherState
	server   uint64
	lost     time.Time // when the watcher was lost; zero while its server still runs it
	passedTo uint64    // the leader that was notified of its loss
	seen     time.Time // when the leader first saw its client on another server; owned by run
	standby  *standby  // of a pull watcher
}

// state returns the watcher's state as its server announced it. If this server has a standby subscription for the
// watcher, the pull request recorded there replaces the announced one. failover.mu is held.
func (w *remoteWatcher) state() watcherState {
	state := w.watcherState
	if w.standby != nil {
		state.Pull = w.standby.client.Load()
	}
	return state
}

// watcherState is the state of a watcher that is sent to peers and saved to disk for failover. Its JSON keys are part
// of the peer protocol and of the watchers file, as are the field names of consumer.Start and consumer.Mark.
type watcherState struct {
	Config    api.ConsumerConfig `json:"Config"`
	Start     consumer.Start     `json:"Start"`
	Delivered consumer.Mark      `json:"Delivered"`
	Receipt   consumer.Receipt   `json:"Receipt,omitzero"`
	View      api.View           `json:"View,omitzero"` // zero from a release before 0.8
	Pull      *pullClient        `json:"Pull,omitempty"`
	Readable  []string           `json:"Readable,omitempty"` // Config.Readable, which Config's JSON omits
	Created   int64              `json:"Created,omitempty"`  // the stream's creation time in Unix nanoseconds; 0 from an earlier release
	History   string             `json:"History,omitempty"`  // the id of its history; "" from an earlier release
}

// clientAddress returns where the watcher's client receives messages: the reply subject of its pull requests, or else
// the deliver subject.
func (w *watcherState) clientAddress() string {
	if w.Pull != nil {
		return w.Pull.Reply
	}
	return w.Config.DeliverAddress()
}

// stateOf returns the failover state of a local watcher as a slice of one element, or nil if the consumer has panicked.
func stateOf(c *Consumer) (one []watcherState) {
	c.locked(func() {
		w := watcherState{Config: *c.machine.Config(), Pull: c.puller.client, Created: c.source.Created().UnixNano()}
		if h := c.source.History(); h != nil {
			w.History = h.ID
		}
		w.Config.Name, w.Readable = c.name, w.Config.Readable
		w.Start, w.Delivered = c.machine.Progress()
		w.Receipt, w.View = c.machine.Receipt(), c.machine.View()
		if c.machine.HasFeed() {
			// The next server may not have the feed, and would not know the position among the removals. The jump makes the
			// client resume by itself.
			w.Delivered.Consumer += sequenceJump
		}
		one = []watcherState{w}
	})
	return one
}

const (
	// announceAfter is how long a new watcher must exist before peers are told about it for failover. Key listings use
	// short-lived watchers, which end before that.
	announceAfter = 200 * time.Millisecond
	// recreateAfter is the delay before the watchers of an unreachable server are recreated elsewhere. If only the
	// connection was lost, that server can reconnect and announce them again in the meantime.
	recreateAfter = 500 * time.Millisecond
	// leaderDelay is how long the stream's leader waits before it recreates a lost watcher, so that the server that the
	// client is connected to can do so first.
	leaderDelay = 400 * time.Millisecond
	// forgetAfter is how long a client has to reconnect.
	forgetAfter = 5 * time.Minute
	checkEvery  = 200 * time.Millisecond

	// The watchers file is written at most once per saveEvery, and at most 1/saveShare of the time is spent writing it.
	saveEvery = time.Second
	saveShare = 50

	watchersFile = "watchers"

	remoteMax = 1 << 19 // remote watchers that are remembered
)

func newFailover(s *Service, c Cluster) *failover {
	return &failover{
		svc: s, cluster: c, reachable: c.Reachable,
		announced: make(map[*Consumer]struct{}), remote: make(map[watcherKey]*remoteWatcher),
		wake: make(chan struct{}, 1), wakeSave: make(chan struct{}, 1), done: make(chan struct{}),
	}
}

// attach registers with the peer transport. It must be called before the cluster is started.
func (f *failover) attach() {
	f.cluster.Handle(peer.KindWatchers, f.receive)
	f.cluster.WatchPeers(f.peerChanged)
}

func (f *failover) start() {
	panics.Run(f.svc.opts.Logger, "loading watchers", f.load)
	f.group.Go(f.run)
	f.group.Go(f.saveLoop)
	f.group.Go(f.keepAliveLoop)
}

func (f *failover) close() {
	close(f.done)
	f.group.Wait()
}

// FailsOver reports whether a consumer with this configuration is recreated on another server when its server fails.
// Only ordered consumers are, because their clients recover by themselves from a gap in the sequences.
func FailsOver(cfg *api.ConsumerConfig) bool {
	if cfg.AckPolicy != api.AckNone || cfg.Durable != "" {
		return false
	}
	if cfg.DeliverSubject == "" {
		return cfg.Replicas == 1 && cfg.MemoryStorage && cfg.PriorityPolicy == api.PriorityNone
	}
	return cfg.DeliverGroup == "" && cfg.MaxDeliver == 1 && cfg.FlowControl && cfg.IdleHeartbeat > 0
}

// created announces a new local push watcher to the peers, immediately or after announceAfter. A pull watcher is
// announced at its first pull request instead. f is nil before the service is started.
func (f *failover) created(c *Consumer, cfg *api.ConsumerConfig) {
	if f == nil || !FailsOver(cfg) || cfg.DeliverSubject == "" {
		return
	}
	switch cfg.DeliverPolicy {
	case api.DeliverByStartSequence, api.DeliverByStartTime, api.DeliverNew: // Not a listing.
		f.announceNow(c)
	default:
		f.mu.Lock()
		f.young = append(f.young, c)
		f.mu.Unlock()
		loop.Wake(f.wake)
	}
}

// updated announces a watcher again after an update, so that a failover does not bring back its previous filters.
func (f *failover) updated(c *Consumer) {
	if f == nil {
		return
	}
	f.mu.Lock()
	_, announced := f.announced[c]
	f.mu.Unlock()
	if announced {
		f.announceNow(c)
	}
}

// announceNow sends the current state of a local watcher to its audience, so that it can be recreated
// if this server fails.
func (f *failover) announceNow(c *Consumer) {
	if f == nil {
		return
	}
	f.mu.Lock()
	f.urgent = append(f.urgent, c)
	f.mu.Unlock()
	loop.Wake(f.wake)
}

// removed notifies the peers that a local consumer has ended, if it was announced to them for failover.
func (f *failover) removed(c *Consumer, status string) {
	if f == nil || status == consumer.EndShutdown {
		return // The watcher ends because this server stops, but its client still needs it, so peers must keep it.
	}
	lost := false
	if status == consumer.EndLeader && !c.replicated {
		w := stateOf(c)
		lost = w != nil && FailsOver(&w[0].Config) && w[0].clientAddress() != ""
	}
	f.mu.Lock()
	_, announced := f.announced[c]
	if announced {
		delete(f.announced, c)
		f.dirty = true
	}
	if announced || lost {
		f.ended = append(f.ended, endedWatcher{c, lost})
	}
	f.mu.Unlock()
	if announced || lost {
		loop.Wake(f.wake)
	}
}

func (f *failover) peerChanged(server uint64, _ string, up bool) {
	if up {
		f.mu.Lock()
		f.syncTo, f.syncFrom = append(f.syncTo, server), append(f.syncFrom, server)
		f.mu.Unlock()
	} else {
		f.peerLost(server)
	}
	loop.Wake(f.wake)
}

func (f *failover) peerLost(server uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for k, w := range f.remote { // order: each is independent
		if w.server == server {
			f.markLost(k, w)
		}
		if w.passedTo == server {
			w.passedTo = 0 // The peer may restart and forget the watchers that were passed to it.
		}
	}
}

// markLost, forget, remember and rememberLost keep the count f.lost equal to the number of lost watchers in f.remote.
// f.mu is held.
func (f *failover) markLost(k watcherKey, w *remoteWatcher) {
	if w.lost.IsZero() {
		if v := w.openView(k.stream); v != nil {
			f.svc.openViews.add(k.account, v)
		}
		w.lost = time.Now()
		f.lost++
	}
}

func (f *failover) forget(k watcherKey) {
	w := f.remote[k]
	if w == nil {
		return
	}
	if !w.lost.IsZero() {
		f.lost--
	}
	w.standby.close()
	delete(f.remote, k)
	f.byStream.remove(k)
}

func (f *failover) remember(k watcherKey, w *remoteWatcher) {
	if f.cluster != nil && f.mayReplicate(k) {
		f.svc.budget.Watched(changelog.Name{Account: k.account, Stream: k.stream})
	}
	if old := f.remote[k]; old != nil && old.standby != nil && w.Pull != nil {
		w.standby, old.standby = old.standby, nil
		w.standby.client.Store(w.Pull)
	}
	f.forget(k)
	if len(f.remote) < remoteMax {
		f.remote[k] = w
		f.byStream.add(k, w)
		f.ensureStandby(k, w)
	}
}

// mayReplicate reports whether this server has a replica of a watcher's stream, or does not know the stream yet.
func (f *failover) mayReplicate(k watcherKey) bool {
	cs := f.cluster.Stream(k.account, k.stream)
	return cs == nil || slices.Contains(cs.Servers(), f.cluster.ServerID())
}

func (f *failover) rememberLost(k watcherKey, w *remoteWatcher) {
	f.remember(k, w)
	if f.remote[k] == w {
		f.markLost(k, w)
	}
}

// run announces local watchers to peers and recreates the watchers of lost servers. It sleeps while there is nothing to
// do.
func (f *failover) run() {
	ticker := time.NewTicker(checkEvery)
	defer ticker.Stop()
	var checked time.Time
	for {
		f.mu.Lock()
		busy, dirty := len(f.young) > 0 || f.lost > 0, f.dirty && !f.finalSaved
		f.mu.Unlock()
		if dirty {
			loop.Wake(f.wakeSave)
		}
		tick := ticker.C
		if !busy {
			tick = nil
		}
		select {
		case <-f.done:
			return
		case <-f.wake:
		case <-tick:
		}
		panics.Run(f.svc.opts.Logger, "announcing watchers", func() { f.sendUpdates(f.svc.clock.now()) })
		// Rate-limit the checks. Each one visits every remote watcher, and when many clients reconnect, this loop is
		// woken once per watcher.
		if now := time.Now(); now.Sub(checked) >= checkEvery/2 {
			f.check(now)
			checked = time.Now()
		}
	}
}

// check handles the watchers of lost servers whose failover delay has passed. It recreates them here, or sends them to
// their streams' leaders.
func (f *failover) check(now time.Time) {
	defer panics.Contain(f.svc.opts.Logger, "watcher failover")
	due := f.due(now)
	for k, w := range due { // order: each is independent
		f.recreate(k, w, now)
	}
	f.passToLeaders(due)
}

// due returns the watchers of lost servers whose failover delay has passed. It forgets those that could not be
// recreated within forgetAfter.
func (f *failover) due(now time.Time) map[watcherKey]*remoteWatcher {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lost == 0 {
		return nil
	}
	due := make(map[watcherKey]*remoteWatcher)
	for k, w := range f.remote { // order: each is independent
		switch since := now.Sub(w.lost); {
		case w.lost.IsZero() || since < recreateAfter:
		case since > forgetAfter:
			f.forget(k)
		default:
			due[k] = w
		}
	}
	return due
}

// recreate takes over a lost watcher if its client is subscribed and this server is responsible for it.
func (f *failover) recreate(k watcherKey, w *remoteWatcher, now time.Time) {
	// After a panic, forget the watcher so that the panic cannot recur. Its client notices the missing heartbeats.
	defer panics.ContainAnd(f.svc.opts.Logger, "watcher failover", func() { f.finish(k, w) })
	cs := f.cluster.Stream(k.account, k.stream)
	if cs == nil {
		return
	}
	set, source := f.svc.Of(cs), cs.Machine()
	state, current := f.prepare(k, w)
	client := state.clientAddress()
	if !current || set == nil || source == nil || !cs.Readable() || !set.binds(client, "") || !f.responsible(set, w, client, now) {
		return
	}
	set.takeOver(source, &state)
	f.finish(k, w)
}

// prepare returns the state from which to recreate w, a watcher whose server was lost. current is false if w has since
// been removed from f.remote or replaced there.
func (f *failover) prepare(k watcherKey, w *remoteWatcher) (state watcherState, current bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if current = f.remote[k] == w; current {
		f.ensureStandby(k, w) // After a restart the stream was not served yet.
	}
	return w.state(), current
}

// finish forgets a watcher whose failover is done, unless a server has announced the watcher again in the meantime.
func (f *failover) finish(k watcherKey, w *remoteWatcher) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.remote[k] == w {
		f.forget(k)
	}
}

// responsible reports whether this server should recreate a watcher whose server was lost, now that the watcher's
// client has subscribed again. The client's own server is preferred, and the stream's leader is the fallback.
func (f *failover) responsible(set *Set, w *remoteWatcher, client string, now time.Time) bool {
	leads := set.group.IsLeader()
	if set.group.Config().MaxConsumers > 0 {
		return leads // The leader counts them.
	}
	if subj, _ := broker.SplitAddress(client); !set.account.Far(subj) {
		return leads || set.group.Progress() == progress.Current // The client is connected to this server.
	}
	if !leads {
		return false
	}
	if w.seen.IsZero() {
		w.seen = now
	}
	return now.Sub(w.seen) >= leaderDelay
}
