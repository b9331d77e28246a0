package memory

// Verify implements storagetest.Verifier. There is nothing to check in memory that the index does not
// answer for.
func (e *Engine) Verify() error { return nil }
