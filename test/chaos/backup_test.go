//go:build backup && linux

package chaos

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

const (
	drillBucket, drillKey, drillSecret = "backups", "drill", "drill-secret"
	drillTarget                        = "s3://" + drillBucket + "/prod"
	drillInterval                      = 2 * time.Second
)

// backupDrill is a SeaweedFS server behind a proxy that can fail requests. Everything listens on loopback.
type backupDrill struct {
	*testing.T
	s3       *minio.Client
	endpoint string
	flaky    atomic.Bool // every tenth request fails
	hang     atomic.Bool // the next request gets no response
	home     string
}

func (d *backupDrill) ok(err error) {
	d.Helper()
	if err != nil {
		d.Fatal(err)
	}
}

func (d *backupDrill) until(what string, try func() error) {
	d.Helper()
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			d.Fatalf("%s: %v", what, err)
		}
	}
}

func newBackupDrill(t *testing.T) *backupDrill {
	weed, err := exec.LookPath("weed")
	if err != nil {
		t.Fatal("weed is missing: micromamba create -p DIR -c conda-forge seaweedfs, and add DIR/bin to PATH")
	}
	d := &backupDrill{T: t, home: t.TempDir()}
	config := filepath.Join(d.home, "s3.json")
	d.ok(os.WriteFile(config, fmt.Appendf(nil, `{"identities":[{"name":"drill","actions":["Admin","Read","Write","List"],
		"credentials":[{"accessKey":%q,"secretKey":%q}]}]}`, drillKey, drillSecret), 0o600))
	args := []string{"server", "-dir=" + t.TempDir(), "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.volumeSizeLimitMB=256", "-volume.max=32", "-s3", "-s3.config=" + config, "-s3.port.iceberg=0"}
	var addr string
	for _, flag := range []string{"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc", "s3.port"} {
		addr, err = port.Address()
		d.ok(err)
		_, number, _ := net.SplitHostPort(addr)
		args = append(args, "-"+flag+"="+number)
	}
	server := exec.Command(weed, args...)
	server.Dir, server.Env = d.home, d.env()
	d.start(server, "weed")
	d.s3, err = minio.New(addr, &minio.Options{Creds: credentials.NewStaticV4(drillKey, drillSecret, ""), Region: "us-east-1"})
	d.ok(err)
	d.until("create the S3 bucket", func() error { return d.s3.MakeBucket(t.Context(), drillBucket, minio.MakeBucketOptions{}) })
	d.until("write to S3", func() error { return d.put("ready", []byte("x")) })

	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr})
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	var requests atomic.Int64
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case d.hang.CompareAndSwap(true, false):
			select {
			case <-r.Context().Done():
			case <-t.Context().Done():
			}
		case d.flaky.Load() && requests.Add(1)%10 == 0:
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
		"AWS_SECRET_ACCESS_KEY=" + drillSecret, "AWS_REGION=us-east-1", "AWS_EC2_METADATA_DISABLED=true"}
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
		if kill(); d.Failed() || name != "weed" {
			d.Logf("%s:\n%s", name, log.Bytes()[max(0, log.Len()-3000):])
		}
	})
	return kill
}

func (d *backupDrill) command(args ...string) *exec.Cmd {
	root, err := process.Root()
	d.ok(err)
	cmd := exec.Command(filepath.Join(root, "bin", "cleat"), append([]string{"backup"}, args...)...)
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
		d.Fatalf("%v: %v\n%s%s", args, err, out, &stderr)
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
		if want[key] = fmt.Sprint(revision, jetstream.KeyValuePut, fmt.Sprint(revision)); deleted {
			want[key] = fmt.Sprint(revision, jetstream.KeyValueDelete, "")
		}
	}
	if !maps.Equal(got, want) {
		d.Fatalf("bucket %s differs from the ledger at revision %d:\n%v\n%v", bucket, last, got, want)
	}
	return last
}

type drillBackup struct {
	From, To time.Time
	Gaps     []struct{ From, To time.Time }
}

func (d *backupDrill) list() (all []drillBackup) {
	out, err := d.command("list", drillTarget, "-o", "json").Output()
	d.ok(err)
	d.ok(json.Unmarshal(out, &all))
	return all
}

func (d *backupDrill) awaitCheckpoint() {
	now := time.Now()
	d.until("wait for a checkpoint", func() error {
		for _, b := range d.list() {
			if b.To.After(now) {
				return nil
			}
		}
		return errors.New("none")
	})
}

