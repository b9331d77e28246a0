package membership

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Witness records facts about the other servers in order to detect three operator errors. A server's log progress
// reveals a disk that was restored from a snapshot. Its process id reveals a cloned data directory. The peers' lists of
// connected servers reveal a server that starts with an empty data directory under the name of a live one.
type Witness struct {
	host    *host.Host
	peers   *peers.Peers
	group   MetaGroup
	disk    Disk
	current func() bool   // reports whether this server has caught up with the meta group since it started
	wake    chan struct{} // requests an immediate report

	mu        sync.Mutex
	seen      map[uint64]host.Progress // by server
	changed   bool                     // seen has changed since it was last stored
	members   []string                 // see witnessGreeting
	lost      map[uint64][]uint64      // by server; see progressFrame
	processes map[uint64]uint64        // by server
	links     map[uint64]peerLinks
	duplicate streak // refusals of this process as a duplicate

	// run owns these.
	unsynced bool // the synced copy of seen is outdated
	synced   time.Time
}

// witnessGreeting is the part of the peer handshake that helps to detect restored disks and cloned servers. A server
// that sends it accepts KindProgress frames.
type witnessGreeting struct {
	Process uint64                   `json:"process"`
	Seen    map[uint64]host.Progress `json:"seen,omitempty"`
	Members []string                 `json:"members,omitempty"` // the names of the cluster's servers; see abandonSecondCluster
}

// progressFrame is the payload of a KindProgress frame.
type progressFrame struct {
	Progress  host.Progress     `json:"progress"`
	Connected map[uint64]uint64 `json:"connected"`      // the process of each server
	Lost      []uint64          `json:"lost,omitempty"` // Raft ids of the sender's sole replicas that are lost for good

	// Removed lists the connected servers that are no longer members. One that lagged never receives that log entry.
	Removed []uint64 `json:"removed,omitempty"`
}

// peerLinks holds the servers that a peer reported as connected, and the time of that report.
type peerLinks struct {
	servers map[uint64]uint64
	removed []uint64
	at      time.Time
}

const (
	witnessKey = "witness" // in the greeting

	syncSeenEvery = 5 * time.Second

	ProgressEvery  = 200 * time.Millisecond // the interval of progress reports while the log is being written
	progressRepeat = 5                      // rounds after which an unchanged frame is sent again
	peerLinksTTL   = 3 * time.Second        // how long a peer's list of connections counts

	// staleLinkFor is how long a conflict over a server's id or name must last before it counts as real. A shorter
	// conflict may come from a dead process whose connections have not timed out yet.
	staleLinkFor = 7 * time.Second
)

// Disk is the local log, as the detection of restored disks needs it.
type Disk interface {
	// Progress returns how far this server has written its log.
	Progress() host.Progress
	// CheckRemembered compares the log with the progress that a peer remembers.
	CheckRemembered(server uint64, p host.Progress)
}

// NewWitness returns a witness, and registers its frames with p.
func NewWitness(h *host.Host, p *peers.Peers, g MetaGroup, disk Disk, current func() bool) *Witness {
	w := &Witness{
		host: h, peers: p, group: g, disk: disk, current: current, wake: make(chan struct{}, 1), lost: make(map[uint64][]uint64),
		seen: make(map[uint64]host.Progress), processes: make(map[uint64]uint64), links: make(map[uint64]peerLinks),
	}
	p.Handle(peer.KindProgress, w.receive)
	return w
}

// Load reads the peers' log progress that earlier runs of this server have saved. It runs before the first handshake. A
// missing file is harmless, except that a peer's restored disk may then go undetected.
func (w *Witness) Load() {
	recent, _ := w.host.Kept(host.SeenFile)
	sealed, _ := host.ReadFile(w.host.Options.FS, filepath.Join(w.host.Options.Dir, host.CopiesDir, host.SeenFile))
	synced, _ := host.Unseal(sealed)
	for _, text := range [][]byte{recent, synced} {
		var seen map[uint64]host.Progress
		_ = json.Unmarshal(text, &seen)
		for server, p := range seen { // order: each alone
			if p.After(w.seen[server]) {
				w.seen[server] = p
			}
		}
	}
	w.announce()
}

