package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/wal"
)

// A joining server replaces the previous server with the same name. A join request can be delayed for so long that its
// sender has meanwhile lost its disk and been replaced in turn. Such a stale request must not displace the newer
// server. The request therefore names the server that it replaces, and the meta group accepts it only if that server is
// still the latest with the name.
//
//	request -> "X has this name" -> request to replace X -> JoinServer if X is still the latest -> member id

// joinRequest asks a member for admission, or carries the member's answer.
type joinRequest struct {
	Server   *meta.Server `json:"server,omitempty"`   // the joining server
	Lost     uint64       `json:"lost,omitempty"`     // its previous member id, which must not be reused
	Replaces uint64       `json:"replaces,omitempty"` // the latest server with its name, from an earlier answer
	Removed  bool         `json:"removed,omitempty"`  // it was removed under an earlier id, and may have been replaced
	// Run is a random id of the requesting process, which the answer echoes.
	Run    uint64      `json:"run,omitempty"`
	Answer *joinAnswer `json:"answer,omitempty"`
}

type joinAnswer struct {
	Cluster  uint64        `json:"cluster"`
	Member   uint64        `json:"member"`
	Servers  []meta.Server `json:"servers"`
	Err      string        `json:"err,omitempty"`
	Replaces uint64        `json:"replaces,omitempty"` // not admitted yet; repeat the request with this value

	NameInUse bool `json:"name_in_use,omitempty"` // with Err: a live server has the name
}

// HolderGrace delays the replacement of a member by a joining server with the same name. The joining server is refused
// while the member is live, and waits this long after the last refusal before it asks to replace the member. The delay
// is longer than a restart takes, so a member that is only restarting is not replaced.
const HolderGrace = 10 * time.Second

// requestJoin sends a join request. The caller holds the lock.
func (f *Joiner) requestJoin(server, lost uint64) {
	self := f.peers.Self()
	f.sendJSON(server, peer.KindJoin, joinRequest{Server: &self, Lost: lost, Replaces: f.replaces, Removed: errors.Is(f.identityLoss, errRemovedEarly), Run: f.runID})
}

// requestJoinAll sends a join request to every reachable server, and reports whether any of them is a cluster member.
// If this server is rejoining after losing its meta group data, lost is its former member id; a new server passes 0.
func (f *Joiner) requestJoinAll(lost uint64) (asked bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, g := range f.peers.StoragePeers() { // order: every server gets the same request
		f.requestJoin(id, lost) // It may have become a member since its handshake.
		asked = asked || g.Cluster != 0
	}
	return asked
}

// ReceiveJoin handles a join request, or the answer to this server's request.
func (f *Joiner) ReceiveJoin(from uint64, payload []byte) error {
	var m joinRequest
	if err := json.Unmarshal(payload, &m); err != nil {
		return fmt.Errorf("malformed join request: %w", err)
	}
	switch {
	case m.Answer != nil:
		if m.Run == f.runID {
			f.handleJoinAnswer(from, m.Answer)
		}
	case m.Server == nil || m.Server.ID != from || f.host.Meta() == nil:
	case f.group.MetaLeader() == 0:
		f.answer(&m, &joinAnswer{Err: replica.ErrUnavailable.Error()}) // The sender retries.
	default:
		f.group.ReadMeta(func(err error) {
			if err != nil {
				f.answer(&m, &joinAnswer{Err: err.Error()})
				return
			}
			f.validateJoin(&m)
		})
	}
	return nil
}

// validateJoin checks a request against the current state of the meta group, and admits or refuses the server.
func (f *Joiner) validateJoin(m *joinRequest) {
	prior := f.host.Meta().Prior(m.Server)
	known := prior.ID == m.Server.ID
	outnumbered, misplaced := f.Misplaced()
	switch {
	case outnumbered:
		f.answer(m, &joinAnswer{Err: misplaced.Error()})
	case known && prior.Removed:
		f.answer(m, &joinAnswer{Err: api.ErrServerNotMember.Error()})
	case known && m.Lost != prior.Member && m.Server.Route == prior.Route:
		f.acceptJoin(m, prior) // A repeated request.
	case known && f.witness.contested(prior.ID):
		f.answer(m, &joinAnswer{Err: "another process with this server id is connected to the cluster"})
	case known, prior.ID == 0:
		f.admit(m, prior)
	case len(f.host.Meta().Named(prior.Name)) > 1 && !planted.NameTaken.On():
		f.answer(m, &joinAnswer{Err: fmt.Sprintf("several members are named %q, so it is unclear which one to replace; give this server another server_name", prior.Name)})
	case m.Removed && !prior.Removed && m.Server.Route != prior.Route:
		f.answer(m, &joinAnswer{Err: fmt.Sprintf("the server at %s has replaced this one; stop this server, or give it another server_name", prior.Route)})
	case !prior.Removed && f.witness.Answers(prior.ID):
		f.refuseNameClash(m, prior)
	case m.Replaces != prior.ID:
		f.answer(m, &joinAnswer{Replaces: prior.ID})
	default:
		f.admit(m, prior)
	}
}

// refuseNameClash refuses a joining server that has the same name as a live member. The joining server keeps retrying,
// so it replaces the member once the member is gone.
func (f *Joiner) refuseNameClash(m *joinRequest, holder *meta.Server) {
	if last := f.nameClashLogged.Get(); time.Since(last) > time.Minute {
		f.nameClashLogged.Set(time.Now())
		f.host.Options.Logger.Warn("Refused a new server that has the name of a live one", "server", holder.Name, "address", m.Server.Route, "holder", holder.Route)
	}
	f.answer(m, &joinAnswer{NameInUse: true, Err: fmt.Sprintf(
		"the name %q is in use by the live server at %s; stop that server to replace it, or give this one another server_name", holder.Name, holder.Route)})
}

