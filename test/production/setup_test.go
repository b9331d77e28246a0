//go:build unix

package production

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// generate runs "cleat init", with known passwords.
func (c *cluster) generate(hosts []string, clientPort int) {
	c.must(os.MkdirAll(filepath.Join(c.dir, "prod/passwords"), 0o700))
	for _, user := range []string{admin, operator, backupUser} {
		c.must(os.WriteFile(filepath.Join(c.dir, "prod/passwords", user), []byte(password), 0o600))
	}
	c.cli("", "", "init", "prod", "--hosts", strings.Join(hosts, ","), "--port", fmt.Sprint(clientPort))
}

// configure installs a server's generated files. It adds the applications' user, the HTTP API, and timeouts for a busy
// machine, and leaves out what the server's version or the scenario's stage does not have yet.
func (c *cluster) configure(s *server) {
	grants := ""
	edits := []string{`key_file: "server-key.pem"`, `key_file: "server-key.pem", timeout: 20`, "\nkv {", fmt.Sprintf("\nkv {\nhttp: %q", s.api)}
	if c.newSettings {
		grants = `, kv: [ { bucket: orders, allow: [read, write] }, { bucket: bank, allow: [read, write] }, { bucket: config, allow: [read] },
			{ bucket: locks, allow: [read, write] }, { bucket: services, keys: "members.>", allow: [read, write] } ]`
	} else {
		edits = append(edits, "  buckets:", "#")
	}
	if s.binary != c.binary {
		edits = append(edits, "exclusive_grants", "#", "explicit_bootstrap", "#")
	}
	edits = append(edits, "{ user: app,", fmt.Sprintf("{ user: %s, password: %s%s }\n{ user: app,", app, password, grants))
	c.must(os.MkdirAll(s.etc, 0o700))
	files, _ := filepath.Glob(filepath.Join(c.dir, "prod", s.host, "*"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		c.must(err)
		c.must(os.WriteFile(filepath.Join(s.etc, filepath.Base(file)), []byte(strings.NewReplacer(edits...).Replace(string(text))), 0o600))
	}
}

// launch starts a server. Flags route its peer traffic through the network's proxies.
func (c *cluster) launch(s *server) {
	c.configure(s)
	var routes []string
	for _, other := range c.servers {
		routes = append(routes, "nats://"+other.advertised)
	}
	cmd := exec.Command(s.binary, "server", "-c", "cleat.conf", "-sd", s.data, "--cluster_advertise", s.advertised, "--routes", strings.Join(routes, ","))
	cmd.Dir = s.etc
	s.program = c.background(s.name, cmd)
}

func (c *cluster) prepareNewCluster(s *server) {
	c.cli("", "", "server", "-c", filepath.Join("prod", s.host, "cleat.conf"), "-sd", s.data, "--new-cluster")
}
