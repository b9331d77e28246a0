package replica

import (
	"cmp"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

const (
	flightBytesMax = 8 << 20 // packs proposed and not yet applied
	flightTicksMax = 100     // a waiter whose pack vanished with a lost leadership gets ErrUnknown after this long
)

// flights are the packs that were proposed and whose end is not known yet.
type flights struct {
	incarnation uint64
	packs       map[uint64]*pack // by counter
	bytes       int
	last        uint64 // counter of the last pack that was proposed
}

// add gives a pack its name and the leader's time, and keeps it until it lands.
func (f *flights) add(p *pack, now int64, tick uint64) {
	f.last++
	p.seal(now, f.incarnation, f.last)
	p.bornTick = tick
	f.packs[f.last] = p
	p.size = len(p.data)
	f.bytes += p.size
}

// land removes a pack that came to its end.
func (f *flights) land(p *pack) {
	delete(f.packs, p.counter)
	f.bytes -= p.size
}

// round reports whether the packs that were proposed last are still on their way.
func (f *flights) round() bool { return f.packs[f.last] != nil }

// of finds the waiting pack that an entry carries.
func (f *flights) of(e *pb.Entry) *pack {
	if e.GetType() != pb.EntryNormal || len(e.GetData()) < packOverhead {
		return nil
	}
	h, ok := peekPack(e.GetData())
	if !ok || h.incarnation != f.incarnation {
		return nil
	}
	return f.packs[h.counter]
}

// noteAppended remembers where packs of ours landed in the log, so that one which is replaced
// there by another entry can be called definitely lost.
func (f *flights) noteAppended(entries []*pb.Entry) {
	if len(f.packs) == 0 {
		return
	}
	for _, e := range entries {
		if p := f.of(e); p != nil {
			p.index, p.term = e.GetIndex(), e.GetTerm()
		}
	}
}

// refuseSkipped gives up on the packs whose places in the log a snapshot covers: what was committed there did not come by here.
func (f *flights) refuseSkipped(index uint64) {
	f.refuse(ErrUnknown, func(p *pack) bool { return p.index != 0 && p.index <= index })
}

// refuseLost ends the packs that an applied entry shows to be lost: another entry has their place, or their term is over.
func (f *flights) refuseLost(index, term uint64) {
	f.refuse(ErrUnavailable, func(p *pack) bool { return p.index != 0 && (p.index <= index || p.term < term) })
}

// refuseOld gives up on packs that neither committed nor were replaced.
func (f *flights) refuseOld(tick uint64) {
	f.refuse(ErrUnknown, func(p *pack) bool { return tick-p.bornTick > flightTicksMax })
}

func (f *flights) refuseAll(err error) { f.refuse(err, func(*pack) bool { return true }) }

// refuse ends some packs without results, in the order in which they were proposed.
func (f *flights) refuse(err error, which func(*pack) bool) {
	var refused []*pack
	for _, p := range f.packs { // order: sorted below
		if which(p) {
			refused = append(refused, p)
		}
	}
	slices.SortFunc(refused, func(a, b *pack) int { return cmp.Compare(a.counter, b.counter) })
	for _, p := range refused {
		f.land(p)
		p.refuse(err)
	}
}
