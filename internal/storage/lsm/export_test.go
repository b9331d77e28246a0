package lsm

import (
	"context"

	"github.com/cleatkv/cleat/internal/storage"
)

// Verify implements storagetest.Verifier: it reads every block of every table that has keys of the
// engine from the files, past the cache, and then all messages and subjects, and compares what
// they come to with the summary.
func (e *Engine) Verify() error {
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return errClosed
	}
	g, v := e.read()
	v.fail(e.db.verifyTables(g.keyed))
	v.verify()
	return e.end(g, v)
}

// WithBaseLevel sets the size of the level below L0, so that a small database has the shape of a large one.
func WithBaseLevel(bytes int64) Option { return func(o *options) { o.baseLevelBytes = bytes } }

// TableBytes returns the size of the tables in an engine's database.
func TableBytes(e storage.Engine) int64 { return e.(*Engine).db.Metrics().Total().TablesSize }

// CompactAll moves an engine's keys to the last level, and returns TableBytes.
func CompactAll(e storage.Engine) (int64, error) {
	lower, upper := e.(*Engine).current.Load().all()
	err := e.(*Engine).db.Compact(context.Background(), lower, upper, false)
	return TableBytes(e), err
}
