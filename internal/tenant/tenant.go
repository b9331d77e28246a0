// Package tenant isolates accounts from each other on a server. It owns each account's job queues, workers and shares
// of the server-wide resource pools, so that no account can fill another's queue, occupy its workers or take its
// minimum share (ADR 29). Other packages keep their per-account state in a Slot, so that Registry.Release frees all of
// it.
//
// A put meets these limits in bytes, in this order, after max_payload has bounded its own size:
//
//	Limit                    MiB  Scope       Memory that it guards                 Beyond it
//	budget.Shares.Uploads      *  server      payloads over 64 KiB                  the reader waits, or uses the disk
//	ingest.batchBodyMax       16  batch       messages before the batch's proposal  refused
//	BatchBytesMax            256  account     the same, of all its batches          refused
//	budget.Shares.Batches      *  server      the part of those that is in memory   on disk, or refused
//	broker.workMax             8  stream      puts without a result                 the reader pauses after its read
//	broker.workHoldAbove      12  stream      the same, from many connections       the reader waits before the put
//	broker.accountWorkMax     16  account     the same, of all its streams          the reader pauses after its read
//	quota.heldBytesMax        64  account     copies that wait for a usage count    refused
//	replica.QueueBytesMax     64  stream      commands that are not proposed yet    refused
//	cluster.streamIntakeMax  256  account     commands that are not applied yet     refused
//	budget.Shares.Writes       *  server      the same, of all accounts             refused
//	peer.laneBytesMax         64  connection  frames on their way to the leader     refused
//	replica.inflightBytesMax   8  stream      log entries that are not applied yet  the next entry waits
//
// Those with * follow the memory limit. The limits of package broker only slow clients down, and give way when a stream stalls. Those that refuse then apply,
// and they also cover commands from other servers.
package tenant

import (
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/budget"
)

// These limits are the most that a single account can take from each pool. The batch counts match nats-server's.
const (
	AtomicBatchesMax = 1000
	FastBatchesMax   = 50_000
	BatchBytesMax    = 256 << 20 // in memory or on disk
	BackupsMax       = 16
)

// Account holds the resources of one account on this server.
type Account struct {
	Name   string
	Server *Registry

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
	// These follow SetBudget.
	Budget   budget.Shares
	Reads    ReadPool
	Requests *budget.Counter // the jobs of all queues, and whatever else shares Budget.Requests
	Batches  *budget.Counter // the part of all accounts' BatchBytes that is in memory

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
		atomicBatches: pool{limit: AtomicBatchesMax, minimum: 10},
		fastBatches:   pool{limit: FastBatchesMax, minimum: 10},
		batchBytes:    pool{limit: BatchBytesMax, minimum: 4 << 20},
		backups:       pool{limit: BackupsMax, minimum: 1},
	}
	unlimited := budget.Divide(0)
	r.SetBudget(unlimited, budget.NewCounter(unlimited.Requests))
	return r
}

// SetBudget replaces the shares of a server without a memory limit. It must be called before the registry is used.
func (r *Registry) SetBudget(s budget.Shares, requests *budget.Counter) {
	r.Budget, r.Requests, r.Batches = s, requests, budget.NewCounter(s.Batches)
	r.Reads.SetLimit(s.Reads)
	r.pullBytes.setBytes(s.Pulls / 2)
	r.restoreMessages.setBytes(s.Restores / 3)
	r.restorePieces.setBytes(s.Restores / 6)
	r.restoreConsumers.setBytes(s.RestoredConsumers)
}

// RestoreMessageMax returns the largest reservation in RestoreMessages. Two fit in an account's share, and then one more
// for another account.
func (r *Registry) RestoreMessageMax() int64 { return r.restoreMessages.limit / 2 }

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
		a = &Account{Name: name, Server: r, slots: make(map[any]any), released: r.closed}
		procs := runtime.GOMAXPROCS(0)
		a.Gets.init(r, max(4, procs))
		a.Requests.init(r, max(2, procs/2))
		a.Scans.init(r, max(1, procs/2))
		a.Requests.memory, a.Scans.memory = r.Requests, r.Requests // Queued gets count in Reads.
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
