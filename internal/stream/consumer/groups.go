package consumer

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"time"

	"github.com/tidwall/btree"

	"github.com/cleatkv/cleat/internal/api"
)

// Priority groups (ADR-42) choose among the pull requests that wait. With overflow a request may
// say how much must be waiting before it wants any; with prioritized, lower numbers go first; with
// pinned_client one client gets everything until it stays away for too long.

// pins are the pinned clients of a consumer's groups. A group without a pinned client has no entry.
type pins struct {
	byGroup  map[string]*pin
	byExpiry *btree.BTreeG[*pin]
	issued   uint64
	deadline int64 // when the earliest pin runs out, 0: never
}

type pin struct {
	group string
	id    string
	since int64
	until int64
}

func expiresBefore(a, b *pin) bool {
	return a.until < b.until || a.until == b.until && a.group < b.group
}

// idOf returns the pin id of a group's client, or "" if none is pinned.
func (p *pins) idOf(group string) string {
	if one := p.byGroup[group]; one != nil {
		return one.id
	}
	return ""
}

// hold records a new pin, or prolongs one.
func (p *pins) hold(one *pin, until int64) {
	if p.byGroup == nil {
		p.byGroup, p.byExpiry = make(map[string]*pin), btree.NewBTreeGOptions(expiresBefore, btree.Options{NoLocks: true})
	}
	p.byExpiry.Delete(one)
	one.until = until
	p.byGroup[one.group] = one
	p.byExpiry.Set(one)
	p.schedule()
}

func (p *pins) schedule() {
	p.deadline = 0
	if one, ok := p.byExpiry.Min(); ok {
		p.deadline = one.until
	}
}

// hasGroup reports whether the consumer has a priority group of that name.
func (c *Consumer) hasGroup(name string) bool {
	if c.groups == nil {
		c.groups = slices.Sorted(slices.Values(c.cfg.PriorityGroups))
	}
	_, found := slices.BinarySearch(c.groups, name)
	return found
}

// groupRefusal is the status for a request whose group members do not fit the consumer, empty if
// they do.
func (c *Consumer) groupRefusal(p *Pull) string {
	policy := c.cfg.PriorityPolicy
	switch {
	case (p.MinPending > 0 || p.MinAckPending > 0) && policy != api.PriorityOverflow:
		return "400 Bad Request - Not a Overflow Priority consumer"
	case p.PinID != "" && policy != api.PriorityPinnedClient:
		return "400 Bad Request - Not a Pinned Client Priority consumer"
	case p.Priority < 0 || p.Priority > 9:
		return "400 Bad Request - Priority must be between 0 and 9"
	case policy == api.PriorityNone, p.Plain:
		return ""
	case p.Group == "":
		return "400 Bad Request - Priority Group missing"
	case !c.hasGroup(p.Group):
		return "400 Bad Request - Invalid Priority Group"
	}
	return ""
}

// admit refuses a request with an outdated pin if another client is pinned, and extends the current pin. While no client
// is pinned, choose refuses the request later, as nats-server does. Only that status returns the request's batch, without
// which the JavaScript client does not pull again.
func (p *pins) admit(w *waiting, cfg *api.ConsumerConfig, t *Turn) bool {
	if cfg.PriorityPolicy != api.PriorityPinnedClient || w.PinID == "" || p.idOf(w.Group) == "" {
		return true
	}
	if p.idOf(w.Group) != w.PinID {
		t.status(w.Reply, "423 Nats-Pin-Id mismatch", nil)
		return false
	}
	p.hold(p.byGroup[w.Group], t.Now+int64(cfg.PriorityTimeout))
	return true
}

// choose returns the request that gets the next message, nil if none may have it.
func (c *Consumer) choose(t *Turn) *waiting {
	for i := 0; i < len(c.pulls.list); i++ {
		w := c.pulls.list[i]
		switch c.cfg.PriorityPolicy {
		case api.PriorityOverflow:
			if !c.overflows(w) {
				continue
			}
		case api.PriorityPinnedClient:
			switch c.pins.match(w) {
			case pinOther:
				continue
			case pinWrong:
				t.status(w.Reply, "423 Nats-Wrong-Pin-Id", w)
				c.pulls.remove(w)
				i--
				continue
			}
		}
		return w
	}
	return nil
}

// overflows reports whether enough is waiting for a request that only wants to help out.
func (c *Consumer) overflows(w *waiting) bool {
	if w.MinPending <= 0 && w.MinAckPending <= 0 {
		return true
	}
	return w.MinPending > 0 && int64(c.source.pending()) >= w.MinPending ||
		w.MinAckPending > 0 && int64(c.acks.Outstanding()) >= w.MinAckPending
}

type pinMatch uint8

const (
	pinOwn   pinMatch = iota // the pinned client's request
	pinOther                 // of a client that waits for its chance
	pinWrong                 // of a client that was pinned before
)

// match reports whose request it is. While no client is pinned, any request without a pin may be served.
func (p *pins) match(w *waiting) pinMatch {
	switch {
	case w.Plain && p.deadline != 0:
		return pinOther
	case w.Plain, p.idOf(w.Group) == w.PinID:
		return pinOwn
	case w.PinID == "":
		return pinOther
	}
	return pinWrong
}

// claim returns the pin for a message that is about to be sent. It pins the client only now, because a client learns its pin
// from a message.
func (p *pins) claim(w *waiting, c *Consumer, t *Turn) string {
	if c.cfg.PriorityPolicy != api.PriorityPinnedClient || w.Plain {
		return ""
	}
	if p.byGroup[w.Group] == nil {
		p.issued++
		one := &pin{group: w.Group, id: c.newPin(p.issued, t.Now), since: t.Now}
		p.hold(one, t.Now+int64(c.cfg.PriorityTimeout))
		w.PinID = one.id
		t.advise(Advisory{Kind: AdvisoryPinned, Group: w.Group, PinID: one.id})
	}
	return w.PinID
}

// newPin returns an id that no earlier pin of this consumer had. The count restarts at a failover, so the time is part of it.
func (c *Consumer) newPin(issued uint64, now int64) string {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s %s %d %d %d", c.stream, c.name, c.created, issued, now)
	return strconv.FormatUint(h.Sum64(), 36) + "-" + strconv.FormatUint(issued, 36)
}

// expire lets go of clients that stayed away for too long.
func (p *pins) expire(t *Turn) {
	for p.deadline != 0 && p.deadline <= t.Now {
		one, _ := p.byExpiry.Min()
		p.drop(one, "timeout", t)
	}
}

// Unpin lets go of a group's pinned client.
func (c *Consumer) Unpin(group string, t *Turn) {
	if one := c.pins.byGroup[group]; one != nil {
		c.pins.drop(one, "admin", t)
	}
}

func (p *pins) drop(one *pin, why string, t *Turn) {
	t.advise(Advisory{Kind: AdvisoryUnpinned, Group: one.group, Reason: why})
	delete(p.byGroup, one.group)
	p.byExpiry.Delete(one)
	p.schedule()
}

// describe is what is reported of the groups.
func (p *pins) describe(cfg *api.ConsumerConfig) []api.PriorityGroupState {
	if cfg.PriorityPolicy == api.PriorityNone {
		return nil
	}
	var list []api.PriorityGroupState
	for _, group := range cfg.PriorityGroups {
		s := api.PriorityGroupState{Group: group}
		if one := p.byGroup[group]; one != nil {
			since := time.Unix(0, one.since).UTC()
			s.PinnedClientID, s.PinnedTime = one.id, &since
		}
		list = append(list, s)
	}
	return list
}
