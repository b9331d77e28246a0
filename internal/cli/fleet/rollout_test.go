package fleet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/wait"
)

// site is a real server with the keys in bucket B, and the reports in R.
type site struct {
	kvclient.Client
	t             *testing.T
	ctx           context.Context
	url           string
	keys, reports jetstream.KeyValue
}

func newSite(t *testing.T, options ...embedded.Option) *site {
	t.Parallel()
	s := &site{t: t, ctx: t.Context()}
	server, err := embedded.Start(options...)
	s.must(err)
	t.Cleanup(func() { s.must(server.Close()) })
	s.url = server.URL()
	s.Client = s.connect()
	s.keys, s.reports = s.create("B"), s.create("R")
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *site) connect(options ...nats.Option) kvclient.Client {
	nc, err := nats.Connect(s.url, append(options, nats.Timeout(wait.Timeout))...)
	s.must(err)
	s.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout))
	s.must(err)
	return kvclient.Client{Session: &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: wait.Timeout}}
}

func (s *site) create(bucket string) jetstream.KeyValue {
	store, err := s.JS.CreateKeyValue(s.ctx, jetstream.KeyValueConfig{Bucket: bucket})
	s.must(err)
	return store
}

func (s *site) put(key, value string) {
	_, err := s.keys.PutString(s.ctx, key, value)
	s.must(err)
}

// follow starts a host that rejects the value "bad", and installs all others. It returns a function that stops it.
func (s *site) follow(e Export) (stop func()) { return s.followAs(s.connect(), e, "bad") }

func (s *site) followAs(c kvclient.Client, e Export, rejected string) (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		r := StartReporter(c, "R", e, func(string) {})
		defer r.Close()
		f := kvclient.Follower{Client: c, Bucket: e.Bucket, Filter: e.Keys, Notify: func(string) {}}
		_ = f.OnState(ctx, func(state *kvclient.State) error { // It ends with ctx.
			o := Outcome{State: Applied, Version: state.Version}
			if string(state.Keys["app.a"]) == rejected {
				o.State = CheckFailed
			}
			r.Publish(o)
			return nil
		})
	})
	stop = func() { cancel(); running.Wait() }
	s.t.Cleanup(stop)
	return stop
}

// host starts a host that has only a permanent report, like those of 0.8.
func (s *site) host(name string) (stop func()) {
	return s.follow(Export{Host: name, Path: "/file", Bucket: "B", Keys: "app.>"})
}

func (s *site) rollout(hosts ...string) *Rollout {
	return &Rollout{Client: s.Client, Bucket: "B", Filter: "app.>", Reports: "R", Hosts: hosts}
}

// expect waits until the rows have the given states, and checks the exit code of a wait that ends then.
func (s *site) expect(r *Rollout, want string, code int) (rows []Row) {
	s.t.Helper()
	r.settling = settling{reset: time.Now().Add(time.Hour), noticed: time.Now().Add(-SettleTime)} // It has waited for the new bucket.
	wait.For(s.t, want, func() (err error) {
		rows, err = r.Wait(s.ctx, 0)
		var got []string
		for _, row := range rows {
			got = append(got, row.Host+" "+string(row.State))
		}
		if strings.Join(got, ", ") != want || cli.ExitCode(err) != code {
			return fmt.Errorf("got %q: %v", got, err)
		}
		return nil
	})
	return rows
}

func TestHostIsAwaitedBeforeItsFirstOutcome(t *testing.T) {
	s := newSite(t)
	slow := StartReporter(s.connect(), "R", Export{Host: "slow", Path: "/file", Bucket: "B", Keys: "app.>"}, func(string) {})
	defer slow.Close()
	s.put("app.a", "1")
	s.host("fast")
	s.expect(s.rollout(), "fast applied, slow pending", cli.ExitUnavailable)
}

func TestSilentHostIsNeverDone(t *testing.T) {
	compact := func(s *site) { s.must(s.keys.PurgeDeletes(s.ctx, jetstream.DeleteMarkersOlderThan(-1))) }
	for name, change := range map[string]func(*site){
		"put":              func(s *site) { s.put("app.a", "2") },
		"equal put":        func(s *site) { s.put("app.a", "1") },
		"put and undo":     func(s *site) { s.put("app.c", "1"); s.must(s.keys.Delete(s.ctx, "app.c")) },
		"delete":           func(s *site) { s.must(s.keys.Delete(s.ctx, "app.a")) },
		"compacted delete": func(s *site) { s.must(s.keys.Delete(s.ctx, "app.a")); compact(s) },
		"compacted newest": func(s *site) { s.must(s.keys.Delete(s.ctx, "app.b")); compact(s) },
		"stream purge": func(s *site) {
			s.must(s.Request(s.ctx, "STREAM.PURGE.KV_B", map[string]string{"filter": "$KV.B.app.a"}, nil))
		},
		"recreated": func(s *site) {
			s.must(s.JS.DeleteKeyValue(s.ctx, "B"))
			s.create("B")
			s.put("app.a", "1")
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			s.put("app.a", "1")
			s.put("app.b", "1")
			s.host("live")
			stop := s.host("silent")
			s.expect(s.rollout(), "live applied, silent applied", cli.ExitOK)
			stop()
			s.put("other", "1")
			s.expect(s.rollout(), "live applied, silent applied", cli.ExitOK)
			change(s)
			s.expect(s.rollout(), "live applied, silent pending", cli.ExitUnavailable)
			s.host("silent")
			s.expect(s.rollout(), "live applied, silent applied", cli.ExitOK)
		})
	}
}

