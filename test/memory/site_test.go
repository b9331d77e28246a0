//go:build linux

package memory

import (
	"fmt"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

const (
	mib      = 1 << 20
	patience = 5 * time.Minute
)

func TestMain(m *testing.M) {
	effort.Overlap()
	os.Exit(m.Run())
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// must is for setup, which fails only if the test itself is broken.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// goMemLimit returns the setting that a process derives from a container's limit.
func goMemLimit(limitMiB int) string { return fmt.Sprint("GOMEMLIMIT=", limitMiB*mib/100*85) }

// contain fails the test, when it ends, if the program's anonymous memory has ever exceeded the limit. That is the part
// that a cgroup cannot reclaim.
func contain(t *testing.T, name string, p *process.Program, limitMiB int) {
	var peak, mapped int64
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for last := false; !last && !p.Exited(); {
			select {
			case <-stop:
				last = true
			case <-time.After(25 * time.Millisecond):
			}
			// The kernel's high-water mark covers the time between samples, but it includes the executable.
			highest, file := process.ProcField(p.Pid(), "status", "VmHWM"), process.ProcField(p.Pid(), "status", "RssFile")
			if file > 0 { // Otherwise the process has just exited.
				mapped = max(mapped, file)
				peak = max(peak, highest-mapped, process.ProcField(p.Pid(), "status", "RssAnon"))
			}
		}
	}()
	t.Cleanup(func() {
		close(stop)
		<-stopped
		switch {
		case peak == 0:
			t.Errorf("the memory of %s was never measured", name)
		case peak<<10 > int64(limitMiB)*mib:
			t.Errorf("%s needed %d MiB, and its container has %d MiB", name, peak>>10, limitMiB)
		default:
			t.Logf("%s needed %d of %d MiB", name, peak>>10, limitMiB)
		}
	})
}

// site is a server or a cluster whose processes have a memory limit.
type site struct {
	*testing.T
	servers  []*process.Server
	limitMiB int
	js       jetstream.JetStream // see use
}

// start runs servers as if each had a container of limitMiB, and connects to the first.
func start(t *testing.T, servers, limitMiB int) *site { return startWith(t, servers, limitMiB, "") }

// startWith is start with an addition to each server's configuration.
func startWith(t *testing.T, servers, limitMiB int, config string) *site {
	s := &site{T: t, limitMiB: limitMiB}
	command := append([]string{"env", goMemLimit(limitMiB)}, must(process.Command())...)
	if servers > 1 {
		s.servers = process.Start(t, process.Options{Servers: servers, Profile: process.Bare, Extra: config, Command: command}).Servers
	} else {
		server := must(process.OpenCommand(t.TempDir(), config, command))
		server.Name, s.servers = "the server", []*process.Server{server}
		t.Cleanup(func() {
			server.Kill()
			if t.Failed() {
				t.Logf("server log, last lines:\n%s", server.LogTail(30))
			}
		})
	}
	for _, server := range s.servers {
		contain(t, server.Name, server.Program, limitMiB)
	}
	s.use(s.servers[0])
	return s
}

// use sends the site's further requests to a server.
func (s *site) use(server *process.Server) {
	s.js = must(jetstream.New(server.Connect(s), jetstream.WithDefaultTimeout(time.Minute), jetstream.WithPublishAsyncTimeout(time.Minute)))
}

// launch starts a server that was killed, under the same limit.
func (s *site) launch(server *process.Server) {
	check(s, server.Launch())
	contain(s.T, server.Name+" after its restart", server.Program, s.limitMiB)
	wait.Within(s, patience, server.Name+" to be healthy", server.Healthy)
}

func (s *site) pause(server *process.Server)  { check(s, server.Signal(syscall.SIGSTOP)) }
func (s *site) resume(server *process.Server) { check(s, server.Signal(syscall.SIGCONT)) }

// roles returns the servers of a bucket's replicas.
func (s *site) roles(bucket string) (leader *process.Server, followers []*process.Server) {
	wait.For(s, "a leader of "+bucket, func() error {
		info, err := s.clusterOf(bucket)
		if err != nil {
			return err
		}
		leader, followers = s.named(info.Leader), nil
		for _, r := range info.Replicas {
			followers = append(followers, s.named(r.Name))
		}
		return nil
	})
	return leader, followers
}

func (s *site) named(name string) *process.Server {
	return s.servers[slices.IndexFunc(s.servers, func(server *process.Server) bool { return server.Name == name })]
}

// awaitCurrent waits until the given servers are healthy, and have current replicas of a bucket.
func (s *site) awaitCurrent(bucket string, servers ...*process.Server) {
	s.Helper()
	for _, server := range servers {
		wait.Within(s, patience, "a current replica on "+server.Name, func() error {
			info, err := s.clusterOf(bucket)
			if err != nil {
				return err
			}
			current := func(r *jetstream.PeerInfo) bool { return r.Name == server.Name && r.Current }
			if info.Leader != server.Name && !slices.ContainsFunc(info.Replicas, current) {
				return fmt.Errorf("%s does not report it as current", info.Leader)
			}
			return server.Healthy()
		})
	}
}
