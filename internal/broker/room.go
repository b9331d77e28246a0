package broker

import (
	"math"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// The lanes of a connection are bounded by making watchers wait: a local one asks Account.Room before each turn. One on
// another server does too, and that server learns of a full connection through a subscription to PausePrefix.

// PausePrefix precedes the subject of a client's subscription in a request to the other servers to deliver no more to it.
// Older servers ignore such a subscription.
const PausePrefix = "$JS.PAUSE."

const (
	// refillMin is the least amount that a watcher may keep in the lanes, so that they do not run dry between its turns.
	refillMin = 256 << 10

	// shareBytes is the turn of a watcher whose lane is empty while others have filled theirs.
	shareBytes = 16 << 10

	// keptMin is the least amount at which the watcher of a lane that cannot be discarded is paused.
	keptMin = 1 << 20
)

// CrowdedRemote is a Remote that drops messages when too many wait for it.
type CrowdedRemote interface {
	// Crowded reports whether watchers must wait, so that none of their messages is dropped. It must not block.
	Crowded() bool

	// Deferred returns the list of the replies that wait until it is not crowded.
	Deferred() *DeferredReplies
}

// Room returns how many bytes a watcher may deliver to a subject or Address now. If that is 0, it must ask again later.
// ahead is how many bytes it would like to keep waiting beyond those that the link needs. The limit of the connection
// and the server's bound apply in any case. Subscriptions that span many inboxes belong to observers, and hold back no
// watcher. paused is set if the client's server has asked for the wait.
func (a *Account) Room(to string, ahead int) (room int, paused bool) {
	room = math.MaxInt
	subj, reach := SplitAddress(to)
	remote := false
	a.eachPlain(subj, func(s *Sub) {
		if !reach.includes(s) {
			return
		}
		for s.shadowOf != nil {
			s = s.shadowOf
		}
		remote = remote || s.remote != nil
		if c := s.recipient(); c != nil {
			room = min(room, c.room(s, ahead))
		} else if route, ok := s.remote.(CrowdedRemote); ok && !s.broad() && route.Crowded() {
			room = 0
		}
	})
	if remote {
		a.eachPlain(PausePrefix+subj, func(s *Sub) {
			if s.pauses() {
				room, paused = 0, true
			}
		})
	}
	return room, paused
}

// eachPlain calls fn for each subscription that matches the subject and has no queue group.
func (a *Account) eachPlain(subj string, fn func(*Sub)) {
	r := matches.Get().(*subject.Result[*Sub])
	a.subs.Match(subj, r)
	for _, list := range r.Plain {
		for _, s := range list {
			fn(s)
		}
	}
	clear(r.Plain) // The pool must not keep subscriptions alive.
	clear(r.Groups)
	matches.Put(r)
}

// room is Account.Room for one subscription of the client.
func (c *Client) room(s *Sub, ahead int) int {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	p := &c.out.pace
	switch refill := min(max(2*p.meter.window, refillMin), windowMax); {
	case c.broker.Crowded() && !s.broad():
		switch {
		case c.lags(s) || c.full(p.held/3*2):
		case c.broker.waiting.Load() > c.broker.WaitingMax/2*3 && !c.takesQuickly(crowdedTurn):
			return scarceTurn
		default:
			return crowdedTurn
		}
	case p.held < max(refill, ahead) && !c.full(p.held), s.broad(), c.leaf:
		return math.MaxInt
	case s.lane == nil && !c.full(p.held/3*2): // Other watchers must not delay a quiet one.
		return shareBytes
	}
	return 0
}

// full reports whether that many bytes in its lanes are as much as the client may have. Less is allowed while its account
// is about to exceed its budget, because slow connections would then be closed. c.out.mu is held.
func (c *Client) full(held int) bool {
	a, limit := c.Account(), c.out.limit
	return held >= limit || held >= unreadFree/2 && a.unread.bytes.Load() > (unreadBudgetFactor-1)*int64(limit) && a.hasQuota()
}

// pauses reports whether the subscription is another server's request to pause the deliveries to one client.
func (s *Sub) pauses() bool {
	if s.remote == nil {
		return false
	}
	inbox, ok := strings.CutPrefix(s.subject, PausePrefix)
	return ok && !(&Sub{subject: inbox}).broad()
}

// keptMax is the size of a lane that cannot be discarded from which its watcher is paused. The lane is sent when the
// client unsubscribes or the server stops, and delays all else then.
func (p *pacer) keptMax() int { return max(2*p.meter.window, keptMin) }

// mustPause reports whether another server must stop filling a lane. A quiet watcher need not. Neither does the server's
// bound stop one whose link takes the lane within a window, because it keeps up. c.out.mu is held.
func (c *Client) mustPause(l *lane) bool {
	p := &c.out.pace
	return l.bytes > shareBytes && (c.full(p.held) || l.bytes > p.meter.window && c.broker.Crowded() || l.kept && l.bytes > p.keptMax())
}

// resumable returns the paused subscriptions that may continue: half of each limit is free, or their lane is empty. These
// must not wait for room, because other watchers can use it up forever. The limit is that of Client.room. c.out.mu is held.
func (c *Client) resumable(paused pauses) (subs []*Sub) {
	p := &c.out.pace
	if len(paused) == 0 || c.full(p.held/3*2) {
		return nil
	}
	eased := !c.full(2*p.held) && c.broker.waiting.Load() <= c.broker.WaitingMax/2
	for s := range paused { // order: each is independent
		switch l := s.lane; {
		case l == nil:
			subs = append(subs, s)
		case eased && (!l.kept || l.bytes <= p.keptMax()/2):
			l.paused, subs = false, append(subs, s)
		}
	}
	return subs
}

// pauses maps a client's subscriptions to those that ask the other servers to pause them. Client.pump owns it.
type pauses map[*Sub]*Sub

func (p pauses) add(subs []*Sub) {
	for _, s := range subs {
		if p[s] == nil {
			p[s] = s.account.SubscribeWide(PausePrefix+s.subject, "", func(*Msg) {})
		}
	}
}

func (p pauses) remove(subs []*Sub) {
	for _, s := range subs {
		p[s].Close()
		delete(p, s)
	}
}

func (p pauses) lift() {
	for _, pause := range p { // order: each is independent
		pause.Close()
	}
	clear(p)
}
