package meta

import (
	"fmt"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/filelog"
)

// BenchmarkManyStreams measures the cost of the stream records that every server keeps: holding them in memory, loading
// them at startup, checkpointing them, listing them and adding one. They bound the number of buckets in a cluster.
func BenchmarkManyStreams(b *testing.B) {
	const buckets, servers = 100_000, 100
	store, err := filelog.OpenStore(vfs.Default, b.TempDir())
	if err != nil {
		b.Fatal(err)
	}
	engine, err := store.Open("meta", storage.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer engine.Close()
	before := heap()
	m, err := New(engine, replica.Entry{Index: 10, Term: 1, Conf: []byte("conf")}, nil)
	if err != nil {
		b.Fatal(err)
	}
	create := func(i int) *CreateStream {
		name := fmt.Sprintf("bucket-%06d", i)
		return &CreateStream{Account: "$G", Servers: []uint64{uint64(i % servers), uint64((i + 1) % servers), uint64((i + 2) % servers)}, Config: api.StreamConfig{
			Name: "KV_" + name, Subjects: []string{"$KV." + name + ".>"}, Replicas: 3, MaxMsgsPerSubject: 1, MaxBytes: -1, MaxMsgs: -1, MaxConsumers: -1,
			AllowDirect: true, AllowRollup: true, DenyDelete: true, Discard: api.DiscardNew,
		}}
	}
	tx := engine.Begin()
	m.mu.Lock()
	for i := range buckets {
		c := create(i)
		s := &Stream{Account: c.Account, Config: c.Config, Revision: 1, Group: m.issue(tx), Created: int64(i)}
		for _, server := range c.Servers {
			r := Replica{ID: m.issue(tx), Server: server}
			s.Replicas, s.Genesis = append(s.Replicas, r), append(s.Genesis, r.ID)
		}
		m.put(tx, s)
	}
	m.mu.Unlock()
	if err := tx.Commit(storage.Applied{Index: 11, Term: 1}); err != nil {
		b.Fatal(err)
	}
	m.TakeChanges()
	held := heap() - before
	change := func(b *testing.B, i int) {
		at := m.Applied()
		at.Index++
		results, err := m.Apply(at, 1000, [][]byte{Encode(KindCreateStream, create(i))})
		if err != nil {
			b.Fatal(err)
		}
		if r := results[0].(*Result); r.Err != nil {
			b.Fatal(r.Err)
		}
	}
	next := buckets
	for _, step := range []struct {
		name string
		do   func(b *testing.B)
	}{
		{"create", func(b *testing.B) { change(b, next); next++ }},
		{"list", func(*testing.B) { m.Streams("") }},
		{"create+checkpoint", func(b *testing.B) {
			change(b, next)
			next++
			if err := m.Checkpoint(); err != nil {
				b.Fatal(err)
			}
		}},
		{"open", func(b *testing.B) {
			if _, err := New(engine, replica.Entry{}, nil); err != nil {
				b.Fatal(err)
			}
		}},
	} {
		b.Run(step.name, func(b *testing.B) {
			began := processorTime(b)
			for b.Loop() {
				step.do(b)
			}
			b.ReportMetric(1e3*(processorTime(b)-began).Seconds()/float64(b.N), "CPU-ms/op") // CPU time does not depend on other load.
			b.ReportMetric(float64(held)/buckets, "heap-B/stream")
		})
	}
}

func processorTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

func heap() uint64 {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.HeapAlloc
}
