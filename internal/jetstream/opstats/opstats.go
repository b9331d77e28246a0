// Package opstats counts the puts, deletes, purges and gets of keys that this server handles, by result and latency.
package opstats

import (
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

// Operation is what this server did for clients to the keys of buckets, of one kind. Each operation is
// counted once in a cluster: a write by the server that the client is connected to, a get by the one
// that read the key.
type Operation struct {
	Name    string            // put, delete, purge or get
	Results map[string]uint64 // ok, not_found, conflict, refused, unavailable or unknown
	Seconds float64           // that all of them took together, from the request to the answer
	Within  map[float64]uint64
}

// Count is the number of operations.
func (o *Operation) Count() (n uint64) {
	for _, v := range o.Results { // order: a sum
		n += v
	}
	return n
}

// Kind is a kind of operation.
type Kind uint8

const (
	None Kind = iota // not on a bucket
	Put
	Delete
	Purge
	Get
	kindCount
)

var kindNames = [kindCount]string{"", "put", "delete", "purge", "get"}

// Result is the outcome of an operation.
type Result uint8

const (
	OK          Result = iota
	NotFound           // the key or revision does not exist
	Conflict           // the key is not at the expected revision
	Refused            // the request is invalid or exceeds a limit
	Unavailable        // there is no leader; nothing was written
	Unknown            // the write may or may not have been applied
	resultCount
)

var resultNames = [resultCount]string{"ok", "not_found", "conflict", "refused", "unavailable", "unknown"}

// bounds are the upper bounds of the latency histogram's buckets.
var bounds = [...]time.Duration{
	50 * time.Microsecond, 100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond, 10 * time.Millisecond, 25 * time.Millisecond,
	50 * time.Millisecond, 100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second, 10 * time.Second,
}

// Counter counts operations without a lock. Each one goes to a random shard, so that cores rarely contend for a cache
// line.
type Counter struct {
	shards [shards]struct {
		kinds [kindCount]counts
		_     [64]byte // nothing else on the last cache line
	}
}

const shards = 8

type counts struct {
	results [resultCount]atomic.Uint64
	nanos   atomic.Int64
	within  [len(bounds)]atomic.Uint64 // not cumulative: each latency is counted in one bucket
}

// epoch is the origin of Op.begun. Measuring from it reads only the monotonic clock, which is cheaper than time.Now.
var epoch = time.Now()

// Op is an operation in progress. The zero value is not counted.
type Op struct {
	kind  Kind
	begun time.Duration
	load  *Load
}

// Begin starts to time an operation.
func Begin(kind Kind) Op { return Op{kind: kind, begun: time.Since(epoch)} }

// Load counts the finished operations of one bucket, whatever their results.
type Load struct{ Gets, Writes atomic.Uint64 }

// Begin starts to time an operation on the bucket. With a nil Load, only the server's Counter counts it.
func (l *Load) Begin(kind Kind) Op {
	op := Begin(kind)
	op.load = l
	return op
}

// Done counts a finished operation.
func (o *Counter) Done(op Op, r Result) {
	if op.kind == None {
		return
	}
	switch {
	case op.load == nil:
	case op.kind == Get:
		op.load.Gets.Add(1)
	default:
		op.load.Writes.Add(1)
	}
	took := time.Since(epoch) - op.begun
	f := &o.shards[rand.Uint32()%shards].kinds[op.kind]
	f.results[r].Add(1)
	f.nanos.Add(int64(took))
	for i, bound := range bounds {
		if took <= bound {
			f.within[i].Add(1)
			return
		}
	}
}

// Operations reports what was done since the server was started, one entry for each kind.
func (o *Counter) Operations() []Operation {
	var out []Operation
	for kind := Put; kind < kindCount; kind++ {
		all := Operation{Name: kindNames[kind], Results: make(map[string]uint64), Within: make(map[float64]uint64)}
		for i := range o.shards {
			f := &o.shards[i].kinds[kind]
			all.Seconds += time.Duration(f.nanos.Load()).Seconds()
			for r := range f.results {
				all.Results[resultNames[r]] += f.results[r].Load()
			}
			for b := range f.within {
				all.Within[bounds[b].Seconds()] += f.within[b].Load()
			}
		}
		out = append(out, all)
	}
	for i := range out { // Prometheus histogram buckets are cumulative.
		sum := uint64(0)
		for _, bound := range bounds {
			sum += out[i].Within[bound.Seconds()]
			out[i].Within[bound.Seconds()] = sum
		}
	}
	return out
}

// KindOf returns the Kind of a write to a bucket.
func KindOf(o kv.Operation) Kind {
	switch o {
	case kv.Delete:
		return Delete
	case kv.Purge:
		return Purge
	}
	return Put
}

// ResultOf returns the Result of a write that the state machine has accepted (err is nil) or refused.
func ResultOf(err *api.Error) Result {
	switch {
	case err == nil:
		return OK
	case errors.Is(err, api.ErrWrongLastSequence):
		return Conflict
	}
	return Refused
}

// FailureOf returns the Result of a write that failed without a result from the state machine. answer is the error that
// the client receives, or nil if it gets no reply.
func FailureOf(answer *api.Error) Result {
	switch answer {
	case nil:
		return Unknown
	case api.ErrUnavailable:
		return Unavailable
	}
	return Refused
}
