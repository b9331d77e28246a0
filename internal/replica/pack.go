package replica

import (
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/invariant"
	"github.com/cleatkv/cleat/internal/planted"
)

// A log entry of our own carries a pack: one or more commands of many clients, proposed together.
//
//	| version 1 | stamp 8 | incarnation 8 | counter 8 | (length uvarint | command)... |
//
// stamp is the leader's clock when it proposed the pack, in Unix nanoseconds. incarnation and
// counter name the pack: incarnation is drawn at random each time a replica opens, so that a pack
// is never taken for one of an earlier life or of another server.
const (
	packVersion  = 1
	packOverhead = 1 + 8 + 8 + 8

	packCommandsMax = 256
	packBytesMax    = 64 << 10
)

const (
	// EntryWeight is the Config.Weight that fills a log entry. A turn can end only between entries.
	EntryWeight = 16
	// roundWeight bounds a replication round, because the group's reads wait for every committed entry.
	roundWeight = 16 * EntryWeight

	// EntryDisplacedMax is the Cost.Displaced that fills a log entry.
	EntryDisplacedMax = 4 << 20
	// roundDisplacedMax bounds a replication round. No further round starts while as much is in flight.
	roundDisplacedMax = 2 * EntryDisplacedMax
)

var errPack = errors.New("replica: malformed log entry")

// pack is a set of commands on their way into one log entry, with those who wait for results.
type pack struct {
	data    []byte
	buffer  *[]byte // of packBuffers
	waiters []Waiter

	commandBytes int
	weight       int // see Config.Weight
	displaced    int // see Cost

	// reserved is the share of the commands in total; see Replica.Reserve.
	reserved int64
	total    *atomic.Int64

	budget  *Budget
	charged int

	// Set when the pack is proposed and when its entry is first seen in the log.
	counter     uint64
	size        int
	bornTick    uint64
	index, term uint64

	window *BulkQueue // the queue of the replica's account; nil if the server has only one account
	bulk   bool       // the batch counts against window instead of bulkFreeBytes

	endsRound bool          // it is the last batch of its round
	started   time.Duration // when that round started, by the shard's clock
}

// packBuffers are reused, since Raft copies an entry when it is proposed. A new buffer would be copied each time it grows.
var packBuffers = sync.Pool{New: func() any { return new(make([]byte, 0, 512)) }}

func newPack(commands int) *pack {
	buffer := packBuffers.Get().(*[]byte)
	return &pack{buffer: buffer, data: (*buffer)[:packOverhead], waiters: make([]Waiter, 0, commands)}
}

// release gives up the bytes of a pack that was proposed or given back.
func (p *pack) release() {
	if invariant.Enabled {
		clear(p.data) // A reader that has kept them fails at once.
	}
	if cap(p.data) <= 2*packBytesMax {
		*p.buffer = p.data
		packBuffers.Put(p.buffer)
	}
	p.buffer, p.data = nil, nil
}

func (p *pack) full(next, commandsMax int) bool {
	return len(p.waiters) >= commandsMax || p.weight >= EntryWeight || p.displaced >= EntryDisplacedMax ||
		len(p.waiters) > 0 && len(p.data)+next > packBytesMax
}

func (p *pack) add(size int, encode func([]byte) []byte, w Waiter) {
	head := binary.AppendUvarint(p.data, uint64(size))
	if p.data = encode(head); len(p.data) != len(head)+size {
		panic("replica: an encoded command differs in size from what its proposer declared")
	}
	p.waiters = append(p.waiters, w)
}

// charge makes the budget cover the pack until it is finished.
func (p *pack) charge(b *Budget) {
	if more := len(p.data) - p.charged; more > 0 {
		more = max(more, budgetStep)
		p.budget, p.charged = b, p.charged+more
		b.Add(more)
	}
}

func (p *pack) seal(stamp int64, incarnation, counter uint64) {
	p.counter = counter
	p.data[0] = packVersion
	binary.LittleEndian.PutUint64(p.data[1:], uint64(stamp))
	binary.LittleEndian.PutUint64(p.data[9:], incarnation)
	binary.LittleEndian.PutUint64(p.data[17:], counter)
}

// finish releases the reservations of the commands and returns their waiters, which the caller must notify.
func (p *pack) finish() []Waiter {
	if p.reserved != 0 {
		p.total.Add(-p.reserved)
	}
	p.budget.Add(-p.charged)
	waiters := p.waiters
	p.reserved, p.charged, p.waiters = 0, 0, nil
	return waiters
}

// refuse ends the pack without results.
func (p *pack) refuse(err error) {
	if planted.UnknownRefused.On() {
		err = ErrUnavailable
	}
	for _, w := range p.finish() {
		w.Done(nil, err)
	}
}

// packHeader is the fixed part of an encoded pack.
type packHeader struct {
	stamp                int64
	incarnation, counter uint64
}

// openPack decodes data; commands alias it and are appended to dst.
func openPack(dst [][]byte, data []byte) (h packHeader, commands [][]byte, err error) {
	h, ok := peekPack(data)
	if !ok {
		return h, nil, errPack
	}
	for rest := data[packOverhead:]; len(rest) > 0; {
		n, k := binary.Uvarint(rest)
		if k <= 0 || n > uint64(len(rest)-k) {
			return h, nil, errPack
		}
		dst = append(dst, rest[k:k+int(n):k+int(n)])
		rest = rest[k+int(n):]
	}
	return h, dst, nil
}

// peekPack decodes the fixed part only.
func peekPack(data []byte) (h packHeader, ok bool) {
	if len(data) < packOverhead || data[0] != packVersion {
		return h, false
	}
	h.stamp = int64(binary.LittleEndian.Uint64(data[1:]))
	h.incarnation = binary.LittleEndian.Uint64(data[9:])
	h.counter = binary.LittleEndian.Uint64(data[17:])
	return h, true
}
