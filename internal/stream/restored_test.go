package stream

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// restore offers a message of a backup with its sequence as its time, and returns the refusal.
func (w *world) restore(prev, seq uint64, subj, block string) *api.Error {
	m := &Restored{Prev: prev, Seq: seq, Time: int64(seq), Subject: subj}
	if block != "" {
		m.Header = []byte(header.Line + block + "\r\n\r\n")
	}
	return w.apply(AppendRestored(nil, m))[0].Err
}

func TestRestoreKeepsSequencesAndTimes(t *testing.T) {
	w := newWorld(t)
	w.now = 1000
	w.configure(`{"subjects":null,"max_msgs_per_subject":2,"metadata":{"cleat.restoring":"true"}}`)
	for _, step := range []struct {
		prev, seq uint64
		subject   string
		want      *api.Error
	}{
		{0, 3, "o.x", nil},
		{0, 3, "o.x", api.ErrWrongLastSequence}, // Proposed twice.
		{3, 4, "o.x", nil},
		{5, 6, "o.x", api.ErrWrongLastSequence}, // One before it is missing.
		{4, 9, "o.x", nil},                      // The third: the first one goes.
		{9, 12, "", nil},                        // 10 to 12 are no more.
	} {
		if err := w.restore(step.prev, step.seq, step.subject, "KV-Operation: DEL"); (err == nil) != (step.want == nil) {
			t.Fatalf("%+v: %v", step, err)
		}
	}
	w.wantState(2, 4, 12)
	w.restart()
	m, err := w.engine.Load(9)
	if err != nil || m.Time != 9 || string(m.Header) != header.Line+"KV-Operation: DEL\r\n\r\n" {
		t.Fatalf("%+v, %v", m, err)
	}
	w.configure(`{"subjects":["o.*"],"max_msgs_per_subject":2}`)
	if err := w.restore(12, 13, "o.x", ""); err == nil {
		t.Fatal("takes messages of a backup after the restore")
	}
	if r := w.apply(AppendPublish(nil, "o.x", nil, nil))[0]; r.Err != nil || r.Seq != 13 {
		t.Fatalf("%+v: does not go on behind the backup", r)
	}
}

func TestExactRestoreDecidesNothingAgain(t *testing.T) {
	w, own, foreign := newWorld(t), api.LeaseID(1, time.Minute), api.LeaseID(2, time.Minute)
	w.bucket(true, func(c *api.StreamConfig) {
		c.Metadata = map[string]string{api.MetadataRestoring: "true"}
		c.MaxMsgsPerSubject, c.AllowRollup, c.AllowMsgTTL, c.SubjectDeleteMarkerTTL = 5, true, true, time.Hour
	})
	saved := []storage.Message{
		{Subject: "a.k", Header: headerLines("Nats-TTL: 1s")},
		{Subject: "a.k", Header: headerLines("Nats-TTL: 1s"), Expires: 77},
		{Subject: "a.k", Header: headerLines("Nats-Rollup: sub"), Expires: storage.NeverExpires},
		{Subject: "a.own", Header: headerLines("Cleat-Lease: " + own)},
		{Subject: "a.copied", Header: headerLines("Cleat-Lease: " + foreign + "\r\nNats-Stream-Source: O 1 > > a.copied")},
	}
	for i, m := range saved {
		w.apply(AppendRestoredExact(nil, &Restored{Prev: uint64(i), Seq: uint64(i + 1), Time: 1, Subject: m.Subject, Header: m.Header}, m.Expires, false))
	}
	w.restart()
	for i, want := range saved {
		if m, err := w.engine.Load(uint64(i + 1)); err != nil || m.Expires != want.Expires || string(m.Header) != string(want.Header) {
			t.Errorf("message %d expires at %d and has the header %q: %v", i+1, m.Expires, m.Header, err)
		}
	}
	if got := w.s.Leases().Append(nil); len(got) != 1 || got[0].ID != own {
		t.Errorf("restored leases: %+v", got)
	}
}

// A marker that is written late, after an outage, must not let a read of the past find the key's previous value.
func TestPastBetweenDeadlineAndMarker(t *testing.T) {
	config := retainConfig(5, "1h")
	config.SubjectDeleteMarkerTTL = time.Second
	w := newRetainWorld(t, "memory", config)
	w.put("k.a", "", "replaced")
	w.put("k.a", header.Line+"Nats-TTL: 2s\r\n\r\n", "current")
	written := w.twin.now
	w.twin.now += time.Minute
	w.apply(EncodeExpire())
	a := changelog.OpenArchive(w.engine)
	w.compare(a, a.MomentAt(int64(written+time.Second)), map[string]string{"k.a": "2=current"})
	w.compare(a, a.MomentAt(int64(written+3*time.Second)), nil)
}

// The leader may propose an expiry as soon as the meta group has the final configuration, and so ahead of it.
func TestExpiryThatOvertakesTheEndOfARestore(t *testing.T) {
	for marker, want := range map[time.Duration]uint64{0: 1, time.Hour: 2} {
		w := newWorld(t)
		w.now = time.Minute
		w.bucket(true, func(c *api.StreamConfig) {
			c.Metadata = map[string]string{api.MetadataRestoring: "true"}
			c.MaxMsgsPerSubject, c.AllowMsgTTL, c.SubjectDeleteMarkerTTL, c.Discard, c.MaxBytes = 5, true, marker, api.DiscardOld, 120
		})
		for i, m := range []storage.Message{{Subject: "a.kept"}, {Subject: "a.k"}, {Subject: "a.k", Expires: 9}} {
			w.apply(AppendRestoredExact(nil, &Restored{Prev: uint64(i), Seq: uint64(i + 1), Time: 1, Subject: m.Subject}, m.Expires, false))
		}
		w.apply(EncodeKeyEnd(1))
		w.apply(EncodeExpire())
		if st := w.engine.State(); st.Msgs != want || st.FirstSeq != 1 {
			t.Errorf("marker TTL %v: %+v", marker, st)
		}
	}
}
