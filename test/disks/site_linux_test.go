package disks

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/ledger"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	diskMiB   = flag.Int64("disk", 2048, "size of each server's volume, in MiB")
	bucketMiB = flag.Int("bucket", 480, "size of the bucket's values, in MiB; it should exceed the free space")
	fullness  = flag.Int64("percent", 80, "how full the volumes are; one below 1.3 GiB refuses writes from 80%")
)

const (
	bucket     = "data"
	valueBytes = 128 << 10
	groups     = 8 // of values, by the key's second token
	patience   = 10 * time.Minute

	valueBytesMax = 1 << 20
	message       = "Platz für Neues — don’t keep"
)

var engines = []string{"file", "rocksdb"}

// site is a cluster whose servers have their own volumes, with one large bucket and a client that keeps a ledger.
type site struct {
	*process.Cluster
	t       *testing.T
	kv      jetstream.KeyValue
	ledger  *ledger.Ledger
	slowest atomic.Int64 // the longest put since it was last reset, in nanoseconds
	stop    func()       // ends the ledger's client
}

func newSite(t *testing.T, engine string, servers int, command []string) *site {
	if os.Getuid() != 0 {
		t.Skip("mounting volumes needs root")
	}
	s := &site{t: t, ledger: ledger.New(bucket)}
	s.Cluster = process.Start(t, process.Options{Servers: servers, Command: command, Prepare: s.mountVolume})
	s.cli(process.App, "kv", "add", bucket, "--storage", engine)
	s.kv = s.open(s.URLs(0))
	s.load(1)
	s.load(groups) // The retention window keeps what is overwritten.
	s.awaitHealthy()
	ctx, cancel := context.WithCancel(t.Context())
	var client sync.WaitGroup
	client.Go(func() { s.write(ctx) })
	s.stop = func() {
		cancel()
		client.Wait()
	}
	t.Cleanup(s.stop)
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) run(name string, args ...string) {
	s.t.Helper()
	_, err := process.Output(exec.Command(name, args...))
	s.must(err)
}

func (s *site) cli(user string, args ...string) {
	s.t.Helper()
	_, err := process.Output(s.Cleat(user, args...))
	s.must(err)
}

// mountVolume puts a server's directory on a sparse image, so that space which is only allocated costs nothing.
func (s *site) mountVolume(server *process.Server) {
	image := server.Dir + ".img"
	s.run("truncate", "-s", fmt.Sprint(*diskMiB, "M"), image)
	s.run("mkfs.ext4", "-q", "-m", "0", image)
	s.run("mount", "-o", "loop", image, server.Dir)
	s.t.Cleanup(func() { s.run("umount", server.Dir) })
}

// fillerOf is the file that stands for all other data on a server's volume.
func fillerOf(server *process.Server) string { return filepath.Join(server.Dir, "other-data") }

func (s *site) usage(server *process.Server) (size, free, filler int64) {
	var st syscall.Statfs_t
	s.must(syscall.Statfs(server.Dir, &st))
	if info, err := os.Stat(fillerOf(server)); err == nil {
		filler = info.Size()
	}
	return int64(st.Blocks) * st.Frsize, int64(st.Bavail) * st.Frsize, filler
}

func (s *site) setFiller(server *process.Server, bytes int64) {
	s.run("fallocate", "-l", fmt.Sprint(bytes), fillerOf(server)) // It never shrinks a file.
	s.must(os.Truncate(fillerOf(server), bytes))
}

// leaveFree resizes the fillers of some servers, so that their volumes have the free space that want returns.
func (s *site) leaveFree(want func(size int64) int64, servers ...*process.Server) {
	for _, server := range servers {
		size, free, filler := s.usage(server)
		s.setFiller(server, max(1, filler+free-want(size)))
	}
}

func wellUsed(size int64) int64 { return size * (100 - *fullness) / 100 }

// refusing is a little less than the free space that a server requires for writes.
func refusing(size int64) int64 { return min(size/5, 256<<20) * 9 / 10 }

func (s *site) connect(urls string) jetstream.JetStream {
	nc, err := nats.Connect(urls, nats.Secure(s.TLS), nats.UserInfo(process.App, process.Password), nats.DontRandomize(), nats.Name("jürgen’s 服务"),
		nats.Timeout(time.Minute), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	s.must(err)
	s.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(20*time.Second))
	s.must(err)
	return js
}

func (s *site) open(urls string) (kv jetstream.KeyValue) {
	js := s.connect(urls)
	wait.For(s.t, "the bucket", func() (err error) {
		kv, err = js.KeyValue(context.Background(), bucket)
		return err
	})
	return kv
}

