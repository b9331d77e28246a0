package cluster

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/cluster/progress"
)

// The first byte of a peer.KindVitals frame. A frame with another value is ignored.
const (
	vitalsPing   = iota // | sender's time 8 | progress.Report |
	vitalsPong          // | the ping's time 8 |
	vitalsSync          // asks for an fsync
	vitalsSynced        // that fsync has completed
	vitalsMarks         // | progress.Mark ... |
)

const (
	// proofFor is how long a requested fsync proves that a server can vote.
	proofFor = 500 * time.Millisecond
	// backlogFrom is the number of unsent bytes from which a link counts as full.
	backlogFrom = 32 << 10
	// stallMax is how long an fsync may take before the server reports itself unhealthy.
	stallMax = 3 * time.Second
)

// vitals feeds a progress.Tracker with this server's measurements and its peers' reports. It never waits for the disk or
// for a shard, because it must keep working when they hang.
type vitals struct {
	host  *host.Host
	peers *peers.Peers
	epoch time.Time
	view  atomic.Pointer[progress.View]

	mu      sync.Mutex
	tracker *progress.Tracker
	probe   *diskProbe           // nil unless one is in flight
	asked   map[uint64]time.Time // when each server was last asked for an fsync
	proven  map[uint64]time.Time // when it last confirmed one
}

// diskProbe is an fsync that only tests the disk. Callers share it, so that they do not pile up behind a hung disk.
type diskProbe struct {
	askers []uint64
	done   chan struct{}
	err    error
}

func newVitals(h *host.Host, p *peers.Peers) *vitals {
	v := &vitals{host: h, peers: p, epoch: time.Now(), tracker: progress.NewTracker(), asked: map[uint64]time.Time{}, proven: map[uint64]time.Time{}}
	v.view.Store(new(progress.View))
	p.Handle(peer.KindVitals, v.receive)
	return v
}

func (v *vitals) send(server uint64, frame ...byte) {
	v.peers.SendBytes(server, peer.LaneRaft, peer.KindVitals, frame)
}

// update completes an observation, publishes the resulting view, and pings the peers with it. It also sends each
// peer its marks.
func (v *vitals) update(o progress.Observation, marks map[uint64][]byte) *progress.View {
	self, log, traffic := v.host.ServerID(), v.host.Log.Stats(), v.peers.PeerTraffic()
	o.Frozen = v.peers.Hung()
	o.Disk = progress.Disk{Syncs: log.Batches, Time: log.Time, Bytes: log.Bytes, Pending: v.host.Log.SyncAge()}
	if v.host.Log.NoSpace() { // A write that waits for space says nothing about the disk's speed; see fullDisks.
		o.Paused, o.Disk.Pending = o.Paused || o.Disk.Pending > time.Second, 0
	}
	for _, s := range v.host.Meta().Servers() {
		if t := traffic[s.ID]; s.ID != self {
			o.Peers = append(o.Peers, progress.Peer{
				Server: s.ID, Responsive: v.peers.Responsive(s.ID), Full: t.Pending >= backlogFrom,
			})
		}
	}
	v.mu.Lock()
	now := time.Now()
	view := v.tracker.Update(now, self, o)
	wantsSync := v.tracker.WantsSync(now)
	v.mu.Unlock()
	v.view.Store(view)
	if wantsSync {
		v.probeDisk(0)
	}
	ping := view.Own.Append(binary.LittleEndian.AppendUint64([]byte{vitalsPing}, uint64(now.Sub(v.epoch))))
	for _, p := range o.Peers {
		v.send(p.Server, ping...)
		if m := marks[p.Server]; m != nil {
			v.send(p.Server, append([]byte{vitalsMarks}, m...)...)
		}
	}
	return view
}

func (v *vitals) receive(from uint64, frame []byte) error {
	if len(frame) == 0 || frame[0] <= vitalsPong && len(frame) < 9 {
		return progress.ErrMalformed
	}
	switch now := time.Now(); frame[0] {
	case vitalsPing:
		report, err := progress.DecodeReport(frame[9:])
		if err != nil {
			return err
		}
		v.send(from, append([]byte{vitalsPong}, frame[1:9]...)...)
		v.mu.Lock()
		defer v.mu.Unlock()
		v.tracker.Reported(now, from, report)
	case vitalsPong:
		// A negative round trip belongs to a ping of this server's previous process.
		if roundTrip := now.Sub(v.epoch) - time.Duration(binary.LittleEndian.Uint64(frame[1:])); roundTrip >= 0 {
			v.mu.Lock()
			defer v.mu.Unlock()
			v.tracker.Answered(now, from, roundTrip)
		}
	case vitalsSync:
		v.probeDisk(from)
	case vitalsSynced:
		v.noteProof(from)
	case vitalsMarks:
		marks, err := progress.DecodeMarks(frame[1:])
		if err != nil {
			return err
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		v.tracker.Marked(now, marks)
	}
	return nil
}

func (v *vitals) noteProof(server uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.proven[server] = time.Now()
}

// probeDisk starts an fsync unless one is in flight, and notifies the server asker, if not 0, of its success. It returns
// nil if the log is not open yet or has no space.
func (v *vitals) probeDisk(asker uint64) *diskProbe {
	if v.host.Meta() == nil || v.host.Log.NoSpace() {
		return nil
	}
	v.mu.Lock()
	idle := v.probe == nil
	if idle {
		v.probe = &diskProbe{done: make(chan struct{})}
	}
	p := v.probe
	if asker != 0 && !slices.Contains(p.askers, asker) {
		p.askers = append(p.askers, asker)
	}
	v.mu.Unlock()
	if idle {
		v.host.Log.Sync(v.finishProbe)
	}
	return p
}

func (v *vitals) finishProbe(err error) {
	v.mu.Lock()
	p := v.probe
	v.probe = nil
	v.mu.Unlock()
	p.err = err
	close(p.done)
	if err != nil {
		return
	}
	for _, server := range p.askers {
		if server == v.host.ServerID() {
			v.noteProof(server)
		} else {
			v.send(server, vitalsSynced)
		}
	}
}

// justSynced reports whether a server has just completed an fsync on request. If not, it requests one, so that a later
// call can succeed.
func (v *vitals) justSynced(server uint64) bool {
	self := server == v.host.ServerID()
	v.mu.Lock()
	now := time.Now()
	proven, ask := now.Sub(v.proven[server]) < proofFor, now.Sub(v.asked[server]) >= proofFor/2
	if ask {
		v.asked[server] = now
	}
	v.mu.Unlock()
	if ask && self {
		v.probeDisk(server)
	} else if ask {
		v.send(server, vitalsSync)
	}
	return proven
}

// ErrDiskStalled is returned by ProbeDisk.
var ErrDiskStalled = errors.New("the disk does not complete an fsync")

// ProbeDisk fsyncs the write-ahead log, and returns ErrDiskStalled if that takes more than a few seconds. It does
// nothing if the log is not open yet or the disk is full.
func (c *Cluster) ProbeDisk() error {
	p := c.vitals.probeDisk(0)
	if p == nil {
		return nil
	}
	left := stallMax - c.Log.SyncAge()
	if left <= 0 { // Checked first, because a log that hangs while closing refuses the probe.
		return ErrDiskStalled
	}
	select {
	case <-p.done:
		return p.err
	case <-time.After(left):
		return ErrDiskStalled
	}
}
