package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/bootstrap"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
)

// bootstrapper turns a blank server into a member of a cluster, exactly once. Who founds the cluster, and what is said on the way,
// is decided by package bootstrap; here is the loop around its machine. How a blank server joins is in join.go.
type bootstrapper struct {
	c      *Cluster
	adrift error  // why this server does not know who it was, see recall.go; nil if it does
	runID  uint64 // of this process, see joinRequest

	wasRemoved     atomic.Bool // a member has reported this server's removal
	namesakeLogged instant

	mu        sync.Mutex
	machine   *bootstrap.Machine // nil before run
	accepted  *genesis           // what this server has durably accepted
	committed *genesis
	joined    *joinAnswer
	replaces  uint64        // see joinRequest
	failed    error         // what was accepted could not be written
	intro     []meta.Server // whom a join answer named, until the meta group's state arrives
	waiting   waitLog
	nameInUse streak    // refusals because a live server has this one's name
	holdUntil time.Time // see holderGrace
}

// genesis is a cluster about to be.
type genesis = bootstrap.Genesis

const (
	genesisFile   = "genesis"
	bootstrapStep = 200 * time.Millisecond
)

func newBootstrapper(c *Cluster) *bootstrapper { return &bootstrapper{c: c, runID: randomID()} }

// load reads what was accepted in an earlier life.
func (f *bootstrapper) load() (err error) {
	f.accepted, err = f.loadGenesis()
	return err
}

// run blocks until this server belongs to a cluster, and returns its identity with the first
// servers if it is a founder.
func (f *bootstrapper) run() (identity, []meta.Server, error) {
	f.mu.Lock()
	f.machine = bootstrap.New(f.c.self(), f.accepted, randomID)
	f.mu.Unlock()
	ticker := time.NewTicker(bootstrapStep)
	defer ticker.Stop()
	for {
		self, facts := f.c.self(), f.facts()
		f.mu.Lock()
		f.do(f.machine.Step(self, facts), true)
		f.mu.Unlock()
		if id, first, ok, err := f.outcome(); ok || err != nil {
			return id, first, err
		}
		select {
		case <-f.c.ctx.Done():
			return identity{}, nil, f.c.ctx.Err()
		case <-ticker.C:
		}
	}
}

// outcome reports whether the server has become a member.
func (f *bootstrapper) outcome() (id identity, first []meta.Server, ok bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	id = f.c.identity()
	switch {
	case f.failed != nil:
		return id, nil, false, f.failed
	case f.committed != nil:
		i := slices.IndexFunc(f.committed.Servers, func(s meta.Server) bool { return s.ID == id.server })
		id.cluster, id.member, id.founder = f.committed.Cluster, f.committed.Servers[i].Member, true
		return id, f.committed.Servers, true, nil
	case f.joined != nil:
		id.cluster, id.member, id.founder = f.joined.Cluster, f.joined.Member, false
		return id, nil, true, nil
	}
	return id, nil, false, nil
}

// do carries out what the machine wants, in this order; the caller holds the lock. Only a step updates the reason for waiting.
func (f *bootstrapper) do(e bootstrap.Effects, step bool) {
	if e.Write {
		if err := f.accept(f.machine.Held()); err != nil {
			f.failed = err // Nothing is said of it: run ends.
		}
	}
	if f.failed != nil {
		return
	}
	for _, m := range e.Send {
		f.tell(m.To, peer.KindGenesis, m.Message)
	}
	for _, address := range e.Dial {
		f.c.transport.Dial(address)
	}
	for _, id := range e.Greet {
		f.c.transport.Reconnect(id)
	}
	if e.Join != 0 {
		f.requestJoin(e.Join, 0)
	}
	if e.Founded != nil {
		f.committed = e.Founded
		f.c.opts.Logger.Info("Bootstrapped the cluster", "peers", otherInitialMembers(e.Founded, f.c.identity().server))
		return
	}
	if !step {
		return
	}
	if line, due := f.waiting.next(e.Waiting); due {
		f.c.opts.Logger.Warn("The cluster has not formed", "reason", line)
	}
}

// otherInitialMembers lists the other initial members for the log.
func otherInitialMembers(g *genesis, self uint64) string {
	var names []string
	for _, s := range g.Servers {
		if s.ID != self {
			names = append(names, s.Name)
		}
	}
	if len(names) == 0 {
		return "none; servers join if their cluster.routes list this server"
	}
	return strings.Join(names, ", ")
}

// accept makes a genesis this server's only one, or lets go of that if it is nil. The caller holds the lock, if anybody
// else knows of f.
func (f *bootstrapper) accept(g *genesis) error {
	file := genesisIn(f.c.opts.FS, f.c.opts.Dir)
	var err error
	if g == nil {
		err = file.remove()
	} else {
		var text []byte
		if text, err = json.Marshal(g); err == nil {
			err = file.write(append(text, '\n'))
		}
	}
	if err != nil {
		return fmt.Errorf("accept the bootstrap of the cluster: %w", err)
	}
	f.accepted = g
	return nil
}

