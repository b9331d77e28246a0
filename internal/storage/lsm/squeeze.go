package lsm

import (
	"context"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Until the disk is full, garbage is worth a compaction from 1/squeezeShare of the database, within these bounds.
const (
	squeezeShare    = 20
	squeezeBytesMin = 1 << 20
	squeezeBytesMax = 64 << 20
)

// Squeeze implements storage.Squeezer. Pebble compacts only where its levels are out of proportion, so tombstones can stay
// above their data indefinitely. Each call moves the most promising table of tombstones down. A compaction needs free space
// for its output, so it must not cover a whole engine.
func (e *Engine) Squeeze(full bool) error {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return errClosed
	}
	levels, err := e.db.SSTables()
	if err != nil {
		return e.db.explain(err)
	}
	var best *pebble.SSTableInfo
	var size, garbage uint64
	for level, tables := range levels {
		for i := range tables {
			t := &tables[i]
			if size += t.Size; level == len(levels)-1 || t.TableStats.NumDeletions == 0 {
				continue
			}
			if garbage += deletedBytes(t); best == nil || deletedBytes(t) > deletedBytes(best) {
				best = t
			}
		}
	}
	if best == nil || !full && garbage < min(max(size/squeezeShare, squeezeBytesMin), squeezeBytesMax) {
		return nil
	}
	first := best.Smallest.UserKey
	return e.db.explain(e.db.Compact(context.Background(), first, append(slices.Clone(first), 0), false))
}

// deletedBytes estimates what a table's tombstones hide. It assumes values of average size, so it can be far too low.
func deletedBytes(t *pebble.SSTableInfo) uint64 {
	return t.TableStats.PointDeletionsBytesEstimate + t.TableStats.RangeDeletionsBytesEstimate
}
