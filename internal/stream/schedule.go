package stream

import (
	"cmp"
	"container/heap"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// A schedule is a message that specifies when to publish another message, and to which subject (NATS ADR-51). A subject
// has at most one schedule, which a newer message on that subject replaces. When a schedule is due, the leader proposes
// a command that also carries the time of the next occurrence. The state machine does not compute that time, because
// time zone rules can differ between servers.
const (
	// SchedulePurge is the value of header.ScheduleNext in a message that ends the schedule named by header.Scheduler.
	SchedulePurge = "purge"

	auxSchedule = "schedule/" // + subject: sequence uvarint | due varint
)

// scheduleAgain is the delay before a retry if the stream rejects the final message that a schedule publishes.
const scheduleAgain = time.Minute

// Schedule is the replicated state of one schedule.
type Schedule struct {
	Subject string
	Seq     uint64 // of its message
	At      int64  // when it is due, in Unix nanoseconds; 0 until the leader has computed it
}

// Scheduled is the command that advances a message schedule to its next occurrence, Next. It has no effect if the
// stored schedule no longer equals Schedule. If Fire is set, it first publishes the scheduled message.
type Scheduled struct {
	Schedule
	Fire bool
	Next int64 // 0: the schedule is over

	// BytesMax is the message size that was charged to the quota. If the message that the schedule copies has since
	// grown larger, the command does nothing and the schedule stays due. A nonzero BytesMax also keeps the published
	// message from canceling a schedule on its target subject. Commands from before format 7 have 0.
	BytesMax int64
}

// EncodeScheduled encodes the command.
func EncodeScheduled(c *Scheduled) []byte {
	b := fields.AppendBytes([]byte{byte(KindScheduled)}, []byte(c.Subject))
	b = binary.AppendUvarint(b, c.Seq)
	b = binary.AppendVarint(b, c.At)
	b = binary.AppendVarint(b, c.Next)
	if c.Fire && c.BytesMax > 0 {
		return binary.AppendVarint(append(b, 2), c.BytesMax)
	}
	if c.Fire {
		return append(b, 1)
	}
	return append(b, 0)
}

func decodeScheduled(b []byte) (c Scheduled, err error) {
	subj, b, err := takeBytes(b)
	if err != nil {
		return c, err
	}
	c.Subject = string(subj)
	if c.Seq, b, err = takeUvarint(b); err != nil {
		return c, err
	}
	for _, t := range []*int64{&c.At, &c.Next} {
		v, n := binary.Varint(b)
		if n <= 0 {
			return c, errCommand
		}
		*t, b = v, b[n:]
	}
	if len(b) > 1 && b[0] == 2 {
		size, n := binary.Varint(b[1:])
		if n != len(b)-1 {
			return c, errCommand
		}
		c.Fire, c.BytesMax = true, size
		return c, nil
	}
	if len(b) != 1 || b[0] > 1 {
		return c, errCommand
	}
	c.Fire = b[0] == 1
	return c, nil
}

// schedules indexes the stream's schedules. The state machine's owner changes it, and any goroutine may read it.
type schedules struct {
	bytes atomic.Int64 // see Auxiliary.Bytes

	mu    sync.Mutex
	all   map[string]Schedule
	next  dueHeap // by due time; entries that differ from all are stale and are skipped
	stale int64   // bytes of the entries that have become stale since the last rebuild
}

// staleSlack is how many bytes of stale entries the index may hold beyond the size of the live ones.
const staleSlack = 64 << 10

// set replaces the schedule of a subject. A schedule with sequence 0 removes it.
func (s *schedules) set(c Schedule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := scheduleBytes(c.Subject)
	if _, ok := s.all[c.Subject]; ok {
		delete(s.all, c.Subject)
		s.bytes.Add(-size)
		s.stale += size
	}
	if c.Seq != 0 {
		if s.all == nil {
			s.all = make(map[string]Schedule)
		}
		s.all[c.Subject] = c
		s.bytes.Add(size)
		heap.Push(&s.next, c)
	}
	if s.stale > s.bytes.Load()+staleSlack {
		s.rebuild()
	}
}

// rebuild drops the stale entries. due drops them only at the top of the heap, which they never reach on a follower or
// behind an earlier schedule.
func (s *schedules) rebuild() {
	s.next, s.stale = slices.SortedFunc(maps.Values(s.all), bySeq), 0
	s.all = make(map[string]Schedule, len(s.next)) // A map never shrinks by itself.
	for _, c := range s.next {
		s.all[c.Subject] = c
	}
	heap.Init(&s.next)
}

func bySeq(a, b Schedule) int { return cmp.Compare(a.Seq, b.Seq) }

// list returns all schedules, oldest first.
func (s *schedules) list() []Schedule {
	s.mu.Lock()
	all := slices.Collect(maps.Values(s.all)) // order: sorted below
	s.mu.Unlock()
	slices.SortFunc(all, bySeq)
	return all
}

func (s *schedules) get(subject string) Schedule {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[subject]
}

// due implements Stream.DueSchedules.
func (s *schedules) due(now int64, most int) (all []Schedule, next int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.next) > 0 && len(all) < most && s.next[0].At <= now {
		if c := heap.Pop(&s.next).(Schedule); s.all[c.Subject] == c {
			all = append(all, c)
		}
	}
	for _, c := range all { // They stay due until a command advances them.
		heap.Push(&s.next, c)
	}
	for len(s.next) > 0 && s.all[s.next[0].Subject] != s.next[0] {
		heap.Pop(&s.next)
	}
	if len(s.next) > 0 {
		next = max(s.next[0].At, 1)
	}
	return all, next
}

