package cluster

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/transfer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// A receiver measures its disk after every measureBytes, and a sender every measureEvery.
	measureBytes = 1 << 20
	measureEvery = 100 * time.Millisecond

	// shortageFor is how long a failure for lack of space is reported. It outlasts the pause before the next attempt.
	shortageFor = 3 * snapRetryMax

	// A reported need includes 1/overheadShare for indexes and partly filled files.
	overheadShare = 16
)

// snapshotSpace tracks the disk space that this server has promised to incoming snapshots, and the space that transfers
// have lacked.
type snapshotSpace struct {
	mu        sync.Mutex
	inbound   map[*inbound]bool
	memory    int64                 // promised to the snapshots of memory streams
	shortages map[memberOf]shortage // by the receiving member, which is on another server if this one is the sender
}

// shortage is a transfer's failure for lack of space on this server.
type shortage struct {
	need, room int64 // the bytes that the transfer needs, and those that were available
	outdated   int64 // the size of the replica that the snapshot replaces
	at         time.Time
	sending    bool
	atLeast    bool        // need is only a lower bound
	stands     func() bool // reports whether the transfer is still needed
}

func (p *snapshotSpace) note(member memberOf, s shortage) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.shortages == nil {
		p.shortages = make(map[memberOf]shortage)
	}
	p.shortages[member] = s
}

func (p *snapshotSpace) last(member memberOf) (s shortage, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s, ok = p.shortages[member]
	return s, ok
}

func (p *snapshotSpace) lacks(member memberOf, now time.Time) bool {
	s, ok := p.last(member)
	return ok && s.current(now)
}

func (s shortage) current(now time.Time) bool { return now.Sub(s.at) < shortageFor && s.stands() }

func (p *snapshotSpace) clear(member memberOf) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.shortages, member)
}

func (p *snapshotSpace) forget(g wal.GroupID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.shortages, func(m memberOf, _ shortage) bool { return m.group == g })
}

// RebuildShortage is the disk space that this server lacks for snapshot transfers.
type RebuildShortage struct {
	Bytes    int64 // an estimate
	AtLeast  bool  // Bytes is only a lower bound
	Replicas int   // that are waiting for it
	Sending  bool  // the replicas are on other servers

	Outdated   int64 // the size of the waiting replicas, which stay on disk until their snapshots are installed
	Damaged    int64 // the size of DamagedDir
	DamagedDir string
}

func (s RebuildShortage) String() string {
	replicas := "1 replica"
	if s.Replicas > 1 {
		replicas = fmt.Sprint(s.Replicas, " replicas")
	}
	about := "about"
	if s.AtLeast {
		about = "at least"
	}
	text := fmt.Sprintf("it needs %s %d MiB more disk space", about, (s.Bytes+1<<20-1)>>20)
	if s.Sending {
		text += " to keep the writes that arrive while it rebuilds " + replicas + " on other servers; add space, raise transfer_rate or write less"
	} else {
		text += " to rebuild " + replicas + "; add space, and the rebuild continues by itself"
	}
	if s.Damaged >= 1<<20 {
		text += fmt.Sprintf("; deleting %s/ frees %d MiB, and is safe unless a bucket is lost, diverged or without a quorum", s.DamagedDir, s.Damaged>>20)
	}
	return text
}

// RebuildShortages returns the space that this server lacks as a receiver and as a sender of snapshots.
func (c *Cluster) RebuildShortages() (all []RebuildShortage) {
	p, now := &c.snapshots.space, time.Now()
	p.mu.Lock()
	shortages := maps.Clone(p.shortages)
	p.mu.Unlock()
	for _, sending := range []bool{false, true} {
		sum := RebuildShortage{Sending: sending}
		var room, overlap int64
		for _, s := range shortages { // order: a sum
			if s.sending == sending && s.current(now) {
				if sum.Replicas == 0 || s.room < room {
					room = s.room
				}
				// Replicas can be rebuilt in turn, so only one outdated copy at a time coexists with its successor.
				freed := min(s.outdated, s.need)
				sum.Bytes += s.need - freed
				overlap = max(overlap, freed)
				sum.Outdated += s.outdated
				sum.Replicas++
				sum.AtLeast = sum.AtLeast || s.atLeast
			}
		}
		if sum.Replicas > 0 {
			sum.Bytes += overlap - room // They all compete for the same room.
			sum.DamagedDir = filepath.Join(c.opts.Dir, host.DamagedDir)
			sum.Damaged = treeBytes(c.opts.FS, sum.DamagedDir)
			all = append(all, sum)
		}
	}
	return all
}

