package quota

import "github.com/cleatkv/cleat/internal/api"

// Projection is an account's usage if its pending changes of replica counts take effect. A pending change may still
// fail, so each stream counts with its highest replica count, and in both its old and its new tier. The zero value has
// no streams.
type Projection struct {
	streams map[string]*projected
	used    map[poolKey]int64
}

type projected struct {
	storage api.StorageKind
	bytes   int64 // of one replica
	most    int   // the highest replica count
	tiers   [api.ReplicasMax + 1]bool
}

// AddStream counts an existing stream. bytes is the size of one replica.
func (p *Projection) AddStream(name string, storage api.StorageKind, bytes int64, replicas int) {
	if p.streams == nil {
		p.streams, p.used = make(map[string]*projected), make(map[poolKey]int64)
	}
	p.streams[name] = &projected{storage: storage, bytes: bytes}
	p.AddChange(name, replicas)
}

// AddChange counts a pending change of a stream's replica count. It ignores an unknown stream.
func (p *Projection) AddChange(name string, replicas int) {
	s, replicas := p.streams[name], tierOf(replicas)
	if s == nil {
		return
	}
	for _, tiered := range []bool{false, true} {
		key, growth := s.growth(replicas, tiered)
		p.used[key] += growth
	}
	s.most, s.tiers[replicas] = max(s.most, replicas), true
}

// Fits reports whether a stream can change to that replica count. limit is that of the new tier if tiered is set, and
// otherwise the account's. A change that needs no space always fits.
func (p *Projection) Fits(name string, replicas int, tiered bool, limit int64) bool {
	s := p.streams[name]
	if s == nil || limit < 0 {
		return true
	}
	key, growth := s.growth(tierOf(replicas), tiered)
	return growth == 0 || p.used[key]+growth <= limit
}

// growth returns the pool that a change of the replica count is charged to, and the bytes that it adds there.
func (s *projected) growth(replicas int, tiered bool) (poolKey, int64) {
	switch {
	case !tiered:
		return poolKey{AnyReplicas, s.storage}, s.bytes * int64(max(0, replicas-s.most))
	case s.tiers[replicas]:
		return poolKey{replicas, s.storage}, 0
	}
	return poolKey{replicas, s.storage}, s.bytes
}

func tierOf(replicas int) int { return min(max(1, replicas), api.ReplicasMax) }

// New replicas leave a tenth of a server's limit, up to headroomMax, to the writes of the streams that it has.
const (
	headroomShare = 10
	headroomMax   = 16 << 20
)

// ReplicaRoom measures the bytes that new replicas may take within max_file, or within max_mem and the process's memory
// limit. It is negative on a server that is nearly full.
func (l *Ledger) ReplicaRoom(storage api.StorageKind) int64 {
	room := int64(unlimited)
	if l.opts.Limits != nil {
		var limits Bytes
		limits.Memory, limits.File = l.opts.Limits()
		if limit := limits.Of(storage); limit >= 0 {
			l.CountHeld()
			room = l.limits.of(storage).Load() - min(limit/headroomShare, headroomMax)
		}
	}
	if storage == api.MemoryStorage {
		room = min(room, l.HeapRoom())
	}
	return room
}
