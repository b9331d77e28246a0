package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	reference "github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// startNATS runs a nats-server or a cluster in this process. If CLEAT_REFERENCE is set, it runs that binary instead.
func startNATS(t *testing.T, servers int) (url string) {
	t.Helper()
	if path := os.Getenv("CLEAT_REFERENCE"); path != "" && servers == 1 {
		s, err := reference.OpenCommand(t.TempDir(), "", []string{path})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() })
		return s.URL()
	}
	addresses := make([]string, servers)
	var routes []string
	for i := range addresses {
		var err error
		if addresses[i], err = port.Address(); err != nil {
			t.Fatal(err)
		}
		routes = append(routes, "nats://"+addresses[i])
	}
	var all []*server.Server
	for i := range servers {
		o := &server.Options{
			Host: "127.0.0.1", Port: -1, ServerName: fmt.Sprint("old", i), NoSigs: true, NoLog: true,
			JetStream: true, StoreDir: t.TempDir(), DisableJetStreamBanner: true,
		}
		if servers > 1 {
			host, number, _ := net.SplitHostPort(addresses[i])
			o.Cluster = server.ClusterOpts{Name: "OLD", Host: host}
			o.Cluster.Port, _ = strconv.Atoi(number)
			o.Routes = server.RoutesFromStr(strings.Join(routes, ","))
		}
		s, err := server.NewServer(o)
		if err != nil {
			t.Fatal(err)
		}
		go s.Start()
		t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
		all = append(all, s)
	}
	for _, s := range all {
		if !s.ReadyForConnections(startTimeout) {
			t.Fatal("nats-server does not start")
		}
	}
	leadsAll := func(s *server.Server) bool { return len(s.JetStreamClusterPeers()) == servers }
	for deadline := time.Now().Add(startTimeout); servers > 1 && !slices.ContainsFunc(all, leadsAll); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the cluster of nats-servers has no leader that knows all of them")
		}
	}
	return all[0].ClientURL()
}

func connectTo(t *testing.T, url string) jetstream.JetStream {
	t.Helper()
	nc, err := nats.Connect(url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	return js
}

// adoptCLI returns the command line of an adopt command.
func adoptCLI(t *testing.T, sub, from, to string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "cleat", append([]string{"adopt", sub, "--no-context", "--from", from, "--server", to}, args...)...)
	cmd.Dir = t.TempDir()
	return cmd
}

func runAdopt(t *testing.T, into any, sub, from, to string, args ...string) {
	t.Helper()
	cmd := adoptCLI(t, sub, from, to, append(args, "-o", "json")...)
	var log strings.Builder
	cmd.Stderr = &log
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("adopt %s: %v\n%s%s", sub, err, out, log.String())
	}
	if into == nil {
		return
	}
	if err := json.Unmarshal(out, into); err != nil {
		t.Fatalf("adopt %s: %v in %s", sub, err, out)
	}
}

// atLeader reads messages from a stream's leader. The newer API uses direct gets, which a lagging replica of nats-server may answer.
func atLeader(t *testing.T, js jetstream.JetStream) nats.JetStreamManager {
	t.Helper()
	leader, err := js.Conn().JetStream()
	if err != nil {
		t.Fatal(err)
	}
	return leader
}

