package lsm

import (
	"cmp"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatkv/cleat/internal/sys/durable"
)

// While the disk is only nearly full, Squeeze waits until garbage is 1/squeezeShare of the database. That threshold is
// clamped to these bounds.
const (
	squeezeShare    = 20
	squeezeBytesMin = 1 << 20
	squeezeBytesMax = 64 << 20
)

// Squeeze implements storage.Squeezer. Pebble may leave tombstones in an upper level for a long time, and the data that they
// delete keeps its space until then. Each call compacts one table, preferably the one that frees most. It passes only
// that table's first key, because compacting a whole range at once could need more space than the disk has.
func (e *Engine) Squeeze(full bool) error {
	_, err := e.squeeze(full)
	return err
}

// reclaimTables bounds the compactions of one call of Reclaim. It lets a table's tombstones pass through all levels.
const reclaimTables = 8

// Reclaim implements storage.Reclaimer, for all engines of the store. Pebble decides how much space it takes.
func (e *Engine) Reclaim(int64) (more bool, err error) {
	for range reclaimTables {
		more, err = e.squeeze(true)
		if !more {
			break
		}
	}
	return more, err
}

func (e *Engine) squeeze(full bool) (compacted bool, err error) {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return false, errClosed
	}
	levels, err := e.db.SSTables()
	if err != nil {
		return false, e.db.explain(err)
	}
	var candidates []*pebble.SSTableInfo
	var size, garbage uint64
	for level, tables := range levels {
		for i := range tables {
			t := &tables[i]
			size += t.Size
			if level == len(levels)-1 || t.TableStats.NumDeletions == 0 {
				continue
			}
			garbage += deletedBytes(t)
			candidates = append(candidates, t)
		}
	}
	if len(candidates) == 0 || !full && garbage < min(max(size/squeezeShare, squeezeBytesMin), squeezeBytesMax) {
		return false, nil
	}
	slices.SortStableFunc(candidates, func(a, b *pebble.SSTableInfo) int { return cmp.Compare(deletedBytes(b), deletedBytes(a)) })
	// After a failure, try the next table. It may need less space, or have the tombstones that let the first one fit.
	first := candidates[e.db.failedSqueezes.Load()%uint64(len(candidates))].Smallest.UserKey
	if err := e.db.compact(first, append(slices.Clone(first), 0)); err != nil {
		e.db.failedSqueezes.Add(1)
		return false, err
	}
	e.db.failedSqueezes.Store(0)
	return true, nil
}

// deletedBytes estimates the bytes that a table's tombstones delete. Pebble assumes values of average size, so the estimate
// can be far too low.
func deletedBytes(t *pebble.SSTableInfo) uint64 {
	return t.TableStats.PointDeletionsBytesEstimate + t.TableStats.RangeDeletionsBytesEstimate
}

// A compaction rewrites about ten tables at a time, and a full disk leaves it a twentieth of its size.
const (
	tableDiskShare = 512
	tableBytesMin  = 256 << 10
	tableBytesL0   = 2 << 20 // Pebble's default, which doubles with each level
)

// fitTables limits the size of tables on a small disk, so that compactions still fit when it is full.
func (d *database) fitTables(opts *pebble.Options) {
	usage, ok := durable.Usage(d.fs, d.dir)
	if !ok {
		return
	}
	for i := range opts.TargetFileSizes {
		opts.TargetFileSizes[i] = min(tableBytesL0<<i, max(int64(usage.TotalBytes/tableDiskShare), tableBytesMin))
	}
}