// admit proposes a joining server to the meta group and sends it the result.
func (f *Joiner) admit(m *joinRequest, prior *meta.Server) {
	s := *m.Server
	g, greeted := f.peers.KnownPeers()[s.ID]
	if !greeted {
		// The sender has disconnected, and a server with the same name has connected since. Without the sender's
		// handshake its format is unknown, and recording the lowest one would switch off features that are in use.
		f.answer(m, &joinAnswer{Err: replica.ErrUnavailable.Error()})
		return
	}
	s.Format = f.peers.FormatToAdmit(g.Greeting)
	// Allow the replacement even if streams lose their quorum, because pods are replaced unattended. No data is
	// discarded: those streams recover if the replaced server returns.
	join := meta.JoinServer{Server: s, Lost: m.Lost, Prior: prior, Guard: f.roster.guard(true)}
	f.group.ProposeMeta(meta.Encode(meta.KindJoinServer, &join), meta.OnResult(func(r *meta.Result, err error) {
		if err != nil {
			f.answer(m, &joinAnswer{Err: err.Error()})
			return
		}
		if r.Created && prior.ID != 0 && !prior.Removed {
			f.host.Options.Logger.Warn("An empty server has replaced a member; keep the old data directory while streams depend on it",
				"server", s.Name, "streams", len(f.roster.dependents(prior)))
		}
		f.acceptJoin(m, r.Server)
	}))
}

func (f *Joiner) acceptJoin(m *joinRequest, as *meta.Server) {
	a := &joinAnswer{Cluster: f.host.Identity().Cluster, Member: as.Member}
	for _, s := range f.host.Meta().Servers() {
		a.Servers = append(a.Servers, *s)
	}
	f.answer(m, a)
}

func (f *Joiner) answer(m *joinRequest, a *joinAnswer) {
	f.sendJSON(m.Server.ID, peer.KindJoin, joinRequest{Run: m.Run, Answer: a})
}

// handleJoinAnswer handles the answer to this process's join request.
func (f *Joiner) handleJoinAnswer(from uint64, a *joinAnswer) {
	if a.Err == api.ErrServerNotMember.Error() {
		f.removed()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case a.Err != "":
		f.waiting.answer = a.Err
		if a.NameInUse && time.Since(f.nameClashLogged.Get()) > time.Minute {
			f.nameClashLogged.Set(time.Now())
			f.host.Options.Logger.Warn("Cannot join the cluster; retrying", "error", a.Err)
		}
		if a.NameInUse && f.nameInUse.extend(time.Now()) > staleLinkFor {
			f.replaces, f.holdUntil = 0, time.Now().Add(HolderGrace)
		}
	case a.Replaces != 0 && time.Now().Before(f.holdUntil):
	case a.Replaces != 0:
		f.replaces = a.Replaces
		f.requestJoin(from, 0)
	default:
		f.joined, f.joinMembers = a, a.Servers
	}
}

const awaitStateEvery = 2 * time.Second

// AwaitState repeats the join request until the meta group's snapshot arrives. If this server is removed before then,
// the snapshot never comes, and the answer to a repeated request tells the server of its removal.
func (f *Joiner) AwaitState() {
	for loop.Sleep(f.host.Ctx, awaitStateEvery) && f.host.Meta().Server(f.host.ServerID()) == nil {
		f.requestJoinAll(0)
	}
}

// removedError refuses the handshake of a removed server.
func removedError(name string, id uint64) error {
	return &peer.Refusal{Code: peer.RefusedRemoved, Reason: fmt.Sprintf("server %q (id %016x) was removed from the cluster", name, id)}
}

var errRemovedEarly = errors.New("it was removed from the cluster, or replaced by a server with its name, before it held any data")

// removed is called when a member reports that this server was removed from the cluster. A server without data writes a
// marker file and stops, so that it joins under a new id after a restart. A server with data only logs a warning,
// because an operator must decide what happens to the data.
func (f *Joiner) removed() {
	if f.host.Options.MessagesOnly {
		return
	}
	if !f.hasNoData() {
		if !f.wasRemoved.Swap(true) {
			f.host.Options.Logger.Warn("This server was removed or replaced, and no stream needs it now; to join as a new server, use another data directory and keep this one",
				"dir", f.host.Options.Dir)
		}
		return
	}
	f.mu.Lock() // Several members may report it concurrently.
	defer f.mu.Unlock()
	err := durable.Replace(f.host.Options.FS, filepath.Join(f.host.Options.Dir, host.RemovedMark), ".new", nil)
	f.host.Fail(errors.Join(fmt.Errorf("this server is stopping because %w; restart it to join as a new server, if its name is free", errRemovedEarly), err))
}

// hasNoData reports whether this server is known to have neither meta group state nor a replica.
func (f *Joiner) hasNoData() bool {
	m := f.host.Meta()
	isStream := func(g wal.GroupID) bool { return g != meta.MetaGroup }
	return f.host.Identity().Blank() || m != nil && len(m.AllServers()) == 0 && !slices.ContainsFunc(f.host.Log.Groups(), isStream)
}

// ToldRemoved reports whether a member has said that this server was removed.
func (f *Joiner) ToldRemoved() bool { return f.wasRemoved.Load() || f.witness.toldRemoved() }
