package backup

import (
	"container/heap"
	"sort"
	"strings"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// model computes which revisions a stream still stores, by applying the stream's history limit, rollups, size limits
// and expiry to its messages.
//
// A restore uses the model to select the revisions that existed at a point in time. A continuous backup runs the same
// model and compares it with the server at every checkpoint. A mismatch reveals removals that the backup missed,
// and errors in the model itself, such as a collision of subject hashes.
type model struct {
	config *api.StreamConfig

	entries  []entry // in revision order; those before oldest have been removed
	oldest   int32
	subjects map[uint64]ring
	expiring expiryHeap
	count    uint64
	bytes    uint64
}

type entry struct {
	seq        uint64
	subject    uint64 // hash
	due        int64  // 0: never expires
	size       uint32 // 0: dead
	time       uint32 // the low bits, which tell a revision from one that was issued again
	prev, next int32  // in the subject's ring
}

// ring is the circular list of a subject's entries.
type ring struct{ first, count int32 }

func newModel(config *api.StreamConfig) *model {
	m := &model{config: config, subjects: map[uint64]ring{}}
	m.expiring.model = m
	return m
}

// load adds a message that was read from a full copy. Unlike apply, it enforces no limits and so removes no messages.
func (m *model) load(msg *storage.Message) {
	m.link(entry{seq: msg.Seq, subject: xxh3.HashString(msg.Subject), due: m.due(msg), size: uint32(msg.Size()), time: uint32(msg.Time)})
}

// holds reports whether the model has a message with that revision, subject and time.
func (m *model) holds(msg *storage.Message) bool {
	i := sort.Search(len(m.entries), func(i int) bool { return m.entries[i].seq >= msg.Seq })
	if i == len(m.entries) {
		return false
	}
	e := &m.entries[i]
	return e.seq == msg.Seq && e.size != 0 && e.time == uint32(msg.Time) && e.subject == xxh3.HashString(msg.Subject)
}

// apply adds the next revision and removes the messages that the stream's limits or a rollup would remove. It returns
// false for a rollup of a wildcard subject, whose effect is known only from the server's removal event.
func (m *model) apply(msg *storage.Message) bool {
	c, key := m.config, xxh3.HashString(msg.Subject)
	m.expire(msg.Time)
	m.load(msg)
	history, total := c.MaxMsgsPerSubject, c.MaxMsgs
	switch rollup := strings.ToLower(strings.TrimSpace(string(header.Get(msg.Header, header.Rollup)))); {
	case !c.AllowRollup:
	case rollup == "sub" && subject.HasWildcard(msg.Subject):
		return false
	case rollup == "sub":
		history = 1
	case rollup == "all":
		total = 1
	}
	for history > 0 && int64(m.subjects[key].count) > history {
		m.remove(m.subjects[key].first)
	}
	for total > 0 && m.count > uint64(total) || c.MaxBytes > 0 && m.bytes > uint64(c.MaxBytes) {
		m.remove(m.oldest)
		m.oldest++
	}
	m.compact()
	return true
}

// purge applies a removal event and reports whether it removed anything. A duplicate event removes nothing.
func (m *model) purge(r *api.Removal) bool {
	before := m.count
	for _, span := range r.Seqs {
		i := sort.Search(len(m.entries), func(i int) bool { return m.entries[i].seq >= span.First() })
		for ; i < len(m.entries) && m.entries[i].seq <= span.Last(); i++ {
			m.remove(int32(i))
		}
	}
	m.compact()
	return m.count < before
}

// expires reports whether messages can expire.
func (m *model) expires() bool { return m.config.MaxAge > 0 || m.config.AllowMsgTTL }

// expire removes the entries that are due at a time.
func (m *model) expire(now int64) {
	for len(m.expiring.indexes) > 0 && m.entries[m.expiring.indexes[0]].due <= now {
		m.remove(heap.Pop(&m.expiring).(int32))
	}
}

// matches reports whether the server's message count at the given time equals the count that the model predicts. A
// higher count on the server is accepted if messages can expire, because the server may remove them late.
func (m *model) matches(state *api.StreamState, at time.Time) bool {
	m.expire(at.UnixNano())
	return state.Msgs == m.count || state.Msgs > m.count && m.expires()
}

// revisions returns the stored revisions in ascending order.
func (m *model) revisions() []uint64 {
	seqs := make([]uint64, 0, m.count)
	for i := range m.entries {
		if m.entries[i].size != 0 {
			seqs = append(seqs, m.entries[i].seq)
		}
	}
	return seqs
}

// ownTTL returns a message's TTL in the form of header.ParseTTL.
func ownTTL(msg *storage.Message, config *api.StreamConfig) time.Duration {
	if !config.AllowMsgTTL {
		return 0
	}
	return header.ParseTTL(string(header.Get(msg.Header, header.TTL)))
}

func (m *model) due(msg *storage.Message) int64 {
	life := m.config.MaxAge
	if ttl := ownTTL(msg, m.config); ttl != 0 && (life <= 0 || ttl < life) {
		life = ttl
	}
	if life <= 0 || msg.Time+int64(life) < msg.Time {
		return 0
	}
	return msg.Time + int64(life)
}

func (m *model) link(e entry) {
	i := int32(len(m.entries))
	r, ok := m.subjects[e.subject]
	if ok {
		e.prev, e.next = m.entries[r.first].prev, r.first
		m.entries[e.prev].next, m.entries[e.next].prev = i, i
	} else {
		r.first, e.prev, e.next = i, i, i
	}
	r.count++
	m.subjects[e.subject] = r
	m.entries = append(m.entries, e)
	m.count, m.bytes = m.count+1, m.bytes+uint64(e.size)
	if e.due != 0 {
		heap.Push(&m.expiring, i)
	}
}

func (m *model) remove(i int32) {
	e := &m.entries[i]
	if e.size == 0 {
		return
	}
	m.count, m.bytes, e.size = m.count-1, m.bytes-uint64(e.size), 0
	m.entries[e.prev].next, m.entries[e.next].prev = e.next, e.prev
	r := m.subjects[e.subject]
	if r.first == i {
		r.first = e.next
	}
	r.count--
	if r.count == 0 {
		delete(m.subjects, e.subject)
	} else {
		m.subjects[e.subject] = r
	}
}

// compact frees the entries of removed messages once they make up a third of all entries.
func (m *model) compact() {
	if dead := uint64(len(m.entries)) - m.count; dead <= 64 || dead < m.count/2 {
		return
	}
	old := m.entries
	m.entries, m.expiring.indexes, m.oldest, m.count, m.bytes = old[:0], m.expiring.indexes[:0], 0, 0, 0
	clear(m.subjects)
	for _, e := range old {
		if e.size != 0 {
			m.link(e)
		}
	}
}

// expiryHeap holds indexes into the model's entries, ordered by expiry time. It may include entries that were already
// removed.
type expiryHeap struct {
	model   *model
	indexes []int32
}

func (h *expiryHeap) Len() int      { return len(h.indexes) }
func (h *expiryHeap) Swap(i, j int) { h.indexes[i], h.indexes[j] = h.indexes[j], h.indexes[i] }
func (h *expiryHeap) Push(x any)    { h.indexes = append(h.indexes, x.(int32)) }

func (h *expiryHeap) Less(i, j int) bool {
	return h.model.entries[h.indexes[i]].due < h.model.entries[h.indexes[j]].due
}

func (h *expiryHeap) Pop() any {
	last := h.indexes[len(h.indexes)-1]
	h.indexes = h.indexes[:len(h.indexes)-1]
	return last
}