// treeBytes returns the size of the files at or below a path. It skips what it cannot read.
func treeBytes(fsys vfs.FS, path string) (total int64) {
	info, err := fsys.Stat(path)
	if err != nil {
		return 0
	}
	if !info.IsDir() {
		return info.Size()
	}
	names, _ := fsys.List(path)
	for _, name := range names {
		total += treeBytes(fsys, filepath.Join(path, name))
	}
	return total
}

// storedBytes returns the uncompressed size of the local replica's messages and retention window.
func (g *group) storedBytes() int64 {
	if g.stream != nil {
		if m := g.stream.Machine(); m != nil {
			return int64(m.StoredBytes())
		}
	}
	return 0
}

// diskBytes estimates the disk space that a copy of the local replica needs, or returns 0. A receiver refuses a snapshot
// by this figure, so it is the lower of two: one ignores compression, and the other may include removed data.
func (g *group) diskBytes() int64 {
	if g.stream != nil {
		if l := g.stream.local.Load(); l != nil {
			if e, ok := l.engine.(storage.DiskUser); ok {
				return min(e.LiveDiskBytes(), g.storedBytes())
			}
		}
	}
	return 0
}

func (g *group) inMemory() bool { return g.stream != nil && storeOf(g.stream.Config()) == storeMemory }

// inbound reads an arriving snapshot, and fails when the disk has no room for it or its replica has stopped.
type inbound struct {
	s       *snapshots
	g       *group
	r       *replica.Replica
	arrival *transfer.Arrival
	source  io.Reader // the arrival, after what peek has taken from it

	memory int64 // see reserveMemory; guarded by snapshotSpace.mu

	room     int64 // at the start
	read     atomic.Int64
	measured int64 // the value of read at the last measurement
}

var errNoRoom = errors.New("too little disk space for the snapshot")

// reserve sets disk space aside for a snapshot, or refuses it. The caller must call release.
func (s *snapshots) reserve(g *group, r *replica.Replica, a *transfer.Arrival) (*inbound, error) {
	in := &inbound{s: s, g: g, r: r, arrival: a, source: a}
	if g.inMemory() {
		return in, nil
	}
	_, in.room = s.ledger.MeasureRoom()
	p := &s.space
	p.mu.Lock()
	for other := range p.inbound { // order: a sum
		in.room -= max(0, other.arrival.Space-other.read.Load())
	}
	fits := a.Space <= in.room
	if fits {
		if p.inbound == nil {
			p.inbound = make(map[*inbound]bool)
		}
		p.inbound[in] = true
	}
	p.mu.Unlock()
	if !fits {
		return nil, in.failed(errNoRoom)
	}
	if last, ok := p.last(in.member()); ok && (!last.atLeast || last.need <= in.room) {
		p.clear(in.member())
	}
	return in, nil
}

// release ends the reservation. It may be called again.
func (in *inbound) release() {
	in.s.space.mu.Lock()
	defer in.s.space.mu.Unlock()
	delete(in.s.space.inbound, in)
	in.s.space.memory -= in.memory
	in.memory = 0
}

func (in *inbound) member() memberOf { return memberOf{in.g.id, in.r.ID()} }

func (in *inbound) Read(p []byte) (int, error) {
	if read := in.read.Load(); read-in.measured >= measureBytes {
		in.measured = read
		if in.g.rep.Load() != in.r || in.r.Status().Stopped != nil {
			return 0, errors.New("the replica has stopped")
		}
		if _, room := in.s.ledger.MeasureRoom(); room < 0 && !in.g.inMemory() {
			return 0, errNoRoom
		}
	}
	n, err := in.source.Read(p)
	in.read.Add(int64(n))
	return n, err
}