// load rebuilds the index from the engine.
func (s *schedules) load(r storage.Reader) (err error) {
	s.mu.Lock()
	s.all, s.next, s.stale = nil, nil, 0
	s.bytes.Store(0)
	s.mu.Unlock()
	r.AuxRange(auxSchedule, func(key string, value []byte) bool {
		seq, n := binary.Uvarint(value)
		if n > 0 {
			if at, k := binary.Varint(value[n:]); k > 0 {
				s.set(Schedule{strings.TrimPrefix(key, auxSchedule), seq, at})
				return true
			}
		}
		err = fmt.Errorf("stream: malformed schedule record %q", key)
		return false
	})
	return err
}

type dueHeap []Schedule

func (h dueHeap) Len() int           { return len(h) }
func (h dueHeap) Less(i, j int) bool { return h[i].At < h[j].At }
func (h dueHeap) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *dueHeap) Push(x any)        { *h = append(*h, x.(Schedule)) }
func (h *dueHeap) Pop() any {
	old := *h
	last := old[len(old)-1]
	*h = old[:len(old)-1]
	return last
}

// DueSchedules returns the schedules that are due, limited to most entries. It also returns the next due time, or 0 if
// there is none. Any goroutine may call it.
func (s *Stream) DueSchedules(now int64, most int) (all []Schedule, next int64) {
	return s.schedules.due(now, most)
}

// setSchedule records or removes a schedule. The index is updated when the change commits.
func (a *apply) setSchedule(c Schedule) {
	if c.Seq == 0 {
		a.tx.DeleteAux(auxSchedule + c.Subject)
	} else {
		a.tx.SetAux(auxSchedule+c.Subject, binary.AppendVarint(binary.AppendUvarint(nil, c.Seq), c.At))
	}
	a.planned = append(a.planned, c)
}

// schedule returns a subject's schedule, including the changes by earlier commands of the same log entry.
func (a *apply) schedule(subject string) Schedule {
	now := a.s.schedules.get(subject)
	for _, p := range a.planned {
		if p.Subject == subject {
			now = p
		}
	}
	return now
}

// checkEnds rejects a request to cancel a schedule if the named subject holds an ordinary message instead of a
// schedule. The cancellation would otherwise remove that message.
func (a *apply) checkEnds(p *publish) *api.Error {
	if !a.set.Config.AllowMsgSchedules || len(p.header) == 0 {
		return nil
	}
	ends := header.Get(p.header, header.Scheduler)
	if len(ends) == 0 || string(header.Get(p.header, header.ScheduleNext)) != SchedulePurge {
		return nil
	}
	state, ok := a.tx.Subject(string(ends))
	if !ok || state.Msgs == 0 {
		return nil
	}
	if own := a.schedule(string(ends)).Seq; own != 0 && own < state.Last {
		return nil // Another schedule has published to its subject.
	}
	if m, err := a.tx.Load(state.Last); err == nil && len(header.Get(m.Header, header.Schedule)) == 0 {
		return api.ErrSchedulerInvalid
	}
	return nil
}

// noteSchedule updates the schedules after a message was stored. The message may create a schedule, replace the one on
// its own subject, or cancel one on another subject.
func (a *apply) noteSchedule(p *publish, seq uint64) error {
	if !a.set.Config.AllowMsgSchedules {
		return nil
	}
	if len(p.parsed.Schedule) > 0 {
		a.setSchedule(Schedule{Subject: p.name, Seq: seq})
	} else if a.schedule(p.name).Seq != 0 { // The schedule's message may remain in the key's history.
		a.setSchedule(Schedule{Subject: p.name})
	}
	ends := string(header.Get(p.header, header.Scheduler))
	if ends == "" || string(header.Get(p.header, header.ScheduleNext)) != SchedulePurge || a.schedule(ends).Seq == 0 {
		return nil // A client may republish a scheduled message with its headers after the schedule has ended.
	}
	own := a.schedule(ends).Seq // Keep the messages that other schedules have published to this subject since.
	a.setSchedule(Schedule{Subject: ends})
	return a.removeSubjectBelow(ends, min(seq, own+1), reason{})
}

