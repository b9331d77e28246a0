package membership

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
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
)

// Joiner makes an uninitialized server a member of a cluster, exactly once. Package bootstrap decides which
// servers are initial members and which messages they exchange; this type runs that state machine. join.go handles
// joining an existing cluster.
type Joiner struct {
	host    *host.Host
	peers   *peers.Peers
	group   MetaGroup
	witness *Witness
	roster  *Roster
	Barrier *Barrier

	identityLoss error  // why this server has lost its identity, or nil; see recall.go
	runID        uint64 // of this process, see joinRequest

	wasRemoved      atomic.Bool // a member has reported this server's removal
	abandoned       atomic.Bool // see abandonSecondCluster
	nameClashLogged host.Instant
	foreignRoutes   foreignRoutes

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
	holdUntil   time.Time // see HolderGrace
}

// genesis is a proposal to bootstrap a cluster.
type genesis = bootstrap.Genesis

const bootstrapStep = 200 * time.Millisecond

// NewJoiner returns the Joiner of a server that has not read its identity yet.
func NewJoiner(h *host.Host, p *peers.Peers, g MetaGroup, w *Witness, r *Roster) *Joiner {
	return &Joiner{
		host: h, peers: p, group: g, witness: w, roster: r, runID: host.RandomID(),
		Barrier:       &Barrier{host: h, peers: p, roster: r, tooOld: make(map[uint64]error)},
		foreignRoutes: foreignRoutes{byAddress: make(map[routeAddress]foreignCluster)},
	}
}

// Identify loads the server's identity, and any bootstrap proposal that it accepted before a restart.
func (f *Joiner) Identify() (err error) {
	if err = f.whoAmI(); err != nil || f.identityLoss != nil {
		return err
	}
	f.accepted, err = f.loadGenesis()
	return err
}

// ReadAccepted reads the accepted bootstrap proposal for an offline tool, and changes no file.
func (f *Joiner) ReadAccepted() (err error) {
	f.accepted, _, err = readGenesis(f.host.Options.FS, f.host.Options.Dir, f.host.Identity())
	return err
}

// WaitingFor returns why this server has no cluster yet.
func (f *Joiner) WaitingFor() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.waiting.line
}

// run blocks until this server belongs to a cluster, and returns its identity. For an initial member it also returns
// the list of initial members.
func (f *Joiner) run() (host.Identity, []meta.Server, error) {
	f.mu.Lock()
	f.machine = bootstrap.New(f.peers.Self(), f.accepted, host.RandomID)
	f.mu.Unlock()
	ticker := time.NewTicker(bootstrapStep)
	defer ticker.Stop()
	for {
		self, facts := f.peers.Self(), f.facts()
		self.Format = f.peers.OfferedFormat() // A new cluster starts at the lowest format that its initial members offer.
		f.mu.Lock()
		f.do(f.machine.Step(self, facts), true)
		f.mu.Unlock()
		if id, first, ok, err := f.outcome(); ok || err != nil {
			return id, first, err
		}
		select {
		case <-f.host.Ctx.Done():
			return host.Identity{}, nil, f.host.Ctx.Err()
		case <-ticker.C:
		}
	}
}

// outcome reports whether the server has become a member.
func (f *Joiner) outcome() (id host.Identity, first []meta.Server, ok bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	id = f.host.Identity()
	switch {
	case f.failed != nil:
		return id, nil, false, f.failed
	case f.committed != nil:
		i := slices.IndexFunc(f.committed.Servers, func(s meta.Server) bool { return s.ID == id.Server })
		id.Cluster, id.Member, id.Founder = f.committed.Cluster, f.committed.Servers[i].Member, true
		id.Format = markFor(f.committed.Servers)
		return id, f.committed.Servers, true, nil
	case f.joined != nil:
		id.Cluster, id.Member, id.Founder = f.joined.Cluster, f.joined.Member, false
		id.Format = markFor(f.joined.Servers)
		return id, nil, true, nil
	}
	return id, nil, false, nil
}

