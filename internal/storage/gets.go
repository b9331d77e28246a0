package storage

// BurstReader is an Engine that serves a burst of gets for less than a Subject and a Load each.
type BurstReader interface {
	Prefetcher

	// LoadNewest returns the newest message of a literal subject, or ErrNotFound. The engine may keep the message in
	// memory for as long as bursts continue.
	LoadNewest(subject string) (Message, error)
}
