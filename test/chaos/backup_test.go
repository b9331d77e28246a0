//go:build linux

package chaos

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

const (
	drillBucket, drillKey, drillSecret = "backups", "drill", "drill-secret"
	drillTarget                        = "s3://" + drillBucket + "/prod"
)

// backupDrill is a SeaweedFS server behind a proxy that can fail requests. Everything listens on loopback.
type backupDrill struct {
	*testing.T
	s3       *minio.Client
	endpoint string
	flaky    atomic.Bool // every tenth request fails
	home     string

	hang  atomic.Bool  // the next write gets no response
	hangs atomic.Int64 // writes that their client gave up
	fails atomic.Int64
}

func (d *backupDrill) ok(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

func (d *backupDrill) until(what string, try func() error) {
	d.Helper()
	wait.Within(d, 2*time.Minute, what, try)
}

// findSeaweed returns the SeaweedFS that scripts/deps.sh installs, or else the one on the PATH.
func findSeaweed(t *testing.T) string {
	root, err := process.Root()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{filepath.Join(root, "bin", "seaweedfs", "bin", "weed"), "weed"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	const missing = "SeaweedFS is missing; run: micromamba create -y -p bin/seaweedfs -c conda-forge seaweedfs"
	if os.Getenv("CI") == "true" {
		t.Fatal(missing)
	}
	t.Skip("SKIPPED: " + missing)
	return ""
}

func newBackupDrill(t *testing.T) *backupDrill {
	weed := findSeaweed(t)
	d := &backupDrill{T: t, home: t.TempDir()}
	config := filepath.Join(d.home, "s3.json")
	d.ok(os.WriteFile(config, fmt.Appendf(nil, `{"identities":[{"name":"drill","actions":["Admin","Read","Write","List"],
		"credentials":[{"accessKey":%q,"secretKey":%q}]}]}`, drillKey, drillSecret), 0o600))
	args := []string{"server", "-dir=" + t.TempDir(), "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.volumeSizeLimitMB=256", "-volume.max=32", "-s3", "-s3.config=" + config, "-s3.port.iceberg=0"}
	var addr string
	var err error
	for _, flag := range []string{"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc", "s3.port"} {
		addr, err = port.Address()
		d.ok(err)
		_, number, _ := net.SplitHostPort(addr)
		args = append(args, "-"+flag+"="+number)
	}
	server := exec.Command(weed, args...)
	server.Dir, server.Env = d.home, d.env()
	t.Cleanup(func() { // SeaweedFS puts a socket for each port in /tmp, and a kill leaves them behind.
		for _, arg := range args {
			if name, number, _ := strings.Cut(arg, "="); strings.Contains(name, ".port") {
				sockets, _ := filepath.Glob("/tmp/seaweedfs-*-" + number + ".sock")
				for _, socket := range sockets {
					_ = os.Remove(socket)
				}
			}
		}
	})
	d.start(server, "weed")
	d.s3, err = minio.New(addr, &minio.Options{Creds: credentials.NewStaticV4(drillKey, drillSecret, ""), Region: "us-east-1"})
	d.ok(err)
	d.until("create the S3 bucket", func() error { return d.s3.MakeBucket(t.Context(), drillBucket, minio.MakeBucketOptions{}) })
	for range 2 { // The first write makes SeaweedFS create volumes, which holds up the next for about 15 s.
		d.until("write to S3", func() error { return d.put("ready", make([]byte, 1000)) })
	}

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	var requests atomic.Int64
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodPut && d.hang.CompareAndSwap(true, false):
			_, _ = io.Copy(io.Discard, r.Body) // The server notices a disconnect only after the body.
			select {
			case <-r.Context().Done():
				d.hangs.Add(1)
			case <-t.Context().Done():
			}
		case d.flaky.Load() && requests.Add(1)%10 == 0:
			d.fails.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(front.Close)
	d.endpoint = front.URL
	return d
}

// env inherits nothing, so that no proxy, profile or instance role is ever consulted.
func (d *backupDrill) env() []string {
	return []string{"HOME=" + d.home, "AWS_ENDPOINT_URL=" + d.endpoint, "AWS_ACCESS_KEY_ID=" + drillKey,
		"AWS_SECRET_ACCESS_KEY=" + drillSecret, "AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true", "NATS_TIMEOUT=1m"}
}

func (d *backupDrill) put(key string, content []byte) error {
	_, err := d.s3.PutObject(d.Context(), drillBucket, key, bytes.NewReader(content), int64(len(content)), minio.PutObjectOptions{})
	return err
}

// start runs a process in the background and returns the function that kills it.
func (d *backupDrill) start(cmd *exec.Cmd, name string) (kill func()) {
	var log bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = &log, &log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	d.ok(cmd.Start())
	kill = func() {
		_ = cmd.Process.Kill() // Both fail the second time.
		_ = cmd.Wait()
	}
	d.Cleanup(func() {
		kill()
		if d.Failed() || name != "weed" {
			d.Logf("%s:\n%s", name, log.Bytes()[max(0, log.Len()-3000):])
		}
	})
	return kill
}

func (d *backupDrill) command(args ...string) *exec.Cmd {
	server, err := process.Command()
	d.ok(err)
	cmd := exec.Command(server[0], append([]string{"backup"}, args...)...)
	cmd.Env = d.env()
	return cmd
}

// run returns the output of a command that must succeed.
func (d *backupDrill) run(args ...string) []byte {
	d.Helper()
	cmd, began := d.command(args...), time.Now()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		d.Fatalf("%v: %q\n%v\n%s", err, &stderr, args, out)
	}
	d.Logf("%s: %v, %d MiB", args[0], time.Since(began).Round(time.Millisecond), cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss>>10)
	return out
}

func (d *backupDrill) connect(servers ...*process.Server) (jetstream.JetStream, string) {
	var urls []string
	for _, s := range servers {
		urls = append(urls, s.URL())
	}
	nc, err := nats.Connect(strings.Join(urls, ","), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	d.ok(err)
	d.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	d.ok(err)
	return js, "--server=" + strings.Join(urls, ",")
}

// drillWrite is the write with a given revision: every eleventh one is a delete.
func drillWrite(revision uint64) (key string, deleted bool) {
	return fmt.Sprint("k", rand.New(rand.NewPCG(revision, 0)).IntN(50)), revision%11 == 0
}

// drillLoad writes sequentially until ctx ends. ledger[i] is a time at which the bucket was at revision i+1.
func drillLoad(ctx context.Context, js jetstream.JetStream) (ledger []time.Time) {
	for ctx.Err() == nil {
		revision := uint64(len(ledger) + 1)
		key, deleted := drillWrite(revision)
		m := &nats.Msg{Subject: "$KV.B." + key, Data: fmt.Append(nil, revision)}
		if deleted {
			m.Header, m.Data = nats.Header{"KV-Operation": {"DEL"}}, nil
		}
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		_, err := js.PublishMsg(attempt, m, jetstream.WithExpectLastSequence(revision-1))
		cancel()
		// A conflict means that an earlier attempt was stored.
		if e, ok := errors.AsType[*jetstream.APIError](err); err == nil || ok && e.ErrorCode == jetstream.JSErrCodeStreamWrongLastSequence {
			ledger = append(ledger, time.Now())
		}
		time.Sleep(5 * time.Millisecond)
	}
	return ledger
}

// compare checks a restored bucket against the ledger and returns its last revision.
func (d *backupDrill) compare(js jetstream.JetStream, bucket string) (last uint64) {
	d.Helper()
	kv, err := js.KeyValue(d.Context(), bucket)
	d.ok(err)
	w, err := kv.WatchAll(d.Context())
	d.ok(err)
	got, want := map[string]string{}, map[string]string{}
	for e := <-w.Updates(); e != nil; e = <-w.Updates() {
		got[e.Key()], last = fmt.Sprint(e.Revision(), e.Operation(), string(e.Value())), e.Revision()
	}
	d.ok(w.Stop())
	for revision := uint64(1); revision <= last; revision++ {
		key, deleted := drillWrite(revision)
		want[key] = fmt.Sprint(revision, jetstream.KeyValuePut, fmt.Sprint(revision))
		if deleted {
			want[key] = fmt.Sprint(revision, jetstream.KeyValueDelete, "")
		}
	}
	if !maps.Equal(got, want) {
		d.Fatalf("bucket %s differs from the ledger at revision %d:\n%v\n%v", bucket, last, got, want)
	}
	return last
}

type drillBackup struct {
	Cluster  string
	Status   string
	From, To time.Time
	Gaps     []struct{ From, To time.Time }
}

func (d *backupDrill) list() (all []drillBackup) {
	d.until("list the backups", func() error { // It can fail while S3 does.
		out, err := d.command("list", drillTarget, "-o", "json").Output()
		return errors.Join(err, json.Unmarshal(out, &all))
	})
	return all
}

// awaitCheckpoint waits until a checkpoint has everything that was written before the call.
func (d *backupDrill) awaitCheckpoint() {
	now := time.Now()
	d.until("wait for a checkpoint", func() error {
		for _, b := range d.list() {
			if b.To.After(now) && b.Status == "complete" {
				return nil
			}
		}
		return errors.New("none")
	})
}

// followed is a cluster under load, with an active and a standby follower.
type followed struct {
	*backupDrill
	servers       []*process.Server
	js            jetstream.JetStream
	follow        func() (kill func())
	first, second func() // kill the followers
	stopLoad      func() (ledger []time.Time)
}

func (d *backupDrill) followCluster(metadata map[string]string, flags ...string) *followed {
	f := &followed{backupDrill: d, servers: process.NewCluster(d.T, 3, "")}
	var at string
	f.js, at = d.connect(f.servers...)
	d.until("create the bucket", func() error {
		_, err := f.js.CreateKeyValue(d.Context(), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3, Metadata: metadata})
		return err
	})
	f.follow = func() func() {
		return d.start(d.command(append([]string{"create", drillTarget, at, "--follow"}, flags...)...), "follower")
	}
	f.first = f.follow()
	d.awaitCheckpoint()
	f.second = f.follow()
	ctx, stop := context.WithCancel(d.Context())
	loaded := make(chan []time.Time, 1)
	go func() { loaded <- drillLoad(ctx, f.js) }()
	f.stopLoad = func() []time.Time {
		stop()
		return <-loaded
	}
	return f
}

// destroy kills the followers and the servers, and deletes all data directories.
func (f *followed) destroy() {
	f.first()
	f.second()
	for _, s := range f.servers {
		s.Kill()
		f.ok(os.RemoveAll(filepath.Join(s.Dir, "data")))
	}
}

// restoreMoments restores the latest state and ten random moments to a new server, and returns the last revision that
// the backup has. ledger[i] is a time at which the bucket was at revision i+1.
func (d *backupDrill) restoreMoments(ledger []time.Time) (last int) {
	d.run("verify", drillTarget)
	js, at := d.connect(process.New(d.T, ""))
	d.run("restore", drillTarget, at, "--replicas=1")
	last = int(d.compare(js, "B"))
	backups := d.list()
	inGap := func(moment time.Time) bool {
		for _, b := range backups {
			for _, g := range b.Gaps {
				if moment.After(g.From) && moment.Before(g.To) {
					return true
				}
			}
		}
		return false
	}
	exact := 0
	for _, i := range rand.Perm(min(last, len(ledger)) - 1) {
		if inGap(ledger[i]) {
			continue
		}
		name := fmt.Sprint("at", i)
		d.run("restore", drillTarget, at, "--replicas=1", "--bucket=B", "--as", name, "--to-time", ledger[i].Format(time.RFC3339Nano))
		if d.compare(js, name) != uint64(i+1) {
			d.Fatalf("the restore to %v does not end at revision %d", ledger[i], i+1)
		}
		exact++
		if exact == 10 {
			return last
		}
	}
	d.Fatalf("only %d moments could be restored", exact)
	return 0
}

// awaitRevisions waits until the load has written n more revisions.
func (f *followed) awaitRevisions(n uint64) {
	var target uint64
	f.until("wait for writes", func() error {
		ctx, cancel := context.WithTimeout(f.Context(), 2*time.Second)
		defer cancel()
		s, err := f.js.Stream(ctx, "KV_B")
		if err != nil {
			return err
		}
		last := s.CachedInfo().State.LastSeq
		if target = cmp.Or(target, last+n); last < target {
			return fmt.Errorf("the bucket is at revision %d of %d", last, target)
		}
		return nil
	})
}

// storedTimes returns the times of the first n revisions, from the bucket's retention window.
func (f *followed) storedTimes(n int) (times []time.Time) {
	f.until("read the retention window", func() error {
		ctx, cancel := context.WithTimeout(f.Context(), 20*time.Second)
		defer cancel()
		kv, err := f.js.KeyValue(ctx, "B")
		if err != nil {
			return err
		}
		w, err := kv.WatchAll(ctx, jetstream.ResumeFromRevision(uint64(len(times)+1)))
		if err != nil {
			return err
		}
		defer func() { _ = w.Stop() }()
		for e := range w.Updates() {
			if e == nil {
				continue
			}
			if times = append(times, e.Created()); e.Revision() != uint64(len(times)) {
				f.Fatalf("the resumed watch received revision %d instead of %d", e.Revision(), len(times))
			}
			if len(times) == n {
				return nil
			}
		}
		return ctx.Err()
	})
	return times
}

// TestBackupS3 is the short form of the drill. It waits for conditions only, and takes its moments from the servers'
// clocks, so it holds on a loaded machine. TestBackupDrill also checks the time bounds.
func TestBackupS3(t *testing.T) {
	t.Parallel()
	d := newBackupDrill(t)

	// This backup waits for its time-out while the rest of the test runs.
	single := process.New(t, "")
	js, at := d.connect(single)
	d.fillBuckets(js, 0, 1)
	d.hang.Store(true)
	slow := d.command("create", "s3://"+drillBucket+"/slow", at, "--bucket=B0")
	var slowOutput bytes.Buffer
	slow.Stdout, slow.Stderr = &slowOutput, &slowOutput
	d.ok(slow.Start())
	t.Cleanup(func() { _ = slow.Process.Kill() }) // It fails if the process has ended.
	d.until("wait for the first write", func() error {
		if d.hang.Load() {
			return errors.New("none")
		}
		return nil
	})

	f := d.followCluster(map[string]string{"cleat.retain": "1h"}, "--interval=400ms")
	d.flaky.Store(true)
	f.awaitRevisions(30)
	f.first()
	f.servers[0].Kill()
	f.awaitRevisions(30)
	d.awaitCheckpoint()
	d.until("wait for an error from S3", func() error {
		if d.fails.Load() == 0 {
			return errors.New("none")
		}
		return nil
	})
	ledger := f.storedTimes(len(f.stopLoad()))
	d.awaitCheckpoint()
	d.flaky.Store(false)
	f.destroy()
	if last := d.restoreMoments(ledger); last < len(ledger) {
		t.Errorf("restored %d of %d revisions", last, len(ledger))
	}

	d.checkManyObjects(js, at)

	if err := slow.Wait(); err != nil || d.hangs.Load() != 1 {
		t.Errorf("the backup after %d time-outs: %v\n%s", d.hangs.Load(), err, &slowOutput)
	}
	d.run("verify", "s3://"+drillBucket+"/slow")
}

// fillBuckets creates the buckets B<from> to B<to-1>, with one key each.
func (d *backupDrill) fillBuckets(js jetstream.JetStream, from, to int) {
	errs := make([]error, 8)
	var creators sync.WaitGroup
	for worker := range errs {
		creators.Go(func() {
			for i := from + worker; i < to && errs[worker] == nil; i += len(errs) {
				config := jetstream.KeyValueConfig{Bucket: fmt.Sprint("B", i), Storage: jetstream.MemoryStorage}
				kv, err := js.CreateKeyValue(d.Context(), config)
				if err == nil {
					_, err = kv.PutString(d.Context(), "k", "v")
				}
				errs[worker] = err
			}
		})
	}
	creators.Wait()
	d.ok(errors.Join(errs...))
}

// checkManyObjects verifies, damages and prunes a backup that, without -short, does not fit one page of an S3
// listing. The server has B0.
func (d *backupDrill) checkManyObjects(js jetstream.JetStream, at string) {
	const target = "s3://" + drillBucket + "/many"
	buckets := effort.Pick(20, 1010)
	late := buckets - 5
	objects := func() (keys []string) {
		for o := range d.s3.ListObjectsIter(d.Context(), drillBucket, minio.ListObjectsOptions{Prefix: "many/", Recursive: true}) {
			d.ok(o.Err)
			keys = append(keys, o.Key)
		}
		return keys
	}
	d.fillBuckets(js, 1, buckets)
	d.run("create", target, at)
	keys := objects()
	if len(keys) != buckets+2 {
		d.Fatalf("the backup has %d objects", len(keys))
	}
	d.ok(d.put(keys[5], []byte("short")))
	d.ok(d.put(keys[6], make([]byte, 1000)))
	d.ok(d.s3.RemoveObject(d.Context(), drillBucket, keys[late], minio.RemoveObjectOptions{}))
	out, err := d.command("verify", target).CombinedOutput()
	if err == nil || !bytes.Contains(out, []byte("3 damaged files")) {
		d.Errorf("verify: %v\n%s", err, out)
	}
	for i, problem := range map[int]string{5: "truncated", 6: "altered", late: "missing"} {
		if want := strings.TrimPrefix(keys[i], "many/") + ": " + problem; !bytes.Contains(out, []byte(want)) {
			d.Errorf("verify does not report %q:\n%s", want, out)
		}
	}
	_, empty := d.connect(process.New(d.T, ""))
	if out, err := d.command("restore", target, empty).CombinedOutput(); err == nil || !bytes.Contains(out, []byte("restored nothing")) {
		d.Errorf("restore: %v\n%s", err, out)
	}
	d.run("create", target, at) // Only a backup of the same cluster replaces the damaged one.
	d.run("prune", target, "--keep=0s")
	if left := objects(); len(left) != len(keys) || left[0] == keys[0] {
		d.Errorf("%d objects are left after the prune", len(left))
	}
}
