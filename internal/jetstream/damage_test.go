package jetstream

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/sim/simfs"
)

// text gathers what is logged.
type text struct {
	sync.Mutex
	bytes.Buffer
}

func (t *text) Write(p []byte) (int, error) {
	t.Lock()
	defer t.Unlock()
	return t.Buffer.Write(p)
}

func (t *text) String() string {
	t.Lock()
	defer t.Unlock()
	return t.Buffer.String()
}

const keysStored = 400

// sick is a server whose bucket "bad" has all its values on disk and none in memory; "good" is another
// bucket.
func sick(t *testing.T, stream, metadata string) (*server, *simfs.FS, *text) {
	disk, log := simfs.New(1, simfs.Journal), &text{}
	s := startServerOn(t, disk, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	for name, more := range map[string]string{stream: metadata, "KV_good": ""} {
		s.ok("$JS.API.STREAM.CREATE."+name, fmt.Sprintf(`{"name":"%s","subjects":["$KV.%s.>"],"storage":"file","num_replicas":1,"max_msgs_per_subject":1,`+
			`"allow_direct":true,"discard":"new","max_age":0%s}`, name, strings.TrimPrefix(name, "KV_"), more))
	}
	for i := range keysStored {
		s.ok(fmt.Sprintf("$KV.bad.k%d", i), strings.Repeat("v", 1000))
	}
	s.ok("$KV.good.k", "value")
	s.restart()
	return s, disk, log
}

// outOfService checks that no answer of the bucket is wrong from the moment on in which something can
// not be read any more, that it goes out of service saying why, and that nothing else does.
func outOfService(t *testing.T, s *server, log *text, stream, why string) {
	t.Helper()
	refused := 0
	for i := range keysStored {
		m := s.request(fmt.Sprintf("$JS.API.DIRECT.GET.%s.$KV.bad.k%d", stream, i), "", "")
		switch {
		case strings.HasPrefix(m.header, "NATS/1.0 503"):
			refused++
		case m.data != strings.Repeat("v", 1000):
			t.Fatalf("wrong answer for k%d: %v", i, m)
		}
	}
	if refused == 0 {
		t.Fatal("nothing was refused")
	}
	m := s.request("$JS.API.CONSUMER.CREATE."+stream+".w", "", `{"stream_name":"`+stream+`","config":{"name":"w","deliver_policy":"last_per_subject","deliver_subject":"_INBOX.w","ack_policy":"none"}}`)
	if !strings.Contains(m.data, `"error"`) {
		t.Errorf("a watch was begun: %v", m)
	}
	if m := s.request("$JS.API.STREAM.INFO."+stream, "", `{"subjects_filter":">"}`); !strings.Contains(m.data, `"error"`) {
		t.Errorf("the keys were listed: %.100v", m)
	}
	for deadline := time.Now().Add(20 * time.Second); !strings.Contains(log.String(), "out of service"); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("the bucket is not out of service:\n%s", log)
		}
	}
	if m := s.request("$KV.bad.new", "", "x"); !strings.Contains(m.data, `"error"`) {
		t.Errorf("a put was acknowledged: %v", m)
	}
	for _, part := range []string{why, "stream=" + stream, "cleat inspect engine data/"} {
		if !strings.Contains(log.String(), part) {
			t.Errorf("the log does not say %q:\n%s", part, log)
		}
	}
	s.ok("$KV.good.more", "value")
	if m := s.request("$JS.API.DIRECT.GET.KV_good.$KV.good.k", "", ""); m.data != "value" {
		t.Errorf("another bucket answers %v", m)
	}
}

func TestDamagedBlockStopsBucket(t *testing.T) {
	s, disk, log := sick(t, "KV_bad", "")
	path, size := "", int64(0)
	for _, p := range filesBelow(t, disk, "data/streams") {
		if info, err := disk.Stat(p); err == nil && strings.Contains(p, "block-") && info.Size() > size {
			path, size = p, info.Size()
		}
	}
	for at := int64(5000); at < size; at += 50_000 {
		if err := disk.FlipBit(path, at, 3); err != nil {
			t.Fatal(err)
		}
	}
	outOfService(t, s, log, "KV_bad", path+" is damaged at offset ")
}

func TestUnreadableTableStopsBucket(t *testing.T) {
	// A plain stream, because the marker index of a bucket reads its tables into the cache at the start.
	s, disk, log := sick(t, "bad", `,"metadata":{"cleat.storage":"rocksdb"}`)
	disk.SetHook(func(o simfs.Op) error {
		if o.Kind == "read" && strings.HasSuffix(o.Path, ".sst") {
			return errors.New("the disk does not answer")
		}
		return nil
	})
	defer disk.SetHook(nil)
	outOfService(t, s, log, "bad", "data/rocksdb: ")
}

func filesBelow(t *testing.T, fs vfs.FS, dir string) (paths []string) {
	names, err := fs.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range names {
		p := fs.PathJoin(dir, n)
		if info, err := fs.Stat(p); err == nil && info.IsDir() {
			paths = append(paths, filesBelow(t, fs, p)...)
		} else {
			paths = append(paths, p)
		}
	}
	return paths
}

// A schedule that cannot be read is not over.
func TestUnreadableSchedule(t *testing.T) { synctest.Test(t, testUnreadableSchedule) }

func testUnreadableSchedule(t *testing.T) {
	disk := simfs.New(1, simfs.Journal)
	s := startServerOn(t, disk, nil)
	s.create(`{"name":"S","subjects":["s.>"],"allow_msg_schedules":true,"allow_rollup_hdrs":true}`)
	at := time.Now().Add(2 * time.Second).UTC().Format(time.RFC3339Nano)
	s.request("s.schedule", "Nats-Schedule: @at "+at+"; Nats-Schedule-Target: s.target", strings.Repeat("v", 1000))
	for _, next := s.cluster.Stream("$G", "S").Machine().DueSchedules(0, 1); next <= 1; _, next = s.cluster.Stream("$G", "S").Machine().DueSchedules(0, 1) {
		time.Sleep(time.Millisecond)
	}
	s.restart()
	failed := make(chan struct{}, 1<<16)
	disk.SetHook(func(o simfs.Op) error {
		if o.Kind == "read" && strings.Contains(o.Path, "block-") {
			failed <- struct{}{}
			return errors.New("the disk does not answer")
		}
		return nil
	})
	<-failed
	time.Sleep(100 * time.Millisecond)
	disk.SetHook(nil)
	s.restart()
	s.await("S", func(i *api.StreamInfo) bool { return i.State.LastSeq == 2 })
}
