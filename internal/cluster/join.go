package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
)

// A server that joins takes the place of the one that had its name. Its request, and the command made of it, may be delayed until it
// has lost its disk and has a successor of its own, which must not be displaced. So the request names the server that it replaces,
// which cannot be a later one, and the command is conditional on that server's record.
//
//	ask -> "your name is that of X" -> ask to replace X -> JoinServer if X is still the last -> member id

// joinRequest asks a member for admission, or carries its answer.
type joinRequest struct {
	Server   *meta.Server `json:"server,omitempty"`   // who wants to join
	Lost     uint64       `json:"lost,omitempty"`     // the member that it was, and must not be any more
	Replaces uint64       `json:"replaces,omitempty"` // the last server with its name, as an answer has told
	Removed  bool         `json:"removed,omitempty"`  // under an earlier id: another server may have taken its place
	// Run identifies the process that asks, and is repeated in the answer. Earlier versions set neither it nor Replaces.
	Run    uint64      `json:"run,omitempty"`
	Answer *joinAnswer `json:"answer,omitempty"`
}

type joinAnswer struct {
	Cluster  uint64        `json:"cluster"`
	Member   uint64        `json:"member"`
	Servers  []meta.Server `json:"servers"`
	Err      string        `json:"err,omitempty"`
	Replaces uint64        `json:"replaces,omitempty"` // not admitted yet: ask again with this

	NameInUse bool `json:"name_in_use,omitempty"` // with Err: a live server has the name
}

// holderGrace is how long a server that has found its name in use by a live one waits after that one was last seen.
// It outlasts a restart of the holder.
const holderGrace = 10 * time.Second

// ask sends a request to join. The caller holds the lock.
func (f *bootstrapper) ask(server, lost uint64) {
	self := f.c.self()
	f.tell(server, peer.KindJoin, joinRequest{Server: &self, Lost: lost, Replaces: f.replaces, Removed: errors.Is(f.adrift, errRemovedEarly), Run: f.runID})
}

// askAll asks all servers that can be reached, and reports whether a member is among them.
func (f *bootstrapper) askAll(lost uint64) (asked bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, g := range f.c.met() { // order: all are asked, the answers are the same
		f.ask(id, lost) // It may have become a member since its greeting.
		asked = asked || g.Cluster != 0
	}
	return asked
}

// receiveJoin handles a request to join, or the answer to ours.
func (f *bootstrapper) receiveJoin(from uint64, payload []byte) error {
	var m joinRequest
	if err := json.Unmarshal(payload, &m); err != nil {
		return fmt.Errorf("malformed join request: %w", err)
	}
	switch {
	case m.Answer != nil:
		if m.Run == 0 || m.Run == f.runID {
			f.answered(from, m.Answer)
		}
	case m.Server == nil || m.Server.ID != from || f.c.Meta() == nil:
	case f.c.metaGroup.leader() == 0:
		f.answer(&m, &joinAnswer{Err: ErrUnavailable.Error()}) // It asks again.
	default:
		f.c.ReadMeta(func(err error) {
			if err != nil {
				f.answer(&m, &joinAnswer{Err: err.Error()})
				return
			}
			f.consider(&m)
		})
	}
	return nil
}

// consider judges a request by the current state of the meta group.
func (f *bootstrapper) consider(m *joinRequest) {
	prior := f.c.Meta().Prior(m.Server)
	known := prior.ID == m.Server.ID
	switch {
	case known && prior.Removed:
		f.answer(m, &joinAnswer{Err: api.ErrServerNotMember.Error()})
	case known && m.Lost != prior.Member && m.Server.Route == prior.Route:
		f.welcome(m, prior) // A repetition.
	case known && f.c.witness.contested(prior.ID):
		f.answer(m, &joinAnswer{Err: "another process with this server id is connected to the cluster"})
	case known, prior.ID == 0:
		f.admit(m, prior)
	case m.Removed && !prior.Removed && m.Server.Route != prior.Route:
		f.answer(m, &joinAnswer{Err: fmt.Sprintf("the server at %s has replaced this one; stop this server, or give it another server_name", prior.Route)})
	case !prior.Removed && f.c.witness.answers(prior.ID):
		f.refuseNamesake(m, prior)
	case m.Run != 0 && m.Replaces != prior.ID:
		f.answer(m, &joinAnswer{Replaces: prior.ID})
	default:
		f.admit(m, prior)
	}
}

// refuseNamesake refuses a server that has the name of a live one. It keeps asking, so it takes over once that is gone.
func (f *bootstrapper) refuseNamesake(m *joinRequest, holder *meta.Server) {
	if last := f.namesakeLogged.get(); time.Since(last) > time.Minute {
		f.namesakeLogged.set(time.Now())
		f.c.opts.Logger.Warn("Refused a new server that has the name of a live one", "server", holder.Name, "address", m.Server.Route, "holder", holder.Route)
	}
	f.answer(m, &joinAnswer{NameInUse: true, Err: fmt.Sprintf(
		"the name %q is in use by the live server at %s; stop that server to replace it, or give this one another server_name", holder.Name, holder.Route)})
}

