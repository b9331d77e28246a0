package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/wait"
)

// Traffic is what happens to an aged bucket while time passes.
type Traffic string

const (
	// Quiet buckets are not written to, so their retention window becomes empty.
	Quiet Traffic = "quiet"
	// Busy buckets have keys "busy.N" that are overwritten, deleted and created again. Their window has its full length.
	Busy Traffic = "busy"
	// Full buckets are busy with larger values. The size bound cuts their window to about a quarter of its length.
	Full Traffic = "full"
)

// Traffics lists every kind of aged bucket.
var Traffics = []Traffic{Quiet, Busy, Full}

const (
	roundsPerDay   = 4
	busyKeys       = 5
	fullValueBytes = 8 << 10 // large, so that a test's own writes hardly shorten the window
)

// Change is a write to an aged bucket.
type Change struct {
	Revision   uint64
	Key, Value string
	Deleted    bool
}

// AgedBucket is a bucket of an Aged cluster. It belongs to one goroutine at a time.
type AgedBucket struct {
	Name    string
	Traffic Traffic
	KV      jetstream.KeyValue
	Changes []Change // the whole history, as far as it was written by Put, Delete and the traffic

	aged   *Aged
	rounds int
}

// Add creates a bucket as an unmodified client does, with any flags of "cleat kv add" instead if there are some. The
// keys "once.a" and "once.b" are written once, "over.a" is overwritten twice, and "gone.a" is deleted.
func (a *Aged) Add(t testing.TB, name string, traffic Traffic, flags ...string) *AgedBucket {
	t.Helper()
	b := &AgedBucket{Name: name, Traffic: traffic, aged: a}
	if traffic == Full {
		flags = append([]string{"--retain", a.Retain.String(), "--retain-bytes", strconv.Itoa(a.fullRounds()*fullValueBytes + fullValueBytes/2)}, flags...)
	}
	var err error
	if len(flags) == 0 {
		b.KV, err = a.JS.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name})
	} else if _, err = Output(a.Cleat(App, append([]string{"kv", "add", name}, flags...)...)); err == nil {
		b.KV, err = a.JS.KeyValue(t.Context(), name)
	}
	fatalIf(t, err)
	b.Put(t, "once.a", "1")
	b.Put(t, "over.a", "1")
	b.Put(t, "gone.a", "1")
	b.Put(t, "over.a", "2")
	b.Put(t, "once.b", "1")
	b.Put(t, "over.a", "3")
	b.Delete(t, "gone.a")
	a.Buckets = append(a.Buckets, b)
	return b
}

// Put stores a value, records it in Changes, and returns its revision.
func (b *AgedBucket) Put(t testing.TB, key, value string) uint64 {
	t.Helper()
	revision, err := b.KV.PutString(t.Context(), key, value)
	fatalIf(t, err)
	b.Changes = append(b.Changes, Change{Revision: revision, Key: key, Value: value})
	return revision
}

// Delete deletes a key, records that in Changes, and returns the marker's revision.
func (b *AgedBucket) Delete(t testing.TB, key string) uint64 {
	t.Helper()
	marker := nats.NewMsg("$KV." + b.Name + "." + key) // KeyValue.Delete does not return the revision.
	marker.Header.Set("KV-Operation", "DEL")
	ack, err := b.aged.JS.PublishMsg(t.Context(), marker)
	fatalIf(t, err)
	b.Changes = append(b.Changes, Change{Revision: ack.Sequence, Key: key, Deleted: true})
	return ack.Sequence
}

// Values returns the live keys according to Changes.
func (b *AgedBucket) Values() map[string]string {
	values := map[string]string{}
	for _, c := range b.Changes {
		values[c.Key] = c.Value
		if c.Deleted {
			delete(values, c.Key)
		}
	}
	return values
}

