package released

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// archivedHost is the host of the peer addresses that the archives store. A server dials those when it starts, so no
// test may listen there.
const archivedHost = "127.0.125.1"

func (m *maker) makeCluster() {
	all := process.Start(m.T, process.Options{Servers: 4, Profile: process.Bare, Extra: clusterAccounts, Command: []string{m.binary, "server"},
		Edit: func(_ *process.Server, text string) string {
			before, block, _ := strings.Cut(text, "cluster {")
			return before + "cluster {" + strings.ReplaceAll(block, "127.0.0.1", archivedHost)
		}}).Servers
	servers := all[:3]
	m.use(servers[0])
	m.store()
	for _, engine := range engines {
		m.do(m.addBucket("load-"+engine, "--storage", engine))
	}
	m.removeServer(all[3], servers)
	m.do(tool("kv add growing --history 5 --tags n0"))
	m.editGrowing("placement", nil)
	for i := range 5 {
		m.do(publish(fmt.Sprint("$KV.growing.key.", i%2), fmt.Sprint("value ", i)))
	}

	// A clean stop writes the engines' files. What is stored after it also has to be replayed from the log.
	for _, s := range servers {
		must(m.T, s.Stop())
	}
	m.launch(servers...)
	m.awaitHealthy(servers)
	m.storeTail()
	m.readAll()
	m.save(opened)
	m.killUnderLoad(servers)
	m.save(acknowledged)
	for _, s := range servers {
		m.copyData(s, s.Name)
	}

	m.launch(servers...)
	m.awaitHealthy(servers)
	m.writeAgain()
	m.save(written)
	m.readGrown()
	m.record(api("STREAM.INFO.KV_memory", ""), "cleat_history") // Each start begins a new one.
	m.writeNewStream()
	m.save(complete)
	m.readAgain()
	m.save(reopened)
	for _, s := range servers {
		s.Kill()
	}
}

// insist repeats a request until it succeeds.
func (m *maker) insist(user string, e exchange) (answer any) {
	m.Helper()
	wait.For(m.T, e.String(), func() (err error) {
		answer, err = attempt(m.conn(user), e)
		return err
	})
	return answer
}

// removeServer kills and removes a server, and waits until the rest have all replicas.
func (m *maker) removeServer(s *process.Server, rest []*process.Server) {
	s.Kill()
	m.awaitLeaders(rest)
	m.insist("sys", api("SERVER.REMOVE", `{"peer": %q}`, s.Name))
	m.awaitStreams(rest[0], func(info any) bool {
		followers, _ := field(info, "cluster", "replicas").([]any)
		return len(followers) == 2 && !slices.ContainsFunc(followers, func(follower any) bool {
			return field(follower, "name") == s.Name || field(follower, "current") != true
		})
	})
}

func (m *maker) editGrowing(setting string, value any) {
	config := field(m.do(api("STREAM.INFO."+growing, "")), "config").(map[string]any)
	config[setting] = value
	update, err := json.Marshal(config)
	must(m.T, err)
	m.do(api("STREAM.UPDATE."+growing, "%s", update))
}

// killUnderLoad freezes n2, starts a replica change that needs it, and kills all servers while writes are in flight.
// It records a read of each acknowledged write.
func (m *maker) killUnderLoad(servers []*process.Server) {
	var (
		mu     sync.Mutex // guards m.pending
		writes atomic.Int64
	)
	write := func(nc *nats.Conn, bucket string) error {
		n := writes.Add(1)
		e := publish(fmt.Sprintf("$KV.%s.%d", bucket, n), fmt.Sprint("value ", n))
		ack, err := attempt(nc, e)
		if err != nil {
			return err
		}
		read := api("STREAM.MSG.GET.KV_"+bucket, `{"last_by_subj": %q}`, e.Subject)
		read.Answer = map[string]any{"message": map[string]any{"seq": field(ack, "seq"), "data": []byte(e.Body)}}
		mu.Lock()
		defer mu.Unlock()
		m.pending = append(m.pending, read)
		return nil
	}
	writeSome := func() {
		for i := range 20 {
			wait.For(m.T, "a write", func() error { return write(m.conn("a"), "load-"+engines[i%len(engines)]) })
		}
	}

	writeSome()
	// The change must be decided before n2 counts as offline, so there is no time for an election.
	wait.True(m.T, "a meta leader other than n2", func() bool {
		page, err := servers[0].Get("/jsz")
		var jsz any
		if err != nil || decode([]byte(page), &jsz) != nil {
			return false
		}
		leader := field(jsz, "meta_cluster", "leader")
		if leader == servers[2].Name {
			m.insist("sys", api("META.LEADER.STEPDOWN", ""))
		}
		return leader == servers[0].Name || leader == servers[1].Name
	})
	must(m.T, servers[2].Signal(syscall.SIGSTOP))
	m.editGrowing("num_replicas", 3)
	writeSome()

	var writers sync.WaitGroup
	for _, s := range servers[:2] {
		for i := range 8 {
			nc := s.Connect(m.T)
			writers.Go(func() {
				for nc.IsConnected() {
					_ = write(nc, "load-"+engines[i%len(engines)]) // The outcome of a failed write is unknown.
				}
			})
		}
	}
	enough := writes.Load() + 100
	wait.True(m.T, "the load", func() bool { return writes.Load() >= enough })
	for _, s := range servers {
		must(m.T, s.Signal(syscall.SIGKILL))
	}
	for _, s := range servers {
		s.Kill()
	}
	writers.Wait()
}

// readGrown records that the pending replica change completes, and the contents of its bucket.
func (m *maker) readGrown() {
	grown := api("STREAM.INFO."+growing, "")
	grown.Eventually = true
	current := map[string]any{"current": true}
	grown.Answer = map[string]any{"cluster": map[string]any{"replicas": []any{current, current}}}
	wait.For(m.T, "the replica change", func() error { return compare("answer", m.ask(grown), grown.Answer) })
	m.pending = append(m.pending, grown)
	m.readMessages(growing)
}