// announce updates the process id, peer progress and member names that this server sends in future handshakes. The
// caller holds the lock, unless the transport has not started yet.
func (w *Witness) announce() {
	w.peers.Tell(witnessKey, witnessGreeting{Process: w.host.Process, Seen: w.seen, Members: w.members})
}

// greet checks a peer's handshake for a duplicate server id. It also compares this server's log with the progress that
// the peer remembers, to detect a restored disk.
func (w *Witness) greet(from peer.Hello, g *peers.Greeting) error {
	var told witnessGreeting
	if w.host.Options.MessagesOnly || json.Unmarshal(g.Others[witnessKey], &told) != nil {
		return nil // Servers without JetStream send none.
	}
	if err := w.admitProcess(from.Server, told.Process); err != nil {
		return err
	}
	if g.Clock != 0 {
		// Record the peer's clock before checking for a restored disk. The restore is timestamped with the peer's time,
		// because restoring a VM snapshot may have set the local clock back too.
		w.host.Clock.Observe(from.Server, g.Clock)
	}
	w.disk.CheckRemembered(from.Server, told.Seen[w.host.ServerID()])
	return nil
}

// admitProcess accepts only one process at a time for each server id.
func (w *Witness) admitProcess(server, process uint64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch known := w.processes[server]; {
	case known == process || known == 0:
	case w.peers.Reachable(server):
		return &peer.Refusal{Code: peer.RefusedDuplicate, Reason: fmt.Sprintf(
			"another process with server id %016x is still connected; if this persists, one of them runs on a cloned data directory", server)}
	default:
		w.peers.Transport.Reconnect(server) // Ends the remaining connections of the previous process.
	}
	w.processes[server] = process
	return nil
}

// refusedAsDuplicate is called when a peer refuses this server because another live process has the same server id. One
// of the two runs on a cloned data directory. If the refusals persist, this server assumes that it is the clone and
// stops, unless it has caught up with the cluster and still has peers.
func (w *Witness) refusedAsDuplicate(by string) {
	w.mu.Lock()
	lasted := w.duplicate.extend(time.Now())
	w.mu.Unlock()
	if lasted > staleLinkFor && (!w.current() || len(w.peers.PeerIDs()) == 0) {
		w.host.Fail(fmt.Errorf("the data directory %s is a clone: server %q is connected to another running process with the same server id %016x; "+
			"to add a server, start it with an empty data directory and its own server_name", w.host.Options.Dir, by, w.host.ServerID()))
	}
}

// Answers reports whether a server is alive: it is this server, or it responds to pings from this server or from a
// peer.
func (w *Witness) Answers(server uint64) bool {
	return w.peers.IsUp(server) || w.reported(server, func(uint64) bool { return true })
}

// contested reports whether a peer and this server are connected to different processes with the same server id.
func (w *Witness) contested(server uint64) bool {
	return w.reported(server, func(process uint64) bool { return process != 0 && process != w.processes[server] })
}

// reported reports whether any peer has recently said that it is connected to the given server. match is called with
// the process id that the peer sees for that server, with the lock held, and must return true for the peer to count.
func (w *Witness) reported(server uint64, match func(process uint64) bool) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.links { // order: any
		if process, ok := l.servers[server]; ok && time.Since(l.at) < peerLinksTTL && match(process) {
			return true
		}
	}
	return false
}

// toldRemoved reports whether a peer has recently listed this server as removed.
func (w *Witness) toldRemoved() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.links { // order: any
		if time.Since(l.at) < peerLinksTTL && slices.Contains(l.removed, w.host.ServerID()) {
			return true
		}
	}
	return false
}

