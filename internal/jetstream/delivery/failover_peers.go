package delivery

import (
	"encoding/json"
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const updateMax = 64 // watchers in one frame

// watcherUpdate describes changes to the watchers of one stream. It is sent to peers and stored in the watchers file.
// Older server versions depend on its JSON keys.
type watcherUpdate struct {
	Account string         `json:"Account"`
	Stream  string         `json:"Stream"`
	Active  []watcherState `json:"Began,omitempty"`   // the sender delivers to these
	Ended   []string       `json:"Ended,omitempty"`   // deleted or expired
	Lost    []string       `json:"Lost,omitempty"`    // the sender can no longer deliver to these
	Orphans []watcherState `json:"Orphans,omitempty"` // their server is lost; the receiver is to recreate them
	Sync    bool           `json:"Ask,omitempty"`     // requests all of the receiver's watchers; names no stream

	// Releases before 0.8 ignore these.
	Interrupted *openView `json:"Interrupted,omitempty"` // its client may resume inside it, or has done so
	Confirmed   *openView `json:"Confirmed,omitempty"`   // its client has missed nothing
}

// sendUpdates tells the peers about new and ended watchers. A peer that has just connected is sent all watchers.
func (f *failover) sendUpdates(now int64) {
	f.mu.Lock()
	n := 0
	for n < len(f.young) && f.young[n].created <= now-int64(announceAfter) {
		n++
	}
	fresh := append(f.urgent, f.young[:n]...)
	clear(f.young[:n])
	f.urgent, f.young = nil, f.young[n:]
	syncTo, syncFrom, ended := f.syncTo, f.syncFrom, f.ended
	f.syncTo, f.syncFrom, f.ended = nil, nil, nil
	var known []*Consumer
	if len(syncTo) > 0 {
		known = f.listAnnounced()
	}
	for _, c := range fresh {
		if c.set.Get(c.name) == c {
			f.announced[c] = struct{}{}
			f.dirty = true
		}
	}
	f.mu.Unlock()
	if len(syncFrom) > 0 {
		f.send(&watcherUpdate{Sync: true}, syncFrom)
	}
	f.announce(fresh, nil)
	f.announce(known, syncTo)
	for _, e := range ended {
		u := watcherUpdate{Ended: []string{e.consumer.name}}
		if e.lost { // The state is included for servers that got their replica after the announcement.
			u = watcherUpdate{Lost: []string{e.consumer.name}, Orphans: stateOf(e.consumer)}
		}
		f.sendFor(e.consumer.set.group, u, f.serversOf(audienceOf(e.consumer)))
	}
}

// announce sends the state of local watchers to their audiences. A list of servers, if given, limits the recipients.
func (f *failover) announce(watchers []*Consumer, only []uint64) {
	states := make(map[audience][]watcherState)
	send := func(a audience) {
		to := f.serversOf(a)
		if only != nil {
			to = slices.DeleteFunc(to, func(id uint64) bool { return !slices.Contains(only, id) })
		}
		f.sendFor(a.group, watcherUpdate{Active: states[a]}, to)
		delete(states, a)
	}
	for _, c := range watchers {
		a := audienceOf(c)
		if c.set.Get(c.name) != c {
			continue // It has ended meanwhile.
		}
		states[a] = append(states[a], stateOf(c)...)
		if len(states[a]) == updateMax {
			send(a)
		}
	}
	for a := range states { // order: frames of different watchers
		send(a)
	}
}

// audience identifies the servers that must know a watcher. The stream's replicas need it for a failover. The client of
// a push watcher can also move to any other server without sending a request, and that server must recognize it in
// order to disconnect it during a partition.
type audience struct {
	group      Group
	allServers bool
}

func audienceOf(c *Consumer) audience { return audience{c.set.group, c.pushWatcher} }

func (f *failover) serversOf(a audience) []uint64 {
	if a.allServers {
		return slices.DeleteFunc(f.cluster.PeerIDs(), f.cluster.LacksJetStream)
	}
	return slices.DeleteFunc(slices.Clone(a.group.Servers()), func(id uint64) bool { return id == f.cluster.ServerID() })
}

func (f *failover) sendFor(g Group, u watcherUpdate, to []uint64) {
	u.Account, u.Stream = g.Account(), g.Name()
	f.send(&u, to)
}

// send sends a watcher update to the given peers. Failures are ignored, because an unreachable peer is sent all
// watchers when it reconnects.
func (f *failover) send(u *watcherUpdate, to []uint64) {
	if len(to) == 0 {
		return
	}
	b, err := json.Marshal(u)
	if err != nil {
		return // Configurations were decoded from JSON, so they encode.
	}
	for _, id := range to {
		_ = f.cluster.SendPeer(id, peer.LaneRequests, peer.KindWatchers, func(frame []byte) []byte { return append(frame, b...) })
	}
}

func (f *failover) receive(from uint64, payload []byte) error {
	var u watcherUpdate
	if json.Unmarshal(payload, &u) != nil {
		return forward.ErrMalformed
	}
	f.apply(from, &u)
	if len(u.Active) > 0 && !f.reachable(from) {
		// The sender is not connected, so treat its watchers as lost: a frame can arrive after the disconnect was
		// handled. If the sender is in fact just connecting, it announces its watchers again once it is connected.
		f.peerLost(from)
	}
	loop.Wake(f.wake)
	return nil
}

func (f *failover) apply(from uint64, u *watcherUpdate) {
	key := func(name string) watcherKey { return watcherKey{u.Account, u.Stream, name} }
	if u.Interrupted != nil {
		f.svc.openViews.add(u.Account, u.Interrupted)
	}
	if u.Confirmed != nil {
		f.svc.openViews.remove(u.Account, u.Confirmed)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if u.Sync {
		f.syncTo = append(f.syncTo, from)
	}
	for _, w := range u.Active {
		f.remember(key(w.Config.Name), &remoteWatcher{server: from, watcherState: w})
	}
	for _, w := range u.Orphans {
		if k := key(w.Config.Name); f.remote[k] == nil {
			f.rememberLost(k, &remoteWatcher{server: from, watcherState: w})
		}
	}
	for _, name := range u.Ended {
		if w := f.remote[key(name)]; w != nil && w.server == from {
			f.forget(key(name))
		}
	}
	for _, name := range u.Lost {
		if w := f.remote[key(name)]; w != nil && w.server == from {
			f.markLost(key(name), w)
		}
	}
}

// passToLeaders sends lost watchers to the leaders of their streams, because a leader may have missed the original
// announcement. Each leader is sent each watcher once.
func (f *failover) passToLeaders(due map[watcherKey]*remoteWatcher) {
	orphans := make(map[Group][]watcherState)
	leaders := make(map[Group]uint64)
	send := func(g Group) {
		f.sendFor(g, watcherUpdate{Orphans: orphans[g]}, []uint64{leaders[g]})
		delete(orphans, g)
	}
	for k, w := range due { // order: each is independent
		cs := f.cluster.Stream(k.account, k.stream)
		if cs == nil {
			continue
		}
		leader, known := leaders[cs]
		if !known {
			leader = f.towardLeader(cs)
			leaders[cs] = leader
		}
		if !f.markPassed(k, w, leader) {
			continue
		}
		orphans[cs] = append(orphans[cs], f.stateOf(w))
		if len(orphans[cs]) == updateMax {
			send(cs)
		}
	}
	for g := range orphans { // order: frames of different streams
		send(g)
	}
}

// towardLeader returns the server to which a stream's lost watchers are passed, or 0. A server without a replica may not
// know the leader. It picks a replica, which passes them on.
func (f *failover) towardLeader(g Group) uint64 {
	self, servers := f.cluster.ServerID(), g.Servers()
	if leader := g.Leader(); leader != 0 && leader != self && f.reachable(leader) {
		return leader
	}
	if i := slices.IndexFunc(servers, f.reachable); i >= 0 && !slices.Contains(servers, self) {
		return servers[i]
	}
	return 0
}

func (f *failover) stateOf(w *remoteWatcher) watcherState {
	f.mu.Lock()
	defer f.mu.Unlock()
	return w.state()
}

// markPassed reports whether a lost server's watcher must be sent to the stream's leader, and if so records it as sent.
// It returns false if there is no leader, if that leader was already sent the watcher, or if w is no longer in
// f.remote.
func (f *failover) markPassed(k watcherKey, w *remoteWatcher, leader uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if leader == 0 || w.passedTo == leader || f.remote[k] != w {
		return false
	}
	w.passedTo = leader
	return true
}
