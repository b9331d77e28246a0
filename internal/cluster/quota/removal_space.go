package quota

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/stream"
)

const (
	// SpaceWait is how long a removal waits for a disk on which no space returns.
	SpaceWait = 3 * time.Second

	// roomReportTTL is how long a peer's report is valid. A peer repeats it on every tick until its room is ample.
	roomReportTTL = 3 * time.Second

	// SmallRemovalBytes bounds a small removal, such as that of a client-side lock. Those may copy smallRemovalRate per second
	// without waiting. Once no room is left at all, that allowance is not renewed.
	SmallRemovalBytes = 4 << 10
	smallRemovalRate  = 512 << 10
)

// RemovalSpace tracks the disk space that removals may take for their copies in retention windows, on this server and on
// its peers. It charges the commands that this server proposes as a leader. The zero value is ready to use.
type RemovalSpace struct {
	scarce atomic.Bool // rooms is not empty

	mu       sync.Mutex
	rooms    map[uint64]measuredRoom // by server; absent if ample
	inFlight int64                   // charged, and not yet applied
	copied   int64                   // by all applied commands
	grace    int64
	graced   time.Time // when grace was last renewed
}

// measuredRoom is one measurement of a server's disk.
type measuredRoom struct {
	RemovalRoom
	at       time.Time
	hadRoom  time.Time // when the disk last had room for a removal step
	includes int64     // the part of RemovalSpace.copied that the measurement reflects
	copied   int64     // RemovalSpace.copied when it arrived
}

// Scarce reports whether any server's room is less than ample. Otherwise no command needs to be charged.
func (p *RemovalSpace) Scarce() bool { return p.scarce.Load() }

// Measure records this server's room. It returns the report for the peers, or nil if the room was ample and still is.
func (p *RemovalSpace) Measure(server uint64, measure func() RemovalRoom, now time.Time) (report []byte) {
	p.mu.Lock()
	before := p.copied
	p.mu.Unlock()
	room := measure()
	if !p.record(server, room, before, now) {
		return nil
	}
	return binary.AppendVarint(binary.AppendVarint(binary.AppendVarint(nil, room.Paced), room.Urgent), room.Last)
}

// Receive records a peer's report.
func (p *RemovalSpace) Receive(from uint64, report []byte) error {
	d := fields.Reader{B: report}
	room := RemovalRoom{Paced: d.Varint(), Urgent: d.Varint(), Last: d.Varint()}
	if d.Bad {
		return errors.New("quota: malformed report of disk space")
	}
	p.mu.Lock()
	includes := p.copied
	if previous, ok := p.rooms[from]; ok {
		includes = previous.copied // A follower applies a command later than its leader.
	}
	p.mu.Unlock()
	p.record(from, room, includes, time.Now())
	return nil
}

// record stores a server's room and drops outdated reports. It returns false if the room was ample and still is.
func (p *RemovalSpace) record(server uint64, room RemovalRoom, includes int64, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rooms == nil {
		p.rooms = make(map[uint64]measuredRoom)
	}
	previous, known := p.rooms[server]
	hadRoom := now
	if known && (room.Paced <= 0 || room.Last < stream.StepBytes) {
		hadRoom = previous.hadRoom
	}
	p.rooms[server] = measuredRoom{room, now, hadRoom, includes, p.copied}
	for id, m := range p.rooms { // order: each is handled alone
		if m.RemovalRoom == Ample || now.Sub(m.at) > roomReportTTL {
			delete(p.rooms, id)
		}
	}
	p.scarce.Store(len(p.rooms) > 0)
	return known || room != Ample
}

// DiskQuorum names the disks that a group's commands must fit on: the leader's, and those of a majority.
type DiskQuorum struct {
	Leader   uint64
	Voters   []uint64 // the reachable ones
	Majority int

	MajorityOnly bool // the command does not wait for a minority
}

// Left returns the room that remains on a quorum's disks. A minority's disks also set the pace for as long as their space
// returns, because they would otherwise overflow. They cause no refusal and no loss of undo values.
func (p *RemovalSpace) Left(q DiskQuorum) RemovalRoom {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.leftLocked(q)
}

func (p *RemovalSpace) leftLocked(q DiskQuorum) RemovalRoom {
	least := func(field func(RemovalRoom) int64) int64 {
		on := func(server uint64) int64 {
			if m, ok := p.rooms[server]; ok {
				return field(m.RemovalRoom) - p.chargedSince(m)
			}
			return field(Ample)
		}
		rooms := make([]int64, 0, 5)
		for _, server := range q.Voters {
			rooms = append(rooms, min(on(server), on(q.Leader)))
		}
		if len(rooms) == 0 {
			return on(q.Leader)
		}
		slices.Sort(rooms)
		return rooms[max(0, len(rooms)-q.Majority)]
	}
	room := RemovalRoom{
		Paced:  least(func(r RemovalRoom) int64 { return r.Paced }),
		Urgent: least(func(r RemovalRoom) int64 { return r.Urgent }),
		Last:   least(func(r RemovalRoom) int64 { return r.Last }),
	}
	for _, server := range q.Voters {
		if m, ok := p.rooms[server]; ok && !q.MajorityOnly && m.at.Sub(m.hadRoom) < SpaceWait {
			room.Paced = min(room.Paced, m.Paced-p.chargedSince(m))
		}
	}
	return room
}

// chargedSince returns the bytes that a measurement does not reflect. The caller holds the lock.
func (p *RemovalSpace) chargedSince(m measuredRoom) int64 {
	return p.inFlight + p.copied - m.includes
}

// Take charges a removal that can wait, if it fits. With last set, it may use the room that compaction needs.
func (p *RemovalSpace) Take(q DiskQuorum, bytes int64, last bool, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	room := p.leftLocked(q)
	if p.graced.IsZero() || room.Last > 0 && now.Sub(p.graced) >= time.Second {
		p.grace, p.graced = smallRemovalRate, now
	}
	switch {
	// The leaders on the other servers draw on the same disks, and may have as much in flight.
	case bytes+p.inFlight*int64(len(q.Voters)-1) <= room.Paced:
	case bytes <= room.Last && (last || room.Paced > 0 && p.inFlight == 0 && bytes <= room.Last/2):
	case bytes <= min(SmallRemovalBytes, p.grace):
		p.grace -= bytes
	default:
		return false
	}
	p.inFlight += bytes
	return true
}

// TakeUrgent charges as much of a removal as fits, and returns that amount.
func (p *RemovalSpace) TakeUrgent(q DiskQuorum, bytes int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	room := p.leftLocked(q)
	if room.Last <= 0 && bytes > SmallRemovalBytes {
		return 0
	}
	bytes = min(bytes, max(room.Urgent, SmallRemovalBytes))
	p.inFlight += bytes
	return bytes
}

// Settle replaces the charge of a completed command by what it has copied.
func (p *RemovalSpace) Settle(charged, copied int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.inFlight, p.copied = p.inFlight-charged, p.copied+copied
}
