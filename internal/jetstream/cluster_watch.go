package jetstream

import (
	"context"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Advisories about who leads. Each is published by the server that knows: the new leader of its election, a
// member that has seen no leader for some time of that.

// watchEvery is how often the groups are looked at, and lostLooks how many times in a row one must have
// been seen without a leader before that is announced. Elections take less.
const (
	watchEvery = time.Second
	lostLooks  = 3
)

// leadAdvisory is the body of these advisories; members that do not apply are left out.
type leadAdvisory struct {
	advisory.Event
	Account  string          `json:"account,omitempty"`
	Stream   string          `json:"stream,omitempty"`
	Consumer string          `json:"consumer,omitempty"`
	Leader   string          `json:"leader,omitempty"`
	Replicas []*api.PeerInfo `json:"replicas"`
	Cluster  string          `json:"cluster,omitempty"`
	Domain   string          `json:"domain,omitempty"`
}

// groupWatcher looks at the groups now and then, and announces those without a leader, once each.
type groupWatcher struct {
	svc  *Service
	meta bool // the meta group was led from here
	lost map[*cluster.Stream]int

	cancel context.CancelFunc
	group  sync.WaitGroup
}

func newGroupWatcher(s *Service) *groupWatcher {
	ctx, cancel := context.WithCancel(context.Background())
	w := &groupWatcher{svc: s, cancel: cancel}
	w.group.Go(func() {
		for range loop.Every(ctx, watchEvery, nil) {
			w.look()
		}
	})
	return w
}

func (w *groupWatcher) close() {
	w.cancel()
	w.group.Wait()
}

func (w *groupWatcher) look() {
	c := w.svc.cluster
	if c.Meta() == nil {
		return
	}
	lost := make(map[*cluster.Stream]int)
	for _, cs := range c.Streams() {
		if cs.Machine() == nil || cs.Leader() != 0 || cs.Gone() {
			continue
		}
		lost[cs] = w.lost[cs] + 1
		if lost[cs] == lostLooks {
			w.svc.announce.leadership(cs, "", "QUORUM_LOST", "quorum_lost", "")
			w.svc.announce.consumersLeaderless(cs)
		}
	}
	w.lost = lost
	leads := c.MetaLeader() == c.ServerID()
	if leads && !w.meta {
		w.svc.announce.metaElected()
	}
	w.meta = leads
}