// dumpStream returns a stream's contents. It omits the timestamps of replayed messages, which a rollback does not
// preserve.
func dumpStream(t *testing.T, js jetstream.JetStream, name string, times bool) string {
	t.Helper()
	s, err := js.Stream(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	st, leader := s.CachedInfo().State, atLeader(t, js)
	fmt.Fprintf(&b, "%d messages, %d to %d\n", st.Msgs, st.FirstSeq, st.LastSeq)
	for seq := st.FirstSeq; seq <= st.LastSeq; seq++ {
		m, err := leader.GetMsg(name, seq)
		if err != nil {
			fmt.Fprintf(&b, "%d %v\n", seq, strings.Contains(err.Error(), "not found"))
			continue
		}
		m.Header.Del(nats.ExpectedLastSeqHdr)
		fmt.Fprintf(&b, "%d %s %v %q", seq, m.Subject, m.Header, m.Data)
		if times {
			fmt.Fprint(&b, " ", m.Time.UnixNano())
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// load is a set of clients that each put increasing values to their own keys, and record the acknowledged revisions.
type load struct {
	t     *testing.T
	js    atomic.Pointer[jetstream.JetStream] // the side they write to
	group sync.WaitGroup
	stop  context.CancelFunc

	mu    sync.Mutex
	acked map[string]write // the newest by key
	n     int
}

type write struct {
	revision uint64
	value    string
}

func startLoad(t *testing.T, js jetstream.JetStream, clients int) *load {
	l := &load{t: t, acked: make(map[string]write)}
	l.js.Store(&js)
	var ctx context.Context
	ctx, l.stop = context.WithCancel(context.Background())
	for c := range clients {
		l.group.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key, value := fmt.Sprintf("c%d.k%d", c, n%20), fmt.Sprint(n)
				ack, err := (*l.js.Load()).Publish(ctx, "$KV.B."+key, []byte(value), jetstream.WithRetryAttempts(0))
				if err != nil { // No side accepts writes at the moment; continue with the next key.
					time.Sleep(5 * time.Millisecond)
					continue
				}
				l.mu.Lock()
				l.acked[key] = write{ack.Sequence, value}
				l.n++
				l.mu.Unlock()
			}
		})
	}
	t.Cleanup(l.end)
	return l
}

func (l *load) end() { l.stop(); l.group.Wait() }

// await waits until the given number of further writes are acknowledged.
func (l *load) await(more int) {
	l.t.Helper()
	count := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.n
	}
	from := count()
	wait.True(l.t, "acknowledged writes", func() bool { return count() >= from+more })
}

// lost lists acknowledged writes that a server does not have. It ends the load.
func (l *load) lost(js jetstream.JetStream) (lost []string) {
	l.t.Helper()
	l.end()
	leader := atLeader(l.t, js)
	for key, want := range l.acked {
		m, err := leader.GetLastMsg("KV_B", "$KV.B."+key)
		if err != nil {
			lost = append(lost, fmt.Sprintf("%s: %v", key, err))
		} else if got := (write{m.Sequence, string(m.Data)}); got.revision < want.revision || got.revision == want.revision && got != want {
			lost = append(lost, fmt.Sprintf("%s is %v, acknowledged was %v", key, got, want)) // A later write was stored without an acknowledgement.
		}
	}
	return lost
}

// TestAdopt moves a bucket and a work queue from nats-server to cleat and back, under load, with the command and the new
// server killed on the way. No acknowledged write is lost, and both sides are equal.
func TestAdopt(t *testing.T) {
	t.Run("one server", func(t *testing.T) {
		dir := t.TempDir()
		adoptUnderLoad(t, 1, func() *process { return startProcess(t, dir) })
	})
	t.Run("clusters", func(t *testing.T) {
		start := threeServers(t, "server_name: n%d, jetstream { store_dir: data%d }")
		var others sync.WaitGroup
		for _, i := range []int{1, 2} {
			others.Go(func() { start(i) })
		}
		adoptUnderLoad(t, 3, func() *process { return start(0) })
		others.Wait()
	})
}