func TestOnlyTheAwaitedVersionAndLaterOnesCount(t *testing.T) {
	s := newSite(t)
	s.expect(s.rollout(), "", cli.ExitUnavailable)
	s.put("app.a", "bad")
	stop := s.host("a")
	s.expect(s.rollout(), "a check failed", cli.ExitGeneral)
	stop()

	s.put("app.a", "1")
	r := s.rollout()
	s.expect(r, "a pending", cli.ExitUnavailable)
	s.put("app.a", "bad")
	stop = s.host("a")
	s.expect(r, "a check failed", cli.ExitGeneral)
	s.put("app.a", "2")
	s.expect(s.rollout(), "a applied", cli.ExitOK)
	stop()
	s.put("app.a", "3") // r has never seen the version that the host has.
	if !s.expect(r, "a applied", cli.ExitOK)[0].Later {
		t.Error("the row does not say that its version is a later one")
	}
	s.expect(s.rollout(), "a pending", cli.ExitUnavailable)

	s.must(s.JS.DeleteKeyValue(s.ctx, "B"))
	s.create("B")
	s.expect(r, "", cli.ExitConflict)
}

func TestWhichReportsCount(t *testing.T) {
	s := newSite(t)
	s.put("app.a", "1")
	s.host("a.example.com")
	stop := s.follow(Export{Host: "a.example.com", Path: "/second", Bucket: "B", Keys: "app.a"})
	s.follow(Export{Host: "b", Path: "/file", Bucket: "B", Keys: "other.>"})
	s.host("a")
	s.expect(s.rollout(), "a applied, a.example.com applied, a.example.com applied", cli.ExitOK)
	s.expect(s.rollout("a", "b"), "a applied, b not reported", cli.ExitUnavailable)
	stop()
	s.put("app.a", "2")
	s.expect(s.rollout(), "a applied, a.example.com applied, a.example.com pending", cli.ExitUnavailable)
	s.expect(s.rollout("a"), "a applied", cli.ExitOK)

	// Values of other programs are no reports, and neither is one that is stored under another host's key.
	own, err := s.reports.Get(s.ctx, Export{Host: "a", Path: "/file"}.key())
	s.must(err)
	for key, value := range map[string][]byte{"loaded.a": []byte("5e"), "c.1": own.Value(), "a.example.com.1": own.Value()} {
		_, err := s.reports.Put(s.ctx, key, value)
		s.must(err)
	}
	s.expect(s.rollout("a", "c"), "a applied, c not reported", cli.ExitUnavailable)

	_, err = s.JS.UpdateKeyValue(s.ctx, jetstream.KeyValueConfig{Bucket: "R", TTL: time.Hour})
	s.must(err)
	s.expect(s.rollout(), "a applied, a.example.com applied, a.example.com pending", cli.ExitUsage)
	s.expect(s.rollout("a"), "a applied", cli.ExitOK)
}

func TestMirrorIsComparedWithItsOrigin(t *testing.T) {
	s := newSite(t)
	s.put("app.a", "1")
	_, err := s.JS.CreateKeyValue(s.ctx, jetstream.KeyValueConfig{Bucket: "M", Mirror: &jetstream.StreamSource{Name: "B"}})
	s.must(err)
	rollout := func() *Rollout { return &Rollout{Client: s.Client, Bucket: "M", Filter: ">", Reports: "R"} }
	stop := s.follow(Export{Host: "a", Path: "/file", Bucket: "M", Keys: "app.>"})
	s.expect(rollout(), "a applied", cli.ExitOK)
	stop()
	s.put("app.a", "2")
	if _, err := rollout().Wait(s.ctx, 0); err == nil {
		t.Error("a host without the origin's change is done")
	}
}

