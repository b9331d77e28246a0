package jetstream

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// announcer publishes the advisories that are not caused by a request: those about leaders, quorums and the server as a
// whole. It remembers what it has published, so that it reports a lasting condition only once.
type announcer struct {
	svc     *Service
	full    atomic.Bool  // the disk was full at the last check
	dropped atomic.Int64 // API calls since the last advisory about them
	busyAt  atomic.Int64 // when that advisory was published, in nanoseconds since epoch
}

// elected announces that the local replica has become the leader of a stream or of one of its consumers.
func (a *announcer) elected(cs *cluster.Stream, consumer string) {
	a.leadership(cs, consumer, "LEADER_ELECTED", "leader_elected", a.svc.cluster.ServerName())
}

func (a *announcer) leadership(cs *cluster.Stream, consumer, token, kind, leader string) {
	subject := advisory.Prefix + "STREAM." + token + "." + cs.Name()
	kind = "stream_" + kind
	if consumer != "" {
		subject = advisory.Prefix + "CONSUMER." + token + "." + cs.Name() + "." + consumer
		kind = strings.Replace(kind, "stream", "consumer", 1)
	}
	if len(cs.Servers()) == 1 {
		return // A group of one has no elections.
	}
	a.svc.advisories.PublishBoth(a.svc.opts.Broker.Account(cs.Account()), subject, func(account string) any {
		return &leadAdvisory{
			Event: advisory.New(kind), Account: account, Stream: cs.Name(), Consumer: consumer, Leader: leader,
			Replicas: a.members(cs.Info()), Domain: a.svc.opts.Domain,
		}
	})
}

func (a *announcer) metaElected() {
	const subject = advisory.Prefix + "DOMAIN.LEADER_ELECTED"
	system := a.svc.opts.Broker.System()
	if !system.Interest(subject, "") {
		return
	}
	a.svc.advisories.Publish(nil, system, subject, &leadAdvisory{
		Event: advisory.New("domain_leader_elected"), Leader: a.svc.cluster.ServerName(), Replicas: a.members(a.svc.cluster.MetaInfo()),
		Cluster: a.svc.cluster.Name(), Domain: a.svc.opts.Domain,
	})
}

// members lists the members of a group, including the leader.
func (a *announcer) members(i cluster.GroupInfo) []*api.PeerInfo {
	all := []*api.PeerInfo{}
	if i.Leader != 0 && !slices.ContainsFunc(i.Others, func(o cluster.ReplicaInfo) bool { return o.Server == i.Leader }) {
		all = append(all, &api.PeerInfo{Name: a.svc.cluster.PeerName(i.Leader), Current: true, Peer: PeerID(i.Leader)})
	}
	return append(all, peerInfos(i.Others)...)
}

// consumersLeaderless publishes, for a stream without a leader, the advisories that its consumers have no leader
// either.
func (a *announcer) consumersLeaderless(cs *cluster.Stream) {
	m := cs.Machine()
	if m == nil {
		return
	}
	for _, e := range m.Consumers().List() {
		if e.Config.Durable != "" {
			a.leadership(cs, e.Name(), "QUORUM_LOST", "quorum_lost", "")
		}
	}
}

// checkDisk is called periodically. It publishes an advisory if this server's disk has become full since the last call.
func (a *announcer) checkDisk() {
	room, ok := a.svc.cluster.Room()
	if full := ok && room == 0; a.full.Swap(full) == full || !full {
		return
	}
	const subject = advisory.Prefix + "SERVER.OUT_OF_STORAGE"
	if system := a.svc.opts.Broker.System(); system.Interest(subject, "") {
		a.svc.advisories.Publish(nil, system, subject, a.serverEvent("server_out_of_space", a.svc.cluster.ServerName(), a.svc.cluster.ServerID()))
	}
}

// serverEvent is the body of an advisory about a server as a whole.
func (a *announcer) serverEvent(kind, name string, id uint64) any {
	return &struct {
		advisory.Event
		Server   string `json:"server"`
		ServerID string `json:"server_id"`
		Cluster  string `json:"cluster"`
		Domain   string `json:"domain,omitempty"`
	}{advisory.New(kind), name, PeerID(id), a.svc.cluster.Name(), a.svc.opts.Domain}
}

// epoch is the origin of monotonic times that are stored atomically.
var epoch = time.Now()

// callDropped announces that an API request was dropped from a full queue, at most once a second.
func (a *announcer) callDropped() {
	dropped := a.dropped.Add(1)
	now := time.Since(epoch)
	if last := time.Duration(a.busyAt.Load()); last != 0 && now-last < time.Second || !a.busyAt.CompareAndSwap(int64(last), int64(now)) {
		return
	}
	a.dropped.Add(-dropped)
	const subject = advisory.Prefix + "API.LIMIT_REACHED"
	if system := a.svc.opts.Broker.System(); system.Interest(subject, "") {
		a.svc.advisories.Publish(nil, system, subject, &struct {
			advisory.Event
			Server  string `json:"server"`
			Domain  string `json:"domain,omitempty"`
			Dropped int64  `json:"dropped"`
		}{advisory.New("api_limit_reached"), a.svc.cluster.ServerName(), a.svc.opts.Domain, dropped})
	}
}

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
