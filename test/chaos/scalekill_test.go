package chaos

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
)

var killWithin = flag.Duration("killwithin", 2*time.Second, "how long after a change of replicas the leader is killed, at most")

// answersMax is within which a bucket answers at every server after one was started again. It leaves a slow machine room.
const answersMax = 20 * time.Second

// scaledBucket is one whose number of replicas changes, and what its clients know of it.
type scaledBucket struct {
	name string
	book *ledger.Ledger
	kvs  []jetstream.KeyValue // one of each server
	puts int
}

// TestChaosScaleThenKill changes how many replicas two buckets have, one under load and one that nobody uses, and kills the
// leader of one of them when the change is done, at any moment until everything about it should be on the disks. Started
// again it must not take itself for what it was before the change: every bucket answers at every server, and what one
// server acknowledges all others have.
func TestChaosScaleThenKill(t *testing.T) {
	effort.Long(t)
	t.Logf("faults are drawn from -seed %d", *seed)
	random := rand.New(rand.NewSource(*seed))
	f := field{}
	f.servers = process.NewCluster(t, 5, "")
	busy, idle := f.scaledBucket(t, bucket), f.scaledBucket(t, "idle")
	ctx, cancel := context.WithCancel(context.Background())
	var load sync.WaitGroup
	for i, s := range f.servers {
		w := newWriter(t, s, busy.book, i)
		load.Go(func() { w.run(ctx) })
	}
	t.Cleanup(func() {
		cancel()
		load.Wait()
	})
	idle.agree(t)
	for round := range max(*kills, 1) {
		replicas := []int{3, 1, 3, 5, 3, 1}[round%6]
		f.scale(t, busy.name, replicas)
		f.scale(t, idle.name, replicas)
		after := time.Duration(random.Int63n(int64(*killWithin)))
		time.Sleep(after)
		of := []*scaledBucket{busy, idle}[random.Intn(2)]
		lead := untilLeader(t, f.servers, of.name)
		f.servers[lead].Kill()
		time.Sleep(time.Duration(random.Int63n(int64(time.Second))))
		if err := f.servers[lead].Start(); err != nil {
			t.Fatalf("round %d: n%d: %v\n%s", round+1, lead, err, f.servers[lead].LogTail(30))
		}
		began := time.Now()
		idle.agree(t)
		busy.agree(t)
		t.Logf("round %d: %d replicas, and n%d, which led %s, killed %s later: both answer everywhere after %s",
			round+1, replicas, lead, of.name, after.Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
		if t.Failed() {
			return
		}
	}
	cancel()
	load.Wait()
	for _, b := range []*scaledBucket{busy, idle} {
		stored, err := readStored(t, f.servers[0], b.name, 1)
		if err != nil {
			t.Fatal(err)
		}
		problems := b.book.Verify(t, stored)
		for _, s := range f.servers {
			verifyGets(t, s, b.name, stored)
		}
		total := b.book.Count()
		t.Logf("%s: %d writes acknowledged, %d lost or wrong; %d refused, %d of unknown outcome", b.name, total[ledger.Acknowledged], problems, total[ledger.Refused], total[ledger.Unknown])
	}
}

// scaledBucket creates a bucket with one replica, and connects a client to it at each server.
func (f *field) scaledBucket(t *testing.T, name string) *scaledBucket {
	t.Helper()
	createBucket(t, f.servers[0], name, "file", 1)
	b := &scaledBucket{name: name, book: ledger.New(name)}
	for _, s := range f.servers {
		kv, err := newSession(t, s).js.KeyValue(context.Background(), name)
		if err != nil {
			t.Fatal(err)
		}
		b.kvs = append(b.kvs, kv)
	}
	return b
}

// agree puts a key at each server, and demands that all servers have it at once: of two that lead each would have its own.
func (b *scaledBucket) agree(t *testing.T) {
	t.Helper()
	end := time.Now().Add(answersMax)
	for i := range b.kvs {
		key, revision := b.put(t, i, end)
		for j, kv := range b.kvs {
			for {
				ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
				entry, err := kv.Get(ctx, key)
				cancel()
				switch {
				case err == nil && entry.Revision() == revision:
				case err == nil:
					t.Fatalf("%s: n%d acknowledged %s as revision %d, and n%d has it as revision %d", b.name, i, key, revision, j, entry.Revision())
				case errors.Is(err, jetstream.ErrKeyNotFound):
					t.Fatalf("%s: n%d acknowledged %s as revision %d, and n%d does not have it", b.name, i, key, revision, j)
				case time.Now().Before(end):
					continue
				default:
					t.Fatalf("%s does not answer at n%d within %s: %v", b.name, j, answersMax, err)
				}
				break
			}
		}
	}
}

// put tries until a key is acknowledged at a server, another one each time: one that was given up may be there later.
func (b *scaledBucket) put(t *testing.T, server int, end time.Time) (key string, revision uint64) {
	t.Helper()
	for {
		b.puts++
		key = fmt.Sprintf("agreed.%d", b.puts)
		b.book.Begin(key, ledger.Write{Key: key})
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		revision, err := b.kvs[server].Put(ctx, key, []byte(key))
		cancel()
		b.book.End(key, ledger.OutcomeOf(err), revision)
		if err == nil {
			return key, revision
		}
		if time.Now().After(end) {
			t.Fatalf("%s takes no write at n%d within %s: %v", b.name, server, answersMax, err)
		}
	}
}
