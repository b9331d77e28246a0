//go:build linux

package chaos

import (
	"crypto/rand"
	"flag"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sys/unix"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var volumeMiB = flag.Int64("volume", 3072, "the size of the volume for TestWindowsFitVolume, in MiB")

// Twenty buckets with the defaults of "cleat init" are overwritten until they have received more than the volume holds.
// No put is refused, and their full windows take at most 60% of it.
func TestWindowsFitVolume(t *testing.T) {
	effort.Long(t)
	const buckets, valueBytes = 20, 64 << 10
	dir, size := t.TempDir(), *volumeMiB<<20
	data := filepath.Join(dir, "data")
	newVolumeOf(t, data, size)
	defaults, err := process.BucketDefaults(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	server, err := process.Open(dir, defaults)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Kill()
	js, err := jetstream.New(server.Connect(t), jetstream.WithDefaultTimeout(wait.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	var bounds int64
	for i := range buckets {
		s, err := js.CreateStream(t.Context(), jetstream.StreamConfig{
			Name: fmt.Sprint("KV_b", i), Subjects: []string{fmt.Sprintf("$KV.b%d.>", i)}, MaxMsgsPerSubject: 1, Discard: jetstream.DiscardNew})
		var bound int64
		if err == nil {
			_, err = fmt.Sscan(s.CachedInfo().Config.Metadata["cleat.retain_bytes"], &bound)
		}
		if err != nil {
			t.Fatal(err)
		}
		bounds += bound
	}
	value, peak := make([]byte, valueBytes), int64(0)
	rand.Read(value)
	for round := range size * 5 / 4 / (buckets * valueBytes) {
		var acks [buckets]jetstream.PubAckFuture
		for i := range acks {
			if acks[i], err = js.PublishAsync(fmt.Sprintf("$KV.b%d.k%d", i, round%4), value); err != nil {
				t.Fatal(err)
			}
		}
		for _, ack := range acks {
			select {
			case <-ack.Ok():
			case err := <-ack.Err():
				t.Fatalf("after %d MiB, with bounds of %d MiB in all: %v", round*buckets*valueBytes>>20, bounds>>20, err)
			}
		}
		var fs unix.Statfs_t
		if err := unix.Statfs(data, &fs); err != nil {
			t.Fatal(err)
		}
		peak = max(peak, int64(fs.Blocks-fs.Bfree)*fs.Bsize)
	}
	t.Logf("the bounds are %d%% of the volume; with the Raft log and garbage, at most %d%% of it was in use", 100*bounds/size, 100*peak/size)
	if 100*bounds > 60*size {
		t.Error("the bounds exceed 60% of the volume")
	}
}
