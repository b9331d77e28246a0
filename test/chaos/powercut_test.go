//go:build linux

package chaos

import (
	"context"
	"flag"
	"math/rand"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/purges"
)

var cuts = flag.Int("cuts", 20, "how often the power is cut")

const (
	// Between a server being checked and its next power cut.
	cutAfterMin = 50 * time.Millisecond
	cutAfterMax = 600 * time.Millisecond
)

// lyingSyncs runs a server whose syncs succeed and do nothing.
var lyingSyncs = []string{"-e", "trace=fsync,fdatasync,sync_file_range,msync", "-e", "inject=fsync,fdatasync,sync_file_range,msync:retval=0"}

// TestPowerCut cuts the power under load again and again: everything acknowledged has to be there, in
// buckets of both engines on disk, and so have buckets that were created meanwhile. A memory bucket has to accept puts again.
func TestPowerCut(t *testing.T) {
	effort.Long(t)
	t.Logf("replay the cuts with: go test ./test/chaos -run 'TestPowerCut$' -v -cuts %d -clients %d -seed %d", *cuts, *clients, *seed)
	random := rand.New(rand.NewSource(*seed))
	dir := t.TempDir()
	disk := newVolume(t, filepath.Join(dir, "data"))
	server := openServer(t, dir, nil)
	books := []*ledger.Ledger{ledger.New("file"), ledger.New("rocksdb")}
	stop := startLoad(t, server, books)
	memory := process.StartMemoryLoad(t, newSession(t, server).js, 1)
	secrets := purges.Start(t, newSession(t, server).js, 1)
	made := newFounder(t, server)
	stopFounder := made.start()

	began := time.Now()
	var slowest time.Duration
	for cycle := range *cuts {
		time.Sleep(cutAfterMin + time.Duration(random.Int63n(int64(cutAfterMax-cutAfterMin))))
		if cycle%10 == 1 { // A sweep starts 20 s after the server, and ends about 13 s later.
			time.Sleep(19*time.Second + time.Duration(random.Int63n(int64(14*time.Second))))
		}
		journal := journalLost
		if random.Intn(4) == 0 {
			journal = journalFlushed
		}
		disk.cutPower(t, server, journal)
		up := time.Now()
		if err := server.Start(); err != nil {
			t.Fatalf("cut %d: %v\n%s", cycle+1, err, server.LogTail(40))
		}
		slowest = max(slowest, time.Since(up))
		acked := 0
		for _, book := range books {
			n, lost := verifyBook(t, server, book)
			acked += n
			for _, line := range lost {
				t.Errorf("cut %d: %s", cycle+1, line)
			}
		}
		memory.AwaitPuts()
		for _, problem := range made.verify() {
			t.Errorf("cut %d: %s", cycle+1, problem)
		}
		if t.Failed() {
			break
		}
		if (cycle+1)%10 == 0 {
			t.Logf("cut %d: %d writes acknowledged so far, 0 lost; %s", cycle+1, acked, made)
		}
	}
	stop()
	stopFounder()
	secrets.Verify(server)

	total := map[ledger.Outcome]int{}
	for _, book := range books {
		stored, err := readStored(t, server, book.Bucket, 1)
		if err != nil {
			t.Fatal(err)
		}
		book.Verify(t, stored)
		verifyGets(t, server, book.Bucket, stored)
		for o, n := range book.Count() {
			total[o] += n
		}
	}
	t.Logf("%d power cuts in %s, %d clients, seed %d: %d writes acknowledged, %d refused, %d of unknown outcome; %s; slowest start %s",
		*cuts, time.Since(began).Round(time.Second), *clients, *seed, total[ledger.Acknowledged], total[ledger.Refused], total[ledger.Unknown], made, slowest.Round(time.Millisecond))
	if total[ledger.Acknowledged] < *cuts**clients {
		t.Errorf("only %d writes were acknowledged: there was no load", total[ledger.Acknowledged])
	}
}

// TestPowerCutLosesWithoutSync shows that TestPowerCut can fail: a server whose syncs do nothing
// loses what it acknowledged.
func TestPowerCutLosesWithoutSync(t *testing.T) {
	effort.Long(t)
	plainSyncs(t)
	var acked, lost int
	for range 3 {
		dir := t.TempDir()
		disk := newVolume(t, filepath.Join(dir, "data"))
		server := openServer(t, dir, nil)
		books := []*ledger.Ledger{ledger.New("file"), ledger.New("rocksdb")}
		createBucket(t, server, "file", "file", 1)
		createBucket(t, server, "rocksdb", "rocksdb", 1)
		server.Kill()

		server.Command = traced(t, lyingSyncs...)
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		stop := writeTo(t, server, books)
		time.Sleep(time.Second)
		disk.cutPower(t, server, journalLost)
		stop()

		server.Command = nil
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		for _, book := range books {
			n, missing := verifyBook(t, server, book)
			acked += n
			lost += len(missing)
		}
	}
	t.Logf("without syncs: %d writes acknowledged, %d lost", acked, lost)
	if lost == 0 {
		t.Error("nothing is lost without syncs: the test cuts no power")
	}
}

// openServer starts a server on dir until the test ends; see process.OpenCommand.
func openServer(t *testing.T, dir string, command []string) *process.Server {
	t.Helper()
	server, err := process.OpenCommand(dir, "", command)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("server log, last lines:\n%s", server.LogTail(40))
		}
		server.Close()
	})
	return server
}

// startLoad creates a bucket for each ledger, on the engine of that name, and writes to it.
func startLoad(t *testing.T, server *process.Server, books []*ledger.Ledger) (stop func()) {
	t.Helper()
	for _, book := range books {
		createBucket(t, server, book.Bucket, book.Bucket, 1)
	}
	return writeTo(t, server, books)
}

// writeTo divides the clients among the ledgers and lets them write until stop is called.
func writeTo(t *testing.T, server *process.Server, books []*ledger.Ledger) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var load sync.WaitGroup
	for n := range *clients {
		w := newWriter(t, server, books[n%len(books)], n)
		load.Go(func() { w.run(ctx) })
	}
	stop = func() { cancel(); load.Wait() }
	t.Cleanup(stop)
	return stop
}

// verifyBook looks for what was acknowledged since the last time. A bucket that cannot be read has
// lost everything.
func verifyBook(t *testing.T, server *process.Server, book *ledger.Ledger) (acked int, lost []string) {
	t.Helper()
	known := book.Snapshot()
	stored, err := readStored(t, server, book.Bucket, book.Verified()+1)
	if err != nil {
		return book.Count()[ledger.Acknowledged], []string{err.Error()}
	}
	return book.CheckNew(known, stored)
}
