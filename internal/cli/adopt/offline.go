package adopt

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// errRoutePort is returned when another process took a route port between its selection and the start of the server.
var errRoutePort = errors.New("the route port chosen for the temporary nats-server is in use")

// startAttempts bounds the attempts to start the temporary nats-server processes. Each attempt picks new route ports.
const startAttempts = 3

// offlineServers runs the user's nats-server on a temporary copy of each store directory. The servers listen on
// loopback with a random password.
type offlineServers struct {
	url     string
	dir     string // temporary
	account string
	stores  []*store
	running []*offlineServer
	log     func(format string, args ...any)
}

// offlineServer is one nats-server process.
type offlineServer struct {
	dir    string
	cmd    *exec.Cmd
	exited chan struct{}
}

// startOffline copies the account from the store directories and starts a server on each copy.
func startOffline(ctx context.Context, o *Options) (*offlineServers, error) {
	for try := 1; ; try++ {
		s, err := startCopies(ctx, o)
		if !errors.Is(err, errRoutePort) || try == startAttempts {
			return s, err
		}
		o.Log("%v; retrying", err)
	}
}

// startCopies is one attempt of startOffline. It copies the store directories again, because the servers of an earlier
// attempt may have modified their copies.
func startCopies(ctx context.Context, o *Options) (_ *offlineServers, err error) {
	path, err := exec.LookPath(o.Program)
	if err != nil {
		return nil, &cli.Error{Code: cli.ExitUsage, Err: err, Hints: []string{"--from-dir needs your nats-server to read the directory: --nats-server PATH"}}
	}
	stores, account, err := openStores(o.Directories, o.Account)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "cleat-adopt-")
	if err != nil {
		return nil, err
	}
	s := &offlineServers{dir: dir, account: account, stores: stores, log: o.Log}
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	for i, from := range stores {
		o.Log("copying %s to %s", from.dir, dir)
		if err := from.copy(ctx, s.copyOf(i), account); err != nil {
			return nil, fmt.Errorf("cannot make a temporary copy of the store directory: %w; set TMPDIR to put the copy elsewhere", err)
		}
	}
	password := rand.Text()
	routes, err := s.routes(ctx)
	if err != nil {
		return nil, err
	}
	for i := range stores {
		one, err := s.start(path, i, password, routes)
		if err != nil {
			return nil, err
		}
		s.running = append(s.running, one)
	}
	for _, one := range s.running {
		address, err := one.ready(ctx, len(routes) > 0)
		if err != nil {
			return nil, err
		}
		s.url = fmt.Sprintf("nats://adopt:%s@%s", password, address)
	}
	return s, nil
}

func (s *offlineServers) copyOf(i int) string { return filepath.Join(s.dir, fmt.Sprint(i)) }

