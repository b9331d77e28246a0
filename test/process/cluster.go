package process

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/port"
)

// Profile selects the configuration of a cluster.
type Profile int

const (
	// Generated is everything that "cleat init" writes: TLS, users and bucket defaults. It needs Linux, because the
	// servers share their ports on several loopback addresses.
	Generated Profile = iota
	// Anonymous has the replica minimum and the bucket defaults of "cleat init", without TLS and users.
	Anonymous
	// Bare has the built-in defaults, so nats-server and all releases accept it.
	Bare
)

// Options describe a cluster. The zero value is three servers as "cleat init" configures them.
type Options struct {
	Servers   int
	Profile   Profile
	Extra     string   // appended to each server's configuration
	Networked bool     // route the traffic between servers through Cluster.Network
	Command   []string // the initial Server.Command
	Stopped   bool     // only configure the servers; the caller launches them

	// DefaultReplicas lets a bucket that asks for one replica get three with the Bare profile or Write. Otherwise the servers
	// have min_replicas 1, unless their configuration sets it, so that a test gets the count that it asks for.
	DefaultReplicas bool

	// Write replaces the profile. It returns the configuration of server i, which listens at its own addresses, and for
	// its peers at routes[i].
	Write func(i int, s *Server, routes []string) string
	// Edit changes the text of each configuration file of a server.
	Edit func(s *Server, text string) string
	// Prepare runs before a server's first start, for example to mount a volume at its data directory.
	Prepare func(s *Server)
}

// Cluster is a group of server processes. Except with the Generated profile, they are named n0, n1 and so on, and each
// has its name and "low" or "high" as placement tags.
type Cluster struct {
	Servers []*Server
	Network *Network    // nil unless Options.Networked
	Dir     string      // the working directory of commands; "cleat init" wrote its subdirectory prod
	TLS     *tls.Config // for clients of the Generated profile

	options  Options
	routes   []string // where each server listens for its peers
	seeds    []string // where its peers dial it
	defaults string   // the kv block of the Anonymous profile
}

