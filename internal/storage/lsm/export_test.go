package lsm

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
