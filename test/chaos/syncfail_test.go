//go:build linux

package chaos

import (
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/sys/aio"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
)

var syncFailures = flag.Int("syncfailures", 5, "how many servers meet a sync that fails")

// syncFailed is what the server has to say of it: what failed, on which file and disk, and what to do.
var syncFailed = regexp.MustCompile(`\[FTL\].*(sync|seal|create segment) \S+: input/output error: the disk of \S+ .*check the disk`)

// TestSyncFailure lets a sync fail under load. The server has to stop and to say why; what it had not
// synced by then is taken from it by a power cut, and nothing acknowledged may have been in that.
func TestSyncFailure(t *testing.T) {
	effort.Long(t)
	t.Logf("replay with: go test ./test/chaos -run TestSyncFailure -v -syncfailures %d -clients %d -seed %d", *syncFailures, *clients, *seed)
	random := rand.New(rand.NewSource(*seed))
	total := map[ledger.Outcome]int{}
	for range *syncFailures {
		dir := t.TempDir()
		disk := newVolume(t, filepath.Join(dir, "data"))
		server := openServer(t, dir, nil)
		books := []*ledger.Ledger{ledger.New("file"), ledger.New("rocksdb")}
		for _, book := range books {
			createBucket(t, server, book.Bucket, book.Bucket, 1)
		}
		server.Kill()

		// strace counts the calls of each thread alone; the first that comes so far fails. Asynchronous syncs are
		// refused, as in some containers.
		inject := fmt.Sprintf("inject=fsync,fdatasync:error=EIO:when=%d", 300+random.Intn(200)) // The clients have connected by then.
		server.Command = traced(t, "-e", "trace=fsync,fdatasync,io_submit", "-e", inject, "-e", "inject=io_submit:error=EPERM")
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		stop := writeTo(t, server, books)
		status, err := server.Wait(time.Minute)
		if err != nil {
			t.Fatalf("%s: %v", inject, err)
		}
		if status.ExitCode() <= 0 {
			t.Errorf("%s: the server ended with %s, want an exit code other than 0", inject, status)
		}
		if said := syncFailed.FindString(server.LogTail(40)); said != "" {
			t.Logf("%s: %s: %s", inject, status, said)
		} else {
			t.Errorf("%s: the server does not say what failed", inject)
		}
		stop()

		disk.shutdown(t, journalLost)
		disk.unmount(t)
		disk.mount(t)
		server.Command = nil
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		for _, book := range books {
			stored, err := readStored(t, server, book.Bucket, 1)
			if err != nil {
				t.Fatal(err)
			}
			book.Verify(t, stored)
			for o, n := range book.Count() {
				total[o] += n
			}
		}
		server.Kill()
		if t.Failed() {
			break
		}
	}
	t.Logf("%d servers met a failing sync: %d writes acknowledged, %d refused, %d of unknown outcome",
		*syncFailures, total[ledger.Acknowledged], total[ledger.Refused], total[ledger.Unknown])
}

// TestSyncFailureAsync holds that the kernel's error reaches the caller of an asynchronous sync, and is not taken for a refusal.
func TestSyncFailureAsync(t *testing.T) {
	effort.Long(t)
	disk := newVolume(t, filepath.Join(t.TempDir(), "data"))
	f, err := os.Create(filepath.Join(disk.dir, "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString("data"); err != nil {
		t.Fatal(err)
	}
	disk.shutdown(t, journalLost)
	if err := aio.Sync(f.Fd(), true); !errors.Is(err, syscall.EIO) || errors.Is(err, aio.ErrRefused) {
		t.Errorf("the sync of a file system that is shut down: %v", err)
	}
}
