package tenant

// Slot lets another package attach one value, such as a scheduler, to each account. A Slot must not be copied after its
// first use.
type Slot[T any] struct {
	// New creates an account's value on first use. It runs with the account locked, so it must not use any Slot of that
	// account.
	New func(*Account) T
	// Release, if set, is called once when the account is released.
	Release func(T)
}

// Of returns the account's value, which it creates on first use.
func (s *Slot[T]) Of(a *Account) T {
	a.mu.Lock()
	defer a.mu.Unlock()
	v, ok := a.slots[s].(T)
	if ok {
		return v
	}
	v = s.New(a)
	switch a.slots[s] = v; {
	case s.Release == nil:
	case a.released:
		s.Release(v)
	default:
		a.cleanups = append(a.cleanups, func() { s.Release(v) })
	}
	return v
}

// Peek returns the account's value if it has one. a may be nil.
func (s *Slot[T]) Peek(a *Account) (v T, ok bool) {
	if a != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		v, ok = a.slots[s].(T)
	}
	return v, ok
}

// All returns the values that exist, by account name.
func (s *Slot[T]) All(r *Registry) map[string]T {
	all := make(map[string]T)
	for _, a := range r.All() {
		if v, ok := s.Peek(a); ok {
			all[a.Name] = v
		}
	}
	return all
}