func adoptUnderLoad(t *testing.T, servers int, start func() *process) {
	const ackWait = time.Second
	ctx := t.Context()
	old := startNATS(t, servers)
	from := connectTo(t, old)
	bucket := jetstream.KeyValueConfig{Bucket: "B", History: 2, Replicas: servers, LimitMarkerTTL: time.Hour}
	_, err := from.CreateKeyValue(ctx, bucket)
	if errors.Is(err, jetstream.ErrLimitMarkerTTLNotSupported) { // nats-server 2.10
		bucket.LimitMarkerTTL = 0
		_, err = from.CreateKeyValue(ctx, bucket)
	}
	if err != nil {
		t.Fatal(err)
	}
	work, err := from.CreateStream(ctx, jetstream.StreamConfig{Name: "W", Subjects: []string{"w"}, Retention: jetstream.WorkQueuePolicy, Replicas: servers})
	if err != nil {
		t.Fatal(err)
	}
	worker, err := work.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker", AckPolicy: jetstream.AckExplicitPolicy, AckWait: ackWait})
	if err != nil {
		t.Fatal(err)
	}
	for n := range 10 {
		// A cluster of nats-server confirms a new stream before its subject is routed. Only "no responders" is retried.
		if _, err := from.Publish(ctx, "w", fmt.Append(nil, n), jetstream.WithRetryAttempts(20), jetstream.WithRetryWait(200*time.Millisecond)); err != nil {
			t.Fatal(err)
		}
	}
	var taken []jetstream.Msg
	// In a nats-server cluster, a request to a new consumer may get "no responders".
	for end := time.Now().Add(startTimeout); len(taken) == 0 && time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		batch, err := worker.Fetch(4) // In one request, so that none is a redelivery.
		if err != nil {
			t.Fatal(err)
		}
		for m := range batch.Messages() {
			taken = append(taken, m)
		}
		if err := batch.Error(); err != nil {
			t.Log(err)
		}
	}
	if len(taken) != 4 {
		t.Fatalf("nats-server has delivered %d of 4 messages", len(taken))
	}
	for _, m := range taken {
		if string(m.Data()) == "1" { // It is left unacknowledged.
			continue
		}
		if err := m.DoubleAck(ctx); err != nil {
			t.Fatal(err)
		}
	}
	l := startLoad(t, from, 4)
	l.await(500)

	p := start()
	var seen []adoptRecord
	runAdopt(t, &seen, "check", old, p.ports.Nats[0])
	if len(seen) != 2 || seen[0].Phase != "new" || seen[0].Obstacle != "" {
		t.Fatalf("%+v", seen)
	}
	follower := adoptCLI(t, "follow", old, p.ports.Nats[0])
	if err := follower.Start(); err != nil {
		t.Fatal(err)
	}
	l.await(500)
	if err := follower.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = follower.Wait()
	p.Kill()
	l.await(500)
	p = start()
	runAdopt(t, nil, "follow", old, p.ports.Nats[0], "--once")
	to := connectTo(t, p.ports.Nats[0])
	if _, err := to.Publish(ctx, "$KV.B.k", nil, jetstream.WithRetryAttempts(0)); err == nil {
		t.Error("a copy takes writes")
	}
	l.await(100)

	var switched []switchRecord
	runAdopt(t, &switched, "switch", old, p.ports.Nats[0], "--force")
	if len(switched) != 2 {
		t.Fatalf("%+v", switched)
	}
	for _, r := range switched {
		if r.Messages == 0 || r.Compared < r.Messages {
			t.Errorf("%+v: not everything was compared", r)
		}
	}
	for _, name := range []string{"KV_B", "W"} {
		if a, b := dumpStream(t, from, name, true), dumpStream(t, to, name, true); a != b {
			t.Errorf("%s: was %s is %s", name, a, b)
		}
	}
	l.js.Store(&to)
	l.await(500)
	time.Sleep(ackWait) // The unacknowledged message is then due for redelivery.
	wantWork(t, to, "1", "4", "5")

	runAdopt(t, nil, "back", old, p.ports.Nats[0], "--force")
	l.js.Store(&from)
	l.await(100)
	if lost := l.lost(from); len(lost) > 0 {
		t.Errorf("%d of %d writes were lost: %s", len(lost), len(l.acked), strings.Join(lost, ", "))
	}
	if a := dumpStream(t, from, "W", false); strings.Count(a, "\n") != 5 {
		t.Errorf("the work queue came back with %s", a)
	}
}

// wantWork takes messages from the work queue and acknowledges them.
func wantWork(t *testing.T, js jetstream.JetStream, want ...string) {
	t.Helper()
	c, err := js.Consumer(t.Context(), "W", "worker")
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[string]bool)
	for range want {
		m, err := c.Next(jetstream.FetchMaxWait(startTimeout))
		if err != nil {
			t.Fatal(err)
		}
		got[string(m.Data())] = true
		if err := m.DoubleAck(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for _, w := range want {
		if !got[w] {
			t.Errorf("message %s is not among those delivered: %v", w, got)
		}
	}
}
