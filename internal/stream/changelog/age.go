package changelog

// DropBefore evicts the chunks whose changes were all stored before the log time t. Only the stream's owner may call it.
func (l *Log) DropBefore(t int64) {
	l.budget.mu.Lock()
	defer l.budget.mu.Unlock()
	for {
		chunks := *l.chunks.Load()
		if len(chunks) < 2 || len(chunks[1].entries) == 0 || chunks[1].entries[0].time > t {
			return
		}
		l.budget.evict(l)
	}
}
