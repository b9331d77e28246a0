package direct

import (
	"sync"
	"unsafe"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// burstMax bounds the gets of a burst, so that several workers can serve one busy connection.
const burstMax = 128

// burst is the gets of single keys of one stream that a connection's reader has parsed in one turn. They share one read
// index and one job, and their keys are looked up together.
//
// Invariant: the read index is requested after the last get has joined, so it covers every write that was acknowledged
// before any of them arrived.
type burst struct {
	d     *Handler
	gets  []*get
	bytes int   // that the requests hold
	cost  int64 // of the gets, in the stream's backlog
	err   error // of the read index
	keys  [storage.PrefetchMax][]byte

	onIndex  func(error)
	onWorker func(*broker.Batch)
}

var bursts sync.Pool

// mayJoinBurst reports whether a get of one key would have to wait for other servers anyway, and comes from a reader
// that flushes its batch as soon as it has parsed its input.
func (d *Handler) mayJoinBurst(m *broker.Msg) bool {
	cfg := d.stream.Config()
	return m.Out != nil && m.Out.MayBlock && cfg.Replicas > 1 && !cfg.LeaseReads()
}

// joinBurst hands a get to the batch's burst for this stream.
func (d *Handler) joinBurst(g *get, out *broker.Batch) {
	b, ok := out.Deferred().(*burst)
	if !ok || b.d != d || len(b.gets) == burstMax {
		if b, ok = bursts.Get().(*burst); !ok {
			b = new(burst)
			b.onIndex, b.onWorker = b.indexed, b.finish
		}
		b.d = d
		out.Defer(b)
	}
	g.out = nil // The output batch belongs to the goroutine that received the request.
	b.gets, b.bytes = append(b.gets, g), b.bytes+len(g.asked.Header)+len(g.asked.Data)
	b.cost += cost(&g.asked)
}

// Start implements broker.Deferred.
func (b *burst) Start() {
	defer panics.Contain(b.d.opts.Log, "direct get")
	b.d.stream.Reads.Hold(b.cost)
	b.d.stream.ReadKey(">", b.onIndex)
}

func (b *burst) indexed(err error) {
	source := b.d.stream.Machine()
	b.err = err
	for _, g := range b.gets {
		g.source, g.err, g.inBurst = source, err, len(b.gets) > 1
	}
	if b.d.opts.Tenant.Gets.DoMany(len(b.gets), b.bytes, b.onWorker) {
		return
	}
	for _, g := range b.gets {
		g.refuse()
	}
	b.release()
}

func (b *burst) finish(out *broker.Batch) {
	for i, g := range b.gets {
		if i%storage.PrefetchMax == 0 && g.inBurst {
			b.prefetch(b.gets[i:min(i+storage.PrefetchMax, len(b.gets))])
		}
		g.finish(out)
	}
	b.release()
}

func (b *burst) prefetch(gets []*get) {
	defer panics.Contain(b.d.opts.Log, "direct get") // Each get must still be answered.
	s := b.d.stream.Machine()
	if s == nil {
		return
	}
	for i, g := range gets {
		b.keys[i] = unsafe.Slice(unsafe.StringData(g.last), len(g.last))
	}
	s.PrefetchKeys(b.keys[:len(gets)])
}

func (b *burst) release() {
	b.d.stream.Reads.Release(b.cost, b.err == nil)
	clear(b.gets)
	clear(b.keys[:min(len(b.gets), len(b.keys))])
	b.d, b.gets, b.bytes, b.cost, b.err = nil, b.gets[:0], 0, 0, nil
	bursts.Put(b)
}
