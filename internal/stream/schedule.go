package stream

import (
	"bytes"
	"container/heap"
	"encoding/binary"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// A schedule is a message that says when another one is to be published, and to which subject (ADR-51). The newest message of a subject is
// its schedule. When it is due, the leader says so in the log, with the time after that: what a pattern means depends on the rules of time
// zones, which differ between servers, so the machine is given the time and does not work it out.
const (
	HdrSchedule         = hdrSchedule
	HdrScheduleTarget   = "Nats-Schedule-Target"
	HdrScheduleSource   = "Nats-Schedule-Source"
	HdrScheduleTTL      = "Nats-Schedule-TTL"
	HdrScheduleRollup   = "Nats-Schedule-Rollup"
	HdrScheduleTimeZone = "Nats-Schedule-Time-Zone"
	HdrScheduleNext     = "Nats-Schedule-Next"
	HdrScheduler        = "Nats-Scheduler"
	HdrRollup           = hdrRollup

	// SchedulePurge is the value of HdrScheduleNext in a message that ends the schedule named by HdrScheduler.
	SchedulePurge = "purge"

	auxSchedule = "schedule/" // + subject: sequence uvarint | due varint
)

// scheduleAgain is when the last message of a schedule that was refused is tried again.
const scheduleAgain = time.Minute

// Schedule is one of them.
type Schedule struct {
	Subject string
	Seq     uint64 // of its message
	At      int64  // when it is due, in Unix nanoseconds; 0: nobody has said yet
}

// Scheduled says what is next for a schedule, if it is as it says still. With Fire its message is published first.
type Scheduled struct {
	Schedule
	Fire bool
	Next int64 // 0: the schedule is over

	// BytesMax is the size that was admitted for the message. If its source has grown since, nothing happens and the
	// schedule stays due. With BytesMax the message also leaves a schedule on its target alone. It is 0 before
	// meta.FormatAdmission.
	BytesMax int64
}

// EncodeScheduled gives the bytes of the command.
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

// schedules are those that there are. The machine's owner changes them, anybody asks.
type schedules struct {
	mu   sync.Mutex
	all  map[string]Schedule
	next dueHeap // by time; what all does not have any more is skipped
}

// set replaces the schedule of a subject; one without a sequence is none.
func (s *schedules) set(c Schedule) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.Seq == 0 {
		delete(s.all, c.Subject)
		return
	}
	if s.all == nil {
		s.all = make(map[string]Schedule)
	}
	s.all[c.Subject] = c
	heap.Push(&s.next, c)
}

func (s *schedules) get(subject string) Schedule {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[subject]
}

