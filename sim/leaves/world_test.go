package leaves

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/node"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/sim/simnet"
)

// world is one run.
type world struct {
	t         *testing.T
	random    *rand.Rand // owned by the test's goroutine
	net       *simnet.Network
	hub, edge *site
	running   sync.WaitGroup
	inboxes   atomic.Int64
}

// site is a cluster. Its name is also its JetStream domain.
type site struct {
	name    string
	servers []*server
	other   *site
}

type server struct {
	w       *world
	site    *site
	name    string
	address string
	flags   *config.Flags
	config  *config.Config
	disk    *simfs.FS
	process atomic.Pointer[process] // nil while the server is down
}

// process is one run of a server.
type process struct {
	w       *world
	port    *simnet.Port
	stop    context.CancelFunc
	account atomic.Pointer[broker.Account] // nil until the server is ready
}

func newWorld(t *testing.T, seed uint64, dir string) *world {
	w := &world{t: t, random: rand.New(rand.NewPCG(seed, 0)), net: simnet.New(seed)}
	w.hub = w.newSite(dir, "hub", "10.0.0.", `port: 7422`)
	w.edge = w.newSite(dir, "edge", "10.0.1.",
		`remotes: [{urls: ["nats-leaf://10.0.0.1", "nats-leaf://10.0.0.2", "nats-leaf://10.0.0.3"]}]`)
	w.hub.other, w.edge.other = w.edge, w.hub
	return w
}

func (w *world) newSite(dir, name, network, leafnodes string) *site {
	s := &site{name: name}
	for i := 1; i <= 3; i++ {
		srv := &server{w: w, site: s, name: fmt.Sprint(name, i), address: fmt.Sprint(network, i), disk: simfs.New(w.random.Uint64(), simfs.Strict)}
		srv.flags = &config.Flags{ConfigFile: filepath.Join(dir, srv.name+".conf")}
		text := fmt.Sprintf(`server_name: %s
			host: %q
			jetstream { store_dir: "/data", domain: %s }
			cluster { name: %[3]s, host: %[2]q, port: 6222, routes: ["nats://%[4]s1:6222", "nats://%[4]s2:6222", "nats://%[4]s3:6222"] }
			kv { min_replicas: 1 }
			leafnodes { host: %[2]q, %[5]s }`, srv.name, srv.address, name, network, leafnodes)
		err := os.WriteFile(srv.flags.ConfigFile, []byte(text), 0o600)
		if err == nil {
			srv.config, err = config.Load(srv.flags)
		}
		if err != nil {
			w.t.Fatal(err)
		}
		s.servers = append(s.servers, srv)
	}
	return s
}

func (w *world) servers() []*server { return append(w.hub.servers[:3:3], w.edge.servers...) }

// eachLink changes both directions between the given edge servers and all hub servers.
func (w *world) eachLink(edges []*server, change func(*simnet.Link)) {
	for _, e := range edges {
		for _, h := range w.hub.servers {
			w.net.Change(e.address, h.address, change)
			w.net.Change(h.address, e.address, change)
		}
	}
}

func (w *world) note(format string, args ...any) {
	w.t.Logf("%s %s", time.Now().Format("04:05.000"), fmt.Sprintf(format, args...))
}

func (s *server) start() {
	ctx, stop := context.WithCancel(context.Background())
	p := &process{w: s.w, port: s.w.net.Plug(s.address), stop: stop}
	s.process.Store(p)
	logger := slog.New(slog.DiscardHandler)
	if *showLogs {
		logger = slog.New(slog.NewTextHandler(s.w.t.Output(), nil)).With("on", s.name)
	}
	o := node.Options{Flags: s.flags, Config: s.config, Log: node.Log{Logger: logger}, World: node.World{
		ShardsPerAccount: 2,
		FS:               s.disk, ListenOn: p.port.Listen, Dial: p.port.Dial,
		Opened: func(b *broker.Broker, _ *cluster.Cluster) { p.account.Store(b.Account(broker.GlobalAccount)) },
	}}
	s.w.running.Go(func() {
		if err := node.Run(ctx, o); err != nil && s.process.Load() == p {
			s.w.t.Errorf("%s stopped: %v", s.name, err)
		}
	})
}

// kill ends the process. If silent is set, its peers get no reset, as after a power cut.
func (s *server) kill(silent bool) {
	if p := s.process.Swap(nil); p != nil {
		p.port.Unplug(silent)
		s.disk = s.disk.KillClone(s.w.random.Uint64())
		p.stop()
	}
}

// ready returns the server's process if it accepts clients.
func (s *server) ready() *process {
	if p := s.process.Load(); p != nil && p.account.Load() != nil {
		return p
	}
	return nil
}

func (p *process) inbox() string { return fmt.Sprint("_INBOX.", p.w.inboxes.Add(1)) }

// call sends an API request and decodes the reply. It returns false on an error or a timeout.
func (p *process) call(subject, body string, reply any) bool {
	a, inbox, answers := p.account.Load(), p.inbox(), make(chan []byte, 1)
	defer a.SubscribeWide(inbox, "", func(m *broker.Msg) {
		select {
		case answers <- bytes.Clone(m.Data):
		default:
		}
	}).Close()
	a.Publish(nil, subject, inbox, nil, []byte(body))
	select {
	case data := <-answers:
		var failure struct{ Error *struct{ Description string } }
		if json.Unmarshal(data, &failure) == nil && failure.Error != nil {
			p.w.note("%s: %s", subject, failure.Error.Description)
			return false
		}
		return json.Unmarshal(data, reply) == nil
	case <-time.After(2 * time.Second):
		return false
	}
}

// await polls a condition for up to limit of simulated time.
func (w *world) await(what string, limit time.Duration, ok func() bool) {
	w.t.Helper()
	for deadline := time.Now().Add(limit); !ok(); time.Sleep(250 * time.Millisecond) {
		if time.Now().After(deadline) {
			w.t.Fatalf("not within %s: %s", limit, what)
		}
	}
}

// mustCall retries an API request in the site's own domain.
func (s *site) mustCall(api, body string, reply any) {
	srv := s.servers[0]
	srv.w.t.Helper()
	srv.w.await(s.name+" answers "+api, time.Minute, func() bool {
		p := srv.ready()
		return p != nil && p.call("$JS.API."+api, body, reply)
	})
}
