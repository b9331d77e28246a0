package cluster

import (
	"encoding/hex"
	"fmt"

	"github.com/cleatkv/cleat/internal/storage"
)

// Digest is a checksum of what the local replica holds. Replicas of one group that have applied
// the same entries have the same one.
type Digest struct {
	Applied uint64 // index of the last log entry in it
	Term    uint64
	Sum     string // hex
}

// Digest reads everything that the local replica holds. It serves to compare replicas, and costs
// what sending the whole stream would.
func (s *Stream) Digest() (Digest, error) {
	s.maint.Lock()
	l := s.local.Load()
	if l == nil || l.closed {
		s.maint.Unlock()
		return Digest{}, ErrNoReplica
	}
	f := l.engine.Freeze()
	s.maint.Unlock() // Checkpoints of all streams would wait for the read.
	return digestOf(f)
}

func digestOf(f storage.Frozen) (Digest, error) {
	defer f.Release()
	d, err := storage.DigestOf(f, func() error { return nil })
	if err != nil {
		return Digest{}, fmt.Errorf("cluster: digest: %w", err)
	}
	return Digest{Applied: d.At.Index, Term: d.At.Term, Sum: hex.EncodeToString(d.Sum[:])}, nil
}

// MetaDigest is Stream.Digest for the meta group.
func (c *Cluster) MetaDigest() (Digest, error) {
	if c.Meta() == nil {
		return Digest{}, ErrNoReplica
	}
	return digestOf(c.metaEngine.Freeze())
}
