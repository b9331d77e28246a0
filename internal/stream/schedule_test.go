package stream

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// A schedule publishes once for each command that reports it due, and ends when its message is removed.
func TestSchedule(t *testing.T) {
	w := newWorld(t)
	if r := w.configure(`{"allow_msg_schedules":true,"allow_msg_ttl":true}`); r.Err != nil {
		t.Fatal(r.Err)
	}
	schedule := func(subj, more string) {
		h := header.Line + "Nats-Schedule: @hourly\r\nNats-Schedule-Target: a.target\r\nNats-Rollup: sub\r\nKeep: me\r\n" + more + "\r\n"
		if r := w.apply(AppendPublish(nil, subj, []byte(h), []byte("tick")))[0]; r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	last := func() string {
		m, _, err := w.s.Last("a.target")
		if err != nil {
			t.Fatal(err)
		}
		return strings.ReplaceAll(string(m.Header), "\r\n", "|") + string(m.Data)
	}
	say := func(c *Schedule, fire bool, next time.Duration) {
		w.apply(EncodeScheduled(&Scheduled{Schedule: *c, Fire: fire, Next: int64(next)}))
	}
	due := func(at time.Duration) []Schedule {
		all, _ := w.s.DueSchedules(int64(at), 10)
		return all
	}
	schedule("a.one", "Nats-Schedule-TTL: 5s\r\n")
	first := due(0)
	if len(first) != 1 || first[0] != (Schedule{"a.one", 1, 0}) {
		t.Fatalf("%v are due", first)
	}
	say(&first[0], false, time.Hour)
	if all := due(time.Hour - 1); len(all) != 0 {
		t.Errorf("%v are due too early", all)
	}
	w.restart()
	now := due(time.Hour)
	if len(now) != 1 {
		t.Fatalf("%v are due after a restart", now)
	}
	say(&now[0], true, 2*time.Hour)
	say(&now[0], true, 2*time.Hour) // A duplicate from another leader.
	if got, want := last(), "NATS/1.0|Keep: me|Nats-Scheduler: a.one|Nats-Schedule-Next: 1970-01-01T02:00:00Z|Nats-TTL: 5s||tick"; got != want {
		t.Errorf("published is\n%s, want\n%s", got, want)
	}
	if st := w.s.State(); st.Msgs != 2 {
		t.Errorf("%d messages", st.Msgs)
	}
	// A replaced schedule starts over, and one whose message was removed publishes nothing.
	schedule("a.one", "")
	now = due(time.Hour)
	if len(now) != 1 || now[0].Seq != 3 || now[0].At != 0 {
		t.Fatalf("%v are due", now)
	}
	say(&now[0], false, time.Hour)
	now = due(time.Hour)
	w.apply(EncodeDelete(&Delete{Seq: 3}))
	say(&now[0], true, 2*time.Hour)
	if all, next := w.s.DueSchedules(1<<62, 10); len(all) != 0 || next != 0 {
		t.Errorf("%v of a removed message, next %d", all, next)
	}
	// The last occurrence removes the schedule's message, and so does an explicit cancellation.
	schedule("a.one", "")
	now = due(0)
	say(&now[0], false, time.Hour)
	now = due(time.Hour)
	say(&now[0], true, 0)
	if _, ok, _ := w.s.Last("a.one"); ok || len(due(1<<62)) != 0 || !strings.Contains(last(), "Nats-Schedule-Next: purge") {
		t.Errorf("it is not over: %s", last())
	}
	schedule("a.one", "")
	w.apply(AppendPublish(nil, "a.end", []byte(header.Line+"Nats-Scheduler: a.one\r\nNats-Schedule-Next: purge\r\n\r\n"), nil))
	if _, ok, _ := w.s.Last("a.one"); ok || len(due(1<<62)) != 0 {
		t.Error("a message that ends a schedule does not")
	}
	// The same message is published again after the subject has received an ordinary one.
	w.apply(AppendPublish(nil, "a.one", nil, []byte("no schedule")))
	w.apply(AppendPublish(nil, "a.again", []byte(header.Line+"Nats-Scheduler: a.one\r\nNats-Schedule-Next: purge\r\n\r\n"), nil))
	if _, ok, _ := w.s.Last("a.one"); !ok {
		t.Error("a message that ended a schedule once takes away what is no schedule")
	}
	w.restart()
}

// A one-time schedule is retried until the stream accepts its message.
func TestScheduleIsNotLostWhenRefused(t *testing.T) {
	w := newWorld(t)
	schedule := header.Line + "Nats-Schedule: @at 1970-01-01T01:00:00Z\r\nNats-Schedule-Target: a.target\r\nNats-Schedule-Source: a.large\r\nNats-Rollup: sub\r\n\r\n"
	w.configure(`{"allow_msg_schedules":true}`)
	w.apply(AppendPublish(nil, "a.large", nil, make([]byte, 1000)), AppendPublish(nil, "a.one", []byte(schedule), nil))
	w.configure(`{"allow_msg_schedules":true,"max_msg_size":1000}`)
	due := Schedule{Subject: "a.one", Seq: 2}
	w.apply(EncodeScheduled(&Scheduled{Schedule: due, Next: int64(time.Hour)}))
	due.At = int64(time.Hour)
	if r := w.apply(EncodeScheduled(&Scheduled{Schedule: due, Fire: true}))[0]; r.Err == nil {
		t.Fatal("the message is not too large")
	}
	w.configure(`{"allow_msg_schedules":true}`)
	again, _ := w.s.DueSchedules(1<<62, 10)
	if len(again) != 1 {
		t.Fatalf("%v are due", again)
	}
	w.apply(EncodeScheduled(&Scheduled{Schedule: again[0], Fire: true}))
	if _, ok, _ := w.s.Last("a.target"); !ok {
		t.Error("the message was never published")
	}
}

// A value or a delete marker on a schedule's subject cancels the schedule, even if the key's history keeps its message.
func TestScheduleEndsWithTheNextMessage(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"allow_msg_schedules":true,"max_msgs_per_subject":5}`)
	schedule := []byte(header.Line + "Nats-Schedule: @hourly\r\nNats-Schedule-Target: a.target\r\nNats-Rollup: sub\r\n\r\n")
	for _, end := range []string{"", header.Line + "KV-Operation: DEL\r\n\r\n"} {
		w.apply(AppendPublish(nil, "a.one", schedule, []byte("on")))
		if all, _ := w.s.DueSchedules(0, 10); len(all) != 1 {
			t.Fatalf("%v are due", all)
		}
		w.apply(AppendPublish(nil, "a.one", []byte(end), nil))
		if all, next := w.s.DueSchedules(1<<62, 10); len(all) != 0 || next != 0 {
			t.Errorf("after %q %v are due, next %d", end, all, next)
		}
		w.restart()
		if all, _ := w.s.DueSchedules(1<<62, 10); len(all) != 0 {
			t.Errorf("after %q and a restart %v are due", end, all)
		}
	}
	w.apply(AppendPublish(nil, "a.one", schedule, nil), AppendPublish(nil, "a.one", nil, nil)) // At once.
	if all, _ := w.s.DueSchedules(1<<62, 10); len(all) != 0 {
		t.Errorf("%v are due", all)
	}
}

// A schedule without a rollup, as a backup may have one, can be removed from between the other messages of its subject.
func TestScheduleRemovedFromBetween(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"allow_msg_schedules":true}`)
	block := []byte(header.Line + "Nats-Schedule: @hourly\r\nNats-Schedule-Target: a.target\r\n\r\n")
	w.apply(AppendPublish(nil, "a.one", nil, nil), AppendPublish(nil, "a.one", block, nil), AppendPublish(nil, "a.one", nil, nil))
	c := Schedule{Subject: "a.one", Seq: 2}
	w.apply(EncodeScheduled(&Scheduled{Schedule: c, Next: 5}), EncodeDelete(&Delete{Seq: 2}))
	c.At = 5
	w.apply(EncodeScheduled(&Scheduled{Schedule: c, Fire: true, Next: 9}))
	if all, _ := w.s.DueSchedules(9, 1); len(all) != 0 || w.s.State().Msgs != 2 {
		t.Errorf("%v goes on, of %+v", all, w.s.State())
	}
}

// A cancellation removes only a schedule: it is rejected if the named subject's newest message is not one.
func TestOnlySchedulesAreEnded(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"allow_msg_schedules":true}`)
	publish := func(subject, block string) *Result {
		return w.apply(AppendPublish(nil, subject, []byte(header.Line+block+"\r\n\r\n"), nil))[0]
	}
	ends := func(subject string) string {
		return header.ScheduleNext + ": purge\r\n" + header.Scheduler + ": " + subject
	}
	publish("a.key", "X: y")
	publish("a.schedule", header.Schedule+": @hourly\r\n"+header.ScheduleTarget+": a.key")
	for subject, want := range map[string]error{"a.key": api.ErrSchedulerInvalid, "a.schedule": nil, "a.none": nil} { // order: each is judged alone
		if r := publish("a.x", ends(subject)); want == nil && r.Err != nil || want != nil && !errors.Is(r.Err, want) {
			t.Errorf("an end for %s: %v, want %v", subject, r.Err, want)
		}
	}
	if _, ok, _ := w.s.Last("a.key"); !ok {
		t.Error("the key has gone")
	}
	if _, ok, _ := w.s.Last("a.schedule"); ok {
		t.Error("the schedule is still there")
	}
}