// do carries out the actions that the bootstrap state machine has requested, in order. If step is true, as it is on the
// periodic call, do also logs why the cluster has not formed yet. The caller holds f.mu.
func (f *Joiner) do(e bootstrap.Effects, step bool) {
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
		f.peers.Transport.Dial(address)
	}
	if e.Join != 0 {
		f.requestJoin(e.Join, 0)
	}
	if e.Founded != nil {
		f.committed = e.Founded
		f.host.Options.Logger.Info("Bootstrapped the cluster", "peers", otherInitialMembers(e.Founded, f.host.Identity().Server))
		return
	}
	if !step {
		return
	}
	if line, due := f.waiting.next(e.Waiting); due {
		f.host.Options.Logger.Warn("The cluster has not formed", "reason", line)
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
func (f *Joiner) accept(g *genesis) error {
	file := genesisIn(f.host.Options.FS, f.host.Options.Dir)
	var err error
	if g == nil {
		err = file.Remove()
	} else {
		err = file.Write(append(host.EncodeJSON(g), '\n'))
	}
	if err != nil {
		return fmt.Errorf("save the accepted cluster bootstrap proposal: %w", err)
	}
	f.accepted = g
	return nil
}

// ReceiveBootstrap handles a bootstrap message from another server.
func (f *Joiner) ReceiveBootstrap(from uint64, payload []byte) error {
	var m bootstrap.Message
	if err := json.Unmarshal(payload, &m); err != nil || !m.Valid() {
		return errors.New("malformed bootstrap step")
	}
	if cluster := f.host.Identity().Cluster; cluster != 0 {
		if a := bootstrap.Answer(cluster, &m); a != nil {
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

// JoinedMembers returns the meta group's members as listed in the reply to this server's join request. The server needs
// them to answer the meta leader until it has received the group's snapshot.
func (f *Joiner) JoinedMembers() []meta.Replica {
	f.mu.Lock()
	defer f.mu.Unlock()
	var all []meta.Replica
	for _, s := range f.joinMembers {
		all = append(all, meta.Replica{ID: s.Member, Server: s.ID})
	}
	return all
}

func (f *Joiner) sendJSON(server uint64, kind peer.Kind, v any) {
	// A lost message is harmless, because each step is repeated until it takes effect.
	f.peers.SendBytes(server, peer.LaneRequests, kind, host.EncodeJSON(v))
}

// logWaiting logs why this server is still waiting to rejoin, at a limited rate.
func (f *Joiner) logWaiting(line string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if line, due := f.waiting.next(line); due {
		f.host.Options.Logger.Warn("Waiting to rejoin the cluster", "reason", line)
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
func (f *Joiner) facts() (seen bootstrap.Facts) {
	seen.Adrift, seen.Unprepared = f.identityLoss != nil, !f.host.Options.MayBootstrap()
	seen.Routes = f.routes(func(id uint64) bool { return !f.peers.LacksJetStream(id) })
	for id, g := range f.peers.KnownPeers() { // order: the machine sorts them
		if !g.MessagesOnly {
			seen.Peers = append(seen.Peers, bootstrap.Peer{
				Server:  meta.Server{ID: id, Name: g.Name, Route: g.Route, Tags: g.Tags, Format: g.Offered()},
				Cluster: g.Cluster, Former: g.Former, Up: g.Up,
			})
		}
	}
	return seen
}

// Admission is the membership that an uninitialized server has obtained.
type Admission struct {
	ID    host.Identity
	First []meta.Server // the meta group's initial members, if this server is one of them
}

// Standalone returns the membership with which an uninitialized standalone server bootstraps a cluster of one, or nil
// if the server is initialized.
func (f *Joiner) Standalone() *Admission {
	id := f.host.Identity()
	if !id.Blank() {
		return nil
	}
	// Use the server id, which is already durable, as the cluster id. With a new random id, a crash during this start
	// would leave a log that the next start rejects as another cluster's.
	id.Cluster, id.Member, id.Founder, id.Format = id.Server, 1, true, meta.FormatMin
	self := f.peers.Self()
	self.Member = id.Member
	return &Admission{id, []meta.Server{self}}
}

// JoinOrBootstrap waits until this server belongs to a cluster. If the server had lost its identity, it then
// quarantines the old data.
func (f *Joiner) JoinOrBootstrap() (*Admission, error) {
	id, first, err := f.run()
	if err == nil && f.identityLoss != nil {
		err = f.host.PutAllAside(f.identityLoss)
	}
	if err != nil {
		return nil, err
	}
	f.host.Options.Logger.Debug("Joined the meta group", "member", id.Member, "cluster", fmt.Sprintf("%016x", id.Cluster))
	return &Admission{id, first}, nil
}

// MetaInitialState returns the initial members of the meta group and the log entry at which the group starts. Both are
// empty on a server that joined after the bootstrap.
func (f *Joiner) MetaInitialState(id host.Identity, first []meta.Server, e storage.Engine) ([]meta.Server, replica.Entry, error) {
	if !id.Founder {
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
	return first, host.GenesisEntry(members), nil
}

// initialMembers returns the cluster's initial members. Until the meta group has a checkpoint, the server needs this list
// each time it starts. A server that started standalone has no bootstrap record, and is itself the only initial member.
func (f *Joiner) initialMembers(id host.Identity) []meta.Server {
	if f := f.accepted; f != nil && f.Cluster == id.Cluster {
		return f.Servers
	}
	if id.Cluster != id.Server {
		return nil
	}
	self := f.peers.Self()
	self.Member = id.Member
	return []meta.Server{self}
}
