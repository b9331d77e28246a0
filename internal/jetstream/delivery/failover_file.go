package delivery

import (
	"encoding/json"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// recordAll announces and saves the watchers among the consumers, because the server is stopping. It includes those that
// are too young to have been announced: a client whose listing is still on its way will resume, and must be recognized.
func (f *failover) recordAll(consumers []*Consumer) {
	var watchers []*Consumer
	for _, c := range consumers {
		if w := stateOf(c); w != nil && FailsOver(&w[0].Config) && w[0].clientAddress() != "" {
			watchers = append(watchers, c)
		}
	}
	f.mu.Lock()
	for _, c := range watchers {
		f.announced[c] = struct{}{}
	}
	f.mu.Unlock()
	f.announce(watchers, nil)
	f.save(time.Now(), true)
	for _, c := range watchers {
		c.dismissRemoteReader()
	}
}

// dismissRemoteReader makes the reader of a feed on another server resume now, because this server is stopping. It sends
// the heartbeat that a takeover would send once this server has gone, which can take seconds. A local reader needs none,
// because it is about to reconnect.
func (c *Consumer) dismissRemoteReader() {
	var to string
	var delivered uint64
	c.locked(func() {
		if c.machine.HasFeed() {
			_, mark := c.machine.Progress()
			to, delivered = c.machine.Config().DeliverAddress(), mark.Consumer
		}
	})
	subj, _ := broker.SplitAddress(to)
	if to == "" || !c.set.account.Far(subj) {
		return
	}
	block := header.AppendUint([]byte("NATS/1.0 100 Idle Heartbeat\r\n"), "Nats-Last-Consumer", delivered+sequenceJump)
	var out broker.Batch
	c.send(&out, &consumer.Turn{Out: []consumer.Out{{To: to, Subject: to, Header: append(block, header.End...), Kind: consumer.OutHeartbeat}}})
	out.Flush()
}

// saveLoop writes the watchers file. It is separate from run, so that announcements to peers never wait for the disk.
func (f *failover) saveLoop() {
	for {
		select {
		case <-f.done:
			return
		case <-f.wakeSave:
		}
		f.mu.Lock()
		wait := time.Until(f.saveAt)
		f.mu.Unlock()
		select {
		case <-f.done:
			return
		case <-time.After(wait):
		}
		f.save(time.Now(), false)
	}
}

// save writes the state of the local watchers to disk if it has changed, so that they can be recreated after a restart.
// final is set for the last call, at shutdown, which also saves the latest positions.
func (f *failover) save(now time.Time, final bool) {
	defer panics.Contain(f.svc.opts.Logger, "saving watchers")
	f.saving.Lock()
	defer f.saving.Unlock()
	f.mu.Lock()
	if f.finalSaved || !final && (!f.dirty || now.Before(f.saveAt)) {
		f.mu.Unlock()
		return
	}
	changed := f.dirty
	f.dirty, f.finalSaved = false, final
	announced, all := f.listAnnounced(), f.listAwaited()
	f.mu.Unlock()
	all = append(all, f.svc.openViews.updates()...)
	for _, c := range announced {
		all = append(all, watcherUpdate{Account: c.set.group.Account(), Stream: c.set.group.Name(), Active: stateOf(c)})
	}
	if len(all) == 0 && !changed {
		return
	}
	b, err := json.Marshal(all)
	if err == nil {
		err = f.cluster.Keep(watchersFile, b)
	}
	if err != nil {
		f.svc.opts.Logger.Warn("Failed to save watcher state; watchers may not resume after a restart", "file", watchersFile, "error", err)
	}
	f.mu.Lock()
	f.saveAt = now.Add(max(saveEvery, saveShare*time.Since(now)))
	f.mu.Unlock()
}

// listAnnounced requires f.mu.
func (f *failover) listAnnounced() (all []*Consumer) {
	for c := range f.announced { // order: readers do not depend on it
		all = append(all, c)
	}
	return all
}

// listAwaited returns the watchers from before the last restart whose clients have not returned yet. It requires f.mu.
func (f *failover) listAwaited() (all []watcherUpdate) {
	if f.lost == 0 {
		return nil
	}
	for k, w := range f.remote { // order: readers do not depend on it
		if w.server == f.cluster.ServerID() {
			all = append(all, watcherUpdate{Account: k.account, Stream: k.stream, Active: []watcherState{w.state()}})
		}
	}
	return all
}

// load reads the watchers that this server saved before it restarted, and marks them as lost so that they are
// recreated.
func (f *failover) load() {
	var all []watcherUpdate
	b, err := f.cluster.Kept(watchersFile)
	if err == nil && b != nil {
		err = json.Unmarshal(b, &all)
	}
	if err != nil {
		f.svc.opts.Logger.Warn("Failed to read the saved watchers", "file", watchersFile, "error", err)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, u := range all {
		if u.Interrupted != nil {
			f.svc.openViews.add(u.Account, u.Interrupted)
		}
		for _, w := range u.Active {
			k := watcherKey{u.Account, u.Stream, w.Config.Name}
			if f.remote[k] == nil { // No other server has taken it over.
				f.rememberLost(k, &remoteWatcher{server: f.cluster.ServerID(), watcherState: w})
			}
		}
	}
}