func TestBackupDrill(t *testing.T) {
	d := newBackupDrill(t)
	servers := process.NewCluster(t, 3, "")
	js, at := d.connect(servers...)
	d.until("create the bucket", func() error {
		_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3})
		return err
	})
	follow := func() func() {
		return d.start(d.command("create", drillTarget, at, "--follow", "--interval", drillInterval.String(), "--full-interval=15s"), "follower")
	}
	first := follow()
	d.awaitCheckpoint()
	second := follow()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	loaded := make(chan []time.Time, 1)
	go func() { loaded <- drillLoad(ctx, js) }()

	d.flaky.Store(true)
	for _, s := range servers {
		time.Sleep(drillInterval)
		first()
		first, second = second, follow()
		d.awaitCheckpoint()
		s.Kill()
		time.Sleep(2 * drillInterval)
		d.ok(s.Start())
		d.awaitCheckpoint()
	}
	d.flaky.Store(false)
	d.hang.Store(true)
	time.Sleep(drillInterval)
	d.awaitCheckpoint()
	time.Sleep(2 * drillInterval)
	disaster := time.Now()
	first()
	second()
	for _, s := range servers {
		s.Kill()
		d.ok(os.RemoveAll(filepath.Join(s.Dir, "data")))
	}
	stop()
	ledger := <-loaded

	d.run("verify", drillTarget)
	js, at = d.connect(process.New(t, ""))
	d.run("restore", drillTarget, at, "--replicas=1")
	last := int(d.compare(js, "B"))
	if last < len(ledger) {
		lost := disaster.Sub(ledger[last])
		if t.Logf("restored %d of %d revisions; lost the last %v", last, len(ledger), lost); lost > drillInterval {
			t.Errorf("lost more than %v", drillInterval)
		}
	}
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
	for _, i := range rand.Perm(last - 1)[:100] {
		name := fmt.Sprint("at", i)
		out, err := d.command("restore", drillTarget, at, "--replicas=1", "--bucket=B", "--as", name, "--to-time", ledger[i].Format(time.RFC3339Nano)).CombinedOutput()
		switch {
		case err != nil && inGap(ledger[i]):
			t.Logf("refused: %s", out)
		case err != nil:
			t.Fatalf("%v: %s", err, out)
		case d.compare(js, name) != uint64(i+1):
			t.Fatalf("the restore to %v does not end at revision %d", ledger[i], i+1)
		default:
			if exact++; exact == 10 {
				return
			}
		}
	}
	t.Errorf("only %d moments could be restored", exact)
}

// S3 lists 1,000 objects per page.
func TestBackupManyObjects(t *testing.T) {
	const streams = 1100
	d := newBackupDrill(t)
	js, at := d.connect(process.New(t, ""))
	for i := range streams {
		kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: fmt.Sprint("B", i), Storage: jetstream.MemoryStorage})
		d.ok(err)
		_, err = kv.PutString(t.Context(), "k", "v")
		d.ok(err)
	}
	objects := func() (keys []string) {
		for o := range d.s3.ListObjectsIter(t.Context(), drillBucket, minio.ListObjectsOptions{Prefix: "prod/", Recursive: true}) {
			d.ok(o.Err)
			keys = append(keys, o.Key)
		}
		return keys
	}
	d.run("create", drillTarget, at)
	d.run("create", drillTarget, at)
	d.run("prune", drillTarget, "--keep=0s")
	keys := objects()
	if len(keys) != streams+2 {
		t.Fatalf("%d objects are left", len(keys))
	}
	d.run("verify", drillTarget)
	_, at = d.connect(process.New(t, ""))
	d.run("restore", drillTarget, at)

	d.ok(d.put(keys[5], []byte("short")))
	d.ok(d.put(keys[6], make([]byte, 1000)))
	d.ok(d.s3.RemoveObject(t.Context(), drillBucket, keys[1050], minio.RemoveObjectOptions{}))
	out, err := d.command("verify", drillTarget).CombinedOutput()
	for i, problem := range map[int]string{5: "truncated", 6: "altered", 1050: "missing"} {
		if want := strings.TrimPrefix(keys[i], "prod/") + ": " + problem; err == nil || !bytes.Contains(out, []byte(want)) {
			t.Errorf("verify: %v, without %q:\n%s", err, want, out)
		}
	}
	_, at = d.connect(process.New(t, ""))
	if out, err := d.command("restore", drillTarget, at).CombinedOutput(); err == nil || !bytes.Contains(out, []byte("restored nothing")) {
		t.Errorf("restore: %v\n%s", err, out)
	}
}

// The log shows the time and the peak memory of each command.
func TestBackupMillionKeys(t *testing.T) {
	const keys = 1_000_000
	d := &backupDrill{T: t, home: t.TempDir()}
	js, at := d.connect(process.New(t, ""))
	kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
	d.ok(err)
	value, random := make([]byte, 100), rand.NewChaCha8([32]byte{})
	for i := range keys {
		_, _ = random.Read(value) // It never fails.
		if i%2000 == 1999 {
			_, err = kv.Put(t.Context(), fmt.Sprint("key.", i), value)
		} else {
			err = js.Conn().Publish(fmt.Sprint("$KV.B.key.", i), value)
		}
		d.ok(err)
	}
	restore := func(dir, name string) {
		d.run("restore", dir, at, "--bucket=B", "--as", name)
		s, err := js.Stream(t.Context(), "KV_"+name)
		if d.ok(err); s.CachedInfo().State.Msgs != keys {
			t.Errorf("restored %d keys", s.CachedInfo().State.Msgs)
		}
		d.ok(js.DeleteKeyValue(t.Context(), name))
	}
	dir := t.TempDir()
	d.run("create", dir, at)
	restore(dir, "full")

	dir = t.TempDir()
	follower := d.command("create", dir, at, "--follow", "--interval=1s")
	kill := d.start(follower, "follower")
	d.until("wait for an increment", func() error {
		_, err := kv.Put(t.Context(), "key.0", value)
		d.ok(err)
		if found, _ := filepath.Glob(dir + "/*/manifest-00000003"); found == nil {
			return errors.New("none")
		}
		return nil
	})
	_, peak := process.RSS(follower.Process.Pid)
	t.Logf("follower: %d MiB", peak>>20)
	kill()
	restore(dir, "incremental")
}
