// Package tenant isolates accounts from each other on a server. It owns each account's job queues, workers and shares
// of the server-wide resource pools, so that no account can fill another's queue, occupy its workers or take its
// minimum share (ADR 29). Other packages keep their per-account state in a Slot, so that Registry.Release frees all of
// it.
//
// A put meets these limits in bytes, in this order, after max_payload has bounded its own size:
//
//	Limit                    MiB  Scope       Memory that it guards                 Beyond it
//	ingest.batchBodyMax       16  batch       messages before the batch's proposal  refused
//	BatchBytesMax            256  account     the same, of all its batches          refused
//	broker.workMax             8  stream      puts without a result                 the reader pauses after its read
//	broker.workHoldAbove      12  stream      the same, from many connections       the reader waits before the put
//	broker.accountWorkMax     16  account     the same, of all its streams          the reader pauses after its read
//	quota.heldBytesMax        64  account     copies that wait for a usage count    refused
//	replica.QueueBytesMax     64  stream      commands that are not proposed yet    refused
//	cluster.streamIntakeMax  256  account     commands that are not applied yet     refused
//	cluster.serverIntake     48+  server      the same, under a memory limit        refused
//	peer.laneBytesMax         64  connection  frames on their way to the leader     refused
//	replica.inflightBytesMax   8  stream      log entries that are not applied yet  the next entry waits
//
// The limits of package broker only slow clients down, and give way when a stream stalls. Those that refuse then apply,
// and they also cover commands from other servers.
package tenant

import (
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"
)

// These limits are the most that a single account can take from each pool. The batch counts match nats-server's.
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
	Name string

	Gets     Queue // gets of one key, which are cheap
	Requests Queue // API requests
	Scans    Queue // reads by wildcard or in batches, whose cost grows with the stream

	MetaReads Backlog // API requests that wait for a read index of the meta group

	AtomicBatches Share // open atomic batches
	FastBatches   Share // open fast batches
	BatchBytes    Share // bytes buffered in atomic and fast batches
	PullBytes     Share // bytes of waiting pull requests, regardless of the consumers' max_waiting

	Backups          Share // backups and restores in progress
	RestoreMessages  Share // bytes of large messages, from when the archive declares their size until they are applied
	RestoreConsumers Share // bytes of consumer state, which a restore holds until it ends
	RestorePieces    Share // bytes that are received and not yet unpacked

	pins int // calls of Registry.Acquire that are not done yet; guarded by Registry.mu

	mu       sync.Mutex
	slots    map[any]any // by *Slot
	cleanups []func()    // the Release calls for the values in slots
	released bool
}

// Registry holds the accounts of one server.
type Registry struct {
	Reads ReadPool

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
	r := &Registry{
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
	r.Reads.SetLimit(ReadBytes)
	return r
}

// Get returns an account, which it creates on first use.
func (r *Registry) Get(name string) *Account {
	if a := r.Lookup(name); a != nil {
		return a
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.getLocked(name)
}

// Lookup returns an account, or nil if it was never used or has been released.
func (r *Registry) Lookup(name string) *Account {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.accounts[name]
}

// Acquire is like Get, but keeps the account from being released until done is called, exactly once. Each stream holds
// its account this way, and so does a command to the meta group.
func (r *Registry) Acquire(name string) (a *Account, done func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a = r.getLocked(name)
	a.pins++
	return a, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		a.pins--
	}
}

func (r *Registry) getLocked(name string) *Account {
	a := r.accounts[name]
	if a == nil {
		a = &Account{Name: name, slots: make(map[any]any), released: r.closed}
		procs := runtime.GOMAXPROCS(0)
		a.Gets.init(r, max(4, procs))
		a.Requests.init(r, max(2, procs/2))
		a.Scans.init(r, max(1, procs/2))
		a.AtomicBatches.pool, a.FastBatches.pool = &r.atomicBatches, &r.fastBatches
		a.BatchBytes.pool, a.PullBytes.pool = &r.batchBytes, &r.pullBytes
		a.Backups.pool, a.RestoreMessages.pool = &r.backups, &r.restoreMessages
		a.RestoreConsumers.pool, a.RestorePieces.pool = &r.restoreConsumers, &r.restorePieces
		a.MetaReads.Pool = &r.Reads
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

// Release removes an account and stops its workers, unless it is acquired or has a backup in progress. Callers that
// still hold the Account can finish their work.
func (r *Registry) Release(a *Account) {
	r.mu.Lock()
	unused := r.accounts[a.Name] == a && a.pins == 0 && a.Backups.Held() == 0
	if unused {
		delete(r.accounts, a.Name)
	}
	r.mu.Unlock()
	if unused {
		a.release(draining)
	}
}

// Close releases all accounts. It drops the queued jobs and waits for the running ones.
func (r *Registry) Close() {
	close(r.done)
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	for _, a := range r.All() {
		a.release(closed)
	}
	r.group.Wait()
}

func (a *Account) release(to queueState) {
	a.mu.Lock()
	cleanups := a.cleanups
	a.cleanups, a.released = nil, true
	a.mu.Unlock()
	for _, cleanup := range cleanups {
		cleanup()
	}
	a.Gets.end(to)
	a.Requests.end(to)
	a.Scans.end(to)
}