// Hold stops the bucket's clock, so that a slow machine cannot age it further during a test's checks. It raises the
// retention and the age of compaction to an hour, which adds an edit to the bucket's log.
func (b *AgedBucket) Hold(t testing.TB) {
	t.Helper()
	s, err := b.aged.JS.Stream(t.Context(), "KV_"+b.Name)
	fatalIf(t, err)
	cfg := s.CachedInfo().Config
	cfg.Metadata["cleat.retain"], cfg.Metadata["cleat.compact_after"] = "1h", "1h"
	_, err = b.aged.JS.UpdateStream(t.Context(), cfg)
	fatalIf(t, err)
}

// round writes the traffic of a fraction of a day.
func (b *AgedBucket) round(t testing.TB) {
	t.Helper()
	if b.Traffic == Quiet {
		return
	}
	b.rounds++
	value := strconv.Itoa(b.rounds)
	if b.Traffic == Full {
		b.Put(t, "busy.large", value+strings.Repeat(".", fullValueBytes))
	}
	b.Put(t, "busy.0", value)
	// A deleted key stays so for several rounds, which is long enough for some markers to be compacted.
	if key := fmt.Sprint("busy.", 1+b.rounds%busyKeys); b.rounds/busyKeys%2 == 0 {
		b.Put(t, key, value)
	} else {
		b.Delete(t, key)
	}
}

// fullRounds returns the number of rounds that the window of a full bucket holds.
func (a *Aged) fullRounds() int { return max(1, int(roundsPerDay*a.Retain/a.Day/4)) }

// fill refills the window of a full bucket, which drains during a pause.
func (b *AgedBucket) fill(t testing.TB) {
	t.Helper()
	if b.Traffic != Full {
		return
	}
	wait.For(t, "a full window in "+b.Name, func() error {
		for range b.aged.fullRounds() + 1 {
			b.round(t)
		}
		w, err := b.window()
		if err == nil && !w.Shortened {
			err = fmt.Errorf("%+v", w)
		}
		return err
	})
}

// awaitCompaction waits until the deleted keys outside the traffic have no marker.
func (b *AgedBucket) awaitCompaction(t testing.TB) {
	t.Helper()
	s, err := b.aged.JS.Stream(t.Context(), "KV_"+b.Name)
	fatalIf(t, err)
	live := b.Values()
	for _, c := range b.Changes {
		if _, ok := live[c.Key]; ok || !c.Deleted || strings.HasPrefix(c.Key, "busy.") {
			continue
		}
		wait.True(t, "the compaction of "+c.Key+" in "+b.Name, func() bool {
			_, err := s.GetLastMsgForSubject(t.Context(), "$KV."+b.Name+"."+c.Key)
			return errors.Is(err, jetstream.ErrMsgNotFound)
		})
	}
}

// awaitTrim waits until the window has dropped what left the bucket before the given time.
func (b *AgedBucket) awaitTrim(t testing.TB, before time.Time) {
	t.Helper()
	wait.For(t, "the window of "+b.Name+" to move", func() error {
		w, err := b.window()
		if err == nil && w.Bytes > 0 && w.OldestTime.Before(before) {
			err = fmt.Errorf("%+v", w)
		}
		return err
	})
}

// Window describes a bucket's retention window.
type Window struct {
	Bytes          uint64
	Reach          time.Duration
	Shortened      bool
	OldestTime     time.Time `json:"oldest_time"`
	OldestRevision uint64    `json:"oldest_revision"`
}

// Window returns what the server reports of the bucket's retention window.
func (b *AgedBucket) Window(t testing.TB) Window {
	t.Helper()
	w, err := b.window()
	fatalIf(t, err)
	return w
}

func (b *AgedBucket) window() (Window, error) {
	reply, err := b.aged.JS.Conn().Request("$JS.API.STREAM.INFO.KV_"+b.Name, nil, 10*time.Second)
	if err != nil {
		return Window{}, err
	}
	var info struct {
		Window *Window `json:"retention_window"`
	}
	if json.Unmarshal(reply.Data, &info) != nil || info.Window == nil {
		return Window{}, fmt.Errorf("no retention window: %s", reply.Data)
	}
	return *info.Window, nil
}