// applyScheduled publishes the message of a due schedule and records its next occurrence.
func (a *apply) applyScheduled(c *Scheduled, r *Result) error {
	if a.schedule(c.Subject) != c.Schedule || a.set == nil {
		return nil // The command is a duplicate, or the schedule has been replaced.
	}
	after := Schedule{Subject: c.Subject}
	if c.Next == 0 {
		defer func() { a.setSchedule(after) }() // The last occurrence ends the schedule and removes its message.
	} else {
		a.setSchedule(Schedule{Subject: c.Subject, Seq: c.Seq, At: c.Next})
	}
	if !c.Fire {
		return nil
	}
	if at, _, ok := a.tx.NextSeq(nil, c.Seq); !ok || at != c.Seq {
		a.setSchedule(Schedule{Subject: c.Subject}) // The schedule's message was removed. After a restore, its subject may still have others.
		return nil
	}
	m, err := a.tx.Load(c.Seq)
	if err != nil {
		return fmt.Errorf("stream: load schedule %d: %w", c.Seq, err)
	}
	what := m
	if source := header.Get(m.Header, header.ScheduleSource); len(source) > 0 {
		if a.overdue() {
			if _, err := a.expireNewest(string(source), r); err != nil {
				return err
			}
		}
		if state, ok := a.tx.Subject(string(source)); ok && state.Msgs > 0 {
			if what, err = a.tx.Load(state.Last); err != nil {
				return fmt.Errorf("stream: load message %d: %w", state.Last, err)
			}
		}
	}
	p := &publish{parsed: new(header.Parsed), batched: true, publishParts: publishParts{
		subject: header.Get(m.Header, header.ScheduleTarget), header: a.set.ofSchedule(scheduledHeader(&m, &what, c.Next), m.Header), data: what.Data,
	}}
	a.prepare(p)
	if c.BytesMax > 0 && storage.RecordSize(len(p.name), len(p.header), len(p.data)) > uint64(c.BytesMax) {
		after = c.Schedule
		if c.Next != 0 {
			a.setSchedule(after)
		}
		return nil
	}
	p.prior, _ = a.tx.Subject(p.name)
	r.Err = a.checkMessage(p)
	if r.Err == nil {
		if err := a.checkRoom(p, r); err != nil {
			return err
		}
	}
	if r.Err != nil { // Retry later, because this may be the last occurrence.
		after = Schedule{Subject: c.Subject, Seq: c.Seq, At: a.now() + int64(scheduleAgain)}
		return nil
	}
	onTarget := a.schedule(p.name)
	if err := a.store(p, r); err != nil {
		return err
	}
	if c.BytesMax > 0 && onTarget.Seq != 0 && p.name != c.Subject {
		a.setSchedule(onTarget) // Only a publisher's message cancels it.
	}
	return nil
}

// scheduledHeader returns the header of a message that a schedule publishes: the user's headers of the original
// message, and those that identify the schedule.
func scheduledHeader(schedule, what *storage.Message, next int64) []byte {
	h := header.AppendExcept([]byte(header.Line), what.Header, func(name []byte) bool {
		n := string(name)
		return strings.HasPrefix(n, header.Schedule) || leftOut(name) || n == header.MsgID || n == header.TTL || n == header.Rollup
	})
	h = header.AppendLine(h, header.Scheduler, schedule.Subject)
	if next == 0 {
		h = header.AppendLine(h, header.ScheduleNext, SchedulePurge)
	} else {
		h = header.AppendLine(h, header.ScheduleNext, time.Unix(0, next).UTC().Format(time.RFC3339Nano))
	}
	if v := header.Get(schedule.Header, header.ScheduleTTL); len(v) > 0 {
		h = header.AppendLine(h, header.TTL, string(v))
	}
	if v := header.Get(schedule.Header, header.ScheduleRollup); len(v) > 0 {
		h = header.AppendLine(h, header.Rollup, string(v))
	}
	return append(h, "\r\n"...)
}

func (a *apply) scheduledCommand(body []byte, r *Result) error {
	c, err := decodeScheduled(body)
	if err != nil {
		return err
	}
	return a.applyScheduled(&c, r)
}
