package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/adopt"
)

// errRoutePort is for a server whose route port was free when it was chosen, and taken by the time it started.
var errRoutePort = errors.New("its route port is not available")

// storedTries is how often the servers are started, each time with other route ports.
const storedTries = 3

// storedServers are the user's own nats-server on a copy of what another one has left in a directory, or several on those of a cluster.
// They listen on loopback, to this program alone.
type storedServers struct {
	url     string
	dir     string // temporary
	account string
	stores  []*store
	running []*storedServer
}

// storedServer is one of them.
type storedServer struct {
	dir    string
	cmd    *exec.Cmd
	exited chan struct{}
}

// startStored copies what an account has in the store_dirs named, and starts the program on each copy. Account may be "" if there is one
// only.
func startStored(ctx context.Context, program string, dirs []string, account string) (*storedServers, error) {
	for try := 1; ; try++ {
		s, err := startCopies(ctx, program, dirs, account)
		if !errors.Is(err, errRoutePort) || try == storedTries {
			return s, err
		}
		fmt.Fprintf(os.Stderr, "%v; trying again\n", err)
	}
}

// startCopies is one try. It makes its own copies, since the servers of an earlier one may have changed theirs.
func startCopies(ctx context.Context, program string, dirs []string, account string) (_ *storedServers, err error) {
	path, err := exec.LookPath(program)
	if err != nil {
		return nil, &cli.Error{Code: cli.ExitUsage, Err: err, Hints: []string{"what reads the directory is your own nats-server: --nats-server PATH"}}
	}
	stores, account, err := openStores(dirs, account)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "cleat-adopt-")
	if err != nil {
		return nil, err
	}
	s := &storedServers{dir: dir, account: account, stores: stores}
	defer func() {
		if err != nil {
			s.close()
		}
	}()
	for i, from := range stores {
		fmt.Fprintf(os.Stderr, "copying %s to %s\n", from.dir, dir)
		if err := from.copy(ctx, s.copyOf(i), account); err != nil {
			return nil, fmt.Errorf("copy the directory: %w; another place for the copy: TMPDIR=PATH", err)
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

func (s *storedServers) copyOf(i int) string { return filepath.Join(s.dir, fmt.Sprint(i)) }

// routes gives an address to each server of a cluster, for the others.
func (s *storedServers) routes(ctx context.Context) (addresses []string, err error) {
	if s.stores[0].system == "" {
		return nil, nil
	}
	for range s.stores {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close() // Not before all have one.
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}

func (s *storedServers) start(program string, i int, password string, routes []string) (*storedServer, error) {
	one := &storedServer{dir: s.copyOf(i), exited: make(chan struct{})}
	config := filepath.Join(one.dir, "nats.conf")
	if err := os.WriteFile(config, []byte(s.config(i, password, routes)), 0o600); err != nil {
		return nil, err
	}
	log, err := os.Create(one.log())
	if err != nil {
		return nil, err
	}
	defer log.Close() // The process has its own.
	one.cmd = exec.Command(program, "-c", config)
	one.cmd.Stdout, one.cmd.Stderr = log, log
	separate(one.cmd)
	if err := one.cmd.Start(); err != nil {
		return nil, err
	}
	go func() { // Ends with the process, which close waits for.
		_ = one.cmd.Wait()
		close(one.exited)
	}()
	return one, nil
}

func (s *storedServers) config(i int, password string, routes []string) string {
	from := s.stores[i]
	// What was once stored has room enough, whatever the disk of the copy would allow a new server.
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

// settle waits until a cluster serves its streams, and holds the servers that have them against what is in their directories: under
// another one's name a server would have started over with what was its own.
func (s *storedServers) settle(ctx context.Context, side *adopt.Side, wanted []string) error {
	if s.stores[0].system == "" {
		return nil
	}
	fmt.Fprintln(os.Stderr, "waiting until the cluster is back")
	streams, err := side.Settle(ctx, wanted)
	if err != nil {
		return &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("the cluster does not come back from its directories: %w", err),
			Hints: []string{
				"name the directories of all its servers, each with the server_name of its configuration: --from-dir NAME=DIR",
				"if some are lost, name the streams that are to go: what most of a stream's servers have is whole",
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
			return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("stream %s was on %s, and is not in the directories that are named so", stream, strings.Join(servers, ", ")),
				Hints: []string{"has each --from-dir NAME=DIR the server_name of that directory's configuration?"}}
		}
	}
	return nil
}

// store is what a nats-server has left in its store_dir.
type store struct {
	server   string // its name in its cluster
	dir      string
	root     string   // where each account has a directory
	accounts []string // that have streams
	system   string   // the account with the log of a cluster; "": the server was by itself
}

func (s *store) streams(account string) string { return filepath.Join(s.root, account, "streams") }

func (s *store) has(account, stream string) bool {
	_, err := os.Stat(filepath.Join(s.streams(account), stream))
	return err == nil
}

// copy copies what an account has, and what the server knew of its cluster.
func (s *store) copy(ctx context.Context, to, account string) error {
	err := os.MkdirAll(to, 0o700)
	for _, name := range []string{account, s.system} {
		if from := filepath.Join(s.root, name); err == nil && name != "" && (name == s.system || slices.Contains(s.accounts, name)) {
			err = copyTree(ctx, filepath.Join(to, "jetstream", name), from)
		}
	}
	return err
}

// openStore looks for accounts: STORE_DIR/jetstream/ACCOUNT, or ACCOUNT in that first directory itself. Those of a cluster are named
// with their servers, NAME=DIR.
func openStore(arg string) (*store, error) {
	s := &store{dir: arg}
	if _, err := os.Stat(arg); err != nil {
		if name, dir, ok := strings.Cut(arg, "="); ok {
			s.server, s.dir = name, dir
		}
	}
	for _, root := range []string{filepath.Join(s.dir, "jetstream"), s.dir} {
		entries, err := os.ReadDir(root)
		if err != nil && (root == s.dir || !errors.Is(err, fs.ErrNotExist)) {
			return nil, err
		}
		s.root = root
		for _, e := range entries {
			if _, err := os.Stat(filepath.Join(root, e.Name(), "_js_")); err == nil {
				s.system = e.Name()
			}
			if streams, err := os.ReadDir(s.streams(e.Name())); err == nil && len(streams) > 0 {
				s.accounts = append(s.accounts, e.Name())
			}
		}
		if s.system != "" || len(s.accounts) > 0 {
			break
		}
	}
	return s, nil
}

// openStores finds the directories of a server or of a cluster, and the account that is meant.
func openStores(dirs []string, account string) (all []*store, name string, err error) {
	var names []string
	for _, dir := range dirs {
		s, err := openStore(dir)
		if err != nil {
			return nil, "", err
		}
		all, names = append(all, s), append(names, s.accounts...)
		switch {
		case s.system != "" && s.server == "":
			return nil, "", &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s is of a server of a cluster, and may lack what the others have acknowledged", dir),
				Hints: []string{"name the directories of all its servers, each with the server_name of its configuration: --from-dir n1=DIR --from-dir n2=DIR ..."}}
		case s.system == "" && len(dirs) > 1:
			return nil, "", &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s is not of a server of a cluster", s.dir),
				Hints: []string{"take servers that were by themselves over one by one"}}
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	from := strings.Join(dirs, ", ")
	switch {
	case account != "" && !slices.Contains(names, account):
		return nil, "", &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s has no streams of an account %s", from, account)}
	case account != "":
	case len(names) == 0:
		return nil, "", &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("%s has no streams of nats-server: is it the store_dir?", from)}
	case len(names) > 1:
		return nil, "", &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s has streams of several accounts: %s", from, strings.Join(names, ", ")),
			Hints: []string{"take them over one by one, each as a user of the account that it gets in cleat: --from-account " + names[0]}}
	default:
		account = names[0]
	}
	for _, s := range all {
		if keys, _ := filepath.Glob(filepath.Join(escapeGlob(s.streams(account)), "*", "meta.key")); len(keys) > 0 {
			return nil, "", &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s is encrypted", s.dir),
				Hints: []string{"start nats-server with its own configuration, and take over from it: --from nats://HOST:PORT"}}
		}
	}
	return all, account, nil
}

func escapeGlob(path string) string {
	return strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`).Replace(path)
}

// copyTree copies the files of a directory.
func copyTree(ctx context.Context, to, from string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		rest, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		switch target := filepath.Join(to, rest); {
		case e.IsDir():
			return os.MkdirAll(target, 0o700)
		case e.Type().IsRegular():
			return copyFile(target, path)
		}
		return nil
	})
}

func copyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

func (s *storedServer) log() string { return filepath.Join(s.dir, "log") }

var listening = regexp.MustCompile(`Listening for client connections on (\S+)`)

// ready waits until the server has read its streams, and returns where it listens. One of a cluster opens its route port
// only after it has said that it is ready.
func (s *storedServer) ready(ctx context.Context, clustered bool) (address string, err error) {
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

// close ends the servers and removes the copies.
func (s *storedServers) close() {
	for _, one := range s.running {
		_ = askToEnd(one.cmd.Process) // It may have ended.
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
		fmt.Fprintf(os.Stderr, "cleat: the copy is left: %v\n", err)
	}
}