func values() int { return *bucketMiB << 20 / valueBytes }

// value returns one of the bucket's incompressible values.
func value(i int) (key string, data []byte) {
	return fmt.Sprintf("bulk.%d.%08x", i%groups, uint32(i)*2654435761), mixedValue(i) // The factor shuffles the keys.
}

// mixedValue returns values from a few bytes to the limit, with an average of about valueBytes.
func mixedValue(i int) []byte {
	sizes := [...]int{valueBytesMax, 20, 300, 4 << 10, 100 << 10, 1, 64 << 10, 2 << 10, 200 << 10, 100, 16 << 10}
	return noise(i, sizes[i%len(sizes)])
}

func noise(seed, size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16)}).Read(data)
	return data
}

// load puts every step-th value.
func (s *site) load(step int) {
	const writers = 16
	var all sync.WaitGroup
	var errs [writers]error
	for w := range writers {
		all.Go(func() {
			for i := w * step; i < values() && errs[w] == nil; i += writers * step {
				key, data := value(i)
				errs[w] = wait.Poll(wait.Timeout, func() error {
					_, err := s.kv.Put(context.Background(), key, data)
					return err
				})
			}
		})
	}
	all.Wait()
	s.must(errors.Join(errs[:]...))
}

// write puts new keys until ctx ends.
func (s *site) write(ctx context.Context) {
	for ctx.Err() == nil {
		key, data := s.ledger.Next("ledger")
		began := time.Now()
		revision, err := s.kv.PutString(context.Background(), key, data)
		s.ledger.End(data, ledger.OutcomeOf(err), revision)
		if took := int64(time.Since(began)); took > s.slowest.Load() {
			s.slowest.Store(took)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// awaitPuts waits until the ledger has several more puts with an outcome.
func (s *site) awaitPuts(outcome ledger.Outcome) {
	s.t.Helper()
	before := s.ledger.Count()[outcome]
	wait.Within(s.t, patience, "more puts", wait.Holds(func() bool { return s.ledger.Count()[outcome] > before+3 }))
}

func (s *site) check() (string, error) {
	out, err := s.Cleat(process.Admin, "cluster", "check", "--servers", fmt.Sprint(len(s.Servers))).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%w: %s", err, out)
	}
	return string(out), err
}

// awaitHealthy waits for the signals that the manual tells operators to wait for.
func (s *site) awaitHealthy() {
	s.t.Helper()
	wait.Within(s.t, patience, "a healthy cluster", func() error {
		for _, server := range s.Servers {
			if err := server.Healthy(); err != nil {
				return err
			}
		}
		_, err := s.check()
		return err
	})
}

// wipe kills a server and deletes its data. The rest of its volume stays.
func (s *site) wipe(server *process.Server) {
	server.Kill()
	s.must(os.RemoveAll(server.Data()))
	s.awaitPuts(ledger.Acknowledged)
}

// replace starts an empty server in the place of another. It returns how long that takes to become healthy, and the
// slowest put meanwhile.
func (s *site) replace(server *process.Server) (rebuild, slowest time.Duration) {
	s.wipe(server)
	s.slowest.Store(0)
	began := time.Now()
	s.must(server.Launch())
	for server.Healthy() != nil { // The pauses of package wait grow, which would blur the figure.
		time.Sleep(200 * time.Millisecond)
		if time.Since(began) > patience || server.Exited() {
			s.t.Fatalf("%s is not rebuilt: %v", server.Name, server.Healthy())
		}
	}
	rebuild, slowest = time.Since(began), time.Duration(s.slowest.Load())
	s.awaitHealthy()
	return rebuild, slowest
}

// ledgerKeys restricts a bucket to the keys of the ledger.
type ledgerKeys struct{ jetstream.KeyValue }

func (kv ledgerKeys) WatchAll(ctx context.Context, opts ...jetstream.WatchOpt) (jetstream.KeyWatcher, error) {
	return kv.Watch(ctx, "ledger.>", opts...)
}

// verify compares what a server returns with the ledger, and with the values of the first group.
func (s *site) verify(server *process.Server) {
	s.t.Helper()
	kv, began := s.open(server.URL()), time.Now()
	stored, err := ledger.Read(s.t.Context(), ledgerKeys{kv})
	s.must(errors.Join(err, s.ledger.Check(stored, began)))
	for i := 0; i < values(); i += groups {
		key, want := value(i)
		if e, err := kv.Get(s.t.Context(), key); err != nil || !bytes.Equal(e.Value(), want) {
			s.t.Fatalf("%s returns another value for %s, or fails: %v", server.Name, key, err)
		}
	}
}