func (w *Witness) receive(from uint64, payload []byte) error {
	var f progressFrame
	if err := json.Unmarshal(payload, &f); err != nil {
		return fmt.Errorf("malformed progress report: %w", err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.links[from], w.lost[from] = peerLinks{f.Connected, f.Removed, time.Now()}, f.Lost
	if f.Progress.After(w.seen[from]) {
		w.seen[from], w.changed = f.Progress, w.changed || f.Progress.Run != 0
		w.announce()
	}
	return nil
}

// ReportsLost reports whether the server of a stream's only replica has reported that replica as permanently lost.
func (w *Witness) ReportsLost(r meta.Replica) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return r.Server != w.host.ServerID() && slices.Contains(w.lost[r.Server], r.ID)
}

// NoteLost records the Raft ids of this server's lost replicas that were their stream's only replica. They are included
// in its reports to peers.
func (w *Witness) NoteLost(replicas []uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lost[w.host.ServerID()] = replicas
}

// ReportOnceSynced reports this server's progress as soon as everything submitted to the log is durable.
func (w *Witness) ReportOnceSynced() {
	w.host.Log.Submit(nil, func(error) {
		loop.Wake(w.wake)
	})
}

// Run periodically tells the peers how far this server has written its log, and saves what they report about their
// logs.
func (w *Witness) Run() {
	defer w.store(0)
	ticker := time.NewTicker(ProgressEvery)
	defer ticker.Stop()
	var sent []byte
	for round := 0; ; round++ {
		select {
		case <-w.host.Ctx.Done():
			return
		case <-ticker.C:
			w.store(syncSeenEvery)
		case <-w.wake:
		}
		up := w.peers.PeerIDs()
		f := progressFrame{Progress: w.disk.Progress(), Connected: make(map[uint64]uint64)}
		w.mu.Lock()
		for _, server := range up {
			f.Connected[server] = w.processes[server]
			if s := w.host.Meta().Server(server); s != nil && s.Removed {
				f.Removed = append(f.Removed, server)
			}
		}
		f.Lost = w.lost[w.host.ServerID()]
		w.mu.Unlock()
		frame := host.EncodeJSON(f)
		if round%progressRepeat == 0 || !bytes.Equal(frame, sent) {
			for _, server := range up {
				if w.peers.Told(server, witnessKey) != nil {
					w.peers.SendBytes(server, peer.LaneRaft, peer.KindProgress, frame)
				}
			}
		}
		sent = frame
	}
}

// store saves the peers' log progress in two files. The first is written on every change without fsync, so that a
// restarted process or a snapshot of the file system has the latest values. The second is fsynced at most once per
// interval, which bounds what a power cut, or a snapshot of the block device, can miss.
func (w *Witness) store(interval time.Duration) {
	c, m := w.host, w.host.Meta()
	var members []string
	for _, s := range m.Servers() {
		members = append(members, s.Name)
	}
	w.mu.Lock()
	// Forget a removed server once its name is taken and it neither votes nor has a replica, because a restored disk of
	// that server can then do no harm.
	maps.DeleteFunc(w.seen, func(server uint64, _ host.Progress) bool {
		s := m.Server(server)
		return s != nil && s.Removed && len(m.Named(s.Name)) > 0 && !votes(w.group, s.Member) && m.Load()[server] == 0
	})
	if !slices.Equal(members, w.members) {
		w.members = members
		w.announce()
	}
	seen, changed := maps.Clone(w.seen), w.changed
	w.changed = false
	w.mu.Unlock()
	maps.DeleteFunc(seen, func(_ uint64, p host.Progress) bool { return p.Run == 0 })
	var err error
	if changed {
		err, w.unsynced = c.Keep(host.SeenFile, host.EncodeJSON(seen)), true
	}
	if w.unsynced && err == nil && time.Since(w.synced) >= interval {
		err = host.Doubled{FS: c.Options.FS, Name: host.SeenFile}.Put(filepath.Join(c.Options.Dir, host.CopiesDir), host.EncodeJSON(seen))
		w.unsynced, w.synced = err != nil, time.Now()
	}
	if err != nil {
		c.Options.Logger.Debug("Failed to save the peers' log positions, which detect restored disks", "error", err)
	}
}

// streak is a series of refusals without a long gap.
type streak struct{ first, last time.Time }

// streakGap is the longest gap between two refused attempts to connect or join that still count as consecutive (one
// streak). It is longer than the retry interval, so ordinary retries do not break a streak.
const streakGap = 4 * time.Second

// extend records that a connection or join attempt was refused, and returns how long attempts have been refused in a
// row.
func (s *streak) extend(now time.Time) time.Duration {
	if now.Sub(s.last) > streakGap {
		s.first = now
	}
	s.last = now
	return now.Sub(s.first)
}
