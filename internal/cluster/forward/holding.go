package forward

// Holding reports whether any command is waiting for a leader. A command waits for at most HoldFor.
func (r *Router) Holding() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.waiting) > 0
}
