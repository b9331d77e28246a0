package process

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/test/port"
)

// The users of the Generated profile, and the password of each.
const (
	Admin    = "admin"
	App      = "app"
	Backup   = "backup"
	Password = "secret"
)

// generated returns the path of a file that "cleat init" wrote.
func (c *Cluster) generated(path ...string) string {
	return filepath.Join(c.Dir, "prod", filepath.Join(path...))
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

// generate runs "cleat init" with known passwords, and takes over its names and addresses.
func (c *Cluster) generate() error {
	shift, err := port.Shift(4222, 6222, 8222, 8223)
	if err != nil {
		return err
	}
	c.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
	var hosts []string
	for i, s := range c.Servers {
		host := generatedHost(i)
		at := func(port int) string { return fmt.Sprint(host, ":", port+shift) }
		s.Addr, c.routes[i], s.HTTP, s.API = at(4222), at(6222), at(8222), at(8223)
		s.Name, s.tls, hosts = strings.ReplaceAll(host, ".", "-"), c.TLS, append(hosts, host)
	}
	if err := os.MkdirAll(c.generated("passwords"), 0o700); err != nil {
		return err
	}
	for _, user := range []string{Admin, App, Backup} {
		if err := os.WriteFile(c.generated("passwords", user), []byte(Password), 0o600); err != nil {
			return err
		}
	}
	args := []string{"init", "prod", "--hosts", strings.Join(hosts, ","), "--port", fmt.Sprint(4222 + shift)}
	if !hasLoopbackRange() {
		args = append(args, "--names", "127.0.0.1")
	}
	if _, err := Output(c.Cleat("", args...)); err != nil {
		return err
	}
	if err := c.shareLoopback(); err != nil {
		return err
	}
	authority, err := os.ReadFile(c.generated("ca.pem"))
	c.TLS.RootCAs.AppendCertsFromPEM(authority)
	return err
}

func generatedHost(server int) string { return fmt.Sprint("127.0.2.", server+1) }

// hasLoopbackRange is false if 127.0.0.1 is the only loopback address, as on macOS.
var hasLoopbackRange = sync.OnceValue(func() bool {
	l, err := net.Listen("tcp", generatedHost(0)+":0")
	return err == nil && l.Close() == nil
})

// shareLoopback moves the servers to ports of 127.0.0.1, unless they can have an address each.
func (c *Cluster) shareLoopback() error {
	if hasLoopbackRange() {
		return nil
	}
	var moves []string
	for i, s := range c.Servers {
		for _, address := range []*string{&s.Addr, &c.routes[i], &s.HTTP, &s.API} {
			shared, err := port.Address()
			if err != nil {
				return err
			}
			moves = append(moves, *address, shared)
			*address = shared
		}
	}
	return filepath.WalkDir(c.generated(), func(path string, _ os.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".conf" && filepath.Dir(path) != c.generated("contexts") {
			return err
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		return os.WriteFile(path, []byte(strings.NewReplacer(moves...).Replace(string(text))), 0o600)
	})
}

var kvBlock = regexp.MustCompile(`(?ms)^kv \{$.*?^\}\n`)

// generateDefaults returns the kv block of "cleat init", for servers that form a cluster by themselves.
func (c *Cluster) generateDefaults() (string, error) {
	if _, err := Output(c.Cleat("", "init", "prod", "--hosts", "127.0.2.1,127.0.2.2,127.0.2.3")); err != nil {
		return "", err
	}
	text, err := os.ReadFile(c.generated("127.0.2.1", "cleat.conf"))
	if err == nil && !kvBlock.Match(text) {
		err = errors.New("process: cleat init wrote no kv block")
	}
	return strings.Replace(string(kvBlock.Find(text)), "explicit_bootstrap: true", "", 1), err
}

// install copies the generated files of server i to its directory. It adds the HTTP API, and TLS timeouts for a busy
// machine.
func (c *Cluster) install(i int) error {
	s := c.Servers[i]
	s.flags = []string{"-sd", s.Data()}
	if c.Network != nil {
		s.flags = append(s.flags, "--cluster_advertise", c.seeds[i], "--routes", "nats://"+strings.Join(c.seeds, ",nats://"))
	}
	edits := strings.NewReplacer(
		`key_file: "server-key.pem"`, `key_file: "server-key.pem", timeout: 20`,
		"\nkv {", fmt.Sprintf("\nkv {\n  http: %q", s.API))
	files, err := os.ReadDir(c.generated(generatedHost(i)))
	if err != nil {
		return err
	}
	for _, file := range files {
		data, err := os.ReadFile(c.generated(generatedHost(i), file.Name()))
		if err != nil {
			return err
		}
		path, text := filepath.Join(s.Dir, file.Name()), string(data)
		if file.Name() == "cleat.conf" {
			path, text = s.config(), edits.Replace(text)+c.options.Extra+"\n"
		}
		if err := c.writeFile(s, path, text); err != nil {
			return err
		}
	}
	return nil
}

// Bootstrap permits a server of the Generated profile, whose data directory is empty, to form a new cluster.
func (c *Cluster) Bootstrap(s *Server) error {
	cmd := c.Cleat("", "server", "-c", s.config(), "-sd", s.Data(), "--new-cluster")
	cmd.Dir = s.Dir
	_, err := Output(cmd)
	return err
}

// identities returns the TLS configuration with which each server meets its peers, or nil if they use no TLS.
func (c *Cluster) identities() ([]*tls.Config, error) {
	if c.TLS == nil {
		return nil, nil
	}
	var all []*tls.Config
	for i := range c.Servers {
		pair, err := tls.LoadX509KeyPair(c.generated(generatedHost(i), "server.pem"), c.generated(generatedHost(i), "server-key.pem"))
		if err != nil {
			return nil, err
		}
		all = append(all, &tls.Config{Certificates: []tls.Certificate{pair},
			RootCAs: c.TLS.RootCAs, ClientCAs: c.TLS.RootCAs, ClientAuth: tls.RequireAndVerifyClientCert})
	}
	return all, nil
}

// hasFormat returns an error until a new cluster has recorded its format, on which most features depend.
func (c *Cluster) hasFormat(s *Server) error {
	out, err := Output(c.Cleat(Admin, "cluster", "upgrade", "status", "-o", "json", "-s", s.URL()))
	if err != nil {
		return err
	}
	var status struct{ Format int }
	if json.Unmarshal([]byte(out), &status) != nil || status.Format == 0 {
		return fmt.Errorf("no cluster format yet: %s", out)
	}
	return nil
}

// BucketDefaults returns a kv block with the bucket defaults of "cleat init", which it runs in dir.
func BucketDefaults(dir string) (string, error) {
	block, err := (&Cluster{Dir: dir}).generateDefaults()
	rules := regexp.MustCompile(`(?s)buckets: \[.*?\]`).FindString(block)
	if err == nil && rules == "" {
		err = errors.New("process: cleat init wrote no bucket defaults")
	}
	return "kv { " + rules + " }\n", err
}