// failed records a shortage if err is one, and returns the error for the sender.
func (in *inbound) failed(err error) error {
	if !errors.Is(err, errNoRoom) && !vfs.IsNoSpaceError(err) {
		return err
	}
	// The snapshot is larger than the room, even if its announced size is not.
	need := max(in.arrival.Space, in.room, measureBytes)
	need += need / overheadShare
	g, r, applied := in.g, in.r, in.r.Status().Applied
	in.s.space.note(in.member(), shortage{
		need: need, room: in.room, outdated: g.diskBytes(), atLeast: in.arrival.Space <= max(in.room, 0), at: time.Now(),
		stands: func() bool { return g.rep.Load() == r && r.Status().Applied == applied },
	})
	g.logger().Warn("Too little disk space to receive a snapshot", "needed_bytes", need, "missing_bytes", need-in.room)
	return fmt.Errorf("server %q lacks about %d bytes of disk space for the snapshot", in.s.host.Options.Name, need-in.room)
}

// snapshotHold is the space that an outgoing snapshot keeps in use on its sender: removed data that the snapshot has yet to
// read, and the log entries that the receiver will need afterwards. Both grow with the writes during the transfer. The
// transfer is abandoned before they take more than half of the room for writes.
type snapshotHold struct {
	s        *snapshots
	g        *group
	r        *replica.Replica
	member   memberOf
	measured time.Time
	held     int64 // when the transfer was abandoned

	// Set by the goroutine that writes the snapshot.
	index   atomic.Uint64 // the snapshot is at this log index or a later one
	pinned  atomic.Pointer[func() int64]
	written atomic.Int64
}

var (
	errHoldsTooMuch = errors.New("the receiver is too slow for the free space on this server")
	errLogDropped   = errors.New("the log entries that follow the snapshot were dropped for lack of disk space")
)

func newSnapshotHold(s *snapshots, g *group, r *replica.Replica, member uint64) *snapshotHold {
	h := &snapshotHold{s: s, g: g, r: r, member: memberOf{g.id, member}}
	h.index.Store(r.Status().Applied)
	return h
}

// write writes the replica's snapshot.
func (h *snapshotHold) write(w io.Writer) (replica.Entry, error) {
	defer h.pinned.Store(nil)
	h.index.Store(h.r.Status().Applied)
	h.written.Store(0)
	return h.r.Machine().WriteSnapshot(holdWriter{w, h})
}

// holdWriter implements storage.PinWatcher.
type holdWriter struct {
	io.Writer
	h *snapshotHold
}

func (w holdWriter) WatchPinned(pinned func() int64) { w.h.pinned.Store(&pinned) }

func (w holdWriter) Write(p []byte) (int, error) {
	n, err := w.Writer.Write(p)
	w.h.written.Add(int64(n))
	return n, err
}

// check returns an error if the transfer must be abandoned.
func (h *snapshotHold) check(now time.Time) error {
	if now.Sub(h.measured) < measureEvery {
		return nil
	}
	h.measured = now
	var onDisk int64
	if pinned := h.pinned.Load(); pinned != nil {
		onDisk = (*pinned)()
	}
	if h.g.inMemory() {
		if onDisk > max(0, h.s.ledger.HeapRoom()) {
			return errors.New("the receiver is too slow for the free memory on this server")
		}
		onDisk = 0
	}
	log, index := h.s.host.Log, h.index.Load()
	if !h.g.stateless.has(h.member.member) { // A log-only member keeps its own log.
		// The receiver would need a second snapshot, and the space to hold both.
		if st, ok := log.State(h.g.id); ok && st.First > index+1 {
			h.held = max(h.held, onDisk, measureBytes)
			return errLogDropped
		}
		if log.Stale(h.g.id) > index {
			onDisk += log.StaleBytes()
		}
	}
	h.held = onDisk
	if onDisk > 0 {
		if room, _ := h.s.ledger.MeasureRoom(); onDisk > room {
			return errHoldsTooMuch
		}
	}
	return nil
}

// ended records whether the transfer failed for lack of space on this server. One such failure may be the fault of a
// stalled receiver, so only a repeated one is reported.
func (h *snapshotHold) ended(err error) {
	written := h.written.Load()
	if !errors.Is(err, errHoldsTooMuch) && !errors.Is(err, errLogDropped) || written == 0 {
		h.s.space.clear(h.member)
		return
	}
	// The hold grows with the part that is sent, and may take half of the room.
	rest := float64(max(h.g.storedBytes()-written, written/overheadShare)) / float64(written)
	_, repeated := h.s.space.last(h.member)
	r := h.r
	h.s.space.note(h.member, shortage{need: int64(2 * rest * float64(h.held)), at: time.Now(), sending: true, stands: func() bool {
		return repeated && r.Status().Leading && !new(r.Status()).CaughtUp(h.member.member)
	}})
}
