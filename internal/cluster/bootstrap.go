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

// bootstrapper makes an uninitialized server a member of a cluster, exactly once. Package bootstrap decides which
// servers are initial members and which messages they exchange; this type runs that state machine. join.go handles
// joining an existing cluster.
type bootstrapper struct {
	host    *host
	peers   *peers
	group   MetaGroup
	witness *witness
	roster  *roster

	identityLoss error  // why this server has lost its identity, or nil; see recall.go
	runID        uint64 // of this process, see joinRequest

	wasRemoved      atomic.Bool // a member has reported this server's removal
	abandoned       atomic.Bool // see abandonSecondCluster
	nameClashLogged instant

	mu          sync.Mutex
	machine     *bootstrap.Machine // nil before run
	accepted    *genesis           // the bootstrap proposal that this server has durably accepted
	committed   *genesis
	joined      *joinAnswer
	replaces    uint64        // see joinRequest
	failed      error         // the accepted proposal could not be written
	joinMembers []meta.Server // the members named in the join answer; used until the meta group's snapshot arrives
	waiting     waitLog
	nameInUse   streak    // refusals because a live server has this one's name
	holdUntil   time.Time // see holderGrace
}

// genesis is a proposal to bootstrap a cluster.
type genesis = bootstrap.Genesis

const bootstrapStep = 200 * time.Millisecond

// newBootstrapper returns the bootstrapper of a server that has not read its identity yet.
func newBootstrapper(h *host, p *peers, g MetaGroup, w *witness, r *roster) *bootstrapper {
	return &bootstrapper{host: h, peers: p, group: g, witness: w, roster: r, runID: randomID()}
}

// identify reads which server this is, and the bootstrap proposal that it accepted before it restarted, if any.
func (f *bootstrapper) identify() (err error) {
	if err = f.whoAmI(); err != nil || f.identityLoss != nil {
		return err
	}
	f.accepted, err = f.loadGenesis()
	return err
}

// readAccepted reads the accepted bootstrap proposal for an offline tool, and changes no file.
func (f *bootstrapper) readAccepted() (err error) {
	f.accepted, _, err = readGenesis(f.host.opts.FS, f.host.opts.Dir, f.host.identity())
	return err
}

// waitingFor returns why this server has no cluster yet.
func (f *bootstrapper) waitingFor() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.waiting.line
}

// run blocks until this server belongs to a cluster, and returns its identity. For an initial member it also returns
// the list of initial members.
func (f *bootstrapper) run() (identity, []meta.Server, error) {
	f.mu.Lock()
	f.machine = bootstrap.New(f.peers.self(), f.accepted, randomID)
	f.mu.Unlock()
	ticker := time.NewTicker(bootstrapStep)
	defer ticker.Stop()
	for {
		self, facts := f.peers.self(), f.facts()
		f.mu.Lock()
		f.do(f.machine.Step(self, facts), true)
		f.mu.Unlock()
		if id, first, ok, err := f.outcome(); ok || err != nil {
			return id, first, err
		}
		select {
		case <-f.host.ctx.Done():
			return identity{}, nil, f.host.ctx.Err()
		case <-ticker.C:
		}
	}
}

// outcome reports whether the server has become a member.
func (f *bootstrapper) outcome() (id identity, first []meta.Server, ok bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	id = f.host.identity()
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

// do carries out the actions that the bootstrap state machine has requested, in order. If step is true, as it is on the
// periodic call, do also logs why the cluster has not formed yet. The caller holds f.mu.
func (f *bootstrapper) do(e bootstrap.Effects, step bool) {
	if e.Write {
		if err := f.accept(f.machine.Held()); err != nil {
			f.failed = err // Send nothing that depends on the write; run returns the error.
		}
	}
	if f.failed != nil {
		return
	}
	for _, m := range e.Send {
		f.sendJSON(m.To, peer.KindGenesis, m.Message)
	}
	for _, address := range e.Dial {
		f.peers.transport.Dial(address)
	}
	for _, id := range e.Greet {
		f.peers.transport.Reconnect(id)
	}
	if e.Join != 0 {
		f.requestJoin(e.Join, 0)
	}
	if e.Founded != nil {
		f.committed = e.Founded
		f.host.opts.Logger.Info("Bootstrapped the cluster", "peers", otherInitialMembers(e.Founded, f.host.identity().server))
		return
	}
	if !step {
		return
	}
	if line, due := f.waiting.next(e.Waiting); due {
		f.host.opts.Logger.Warn("The cluster has not formed", "reason", line)
	}
}

// otherInitialMembers returns the names of the initial members other than self, for use in a log message.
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

// accept durably records g as the only bootstrap proposal that this server has accepted, or removes the record if g is
// nil. The caller holds f.mu, unless no other goroutine uses f yet.
func (f *bootstrapper) accept(g *genesis) error {
	file := genesisIn(f.host.opts.FS, f.host.opts.Dir)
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
		return fmt.Errorf("save the accepted cluster bootstrap proposal: %w", err)
	}
	f.accepted = g
	return nil
}

