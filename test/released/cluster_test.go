package released

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/suites"
	"github.com/cleatkv/cleat/test/wait"
)

// clusterAccounts adds the system account, which the removal of a server needs.
const clusterAccounts = `
accounts {
  A { jetstream: enabled, users: [{user: a, password: a}] }
  B { jetstream: enabled, users: [{user: b, password: b}] }
  SYS { users: [{user: sys, password: sys}] }
}
system_account: SYS
no_auth_user: a
`

// growing is the stream whose replica change was pending at the crash.
const growing = "KV_growing"

// needsAll reports whether a stream may be unavailable until all servers are back. An absent server may have the only
// replica of growing that is complete, or the only one of a memory bucket that has survived.
func needsAll(stream any) bool { return stream == growing || stream == "KV_memory" }

func TestMain(m *testing.M) {
	effort.Overlap()
	os.Exit(m.Run())
}

func TestReleasedClusters(t *testing.T) {
	for i, release := range suites.Releases() {
		if *makeVersion != "" && release.Version != *makeVersion {
			continue
		}
		sample := sample{Release: release, clustered: true}
		// The short form opens each archive in one way. The ways take turns.
		ways := []string{"", "n0", "n1", "n2"}
		if *makeVersion == "" {
			ways = effort.Pick(ways[i%len(ways):][:1], ways)
		}
		t.Run(release.Version, func(t *testing.T) {
			if *makeVersion != "" {
				makeArchive(t, sample)
			}
			t.Parallel()
			for _, absent := range ways {
				name := "without-" + absent
				if absent == "" {
					name = "all"
				}
				t.Run(name, func(t *testing.T) { openCluster(t, sample, absent) })
			}
		})
	}
}

// openCluster replays the answers of a cluster's archive. The server named absent starts only after the writes.
func openCluster(t *testing.T, sample sample, absent string) {
	command, err := process.Command()
	must(t, err)
	s := &site{T: t, binary: command[0], dir: sample.unpack(t)}
	servers := process.Start(t, process.Options{Profile: process.Bare, Extra: clusterAccounts, Stopped: true,
		Prepare: func(server *process.Server) { must(t, os.Rename(filepath.Join(s.dir, server.Name), server.Data())) },
	}).Servers
	isAbsent := func(server *process.Server) bool { return server.Name == absent }

	first := slices.DeleteFunc(slices.Clone(servers), isAbsent)
	s.launch(first...)
	s.awaitLeaders(first)
	s.replay(opened)
	s.replay(acknowledged)
	s.replay(written)

	if i := slices.IndexFunc(servers, isAbsent); i >= 0 {
		s.launch(servers[i])
	}
	s.awaitHealthy(servers)
	s.replay(complete)

	// The rest includes the server that came late, so the answers now depend on it.
	first[0].Kill()
	rest := slices.DeleteFunc(slices.Clone(servers), func(server *process.Server) bool { return server == first[0] })
	s.awaitLeaders(rest)
	s.replay(reopened)
	s.replay(acknowledged)
}

func (s *site) launch(servers ...*process.Server) {
	for _, server := range servers {
		must(s.T, server.Launch())
	}
}

// use sends the site's further requests to a server.
func (s *site) use(server *process.Server) {
	s.server, s.conns = server, map[string]*nats.Conn{}
}

// awaitHealthy waits for all servers of a cluster, and then uses the first.
func (s *site) awaitHealthy(servers []*process.Server) {
	s.Helper()
	for _, server := range servers {
		must(s.T, server.Poll(wait.Timeout, server.Healthy))
	}
	s.awaitLeaders(servers)
}

// awaitLeaders waits until the running servers lead the streams, and then uses the first of them.
func (s *site) awaitLeaders(running []*process.Server) {
	s.Helper()
	s.awaitStreams(running[0], func(info any) bool {
		return slices.ContainsFunc(running, func(server *process.Server) bool { return server.Name == field(info, "cluster", "leader") })
	})
}

// awaitStreams waits until the info of each stream satisfies a condition, and then uses the server. It leaves out
// the streams that need all servers.
func (s *site) awaitStreams(server *process.Server, ready func(info any) bool) {
	s.Helper()
	check := func(user string) error {
		nc, err := server.Dial(nats.UserInfo(user, user))
		if err != nil {
			return err
		}
		defer nc.Close()
		list, err := attempt(nc, api("STREAM.NAMES", ""))
		if err != nil {
			return err
		}
		names, _ := field(list, "streams").([]any)
		if len(names) == 0 {
			return fmt.Errorf("user %s has no streams", user)
		}
		for _, name := range names {
			if needsAll(name) {
				continue
			}
			info, err := attempt(nc, api(fmt.Sprint("STREAM.INFO.", name), ""))
			if err != nil {
				return err
			}
			if !ready(info) {
				return fmt.Errorf("stream %s is not ready: %v", name, field(info, "cluster"))
			}
		}
		return nil
	}
	for _, user := range []string{"a", "b"} {
		must(s.T, server.Poll(wait.Timeout, func() error { return check(user) }))
	}
	s.use(server)
}

// attempt sends a request that may fail while the cluster is electing leaders.
func attempt(nc *nats.Conn, e exchange) (answer any, err error) {
	reply, err := nc.Request(e.Subject, []byte(e.Body), 3*time.Second)
	if err == nil {
		err = decode(reply.Data, &answer)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e, err)
	}
	if refusal := field(answer, "error"); refusal != nil {
		return nil, fmt.Errorf("%s: %v", e, refusal)
	}
	return answer, nil
}
