package cluster

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// elections makes newly opened groups campaign as soon as a majority of their members is reachable. Waiting for Raft's
// election timeout would delay startup, because the servers of a restarted cluster come up one after another.
type elections struct {
	host  *host.Host
	peers *peers.Peers
	wake  chan struct{}

	mu  sync.Mutex
	due []*candidacy
}

// electorate is the view of a group that elections needs.
type electorate interface {
	Members() []meta.Replica
	Replica() *replica.Replica // the local member, or nil
	Call(func())               // runs a function on the goroutine that owns the replica
}

// candidacy tracks one group whose local member should campaign.
type candidacy struct {
	g     electorate
	r     *replica.Replica
	until time.Time
	next  time.Time
	pause time.Duration
}

const (
	campaignFor      = 2 * time.Second // afterwards, Raft's election timeout takes over
	campaignPauseMin = 4 * time.Millisecond
	campaignPauseMax = 128 * time.Millisecond
)

func newElections(h *host.Host, p *peers.Peers) *elections {
	return &elections{host: h, peers: p, wake: make(chan struct{}, 1)}
}

// add registers a group whose local replica was just opened.
func (e *elections) add(g electorate) {
	r := g.Replica()
	if r == nil || !r.Status().Early || len(r.Status().Conf.GetVoters()) < 2 {
		return
	}
	now := time.Now()
	e.mu.Lock()
	e.due = append(e.due, &candidacy{g: g, r: r, until: now.Add(campaignFor), next: now, pause: campaignPauseMin})
	e.mu.Unlock()
	loop.Wake(e.wake)
}

func (e *elections) run() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-e.host.Ctx.Done():
			return
		case <-e.wake:
		case <-timer.C:
		}
		if e.campaign(time.Now()) {
			timer.Reset(campaignPauseMin)
		}
	}
}

// campaign starts a Raft election in each group whose next attempt is due, and reports whether any group is still
// waiting for a leader.
func (e *elections) campaign(now time.Time) (more bool) {
	up := e.peers.PeerIDs()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.due = slices.DeleteFunc(e.due, func(d *candidacy) bool {
		if now.After(d.until) || d.r.Status().Leader != 0 || d.g.Replica() != d.r {
			return true
		}
		if !now.Before(d.next) && canElect(d.r.Status().Conf.GetVoters(), d.g.Members(), e.host.ServerID(), up) {
			d.next = now.Add(d.pause)
			d.pause = min(2*d.pause, campaignPauseMax)
			d.g.Call(d.r.Campaign)
		}
		return false
	})
	return len(e.due) > 0
}

// canElect reports whether a majority of the voters is reachable.
func canElect(voters []uint64, members []meta.Replica, self uint64, up []uint64) bool {
	n := 0
	for _, m := range members {
		if slices.Contains(voters, m.ID) && (m.Server == self || slices.Contains(up, m.Server)) {
			n++
		}
	}
	return n > len(voters)/2
}