// due gives up to most of those that are due, and when the next one is; 0 if there is none.
func (s *schedules) due(now int64, most int) (all []Schedule, next int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.next) > 0 && len(all) < most && s.next[0].At <= now {
		if c := heap.Pop(&s.next).(Schedule); s.all[c.Subject] == c {
			all = append(all, c)
		}
	}
	for _, c := range all { // They are due until the log says otherwise.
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

// load reads them again.
func (s *schedules) load(r storage.Reader) (err error) {
	s.mu.Lock()
	s.all, s.next = nil, nil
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

// DueSchedules gives up to most schedules that are due, and when the next one is; 0 if there is none. Any goroutine.
func (s *Stream) DueSchedules(now int64, most int) (all []Schedule, next int64) {
	return s.schedules.due(now, most)
}

// setSchedule records a schedule, or that there is none any more. It counts when the change is committed.
func setSchedule(a *apply, c Schedule) {
	if c.Seq == 0 {
		a.tx.DeleteAux(auxSchedule + c.Subject)
	} else {
		a.tx.SetAux(auxSchedule+c.Subject, binary.AppendVarint(binary.AppendUvarint(nil, c.Seq), c.At))
	}
	a.planned = append(a.planned, c)
}

// schedule is that of a subject, with what earlier commands of the same batch say of it.
func (a *apply) schedule(subject string) Schedule {
	now := a.s.schedules.get(subject)
	for _, p := range a.planned {
		if p.Subject == subject {
			now = p
		}
	}
	return now
}

// checkEnds refuses a message that is to end a schedule and names a subject with something else: that would be removed.
func checkEnds(a *apply, p *publish) *api.Error {
	if !a.set.Config.AllowMsgSchedules || len(p.header) == 0 {
		return nil
	}
	ends := HeaderValue(p.header, HdrScheduler)
	if len(ends) == 0 || string(HeaderValue(p.header, HdrScheduleNext)) != SchedulePurge {
		return nil
	}
	state, ok := a.tx.Subject(string(ends))
	if !ok || state.Msgs == 0 {
		return nil
	}
	if own := a.schedule(string(ends)).Seq; own != 0 && own < state.Last {
		return nil // Another schedule has published to its subject.
	}
	if m, err := a.tx.Load(state.Last); err == nil && len(HeaderValue(m.Header, hdrSchedule)) == 0 {
		return api.ErrSchedulerInvalid
	}
	return nil
}

// noteSchedule does what a message that was stored says of schedules: it is one, or it ends that of its subject, or of another one.
func noteSchedule(a *apply, p *publish, seq uint64) error {
	if !a.set.Config.AllowMsgSchedules {
		return nil
	}
	if len(p.marks.schedule) > 0 {
		setSchedule(a, Schedule{Subject: p.name, Seq: seq})
	} else if a.schedule(p.name).Seq != 0 { // Its message may still be there, in the history of a key.
		setSchedule(a, Schedule{Subject: p.name})
	}
	ends := string(HeaderValue(p.header, HdrScheduler))
	if ends == "" || string(HeaderValue(p.header, HdrScheduleNext)) != SchedulePurge || a.schedule(ends).Seq == 0 {
		return nil // What a schedule published may be published again, with its header, when something else is on that subject.
	}
	own := a.schedule(ends).Seq // What other schedules have published to its subject since then stays.
	setSchedule(a, Schedule{Subject: ends})
	return a.removeSubjectBelow(ends, min(seq, own+1))
}

// applyScheduled publishes the message of a schedule that is due, and notes what is next.
func applyScheduled(a *apply, c *Scheduled, r *Result) error {
	if a.schedule(c.Subject) != c.Schedule || a.set == nil {
		return nil // It was said twice, or there is another schedule meanwhile.
	}
	after := Schedule{Subject: c.Subject}
	if c.Next == 0 {
		defer func() { setSchedule(a, after) }() // Its last message ends it, and takes the schedule's own away.
	} else {
		setSchedule(a, Schedule{Subject: c.Subject, Seq: c.Seq, At: c.Next})
	}
	if !c.Fire {
		return nil
	}
	if at, _, ok := a.tx.NextSeq(nil, c.Seq); !ok || at != c.Seq {
		setSchedule(a, Schedule{Subject: c.Subject}) // It was removed, perhaps from between others: a backup may have such.
		return nil
	}
	m, err := a.tx.Load(c.Seq)
	if err != nil {
		return fmt.Errorf("stream: load schedule %d: %w", c.Seq, err)
	}
	what := m
	if source := HeaderValue(m.Header, HdrScheduleSource); len(source) > 0 {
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
	p := &publish{marks: new(marks), batched: true, publishParts: publishParts{
		subject: HeaderValue(m.Header, HdrScheduleTarget), header: a.set.ofSchedule(scheduledHeader(&m, &what, c.Next), m.Header), data: what.Data,
	}}
	a.prepare(p)
	if c.BytesMax > 0 && storage.RecordSize(len(p.name), len(p.header), len(p.data)) > uint64(c.BytesMax) {
		if after = c.Schedule; c.Next != 0 {
			setSchedule(a, after)
		}
		return nil
	}
	p.prior, _ = a.tx.Subject(p.name)
	if r.Err = a.checkMessage(p); r.Err == nil {
		if err := a.checkRoom(p, r); err != nil {
			return err
		}
	}
	if r.Err != nil { // It does not fit this time, and there may be no other.
		after = Schedule{Subject: c.Subject, Seq: c.Seq, At: a.now() + int64(scheduleAgain)}
		return nil
	}
	onTarget := a.schedule(p.name)
	if err := a.store(p, r); err != nil {
		return err
	}
	if c.BytesMax > 0 && onTarget.Seq != 0 && p.name != c.Subject {
		setSchedule(a, onTarget) // Only a publisher's message cancels it.
	}
	return nil
}

// scheduledHeader is the header of a message that a schedule publishes: what the scheduled one says to its readers, and where it is from.
func scheduledHeader(schedule, what *storage.Message, next int64) []byte {
	h := []byte(HeaderLine)
	for rest := what.Header; ; {
		name, value, r, ok := nextHeader(rest)
		if !ok {
			break
		}
		rest = r
		switch n := string(name); {
		case bytes.HasPrefix(name, []byte("Nats-Schedule")), leftOut(name), n == hdrMsgID, n == hdrTTL, n == hdrRollup:
		default:
			h = AppendLine(h, n, string(value))
		}
	}
	h = AppendLine(h, HdrScheduler, schedule.Subject)
	if next == 0 {
		h = AppendLine(h, HdrScheduleNext, SchedulePurge)
	} else {
		h = AppendLine(h, HdrScheduleNext, time.Unix(0, next).UTC().Format(time.RFC3339Nano))
	}
	if v := HeaderValue(schedule.Header, HdrScheduleTTL); len(v) > 0 {
		h = AppendLine(h, hdrTTL, string(v))
	}
	if v := HeaderValue(schedule.Header, HdrScheduleRollup); len(v) > 0 {
		h = AppendLine(h, hdrRollup, string(v))
	}
	return append(h, "\r\n"...)
}
