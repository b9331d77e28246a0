package cluster

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
)

// elections has the groups that were just opened elect a leader as soon as a majority of their members can be reached. Raft alone
// would wait for its timeouts: a tick is long, and the servers of a cluster that was started as a whole come one after another.
type elections struct {
	host  *host
	peers *peers
	wake  chan struct{}

	mu  sync.Mutex
	due []*candidacy
}

// electorate is what elections needs of a group.
type electorate interface {
	Members() []meta.Replica
	Replica() *replica.Replica // the local member, or nil
	Call(func())               // runs a function on its owner
}

// candidacy is of one group, where the member on this server is the one to campaign.
type candidacy struct {
	g     electorate
	r     *replica.Replica
	until time.Time
	next  time.Time
	pause time.Duration
}

const (
	campaignFor      = 2 * time.Second // from then on Raft's timeouts do
	campaignPauseMin = 4 * time.Millisecond
	campaignPauseMax = 128 * time.Millisecond
)

func newElections(h *host, p *peers) *elections {
	return &elections{host: h, peers: p, wake: make(chan struct{}, 1)}
}

// add is for a group whose local replica was opened.
func (e *elections) add(g electorate) {
	r := g.Replica()
	if r == nil || !r.Status().Early || len(r.Status().Conf.GetVoters()) < 2 {
		return
	}
	now := time.Now()
	e.mu.Lock()
	e.due = append(e.due, &candidacy{g: g, r: r, until: now.Add(campaignFor), next: now, pause: campaignPauseMin})
	e.mu.Unlock()
	select {
	case e.wake <- struct{}{}:
	default:
	}
}

func (e *elections) run() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-e.host.ctx.Done():
			return
		case <-e.wake:
		case <-timer.C:
		}
		if e.campaign(time.Now()) {
			timer.Reset(campaignPauseMin)
		}
	}
}

// campaign has those campaign whose time it is, and reports whether there will be more to do.
func (e *elections) campaign(now time.Time) (more bool) {
	up := e.peers.PeerIDs()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.due = slices.DeleteFunc(e.due, func(d *candidacy) bool {
		if now.After(d.until) || d.r.Status().Leader != 0 || d.g.Replica() != d.r {
			return true
		}
		if !now.Before(d.next) && canElect(d.r.Status().Conf.GetVoters(), d.g.Members(), e.host.id.server, up) {
			d.next = now.Add(d.pause)
			d.pause = min(2*d.pause, campaignPauseMax)
			d.g.Call(d.r.Campaign)
		}
		return false
	})
	return len(e.due) > 0
}

// canElect reports whether a majority of the voters is on servers that can be reached.
func canElect(voters []uint64, members []meta.Replica, self uint64, up []uint64) bool {
	n := 0
	for _, m := range members {
		if slices.Contains(voters, m.ID) && (m.Server == self || slices.Contains(up, m.Server)) {
			n++
		}
	}
	return n > len(voters)/2
}