// receive handles a bootstrap message from another server.
func (f *bootstrapper) receive(from uint64, payload []byte) error {
	var m bootstrap.Message
	if err := json.Unmarshal(payload, &m); err != nil || !m.Valid() {
		return errors.New("malformed bootstrap step")
	}
	if cluster := f.host.identity().cluster; cluster != 0 {
		if a := bootstrap.Answer(cluster, &m); a != nil && (a.Step != bootstrap.StepNotice || f.peers.peer(from).Notices) {
			f.sendJSON(from, peer.KindGenesis, a)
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

// joinedMembers returns the meta group's members as listed in the reply to this server's join request. The server needs
// them to answer the meta leader until it has received the group's snapshot.
func (f *bootstrapper) joinedMembers() []meta.Replica {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []meta.Replica
	for _, s := range f.joinMembers {
		all = append(all, meta.Replica{ID: s.Member, Server: s.ID})
	}
	return all
}

func (f *bootstrapper) sendJSON(server uint64, kind peer.Kind, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("cluster: encode %T: %v", v, err)) // Our own types, always encodable.
	}
	// A lost message is harmless, because each step is repeated until it takes effect.
	_ = f.peers.SendPeer(server, peer.LaneRequests, kind, func(dst []byte) []byte { return append(dst, b...) })
}

// logWaiting logs why this server is still waiting to rejoin, at a limited rate.
func (f *bootstrapper) logWaiting(line string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if line, due := f.waiting.next(line); due {
		f.host.opts.Logger.Warn("Waiting to rejoin the cluster", "reason", line)
	}
}

// waitLog rate-limits the log entries that explain why a server has no cluster yet. A reason that lasts only briefly is
// not logged, and a lasting one is logged once a minute.
type waitLog struct {
	line   string
	steps  int    // how long line has been unchanged
	answer string // the refusal from a member that did not admit this server
}

const (
	waitLogDelay    = 5   // steps before a reason is first logged
	waitLogInterval = 300 // a minute
)

// next records why the server is still waiting for a cluster, and is called once per bootstrap step. It returns the
// text to log and whether to log it now.
func (w *waitLog) next(line string) (string, bool) {
	if line != w.line {
		*w = waitLog{line: line}
	}
	w.steps++
	if line != "" && w.answer != "" {
		line += "; its reply: " + w.answer
	}
	return line, line != "" && w.steps%waitLogInterval == waitLogDelay
}

// facts returns this server's view of its routes and peers, as input for package bootstrap.
func (f *bootstrapper) facts() (seen bootstrap.Facts) {
	seen.Adrift = f.identityLoss != nil
	targets, refusals := f.peers.transport.Targets(), f.peers.transport.Refusals()
	for _, address := range f.peers.seeds() {
		switch ids := targets[address]; {
		case len(ids) > 1:
			seen.Routes.Shared = append(seen.Routes.Shared, address)
		case len(ids) == 0 || ids[0] != f.host.ServerID() && !f.peers.reachable(ids[0]):
			if why := refusals[address]; why != "" {
				address += " (" + why + ")"
			}
			seen.Routes.Missing = append(seen.Routes.Missing, address)
		case ids[0] == f.host.ServerID():
			seen.Routes.Self = true
		case !f.peers.messagesOnly(ids[0]) && !slices.Contains(seen.Routes.Others, ids[0]):
			seen.Routes.Others = append(seen.Routes.Others, ids[0])
		}
	}
	for id, g := range f.peers.known() { // order: the machine sorts them
		if !g.MessagesOnly {
			seen.Peers = append(seen.Peers, bootstrap.Peer{
				Server:  meta.Server{ID: id, Name: g.Name, Route: g.Route, Tags: g.Tags},
				Cluster: g.Cluster, Former: g.Former, Up: g.Up, Early: !g.Notices,
			})
		}
	}
	return seen
}

// newMember is the membership that an uninitialized server has obtained.
type newMember struct {
	id    identity
	first []meta.Server // the initial members, if it is one of them
}

// standalone returns the membership with which an uninitialized standalone server bootstraps a cluster of one, or nil
// if the server is initialized.
func (f *bootstrapper) standalone() *newMember {
	id := f.host.identity()
	if !id.blank() {
		return nil
	}
	// Use the server id, which is already durable, as the cluster id. With a new random id, a crash during this start
	// would leave a log that the next start rejects as another cluster's.
	id.cluster, id.member, id.founder = id.server, 1, true
	self := f.peers.self()
	self.Member = id.member
	return &newMember{id, []meta.Server{self}}
}

// joinOrBootstrap waits until this server belongs to a cluster. It then quarantines the data of a lost identity.
func (f *bootstrapper) joinOrBootstrap() (*newMember, error) {
	id, first, err := f.run()
	if err == nil && f.identityLoss != nil {
		err = f.host.putAllAside(f.identityLoss)
	}
	if err != nil {
		return nil, err
	}
	f.host.opts.Logger.Debug("Joined the meta group", "member", id.member, "cluster", fmt.Sprintf("%016x", id.cluster))
	return &newMember{id, first}, nil
}

// metaInitialState returns the initial members of the meta group and the log entry at which the group starts. Both are
// empty on a server that joined after the bootstrap.
func (f *bootstrapper) metaInitialState(id identity, first []meta.Server, e storage.Engine) ([]meta.Server, replica.Entry, error) {
	if !id.founder {
		return nil, replica.Entry{}, nil
	}
	if first == nil {
		first = f.initialMembers(id)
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

// initialMembers returns the cluster's initial members. Until the meta group has a checkpoint, the server needs this list
// each time it starts. A server that started standalone has no bootstrap record, and is itself the only initial member.
func (f *bootstrapper) initialMembers(id identity) []meta.Server {
	if f := f.accepted; f != nil && f.Cluster == id.cluster {
		return f.Servers
	}
	if id.cluster != id.server {
		return nil
	}
	self := f.peers.self()
	self.Member = id.member
	return []meta.Server{self}
}