// admit has the meta group take in a server that asks to join, and answers it.
func (f *bootstrapper) admit(m *joinRequest, prior *meta.Server) {
	s := *m.Server
	if s.Format = 0; f.c.Understands(meta.FormatBase) && !f.c.lacks(s.ID, meta.FormatBase) {
		s.Format = f.c.formatToAdmit(s.ID) // Otherwise it says so itself, when all servers know of it.
	}
	f.c.ProposeMeta(f.c.joinCommand(meta.JoinServer{Server: s, Lost: m.Lost, Prior: prior}), WaiterFunc(func(result any, err error) {
		switch r, _ := result.(*meta.Result); {
		case err != nil:
			f.answer(m, &joinAnswer{Err: err.Error()})
		case r.Err != nil:
			f.answer(m, &joinAnswer{Err: r.Err.Error()})
		default:
			f.welcome(m, r.Server)
		}
	}))
}

// joinCommand encodes a command, without its condition while a server would ignore that.
func (p *peers) joinCommand(c meta.JoinServer) []byte {
	if !p.Understands(meta.FormatPrior) {
		c.Prior = nil
	}
	return meta.Encode(meta.KindJoinServer, &c)
}

func (f *bootstrapper) welcome(m *joinRequest, as *meta.Server) {
	a := &joinAnswer{Cluster: f.c.identity().cluster, Member: as.Member}
	for _, s := range f.c.Meta().Servers() {
		a.Servers = append(a.Servers, *s)
	}
	f.answer(m, a)
}

func (f *bootstrapper) answer(m *joinRequest, a *joinAnswer) {
	f.tell(m.Server.ID, peer.KindJoin, joinRequest{Run: m.Run, Answer: a})
}

// answered takes the answer to a request of this process.
func (f *bootstrapper) answered(from uint64, a *joinAnswer) {
	if a.Err == api.ErrServerNotMember.Error() {
		f.removed()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case a.Err != "":
		f.waiting.answer = a.Err
		if a.NameInUse && time.Since(f.namesakeLogged.get()) > time.Minute {
			f.namesakeLogged.set(time.Now())
			f.c.opts.Logger.Warn("Cannot join the cluster; retrying", "error", a.Err)
		}
		if a.NameInUse && f.nameInUse.extend(time.Now()) > staleLinkFor {
			f.replaces, f.holdUntil = 0, time.Now().Add(holderGrace)
		}
	case a.Replaces != 0 && time.Now().Before(f.holdUntil):
	case a.Replaces != 0:
		f.replaces = a.Replaces
		f.ask(from, 0)
	default:
		f.joined, f.intro = a, a.Servers
	}
}

const awaitStateEvery = 2 * time.Second

// awaitState repeats the request to join until the meta group's state is here. A server that is removed before that is sent
// nothing, and would wait for ever.
func (f *bootstrapper) awaitState() {
	for {
		select {
		case <-f.c.ctx.Done():
			return
		case <-time.After(awaitStateEvery):
		}
		if f.c.Meta().Server(f.c.ServerID()) != nil {
			return
		}
		f.askAll(0)
	}
}

// removedError refuses the handshake of a removed server. Earlier releases compare the text, so it must not change.
func removedError(name string, id uint64) error {
	return &peer.Refusal{Code: peer.RefusedRemoved, Reason: fmt.Sprintf("server %q (id %016x) was removed from the cluster", name, id)}
}

var errRemovedEarly = errors.New("it was removed from the cluster, or replaced by a server with its name, before it held any data")

// removed is called when a member says that this server was removed. If it holds nothing it is as good as an empty directory: it leaves
// a mark and stops, since a process cannot change its id. What becomes of data is for an operator to decide.
func (f *bootstrapper) removed() {
	if f.c.opts.MessagesOnly {
		return
	}
	if !f.holdsNothing() {
		f.removal.Do(func() {
			f.c.opts.Logger.Warn("This server was removed from the cluster; to rejoin as a new server, move its data directory away and restart",
				"dir", f.c.opts.Dir)
		})
		return
	}
	f.mu.Lock() // Several members may say it at once.
	defer f.mu.Unlock()
	err := durable.Replace(f.c.opts.FS, filepath.Join(f.c.opts.Dir, removedMark), ".new", nil)
	f.c.onFatal(errors.Join(fmt.Errorf("this server is stopping because %w; restart it to join as a new server, if its name is free", errRemovedEarly), err))
}

// holdsNothing reports whether this server is known to have neither the meta group's state nor a replica.
func (f *bootstrapper) holdsNothing() bool {
	m := f.c.Meta()
	isStream := func(g wal.GroupID) bool { return g != meta.MetaGroup }
	return f.c.identity().blank() || m != nil && len(m.AllServers()) == 0 && !slices.ContainsFunc(f.c.log.Groups(), isStream)
}
