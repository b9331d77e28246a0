package host

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// A shard is a goroutine that runs a set of replicas. Even an idle shard wakes on every tick, so the number of shards
// is bounded.
const (
	// ShardsMax bounds the number of shards. Beyond it, new accounts share the existing ones.
	ShardsMax = 128
	// Once the server has extraShardsUntil shards in total, accounts that already have a shard get no additional ones.
	extraShardsUntil = 48
)

// Shards gives each account its own shards (goroutines that run replicas), on first use (ADR 29). An expensive
// command, or a long read that holds a stream's lock, then blocks only that account's streams, and the Go scheduler
// divides the CPUs among the accounts.
type Shards struct {
	all atomic.Pointer[[]*replica.Shard] // never modified, only replaced

	mu      sync.Mutex
	bulk    *replica.BulkLimiter
	queues  map[*replica.Shard]*replica.BulkQueue // of the account for which the shard was started
	idle    [][]*replica.Shard                    // of released accounts, for the next new ones
	first   string                                // the first account that had a stream
	several bool                                  // another one has had a stream too
}

// AccountShards are the shards of one account. Shards.mu guards them.
type AccountShards struct {
	Name     string
	slots    []*replica.Shard // an element is nil until a group needs it
	borrowed bool             // they were started for another account
}

// shardsPerAccount by default leaves one CPU for client connections. That is capped at 16, because more shards would only
// wait for the shared write-ahead log.
func (h *Host) shardsPerAccount() int {
	return cmp.Or(h.Options.ShardsPerAccount, min(max(runtime.GOMAXPROCS(0)-1, 1), 16))
}

func (ss *Shards) list() []*replica.Shard {
	if all := ss.all.Load(); all != nil {
		return *all
	}
	return nil
}

// ShardOf returns the shard for a group of an account, and starts it if it is new.
func (h *Host) ShardOf(a *AccountShards, group wal.GroupID, e replica.Env) *replica.Shard {
	ss := &h.Shards
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.bulk == nil {
		began := time.Now()
		ss.bulk = replica.NewBulkLimiter(h.shardsPerAccount(),
			func() time.Duration { return time.Since(began) },
			func() time.Duration { return h.Log.Stats().LargeTime })
		ss.queues, ss.first = make(map[*replica.Shard]*replica.BulkQueue), a.Name
	}
	switch n := len(ss.idle); {
	case a.slots != nil:
	case n > 0:
		a.slots, ss.idle = ss.idle[n-1], ss.idle[:n-1]
	default:
		a.slots = make([]*replica.Shard, h.shardsPerAccount())
	}
	slots := a.slots
	slot, all := slotOf(group, len(slots)), ss.list()
	own := slices.IndexFunc(slots, func(s *replica.Shard) bool { return s != nil })
	switch {
	case slots[slot] != nil:
	case own >= 0 && len(all) >= extraShardsUntil:
		slots[slot] = slots[own]
	case len(all) >= ShardsMax:
		slots[slot], a.borrowed = all[slotOf(a.Name, len(all))], true
	default:
		shard := replica.NewShard(e, h.Log, h.Options.Logger)
		if !h.Clustered() {
			shard.WriteInline()
		}
		h.Go(func() { shard.Run(h.Ctx) })
		all = append(slices.Clip(all), shard)
		ss.all.Store(&all)
		if own >= 0 {
			ss.queues[shard] = ss.queues[slots[own]]
		} else {
			ss.queues[shard] = ss.bulk.NewQueue()
		}
		slots[slot] = shard
	}
	ss.several = ss.several || a.Name != ss.first
	if ss.several { // A single account may use all log and network bandwidth; several must share it.
		for _, s := range all {
			s.LimitBulk(ss.queues[s])
		}
	}
	return slots[slot]
}

// Release passes the shards of an account without streams to the next new account. They keep running, because a late
// callback of a deleted stream may still be queued for them.
func (ss *Shards) Release(a *AccountShards) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if a.slots != nil && !a.borrowed {
		ss.idle = append(ss.idle, a.slots)
	}
	a.slots = nil
}

// slotOf hashes a key to one of n places.
func slotOf(key any, n int) int {
	h := fnv.New32a()
	fmt.Fprint(h, key)
	return int(h.Sum32() % uint32(n))
}

// EachShard calls f for every shard, including the meta group's. It does nothing until this server belongs to a
// cluster.
func (h *Host) EachShard(f func(*replica.Shard)) {
	select {
	case <-h.formed:
	default:
		return
	}
	f(h.MetaShard)
	for _, s := range h.Shards.list() {
		f(s)
	}
}

// HungAfter is the number of liveness intervals for which one shard may be blocked before this server stops sending
// liveness messages. Those messages stand in for the Raft heartbeats of idle groups, so stopping them causes elections.
// The limit is high because a blocked shard is usually just running one account's expensive command, which must not
// cause elections for other accounts.
const HungAfter = 25

// ShardWatch tracks the progress of each shard, so that a server with hung shards stops sending liveness messages.
type ShardWatch map[*replica.Shard]*shardProgress

type shardProgress struct {
	ticks uint64
	still int // rounds without a tick
}

// ShardsRunning reports whether the shards are making progress. It is called once per liveness interval.
func (w ShardWatch) ShardsRunning(h *Host) bool {
	streams := h.Shards.list()
	moving, hung := len(streams) == 0, false
	for _, s := range streams {
		still := w.observe(s)
		moving, hung = moving || still == 0, hung || still > HungAfter
	}
	return w.observe(h.MetaShard) == 0 && moving && !hung
}

func (w ShardWatch) observe(s *replica.Shard) (still int) {
	p := w[s]
	switch now := s.Ticks(); {
	case p == nil:
		p = &shardProgress{ticks: now}
		w[s] = p
	case now == p.ticks:
		p.still++
	default:
		*p = shardProgress{ticks: now}
	}
	return p.still
}

// ServesOthers reports whether an account other than the given one has had a stream since this server started.
func (ss *Shards) ServesOthers(account string) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return ss.several || ss.bulk != nil && ss.first != account
}
