package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/test/mutate"
)

// collected is a Visitor that keeps everything.
type collected struct {
	consumers []*Consumer
	messages  []*storage.Message
	removed   []uint64
}

func (c *collected) Consumer(x *Consumer) error       { c.consumers = append(c.consumers, x); return nil }
func (c *collected) Message(m *storage.Message) error { c.messages = append(c.messages, m); return nil }
func (c *collected) Removed(seq uint64) error         { c.removed = append(c.removed, seq); return nil }

func archive(t *testing.T, messages ...*storage.Message) []byte {
	t.Helper()
	var b bytes.Buffer
	w, err := NewWriter(&b, &api.StreamState{}, 1)
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Consumer(&Consumer{Config: api.ConsumerConfig{Name: "C", Durable: "C"}, State: ConsumerState{AckFloor: api.SequenceInfo{Consumer: 2, Stream: 3}}}, 1); err != nil {
		t.Fatal(err)
	}
	for _, m := range messages {
		if err := w.Message(m); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

var sample = []*storage.Message{
	{Seq: 3, Time: time.Now().UnixNano(), Subject: "$KV.b.a", Data: []byte("value")},
	{Seq: 4, Time: -1, Subject: "state.json", Header: []byte("NATS/1.0\r\nA: B\r\n\r\n"), Data: []byte{}},
	{Seq: 1 << 40, Time: 1, Subject: "x", Data: bytes.Repeat([]byte("v"), 3<<20)},
}

func TestRoundTrip(t *testing.T) {
	var got collected
	if err := Read(bytes.NewReader(archive(t, sample...)), "S", &got); err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(got.messages, sample) || len(got.consumers) != 1 || got.consumers[0].State.AckFloor.Stream != 3 {
		t.Fatalf("%d messages, %d consumers", len(got.messages), len(got.consumers))
	}
}

// Archives that nats-server made, before and after 2.15.
func TestReadForeign(t *testing.T) {
	for name, tt := range map[string]struct{ stream, want string }{
		"nats-2.9.10.tar.s2": {"KV_OLD", "1 k.1=v1, 2 k.2=v2, 3 k.3=v3, 4 k.4=v4, 5 k.1=v1b, 6 k.2= KV-Operation: DEL"},
		"nats-2.15.tar.s2":   {"KV_CONFIG", "1 app.name=demo, 2 app.name=demo2, "},
	} {
		b, err := os.ReadFile(filepath.Join("testdata", name))
		if err != nil {
			t.Fatal(err)
		}
		var got collected
		if err := Read(bytes.NewReader(b), tt.stream, &got); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		var all []string
		for _, m := range got.messages {
			_, key, _ := strings.Cut(strings.TrimPrefix(m.Subject, "$KV."), ".")
			s := fmt.Sprintf("%d %s=%s", m.Seq, key, m.Data)
			if lines := strings.Split(string(m.Header), "\r\n"); len(lines) > 1 {
				s += " " + lines[1]
			}
			all = append(all, s)
		}
		if text := strings.Join(all, ", "); !strings.HasPrefix(text, tt.want) {
			t.Errorf("%s: %s, want %s", name, text, tt.want)
		}
	}
}

// A consumer of nats-server 2.12 that was given 7 messages, and acknowledged all but the 4th and the 5th.
func TestReadForeignConsumer(t *testing.T) {
	b, err := os.ReadFile(filepath.Join("testdata", "nats-2.12-consumers.tar.s2"))
	if err != nil {
		t.Fatal(err)
	}
	var got collected
	if err := Read(bytes.NewReader(b), "L", &got); err != nil {
		t.Fatal(err)
	}
	if len(got.messages) != 20 || len(got.consumers) != 1 {
		t.Fatalf("%d messages, %d consumers", len(got.messages), len(got.consumers))
	}
	c := got.consumers[0]
	if c.Config.Durable != "c" || c.Config.AckPolicy != api.AckExplicit || c.State.AckFloor.Stream != 3 || c.State.Delivered.Stream != 7 ||
		len(c.State.Pending) != 2 || c.State.Pending[4].Sequence != 4 || time.Unix(0, c.State.Pending[5].Timestamp).Year() != 2026 {
		t.Errorf("%+v", c)
	}
	for n := range b { // None is made up of a part of it.
		if err := Read(bytes.NewReader(b[:n]), "L", new(collected)); err == nil {
			t.Errorf("whole after %d of %d bytes", n, len(b))
		}
	}
}

// Whatever is cut off or changed is found, before anybody takes the archive for whole.
func TestReadDamaged(t *testing.T) {
	old, err := os.ReadFile(filepath.Join("testdata", "nats-2.9.10.tar.s2"))
	if err != nil {
		t.Fatal(err)
	}
	for name, b := range map[string][]byte{"new": archive(t, sample[:2]...), "old": old} {
		for n := range b {
			if err := Read(bytes.NewReader(b[:n]), "KV_OLD", new(collected)); err == nil {
				t.Errorf("%s: whole after %d of %d bytes", name, n, len(b))
			}
			flipped := bytes.Clone(b)
			flipped[n] ^= 4
			var was, is collected
			if Read(bytes.NewReader(b), "KV_OLD", &was) != nil {
				t.Fatal("damaged before it was")
			}
			if err := Read(bytes.NewReader(flipped), "KV_OLD", &is); err == nil && !reflect.DeepEqual(is.messages, was.messages) {
				t.Errorf("%s: byte %d changed, and so the messages", name, n)
			}
		}
	}
	for name, b := range map[string][]byte{
		"empty": nil, "order": archive(t, sample[1], sample[0]), "noise": []byte("noise"), "other tar": compressed(t, "no tar at all"),
	} {
		if err := Read(bytes.NewReader(b), "S", new(collected)); !errors.Is(err, ErrArchive) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func compressed(t *testing.T, text string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := s2.NewWriter(&b)
	if _, err := io.WriteString(w, text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func FuzzRead(f *testing.F) {
	var samples []string
	for _, name := range []string{"nats-2.9.10.tar.s2", "nats-2.15.tar.s2", "nats-2.12-consumers.tar.s2"} {
		b, err := os.ReadFile(filepath.Join("testdata", name))
		if err != nil {
			f.Fatal(err)
		}
		plain, err := io.ReadAll(s2.NewReader(bytes.NewReader(b)))
		if err != nil {
			f.Fatal(err)
		}
		samples = append(samples, string(plain))
	}
	for _, s := range append(samples, mutate.All(500, samples...)...) {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, plain []byte) {
		var last uint64
		var got collected
		if read(bufio.NewReader(bytes.NewReader(plain)), new(deadlineQueue), "KV_OLD", &got) != nil {
			return
		}
		for _, m := range got.messages {
			if m.Seq <= last || m.Subject == "" {
				t.Fatalf("message %d, %q follows message %d", m.Seq, m.Subject, last)
			}
			last = m.Seq
		}
	})
}

// An archive of a few kilobytes that unpacks to very much does not cost as much memory.
func TestReadHoldsOneEntry(t *testing.T) {
	const size = 256 << 20
	var b bytes.Buffer
	z := s2.NewWriter(&b)
	w := tar.NewWriter(z)
	if err := w.WriteHeader(&tar.Header{Name: "msgs/1.blk", Mode: 0o600, Size: size}); err != nil {
		t.Fatal(err)
	}
	// Erased messages, as long as may be.
	record := make([]byte, 1<<20)
	binary.LittleEndian.PutUint32(record, uint32(len(record)))
	binary.LittleEndian.PutUint64(record[4:], eraseBit|1)
	for range size / len(record) {
		if _, err := w.Write(record); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(w.Close(), z.Close()); err != nil {
		t.Fatal(err)
	}
	var most, now runtime.MemStats
	var got collected
	runtime.GC()
	runtime.ReadMemStats(&most)
	begin, stop, done := most.HeapAlloc, make(chan bool), make(chan uint64)
	go func() {
		highest := uint64(0)
		for {
			runtime.ReadMemStats(&now)
			highest = max(highest, now.HeapAlloc)
			select {
			case <-stop:
				done <- highest
				return
			case <-time.After(time.Millisecond):
			}
		}
	}()
	err := Read(&b, "S", &got)
	close(stop)
	if err != nil {
		t.Fatal(err)
	}
	if took := int64(<-done) - int64(begin); took > size/4 {
		t.Errorf("%d MiB of memory for an archive that unpacks to %d MiB", took>>20, size>>20)
	}
}

// A restore that is aborted, for example by a quota, must not blame the archive.
func TestReadReportsFailedSource(t *testing.T) {
	whole, aborted := archive(t, &storage.Message{Seq: 1, Time: 1, Subject: "a", Data: []byte("x")}), errors.New("over quota")
	for n := range len(whole) + 1 {
		err := Read(io.MultiReader(bytes.NewReader(whole[:n]), iotest.ErrReader(aborted)), "S", new(collected))
		if !errors.Is(err, aborted) || errors.Is(err, ErrArchive) {
			t.Fatalf("after %d bytes: %v", n, err)
		}
	}
}