func TestHostsOfMirrorsAreCountedOrNamed(t *testing.T) {
	s := newSite(t)
	s.put("app.a", "1")
	s.create("other")
	for _, cfg := range []jetstream.KeyValueConfig{
		{Bucket: "M", Mirror: &jetstream.StreamSource{Name: "B"}},
		{Bucket: "chained", Mirror: &jetstream.StreamSource{Name: "M"}},
		{Bucket: "part", Mirror: &jetstream.StreamSource{Name: "B", FilterSubject: "$KV.B.app.b"}},
		{Bucket: "merged", Sources: []*jetstream.StreamSource{{Name: "B"}}},
	} {
		_, err := s.JS.CreateKeyValue(s.ctx, cfg)
		s.must(err)
	}
	for _, bucket := range []string{"chained", "part", "merged", "other", "gone"} {
		s.store(report{Export: Export{Host: bucket, Bucket: bucket, Keys: "app.>"}, Outcome: Outcome{State: Pending}})
	}
	s.host("direct")
	stop := s.follow(Export{Host: "mirrored", Path: "/file", Bucket: "M", Keys: "app.>"})
	r := s.rollout()
	s.expect(r, "chained pending, direct applied, mirrored applied", cli.ExitUnavailable)
	if got := fmt.Sprint(slices.Sorted(slices.Values(slices.Concat(slices.Collect(maps.Values(r.Uncounted))...)))); got != "[gone merged part]" {
		t.Errorf("not counted: %v", r.Uncounted)
	}
	stop()
	s.put("app.a", "2")
	r = s.rollout("direct", "mirrored")
	s.expect(r, "direct applied, mirrored pending", cli.ExitUnavailable)

	// A mirror keeps its higher revisions when its origin is recreated.
	s.store(report{Export: Export{Host: "mirrored", Path: "/file", Bucket: "M", Keys: "app.>"},
		Outcome: Outcome{State: Applied, Version: kvclient.Version{Filter: "app.>", Revision: 100}}})
	s.expect(r, "direct applied, mirrored pending", cli.ExitUnavailable)
}

// store writes a permanent report.
func (s *site) store(rep report) {
	_, err := s.reports.Put(s.ctx, rep.key(), rep.encode())
	s.must(err)
}

// When the disks go back to snapshots, the epoch stays, and a report can be about a revision that no longer exists.
func TestOldReportAboutALostRevisionDoesNotCount(t *testing.T) {
	s := newSite(t)
	s.put("app.a", "1")
	_, lost, err := s.VersionedEntries(s.ctx, "B", "app.>", kvclient.WatchOptions{})
	s.must(err)
	lost.Revision, lost.Digest = 5, "lost"
	s.store(report{Export: Export{Host: "a", Bucket: "B", Keys: "app.>"}, Outcome: Outcome{State: Applied, Version: lost}})
	if rows, err := s.rollout().Wait(s.ctx, 0); cli.ExitCode(err) != cli.ExitUnavailable || rows[0].State != Pending {
		t.Errorf("got %+v: %v", rows, err)
	}
}

func TestReportReturnsToARecreatedBucket(t *testing.T) {
	s := newSite(t)
	s.must(s.JS.DeleteKeyValue(s.ctx, "R"))
	s.host("a")
	s.create("R")
	s.expect(s.rollout(), "a applied", cli.ExitOK)
	if testing.Short() { // An idle host takes checkInterval to notice a loss.
		return
	}
	s.must(s.JS.DeleteKeyValue(s.ctx, "R"))
	s.create("R")
	s.expect(s.rollout(), "a applied", cli.ExitOK)
	s.must(s.Request(s.ctx, "STREAM.PURGE.KV_R", nil, nil))
	s.expect(s.rollout(), "a applied", cli.ExitOK)
}

func TestEachHostWritesItsTwoReportsOnceForAChange(t *testing.T) {
	s, hosts := newSite(t), effort.Pick(20, 1000)
	s.put("app.a", "0")
	var names []string
	for i := range hosts {
		names = append(names, fmt.Sprint("host", i))
		s.follow(watching(names[i]))
	}
	var first uint64 // A host that starts slowly also announces itself.
	expectWrites := func(changes int) {
		t.Helper()
		began := time.Now()
		_, err := s.rollout(names...).Wait(s.ctx, 4*wait.Timeout)
		s.must(err)
		b, err := natskv.Open(s.ctx, s.JS, "R")
		s.must(err)
		t.Logf("%d hosts, %d versions: %d writes; waited %s", hosts, changes, b.Info.State.LastSeq, time.Since(began))
		if changes == 1 {
			first = min(b.Info.State.LastSeq, uint64(4*hosts))
		}
		if want := first + uint64((changes-1)*2*hosts); b.Info.State.LastSeq != want {
			t.Errorf("want %d writes", want)
		}
	}
	expectWrites(1)
	s.put("app.a", "1")
	expectWrites(2)
	s.put("other", "1")
	time.Sleep(effort.Pick(0, 65*time.Second)) // A watch repeats its state once a minute.
	expectWrites(2)
}
