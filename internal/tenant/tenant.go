// Package tenant holds what one account may use of a server: its queues, its workers and its shares of the server-wide
// pools. No account can fill another's queue, occupy its workers or take its minimum share (ADR 29).
package tenant

import (
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
)

// What an account may hold of each pool if it is alone on the server. The numbers of batches match nats-server's.
const (
	AtomicBatchesMax = 1000
	FastBatchesMax   = 50_000
	BatchBytesMax    = 256 << 20
	PullBytesMax     = 64 << 20

	BackupsMax          = 16
	RestoreMessagesMax  = 128 << 20
	RestoreConsumersMax = 512 << 20
	RestorePiecesMax    = 64 << 20
)

// Account holds the resources of one account on this server.
type Account struct {
	Gets     Queue // gets of one key, which are cheap
	Requests Queue // API requests
	Scans    Queue // reads by wildcard or in batches, whose cost grows with the stream

	AtomicBatches Share // open atomic batches
	FastBatches   Share // open fast batches
	BatchBytes    Share // the buffered messages of both
	PullBytes     Share // waiting pull requests, whatever max_waiting the consumers have

	Backups          Share // backups and restores in progress
	RestoreMessages  Share // bytes of large messages, from their declaration until they are applied
	RestoreConsumers Share // bytes held until the restore ends, because consumers are created last
	RestorePieces    Share // bytes that are received and not yet unpacked
}

// Registry holds the accounts of one server.
type Registry struct {
	log   *slog.Logger
	done  chan struct{}
	group sync.WaitGroup // the workers of all queues

	atomicBatches, fastBatches, batchBytes, pullBytes         pool
	backups, restoreMessages, restoreConsumers, restorePieces pool

	mu       sync.RWMutex
	accounts map[string]*Account
	closed   bool
}

// NewRegistry returns a registry without accounts. It logs the panics of jobs.
func NewRegistry(log *slog.Logger) *Registry {
	return &Registry{
		log: log, done: make(chan struct{}), accounts: make(map[string]*Account),
		atomicBatches:    pool{limit: AtomicBatchesMax, minimum: 10},
		fastBatches:      pool{limit: FastBatchesMax, minimum: 10},
		batchBytes:       pool{limit: BatchBytesMax, minimum: 4 << 20},
		pullBytes:        pool{limit: PullBytesMax, minimum: 4 << 20},
		backups:          pool{limit: BackupsMax, minimum: 1},
		restoreMessages:  pool{limit: RestoreMessagesMax, minimum: 4 << 20},
		restoreConsumers: pool{limit: RestoreConsumersMax, minimum: 4 << 20},
		restorePieces:    pool{limit: RestorePiecesMax, minimum: 4 << 20},
	}
}

// Get returns an account, which it creates on first use.
func (r *Registry) Get(name string) *Account {
	r.mu.RLock()
	a := r.accounts[name]
	r.mu.RUnlock()
	if a != nil {
		return a
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if a = r.accounts[name]; a == nil {
		a = new(Account)
		procs := runtime.GOMAXPROCS(0)
		a.Gets.init(r, max(4, procs))
		a.Requests.init(r, max(2, procs/2))
		a.Scans.init(r, max(1, procs/2))
		a.AtomicBatches.pool, a.FastBatches.pool = &r.atomicBatches, &r.fastBatches
		a.BatchBytes.pool, a.PullBytes.pool = &r.batchBytes, &r.pullBytes
		a.Backups.pool, a.RestoreMessages.pool = &r.backups, &r.restoreMessages
		a.RestoreConsumers.pool, a.RestorePieces.pool = &r.restoreConsumers, &r.restorePieces
		r.accounts[name] = a
	}
	return a
}

// All returns the accounts in no particular order.
func (r *Registry) All() []*Account {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return slices.Collect(maps.Values(r.accounts))
}

// Close drops the queued jobs and waits for the running ones.
func (r *Registry) Close() {
	close(r.done)
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	for _, a := range r.All() {
		a.Gets.close()
		a.Requests.close()
		a.Scans.close()
	}
	r.group.Wait()
}
