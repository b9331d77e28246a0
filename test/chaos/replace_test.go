package chaos

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	replacements = flag.Int("replacements", 2, "how many servers a rolling replacement replaces")
	bucketCount  = flag.Int("buckets", 12, "how many three-replica buckets it has")
)

// TestChaosRollingReplacement replaces one server after another with an empty disk and a new route address, under load.
// It continues as soon as the new server's /healthz succeeds, and checks nothing else. The running servers keep their
// outdated routes.
func TestChaosRollingReplacement(t *testing.T) {
	effort.Long(t)
	var routes []string
	configure := func(i int, s *process.Server) string {
		return fmt.Sprintf("server_name: n%d\nlisten: %q\nhttp: %q\njetstream { store_dir: %q }\ncluster { name: C, listen: %q, routes: [\"nats://%s\"] }\n",
			i, s.Addr, s.HTTP, filepath.Join(s.Dir, "data"), routes[i], strings.Join(routes, `", "nats://`))
	}
	servers := process.NewWrittenCluster(t, 3, func(i int, s *process.Server, first []string) string {
		routes = first
		return configure(i, s)
	})
	books := make([]*ledger.Ledger, *bucketCount)
	for _, s := range servers {
		awaitHealthz(t, s)
	}
	for i := range books {
		books[i] = ledger.New(fmt.Sprint("b", i))
		createBucket(t, servers[i%3], books[i].Bucket, "file", 3)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	for id := range 6 {
		s := newSession(t, servers[id%3])
		load.Go(func() { writeEverywhere(ctx, s, books, id) })
	}
	time.Sleep(time.Second)

	var slowest time.Duration
	for cycle := range *replacements {
		i := cycle % 3
		s, began := servers[i], time.Now()
		s.Kill()
		var err error
		if routes[i], err = port.Address(); err != nil {
			t.Fatal(err)
		}
		if err := os.RemoveAll(filepath.Join(s.Dir, "data")); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(s.Dir, "server.conf"), []byte(configure(i, s)), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := s.Launch(); err != nil {
			t.Fatal(err)
		}
		awaitHealthz(t, s)
		slowest = max(slowest, time.Since(began))
		t.Logf("replacement %d: n%d is healthy after %s", cycle+1, i, time.Since(began).Round(time.Millisecond))
	}
	cancel()
	load.Wait()

	acked, wrong := 0, 0
	for i, book := range books {
		stored, err := readStored(t, servers[i%3], book.Bucket, 1)
		if err != nil {
			t.Fatal(err)
		}
		wrong += book.Verify(t, stored)
		n := book.Count()[ledger.Acknowledged]
		acked += n
		if n == 0 {
			t.Errorf("no write to %s was acknowledged: there was no load", book.Bucket)
		}
	}
	t.Logf("%d replacements, %d buckets: %d writes acknowledged, %d lost or wrong; slowest replacement %s",
		*replacements, len(books), acked, wrong, slowest.Round(time.Millisecond))
}

// writeEverywhere writes to all buckets in turn until ctx is done.
func writeEverywhere(ctx context.Context, s *session, books []*ledger.Ledger, id int) {
	for n := id * len(books) / 6; ctx.Err() == nil; n++ {
		book, key, value := books[n%len(books)], fmt.Sprint("own.", id), fmt.Sprintf("%d-%d", id, n)
		book.Begin(value, ledger.Write{Key: key})
		op, cancel := s.operation()
		var revision uint64
		ack, err := s.js.Publish(op, "$KV."+book.Bucket+"."+key, []byte(value), jetstream.WithRetryAttempts(0))
		cancel()
		if err == nil {
			revision = ack.Sequence
		} else {
			time.Sleep(10 * time.Millisecond)
		}
		book.End(value, ledger.OutcomeOf(err), revision)
	}
}

// awaitHealthz returns as soon as /healthz answers 200.
func awaitHealthz(t *testing.T, s *process.Server) {
	t.Helper()
	wait.Within(t, 5*time.Minute, s.Addr+" to be healthy", s.Healthy)
}