// routes picks a free route address for each server of a cluster.
func (s *offlineServers) routes(ctx context.Context) (addresses []string, err error) {
	if s.stores[0].system == "" {
		return nil, nil
	}
	for range s.stores {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close() // Keep it open until all ports are chosen, so that they differ.
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}

func (s *offlineServers) start(program string, i int, password string, routes []string) (*offlineServer, error) {
	one := &offlineServer{dir: s.copyOf(i), exited: make(chan struct{})}
	config := filepath.Join(one.dir, "nats.conf")
	if err := os.WriteFile(config, []byte(s.config(i, password, routes)), 0o600); err != nil {
		return nil, err
	}
	log, err := os.Create(one.log())
	if err != nil {
		return nil, err
	}
	defer log.Close() // The process has its own descriptor.
	one.cmd = exec.Command(program, "-c", config)
	one.cmd.Stdout, one.cmd.Stderr = log, log
	child.Detach(one.cmd)
	if err := one.cmd.Start(); err != nil {
		return nil, err
	}
	go func() { // Ends with the process, which close waits for.
		_ = one.cmd.Wait()
		close(one.exited)
	}()
	return one, nil
}

func (s *offlineServers) config(i int, password string, routes []string) string {
	from := s.stores[i]
	// max_file_store is set very high below, so that nats-server loads all existing streams even on a small disk.
	lines := []string{
		`listen: "127.0.0.1:-1"`,
		fmt.Sprintf("server_name: %q", cmp.Or(from.server, strings.ReplaceAll(from.dir, " ", "_"))),
		fmt.Sprintf("jetstream { store_dir: %q, max_file_store: %d }", s.copyOf(i), int64(1)<<60),
	}
	var accounts []string
	if s.account == "$G" {
		lines = append(lines, fmt.Sprintf("authorization { user: adopt, password: %q }", password))
	} else {
		accounts = append(accounts, fmt.Sprintf("%q { jetstream: enabled, users: [{ user: adopt, password: %q }] }", s.account, password))
	}
	if from.system != "" && from.system != "$SYS" {
		lines = append(lines, fmt.Sprintf("system_account: %q", from.system))
		accounts = append(accounts, fmt.Sprintf("%q {}", from.system))
	}
	lines = append(lines, "accounts { "+strings.Join(accounts, ", ")+" }")
	if from.system != "" {
		var all []string
		for _, r := range routes {
			all = append(all, fmt.Sprintf("%q", "nats://adopt:"+password+"@"+r))
		}
		lines = append(lines, fmt.Sprintf("cluster { name: cleat_adopt, listen: %q, authorization { user: adopt, password: %q }, routes: [%s] }",
			routes[i], password, strings.Join(all, ", ")))
	}
	return strings.Join(lines, "\n") + "\n"
}

// awaitCluster waits until the temporary nats-server cluster serves its streams. It then checks that a majority of each
// stream's replicas were present in the --from-dir directories. The check is needed because nats-server silently
// discards a directory's data if it is started under the wrong server_name.
func (s *offlineServers) awaitCluster(ctx context.Context, side *Side, wanted []string) error {
	if s.stores[0].system == "" {
		return nil
	}
	s.log("waiting for the cluster to start")
	streams, err := side.awaitStreams(ctx, wanted)
	if err != nil {
		return &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("the nats-server cluster did not start from the --from-dir directories: %w", err),
			Hints: []string{
				"give the directory of every server, each with its server_name: --from-dir NAME=DIR",
				"if some directories are lost, name the streams to migrate; a stream is intact if a majority of its replicas remains",
			}}
	}
	for stream, servers := range streams {
		found := 0
		for _, from := range s.stores {
			if slices.Contains(servers, from.server) && from.has(s.account, stream) {
				found++
			}
		}
		if 2*found <= len(servers) {
			return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("stream %s was on %s, but the --from-dir directories given for those servers do not contain it", stream, strings.Join(servers, ", ")),
				Hints: []string{"check that in each --from-dir NAME=DIR, NAME is the server_name that used DIR"}}
		}
	}
	return nil
}

func (s *offlineServer) log() string { return filepath.Join(s.dir, "log") }

var listening = regexp.MustCompile(`Listening for client connections on (\S+)`)

// ready waits until the server has loaded its streams, and returns its client address. For a clustered server, it also
// waits for the route port to open, which happens after the "Server is ready" log line.
func (s *offlineServer) ready(ctx context.Context, clustered bool) (address string, err error) {
	for {
		ended := false
		select {
		case <-s.exited:
			ended = true
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
		log, err := os.ReadFile(s.log())
		says := func(text string) bool { return strings.Contains(string(log), text) }
		up := says("Server is ready") && (!clustered || says("Listening for route connections"))
		if found := listening.FindSubmatch(log); found != nil && !ended && up {
			return string(found[1]), nil
		}
		if ended {
			if says("Error listening on router port") {
				err = errRoutePort
			}
			lines := strings.Split(strings.TrimSpace(string(log)), "\n")
			return "", errors.Join(fmt.Errorf("%s did not start: %s", s.cmd.Path, lines[len(lines)-1]), err)
		}
	}
}

// close stops the servers and removes the copies.
func (s *offlineServers) close() {
	for _, one := range s.running {
		_ = child.Terminate(one.cmd.Process) // It may have exited already.
	}
	for _, one := range s.running {
		select {
		case <-one.exited:
		case <-time.After(10 * time.Second):
			_ = one.cmd.Process.Kill()
			<-one.exited
		}
	}
	if err := os.RemoveAll(s.dir); err != nil {
		s.log("cannot remove the temporary copy: %v", err)
	}
}
