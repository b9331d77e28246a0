package clusters

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
)

// scale changes how many replicas a bucket has, and may end a server right after one of the steps that this takes.
func (a *actor) scale() {
	b := a.w.buckets[a.random.IntN(len(a.w.buckets))]
	if b.Engine == "memory" {
		return // With one replica it is empty after a crash.
	}
	counts := []int{1, 3}
	if len(a.w.hosts) > 3 {
		counts = append(counts, 5)
	}
	to := bucket{Bucket: b.Bucket}
	to.Replicas = counts[a.random.IntN(len(counts))]
	if to.Replicas == 1 && a.w.unlucky.Load() != nil {
		to.Replicas = 3
	}
	a.strike(b, func() error {
		_, err := a.host().call("STREAM.UPDATE."+kv.StreamName(b.Name), to.StreamConfig())
		return err
	}, fmt.Sprintf("%s is to have %d replicas", b.Name, to.Replicas))
}

// move takes the replica of one server away, so that another gets one, or makes another one lead.
func (a *actor) move() {
	b, h := a.w.buckets[a.random.IntN(len(a.w.buckets))], a.host()
	if a.random.IntN(3) == 0 {
		a.strike(b, func() error { return a.host().handOver(b, h) }, h.name+" is to lead "+b.Name)
		return
	}
	a.strike(b, func() error {
		_, err := a.host().call("STREAM.PEER.REMOVE."+kv.StreamName(b.Name), map[string]any{"peer": h.name})
		return err
	}, b.Name+" is to leave "+h.name)
}

// tagsOf are the tags of the ith server. Of five, three have each.
func tagsOf(i int) (tags []string) {
	if i <= 3 {
		tags = append(tags, "low")
	}
	if i >= 3 {
		tags = append(tags, "high")
	}
	return tags
}

// place has the replicas of a bucket be where other servers are, by a tag that none of the servers has that may be lost.
func (a *actor) place() {
	b := a.w.buckets[a.random.IntN(len(a.w.buckets))]
	if len(a.w.hosts) < 5 || b.Engine == "memory" {
		return // Too few servers have a tag.
	}
	tags := []string{"", "low", "high"}
	if u := a.w.unlucky.Load(); u != nil {
		tags = slices.DeleteFunc(tags, func(tag string) bool { return slices.Contains(u.config.ServerTags, tag) })
	}
	config, tag := b.StreamConfig(), tags[a.random.IntN(len(tags))]
	if tag != "" {
		config.Placement = &api.Placement{Tags: []string{tag}}
	}
	a.strike(b, func() error {
		_, err := a.host().call("STREAM.UPDATE."+kv.StreamName(b.Name), config)
		return err
	}, fmt.Sprintf("%s is to be on servers with the tag %q", b.Name, tag))
}

// rebirth deletes a bucket and makes it again, as soon as nobody uses it.
func (a *actor) rebirth() {
	b := a.w.buckets[a.random.IntN(len(a.w.buckets))]
	if b.leaving.Swap(true) {
		return
	}
	defer b.leaving.Store(false)
	for b.users.Load() > 0 {
		time.Sleep(20 * time.Millisecond)
	}
	a.w.note("%s is deleted", b.Name)
	if !b.excused.Load() {
		if _, err := b.history.judge(0); err != nil {
			a.w.violated(err)
			return
		}
	}
	repeat := func(what string, fine int, body any) {
		a.w.within(longest, what, func() error {
			_, err := a.host().call(what+kv.StreamName(b.Name), body)
			if r := (*refusal)(nil); errors.As(err, &r) && int(r.what.ErrCode) == fine {
				return nil
			}
			if errors.Is(err, errUnknown) {
				time.Sleep(15 * time.Second) // Until it will not be done any more.
			}
			return err
		})
	}
	// Servers that have restarted without a quorum may not know of the bucket yet, and letGo would then wait for nobody.
	var had map[uint64]string
	a.w.within(longest, "find the replicas of "+b.Name, func() error {
		if had = a.w.holders(b); len(had) == 0 {
			return errors.New("no running server knows of the bucket")
		}
		return nil
	})
	repeat("STREAM.DELETE.", notFound, nil)
	a.w.letGo(b, had)
	a.pause(time.Second)
	repeat("STREAM.CREATE.", inUse, b.StreamConfig())
	a.w.note("%s is there again", b.Name)
	b.history = b.history.next()
	b.excused.Store(false)
}

// holders are the servers with a replica of a bucket, as far as any server knows: their names by id.
func (w *world) holders(b *bucket) map[uint64]string {
	all := map[uint64]string{}
	for _, h := range w.hosts {
		if p := h.open(); p != nil {
			if s := p.cluster.Stream("$G", kv.StreamName(b.Name)); s != nil {
				for _, r := range s.Assignment().Members() {
					all[r.Server] = p.cluster.PeerName(r.Server)
				}
			}
		}
	}
	return all
}

// letGo waits until so few servers have a bucket that was deleted that they can not serve it. Those that hear of no deletion do, see
// docs/consistency.md, and nobody could judge what they say.
func (w *world) letGo(b *bucket, had map[uint64]string) {
	key := meta.Key{Account: "$G", Name: kv.StreamName(b.Name)}
	w.within(longest, b.Name+" is deleted where it was", func() error {
		var have []string
		for id, name := range had { // order: a sum
			h := w.hosts[slices.IndexFunc(w.hosts, func(h *host) bool { return h.name == name })]
			p := h.open()
			if p == nil || p.cluster.ServerID() == id && (p.cluster.Meta() == nil || p.cluster.Meta().Stream(key) != nil || p.cluster.Stream(key.Account, key.Name) != nil) {
				have = append(have, name)
			}
		}
		if len(have) > max(0, min(1, len(had)-1)) {
			return fmt.Errorf("%s may serve it", have)
		}
		return nil
	})
}