// receive handles what another server says about the bootstrap.
func (f *bootstrapper) receive(from uint64, payload []byte) error {
	var m bootstrap.Message
	if err := json.Unmarshal(payload, &m); err != nil || !m.Valid() {
		return errors.New("malformed bootstrap step")
	}
	if cluster := f.c.identity().cluster; cluster != 0 {
		if a := bootstrap.Answer(cluster, &m); a != nil && (a.Step != bootstrap.StepNotice || f.c.sendsNotices(from)) {
			f.tell(from, peer.KindGenesis, a)
		}
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.machine != nil && f.joined == nil {
		f.do(f.machine.Receive(from, &m), false)
	}
	return nil
}

// introduced lists the meta group's members as a join answer named them: the way to answer the
// leader before its snapshot has arrived.
func (f *bootstrapper) introduced() []meta.Replica {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []meta.Replica
	for _, s := range f.intro {
		all = append(all, meta.Replica{ID: s.Member, Server: s.ID})
	}
	return all
}

func (f *bootstrapper) tell(server uint64, kind peer.Kind, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("cluster: encode %T: %v", v, err)) // Our own types, always encodable.
	}
	// Steps are repeated until they have had their effect.
	_ = f.c.send(server, peer.LaneRequests, kind, func(dst []byte) []byte { return append(dst, b...) })
}

// say logs what a server waits for that asks again and again.
func (f *bootstrapper) say(line string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if line, due := f.waiting.next(line); due {
		f.c.opts.Logger.Warn("Waiting to rejoin the cluster", "reason", line)
	}
}

// waitLog is what a server without a cluster says in its log: not what is over in a moment, and the same thing seldom.
type waitLog struct {
	line   string
	steps  int    // for which it has been so
	answer string // of a member that did not admit this server
}

const (
	waitingFirst = 5   // steps, before it is said for the first time
	waitingAgain = 300 // a minute
)

// next is called at each step, and returns what to log now.
func (w *waitLog) next(line string) (string, bool) {
	if line != w.line {
		*w = waitLog{line: line}
	}
	w.steps++
	if line != "" && w.answer != "" {
		line += "; it answers: " + w.answer
	}
	return line, line != "" && w.steps%waitingAgain == waitingFirst
}

// facts are what this server sees of others, for package bootstrap.
func (f *bootstrapper) facts() (seen bootstrap.Facts) {
	seen.Adrift = f.adrift != nil
	targets, refusals := f.c.transport.Targets(), f.c.transport.Refusals()
	for _, address := range f.c.seeds() {
		switch ids := targets[address]; {
		case len(ids) > 1:
			seen.Routes.Shared = append(seen.Routes.Shared, address)
		case len(ids) == 0 || ids[0] != f.c.id.server && !f.c.reachable(ids[0]):
			if why := refusals[address]; why != "" {
				address += " (" + why + ")"
			}
			seen.Routes.Missing = append(seen.Routes.Missing, address)
		case ids[0] == f.c.id.server:
			seen.Routes.Self = true
		case !f.c.messagesOnly(ids[0]) && !slices.Contains(seen.Routes.Others, ids[0]):
			seen.Routes.Others = append(seen.Routes.Others, ids[0])
		}
	}
	f.c.peers.mu.Lock()
	defer f.c.peers.mu.Unlock()
	for id, g := range f.c.peers.extra { // order: the machine sorts them
		if !g.MessagesOnly {
			seen.Peers = append(seen.Peers, bootstrap.Peer{
				Server:  meta.Server{ID: id, Name: f.c.peers.greeted[id].Name, Route: g.Route, Tags: g.Tags},
				Cluster: g.Cluster, Former: g.Former, Up: f.c.peers.up[id], Early: !g.Notices,
			})
		}
	}
	return seen
}

// startSingle opens a server without peers. Blank, it founds a cluster of its own.
func (f *bootstrapper) startSingle() error {
	if !f.c.id.blank() {
		return f.c.open(nil)
	}
	// The cluster has the server's number, which is durable. With one that is drawn now, a start that
	// fails or loses power on the way would leave a log that the next start takes for a stranger's.
	id := f.c.id
	id.cluster, id.member, id.founder = id.server, 1, true
	self := f.c.self()
	self.Member = id.member
	return f.become(id, []meta.Server{self})
}

// form waits until this server belongs to a cluster, and opens it.
func (f *bootstrapper) form() {
	id, first, err := f.run()
	if err == nil {
		err = f.become(id, first)
	}
	if err != nil && f.c.ctx.Err() == nil {
		f.c.onFatal(err)
	}
}

// become makes this server a member, durably, and opens what members have.
func (f *bootstrapper) become(id identity, first []meta.Server) error {
	if f.adrift != nil {
		if err := f.putAllAside(); err != nil {
			return err
		}
	}
	if err := f.c.open(&newcomer{id, first}); err != nil {
		return err
	}
	f.c.opts.Logger.Debug("Joined the meta group", "member", id.member, "cluster", fmt.Sprintf("%016x", id.cluster))
	return nil
}

// metaBegin says with which servers and where the meta group begins; for a member that joins, nowhere.
func (f *bootstrapper) metaBegin(id identity, first []meta.Server, e storage.Engine) ([]meta.Server, replica.Entry, error) {
	if !id.founder {
		return nil, replica.Entry{}, nil
	}
	if first == nil {
		first = f.founders(id)
	}
	if len(first) == 0 && e.Applied().Index == 0 {
		return nil, replica.Entry{}, errNoGenesis
	}
	members := make([]uint64, len(first))
	for i, s := range first {
		members[i] = s.Member
	}
	return first, genesisEntry(members), nil
}

// founders are the first servers, as they were when this server founded the cluster. They are needed
// again for as long as the meta group has no checkpoint. One who founded it alone has not noted that.
func (f *bootstrapper) founders(id identity) []meta.Server {
	if f := f.accepted; f != nil && f.Cluster == id.cluster {
		return f.Servers
	}
	if id.cluster != id.server {
		return nil
	}
	self := f.c.self()
	self.Member = id.member
	return []meta.Server{self}
}