// Start starts a cluster and waits until it is ready. The servers end with the test, which shows their state and logs
// if it has failed.
func Start(t testing.TB, options Options) *Cluster {
	t.Helper()
	c, err := StartIn(t.TempDir(), options)
	t.Cleanup(func() {
		for _, s := range c.Servers {
			if t.Failed() && s.Program != nil {
				t.Logf("%s: %s\nits log, last lines:\n%s", s.Name, s.state(), s.LogTail(30))
			}
		}
		c.Close()
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// StartIn is Start without a test. The caller closes the cluster, even after an error.
func StartIn(dir string, options Options) (*Cluster, error) {
	options.Servers = cmp.Or(options.Servers, 3)
	if options.Write != nil {
		options.Profile = Bare
	}
	c := &Cluster{Dir: dir, options: options}
	for _, step := range []func() error{c.plan, c.connect, c.launch, c.awaitReady} {
		if err := step(); err != nil {
			return c, err
		}
	}
	return c, nil
}

// NewCluster is short for Start with the Bare profile.
func NewCluster(t testing.TB, n int, extra string) []*Server {
	t.Helper()
	return Start(t, Options{Servers: n, Profile: Bare, Extra: extra}).Servers
}

// NewNetworkedCluster is NewCluster with Options.Networked.
func NewNetworkedCluster(t testing.TB, n int, extra string) ([]*Server, *Network) {
	t.Helper()
	c := Start(t, Options{Servers: n, Profile: Bare, Extra: extra, Networked: true})
	return c.Servers, c.Network
}

// NewWrittenCluster is short for Start with Options.Write.
func NewWrittenCluster(t testing.TB, n int, write func(i int, s *Server, routes []string) string) []*Server {
	t.Helper()
	return Start(t, Options{Servers: n, Write: write}).Servers
}

// OpenCluster is short for StartIn with the Bare profile. The caller closes each server, even after an error.
func OpenCluster(dir string, n int, extra string, command []string) ([]*Server, error) {
	c, err := StartIn(dir, Options{Servers: n, Profile: Bare, Extra: extra, Command: command})
	return c.Servers, err
}

// Close kills the servers.
func (c *Cluster) Close() {
	for _, s := range c.Servers {
		s.Kill()
	}
	if c.Network != nil {
		c.Network.close()
	}
}

// URLs lists all servers for a client, starting with the given one.
func (c *Cluster) URLs(first int) string {
	var urls []string
	for i := range c.Servers {
		urls = append(urls, c.Servers[(first+i)%len(c.Servers)].URL())
	}
	return strings.Join(urls, ",")
}

// Env returns the environment in which cleat and the nats tool reach the cluster. Only the Generated profile has users.
func (c *Cluster) Env(user string) []string {
	env := append(os.Environ(), "XDG_CONFIG_HOME="+c.Dir, "XDG_STATE_HOME="+c.Dir, "NATS_URL="+c.URLs(0), "NATS_TIMEOUT=20s")
	if c.TLS != nil {
		env = append(env, "NATS_CA="+c.generated("ca.pem"), "NATS_USER="+user, "NATS_PASSWORD="+Password)
	}
	return env
}

// Cleat returns a command that runs the cleat under test against the cluster, for Output or Background.
func (c *Cluster) Cleat(user string, args ...string) *exec.Cmd {
	command, err := Command()
	if err != nil {
		return &exec.Cmd{Err: err}
	}
	cmd := exec.Command(command[0], args...)
	cmd.Dir, cmd.Env = c.Dir, c.Env(user)
	return cmd
}

// plan chooses the servers' names and addresses.
func (c *Cluster) plan() (err error) {
	c.routes = make([]string, c.options.Servers)
	for i := range c.routes {
		name := fmt.Sprint("n", i)
		c.Servers = append(c.Servers, &Server{Name: name, Dir: filepath.Join(c.Dir, name), Command: c.options.Command})
	}
	if c.options.Profile == Generated {
		return c.generate()
	}
	for i, s := range c.Servers {
		for _, addr := range []*string{&s.Addr, &s.HTTP, &c.routes[i]} {
			if *addr, err = port.Address(); err != nil {
				return err
			}
		}
	}
	if c.options.Profile == Anonymous {
		c.defaults, err = c.generateDefaults()
	}
	return err
}

// connect decides where the servers dial each other.
func (c *Cluster) connect() error {
	if c.seeds = c.routes; !c.options.Networked {
		return nil
	}
	identities, err := c.identities()
	if err != nil {
		return err
	}
	if c.Network, err = newNetwork(c.routes, identities); err != nil {
		return err
	}
	c.seeds = c.Network.fronts
	return nil
}

func (c *Cluster) launch() error {
	for i, s := range c.Servers {
		if err := os.MkdirAll(s.Dir, 0o755); err != nil {
			return err
		}
		if c.options.Prepare != nil {
			c.options.Prepare(s)
		}
		if err := c.Configure(i); err != nil {
			return err
		}
		if c.options.Profile == Generated {
			if err := c.Bootstrap(s); err != nil {
				return err
			}
		}
		if c.options.Stopped {
			continue
		}
		if err := s.Launch(); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) awaitReady() error {
	if c.options.Stopped {
		return nil
	}
	for _, s := range c.Servers {
		err := s.Poll(startTimeout, s.ask)
		if err == nil && c.options.Write == nil {
			// A server accepts clients after a few seconds even if its cluster has not formed, and ask cannot tell when
			// the server requires authentication.
			err = s.Poll(startTimeout, s.Healthy)
		}
		if err == nil && c.options.Profile == Generated {
			err = s.Poll(startTimeout, func() error { return c.hasFormat(s) })
		}
		if err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	return nil
}

// Configure writes the configuration of server i. Call it again before a reload if Options.Edit has a new result.
func (c *Cluster) Configure(i int) error {
	s := c.Servers[i]
	if c.options.Write != nil {
		return c.writeFile(s, s.config(), c.options.Write(i, s, c.routes))
	}
	if c.options.Profile == Generated {
		return c.install(i)
	}
	host, port, _ := net.SplitHostPort(s.Addr)
	half := "low"
	if i >= len(c.Servers)/2 {
		half = "high"
	}
	return c.writeFile(s, s.config(), fmt.Sprintf(
		"server_name: %s\nserver_tags: [%[1]s, %s]\nhost: %s\nport: %s\nhttp: %q\njetstream {\n  store_dir: %q\n}\n"+
			"cluster {\n  name: C\n  listen: %q\n  advertise: %q\n  routes: [\"nats://%s\"]\n}\n%s\n",
		s.Name, half, host, port, s.HTTP, s.Data(), c.routes[i], c.seeds[i], strings.Join(c.seeds, "\", \"nats://"),
		c.defaults+c.options.Extra))
}

func (c *Cluster) writeFile(s *Server, path, text string) error {
	if c.options.Edit != nil && filepath.Ext(path) == ".conf" {
		text = c.options.Edit(s, text)
	}
	if c.options.Profile == Bare && !c.options.DefaultReplicas && !strings.Contains(text, "min_replicas") {
		s.env = []string{"CLEAT_MIN_REPLICAS=1"} // nats-server would reject the setting in its file.
	}
	return os.WriteFile(path, []byte(text), 0o600)
}
