package backup

import (
	"container/heap"
	"iter"
	"sort"

	"github.com/zeebo/xxh3"

	"github.com/cleatkv/cleat/internal/api"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// model computes which revisions a stream still stores, by applying the stream's history limit, rollups, size limits
// and expiry to its messages. The rules are those of package stream; the model only keeps the index that they need.
//
// A restore uses the model to select the revisions that existed at a point in time. A continuous backup runs the same
// model and compares it with the server at every checkpoint. A mismatch reveals removals that the backup missed,
// and errors in the model itself, such as a collision of subject hashes.
type model struct {
	config *api.StreamConfig
	rules  *stream.Rules
	policy policy

	entries  []entry // in revision order; those before oldest have been removed
	oldest   int32
	subjects map[uint64]ring
	expiring expiryHeap
	expired  expiryLog
	count    uint64
	bytes    uint64

	// unmarked holds, by subject, the expired revisions whose markers have yet to follow. It is nil unless the model is for
	// a restore.
	unmarked map[uint64]entry
}

type entry struct {
	seq        uint64
	subject    uint64 // hash
	due        int64  // 0: never expires
	size       uint32 // 0: dead
	tag        uint32 // see timeTag; the low bits are flags
	prev, next int32  // in the subject's ring
}

// The flags of an entry.
const (
	endsKey      = 1 << iota // see stream.EndsKey
	leavesMarker             // see stream.LeavesMarker
	awaitsMarker             // its successor has expired with leavesMarker
	owesMarker               // it joins model.unmarked if it expires as its key's newest revision

	flagBits = iota
)

// timeTag returns the low bits of a message's time, which tell a revision from one that was issued again.
func timeTag(msg *storage.Message) uint32 { return uint32(msg.Time) << flagBits }

// ring is the circular list of a subject's entries.
type ring struct{ first, count int32 }

func newModel(config *api.StreamConfig) *model {
	m := &model{config: config, rules: stream.NewRules(config), subjects: map[uint64]ring{}}
	m.expiring.model = m
	return m
}

// load adds a message that was read from a full copy. Unlike apply, it enforces no limits and so removes no messages.
func (m *model) load(msg *storage.Message) {
	e := entry{seq: msg.Seq, subject: xxh3.HashString(msg.Subject), due: m.due(msg), size: uint32(msg.Size()), tag: timeTag(msg)}
	if e.due != 0 && m.config.MaxMsgsPerSubject != 1 {
		switch m.rules.Ending(msg, m.policy.KeyEndFrom, m.policy.SourceKeyEnds) {
		case stream.EndsKey:
			e.tag |= endsKey
		case stream.LeavesMarker:
			e.tag |= leavesMarker
		}
	}
	if m.unmarked != nil {
		delete(m.unmarked, e.subject)
		if e.due != 0 && m.rules.Ending(msg, 0, nil) == stream.LeavesMarker {
			e.tag |= owesMarker
		}
	}
	m.link(e)
}

// holds reports whether the model has a message with that revision, subject and time.
func (m *model) holds(msg *storage.Message) bool {
	i := sort.Search(len(m.entries), func(i int) bool { return m.entries[i].seq >= msg.Seq })
	if i == len(m.entries) {
		return false
	}
	e := &m.entries[i]
	return e.seq == msg.Seq && e.size != 0 && (e.tag^timeTag(msg))>>flagBits == 0 && e.subject == xxh3.HashString(msg.Subject)
}

// apply adds the next revision and removes the messages that the stream's limits or a rollup would remove. It returns
// false for a rollup of a wildcard subject, whose effect is known only from the server's removal event.
func (m *model) apply(msg *storage.Message) bool {
	m.expire(msg.Time)
	m.load(msg)
	key, history := m.entries[len(m.entries)-1].subject, m.config.MaxMsgsPerSubject
	replacesKey, replacesAll := m.rules.Rollup(msg.Header)
	if replacesKey {
		if subject.HasWildcard(msg.Subject) {
			return false
		}
		history = 1
	}
	for history > 0 && int64(m.subjects[key].count) > history {
		m.remove(m.subjects[key].first)
	}
	for replacesAll && m.count > 1 || !m.policy.Allowance && m.rules.Evicts(m.count, m.bytes) {
		m.remove(m.oldest)
		m.oldest++
	}
	m.compact()
	return true
}

// named yields the indexes of the live entries that a removal event names.
func (m *model) named(r *api.Removal) iter.Seq[int32] {
	return func(yield func(int32) bool) {
		for _, span := range r.Seqs {
			i := sort.Search(len(m.entries), func(i int) bool { return m.entries[i].seq >= span.First() })
			for ; i < len(m.entries) && m.entries[i].seq <= span.Last(); i++ {
				if m.entries[i].size != 0 && !yield(int32(i)) {
					return
				}
			}
		}
	}
}

// countIn returns the number of messages that purge would remove.
func (m *model) countIn(r *api.Removal) (n uint64) {
	for range m.named(r) {
		n++
	}
	return n
}

// purge applies a removal event. A duplicate event removes nothing.
func (m *model) purge(r *api.Removal) {
	for i := range m.named(r) {
		m.remove(i)
	}
	m.compact()
}

// expires reports whether the server may store messages that have expired. A promoted mirror has deadlines whatever its
// settings are.
func (m *model) expires() bool {
	return m.config.MaxAge > 0 || m.config.AllowMsgTTL || len(m.expired) > 0
}

// expire removes the entries that are due at a time.
func (m *model) expire(now int64) {
	for len(m.expiring.indexes) > 0 && m.entries[m.expiring.indexes[0]].due <= now {
		i := heap.Pop(&m.expiring).(int32)
		e, before := &m.entries[i], m.count
		if e.size != 0 && e.next <= i && e.tag&owesMarker != 0 {
			m.unmarked[e.subject] = *e
		}
		switch hidesOlder := e.next < i; { // Only the newest of several links back.
		case e.size == 0:
			continue
		case hidesOlder && e.tag&endsKey != 0:
			m.removeKey(e.subject)
		case hidesOlder && e.tag&(leavesMarker|awaitsMarker) != 0:
			m.entries[e.prev].tag |= awaitsMarker
		}
		m.remove(i)
		m.expired.add(e.due, before-m.count)
	}
}

// settle brings the model to what a reader would have seen at a time, after which it takes no more messages. A read has the server
// write its overdue markers first. Until then a put can overtake a marker, and so keep the key's history.
func (m *model) settle(now int64) {
	m.expire(now)
	for i := range m.entries {
		if e := &m.entries[i]; e.size != 0 && e.tag&awaitsMarker != 0 {
			m.removeKey(e.subject)
		}
	}
}

// dropBlanks removes the revisions whose values are unknown, and returns their number. If a key's newest one may have had a
// TTL, the whole key goes, because an earlier value would return for good.
func (m *model) dropBlanks(blanks map[uint64]bool) (n uint64) {
	for i := range int32(len(m.entries)) {
		e := &m.entries[i]
		if e.size == 0 || !blanks[e.seq] {
			continue
		}
		if e.next < i && m.config.AllowMsgTTL {
			m.removeKey(e.subject)
		}
		m.remove(i)
		n++
	}
	return n
}

func (m *model) removeKey(key uint64) {
	for range m.subjects[key].count {
		m.remove(m.subjects[key].first)
	}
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

// ownDeadline returns the Expires with which the stream has stored a message of a data file.
func ownDeadline(msg *storage.Message, config *api.StreamConfig) int64 {
	return archive.Deadline(msg.Expires, stream.DerivedDeadline(config, msg))
}

// due returns when a message expires, or 0 if it never does.
func (m *model) due(msg *storage.Message) int64 {
	return m.rules.ExpiresAt(msg.Time, ownDeadline(msg, m.config))
}

func (m *model) link(e entry) {
	i := int32(len(m.entries))
	r, ok := m.subjects[e.subject]
	if ok {
		e.prev, e.next = m.entries[r.first].prev, r.first
		m.entries[e.prev].next, m.entries[e.next].prev = i, i
		m.entries[e.prev].tag &^= awaitsMarker
	} else {
		r.first, e.prev, e.next = i, i, i
	}
	r.count++
	m.subjects[e.subject] = r
	m.entries = append(m.entries, e)
	m.count, m.bytes = m.count+1, m.bytes+uint64(e.size)
	if e.due != 0 {
		m.expiring.indexes = append(m.expiring.indexes, i) // heap.Push would allocate.
		heap.Fix(&m.expiring, len(m.expiring.indexes)-1)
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