// notFound is the code of an answer that there is no such stream.
const notFound = 10059

// inUse is the code of an answer that a stream of that name has another configuration: its replicas were changed between two tries to
// make it.
const inUse = 10058

// longest is how long faults may keep a change from being made.
const longest = 5 * time.Minute

// strike asks for a change, waits for one of its steps, and ends a server there and then. It comes back soon.
func (a *actor) strike(b *bucket, change func() error, what string) {
	steps, harmless := a.random.IntN(8), a.random.IntN(4) == 0
	a.w.note("%s", what)
	done := make(chan error, 1)
	go func() { done <- change() }()
	a.w.awaitSteps(b, steps)
	if !harmless {
		h := a.host()
		if lead := a.w.leader(b); lead != nil && a.random.IntN(3) > 0 {
			h = lead
		}
		if a.random.IntN(3) == 0 {
			a.pause(10 * time.Second) // Less than a checkpoint later.
		}
		a.w.note("%s: then %s ends, at %s", what, h.name, strings.TrimSpace(a.w.membership(b)))
		if a.random.IntN(2) == 0 {
			h.kill()
		} else {
			h.cutPower(simfs.Outcome(a.random.IntN(4)))
		}
		a.pause(2 * time.Second)
		h.start()
	}
	if err := <-done; err != nil && !errors.Is(err, errRefused) && !errors.Is(err, errUnknown) {
		a.w.violated(fmt.Errorf("%s: %w", what, err))
	}
}

// awaitSteps waits until a change of a bucket's members has taken so many steps, for three seconds at most.
func (w *world) awaitSteps(b *bucket, steps int) {
	was := make([]stage, len(w.hosts))
	w.advanced(b, was)
	for range 3000 {
		if steps == 0 {
			break
		}
		time.Sleep(time.Millisecond)
		if w.advanced(b, was) {
			steps--
		}
	}
}

// stage is how far a change of a bucket's members has come on one server.
type stage struct {
	assignment                 *meta.Stream
	open, leads                bool
	voters, outgoing, learners int
}

// advanced updates the stage of each server, and reports whether any has changed. It is polled, and so allocates nothing.
func (w *world) advanced(b *bucket, stages []stage) (changed bool) {
	for i, h := range w.hosts {
		var now stage
		if s := h.stream(b); s != nil {
			st, open := s.ReplicaStatus()
			now = stage{s.Assignment(), open, s.IsLeader(), len(st.Conf.GetVoters()), len(st.Conf.GetVotersOutgoing()), len(st.Conf.GetLearners())}
		}
		changed = changed || now != stages[i]
		stages[i] = now
	}
	return changed
}

// stream is a bucket as the server knows it, or nil.
func (h *host) stream(b *bucket) *cluster.Stream {
	if p := h.open(); p != nil {
		return p.cluster.Stream("$G", kv.StreamName(b.Name))
	}
	return nil
}

// membership tells what all servers take for the members of a bucket's group.
func (w *world) membership(b *bucket) string {
	var all strings.Builder
	for _, h := range w.hosts {
		p := h.open()
		if p == nil {
			continue
		}
		s := p.cluster.Stream("$G", kv.StreamName(b.Name))
		if s == nil {
			continue
		}
		a := s.Assignment()
		fmt.Fprintf(&all, "%s:", h.name)
		if on, has := s.Assignment().On(p.cluster.ServerID()); has {
			fmt.Fprintf(&all, "%d of ", on.ID)
		}
		if s.IsLeader() {
			all.WriteString("leads,")
		}
		if a.Plan != nil {
			fmt.Fprintf(&all, "plan +%d-%d,", len(a.Plan.Add), len(a.Plan.Remove))
		}
		all.WriteString(p.members(s) + " ")
	}
	return all.String()
}

// members is what the replica on a server takes for its group.
func (p *parts) members(s *cluster.Stream) string {
	st := p.state(s)
	if st == nil {
		return "none"
	}
	c := st.Status.Conf
	text := fmt.Sprint(c.GetVoters())
	if len(c.GetVotersOutgoing()) > 0 {
		text += fmt.Sprint("&", c.GetVotersOutgoing())
	}
	if len(c.GetLearners()) > 0 {
		text += fmt.Sprint("+", c.GetLearners())
	}
	return text
}

// state is that of the replica on a server, or nil.
func (p *parts) state(s *cluster.Stream) *cluster.RaftState {
	for _, st := range p.cluster.RaftStates(s.Account()) {
		if st.Stream == s {
			return &st
		}
	}
	return nil
}

// leader finds a server that believes to lead a bucket.
func (w *world) leader(b *bucket) *host {
	for _, h := range w.hosts {
		if h.leads(b) {
			return h
		}
	}
	return nil
}

// leads reports whether the server believes to lead a bucket.
func (h *host) leads(b *bucket) bool {
	s := h.stream(b)
	return s != nil && s.IsLeader()
}

// metaMembers tells what all servers take for the members of the meta group.
func (w *world) metaMembers() string {
	var all strings.Builder
	for _, h := range w.hosts {
		if p := h.open(); p != nil {
			for _, st := range p.cluster.RaftStates("") {
				fmt.Fprintf(&all, "%s: %v, led by %d, term %d, log %d to %d, applied %d; ", h.name, st.Status.Conf.GetVoters(), st.Status.Leader, st.Status.Term, st.Log.First, st.Log.Last, st.Status.Applied)
			}
		}
	}
	return all.String()
}
