package jetstream

import (
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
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
