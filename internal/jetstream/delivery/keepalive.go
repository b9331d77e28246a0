package delivery

import (
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// A watcher gets no heartbeats while its stream has no leader, so its client keeps trying to create a new consumer. The
// JavaScript client ends the watch after 30 failures if it has never received an entry. It counts any message as a sign
// of life, so its server sends it flow control requests, which claim no position and need no reply. The client then
// keeps its consumer, which continues or fails over when the leader is back.

const (
	keepAliveEvery  = 4 * time.Second // less than the heartbeat interval of a key/value watch
	keepAliveStatus = "NATS/1.0 100 FlowControl Request\r\n\r\n"
)

func (f *failover) keepAliveLoop() {
	ticker := time.NewTicker(keepAliveEvery)
	defer ticker.Stop()
	handOver := time.NewTicker(handOverEvery)
	defer handOver.Stop()
	for {
		select {
		case <-f.done:
			return
		case <-handOver.C:
			f.handOver()
		case <-ticker.C:
			panics.Run(f.svc.opts.Logger, "keeping watchers alive", func() {
				for k := range f.watchedStreams() { // order: each is independent
					f.keepStreamAlive(k)
				}
			})
		}
	}
}

// watchedStreams returns the streams that have an announced watcher on any server.
func (f *failover) watchedStreams() map[streamKey]bool {
	streams, sets := make(map[streamKey]bool), make(map[*Set]bool)
	f.mu.Lock()
	defer f.mu.Unlock()
	for c := range f.announced { // order: a set
		sets[c.set] = true
	}
	for s := range sets { // order: a set
		streams[streamKey{s.group.Account(), s.group.Name()}] = true
	}
	for k := range f.byStream { // order: a set
		streams[k] = true
	}
	return streams
}

// keepStreamAlive calls keepAlive for the local and remote watchers of a stream, if it has no leader.
func (f *failover) keepStreamAlive(k streamKey) {
	cs := f.cluster.Stream(k.account, k.stream)
	set := f.svc.Of(cs)
	if set == nil || cs.Progress().HasLeader() {
		return
	}
	for _, c := range set.List() {
		if w := stateOf(c); w != nil && FailsOver(&w[0].Config) {
			set.keepAlive(&w[0])
		}
	}
	f.mu.Lock()
	remote := slices.Collect(maps.Values(f.byStream[k])) // order: each is independent
	f.mu.Unlock()
	for _, w := range remote {
		if set.keepAlive(&w.watcherState) {
			f.postponeForgetting(w)
		}
	}
}

// postponeForgetting restarts forgetAfter for a lost watcher whose client is waiting for the failover.
func (f *failover) postponeForgetting(w *remoteWatcher) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !w.lost.IsZero() {
		w.lost = time.Now()
	}
}

// keepAlive sends a flow control request to a push watcher without a known delivery, if it belongs to a JavaScript client
// of this server. It reports whether it did.
func (s *Set) keepAlive(w *watcherState) bool {
	to := w.clientAddress()
	if w.Config.DeliverSubject == "" || w.Delivered.Consumer > 0 || !slices.ContainsFunc(s.account.ClientsAt(to), isJavaScript) {
		return false
	}
	send := func(by *worker) { s.account.Publish(&by.out, to, "", []byte(keepAliveStatus), nil) }
	s.sched.wakeAt(&job{fn: send}, s.sched.clock.in(0))
	return true
}

func isJavaScript(c *broker.Client) bool {
	lang := c.Traits().Lang
	return lang == "nats.js" || lang == "nats.ws" || lang == "nats.deno"
}
