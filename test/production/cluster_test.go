//go:build unix

package production

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// The users, all with the same password. "cleat init" creates the first three.
const admin, operator, backupUser, app, password = "admin", "app", "backup", "service", "secret"

// patience bounds every wait. It is long because the machine may be busy.
const patience = 90 * time.Second

type cluster struct {
	t           *testing.T
	dir, binary string
	tls         *tls.Config
	web         *http.Client
	network     *network
	servers     []*server
	newSettings bool
	ownVolumes  bool
}

type server struct {
	*program
	host, etc                  string
	name, binary, data         string
	client, monitor, api, peer string
	advertised                 string // the network's proxy for peer
}

func address(t *testing.T) string {
	addr, err := port.Address()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, dir: t.TempDir()}
	command, err := process.Command()
	c.must(err)
	c.binary = command[0]
	if runtime.GOOS != "linux" {
		t.Skip("the generated servers share their ports, so they need several loopback addresses")
	}
	hosts := []string{"127.0.2.1", "127.0.2.2", "127.0.2.3"}
	shift, err := port.Shift(4222, 6222, 8222, 8223)
	c.must(err)
	c.generate(hosts, 4222+shift)
	authority := loadAuthority(t, filepath.Join(c.dir, "prod"), hosts)
	c.tls = &tls.Config{RootCAs: authority.pool}
	c.web = &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{TLSClientConfig: c.tls.Clone()}}
	c.network = &network{t: t, authority: authority}
	for _, host := range hosts {
		at := func(port int) string { return fmt.Sprint(host, ":", port+shift) }
		s := &server{host: host, name: strings.ReplaceAll(host, ".", "-"), binary: c.binary, client: at(4222), peer: at(6222), monitor: at(8222), api: at(8223)}
		s.data, s.etc = filepath.Join(c.dir, s.name), filepath.Join(c.dir, "etc-"+s.name)
		c.must(os.Mkdir(s.data, 0o755))
		c.ownVolumes = mountVolume(t, s.data)
		c.prepareNewCluster(s)
		s.advertised = c.network.proxy(s.name, s.peer)
		c.servers = append(c.servers, s)
	}
	return c
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) await(what string, done func() error) {
	c.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		err := done()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("waited %s for %s: %v", patience, what, err)
		}
	}
}

func (c *cluster) wipe(s *server) {
	files, _ := filepath.Glob(filepath.Join(s.data, "*"))
	for _, file := range files {
		c.must(os.RemoveAll(file))
	}
}

// urls lists all servers, starting with the given one.
func (c *cluster) urls(first int) string {
	var urls []string
	for i := range c.servers {
		urls = append(urls, "tls://"+c.servers[(first+i)%len(c.servers)].client)
	}
	return strings.Join(urls, ",")
}

func (c *cluster) command(user string, args ...string) *exec.Cmd {
	cmd := exec.Command(c.binary, args...)
	cmd.Dir = c.dir
	cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+c.dir, "NATS_URL="+c.urls(0), "NATS_CA=prod/ca.pem", "NATS_USER="+user,
		"NATS_PASSWORD="+password, "NATS_TIMEOUT=20s")
	return cmd
}

func (c *cluster) try(user, input string, args ...string) (string, error) {
	cmd := c.command(user, args...)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("cleat %s: %w\n%s%s", strings.Join(args, " "), err, out, &stderr)
	}
	return string(out), err
}

func (c *cluster) cli(user, input string, args ...string) string {
	c.t.Helper()
	out, err := c.try(user, input, args...)
	c.must(err)
	return out
}

// leaderOf waits until a bucket has a leader, which it lacks during a leadership transfer.
func (c *cluster) leaderOf(bucket string) *server {
	var leader int
	c.await("a leader of "+bucket, func() error {
		var info struct{ Cluster struct{ Leader string } }
		out, err := c.try(operator, "", "kv", "info", bucket, "-o", "json")
		if err != nil {
			return err
		}
		c.must(json.Unmarshal([]byte(out), &info))
		if leader = slices.IndexFunc(c.servers, func(s *server) bool { return s.name == info.Cluster.Leader }); leader < 0 {
			return errors.New(out)
		}
		return nil
	})
	return c.servers[leader]
}

// awaitHealthy waits for the signals that the manual tells operators to wait for.
func (c *cluster) awaitHealthy() {
	c.t.Helper()
	c.await("a healthy cluster", func() error {
		for _, s := range c.servers {
			if s.exited() {
				c.t.Fatalf("%s has exited", s.name)
			}
			if firing, err := c.alerts(s); err != nil || len(firing) > 0 {
				return errors.Join(err, fmt.Errorf("alerts on %s: %v", s.name, firing))
			}
		}
		_, err := c.try(admin, "", "cluster", "check", "--servers", "3")
		return err
	})
}

func (c *cluster) awaitAlert(s *server, alert string) {
	c.t.Helper()
	c.await(alert+" on "+s.name, func() error {
		firing, err := c.alerts(s)
		if err == nil && !slices.Contains(firing, alert) {
			err = fmt.Errorf("only %v", firing)
		}
		return err
	})
}

var simpleRule = regexp.MustCompile(`alert: (\w+)\n +expr: (\w+) (?:== 1|> 0)\n`)

// alerts evaluates the shipped rules that fire when one metric of a server is set. promtool tests the others.
func (c *cluster) alerts(s *server) (firing []string, err error) {
	rules, err := os.ReadFile("../../deploy/alerts.yml")
	c.must(err)
	page, err := c.scrape("https://" + s.monitor)
	if err != nil {
		return nil, err
	}
	for _, rule := range simpleRule.FindAllStringSubmatch(string(rules), -1) {
		if v, err := valueOf(page, rule[2]); err == nil && v > 0 {
			firing = append(firing, rule[1])
		}
	}
	return firing, nil
}

func (c *cluster) scrape(url string) (string, error) {
	response, err := c.web.Get(url + "/metrics")
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = errors.New(response.Status)
	}
	return string(page), err
}

func (c *cluster) metric(url, name string) (float64, error) {
	page, err := c.scrape(url)
	if err != nil {
		return 0, err
	}
	return valueOf(page, name)
}

func valueOf(page, name string) (float64, error) {
	m := regexp.MustCompile(`(?m)^` + name + `(?:\{.*\})? (\S+)$`).FindStringSubmatch(page)
	if m == nil {
		return 0, fmt.Errorf("there is no metric %s", name)
	}
	return strconv.ParseFloat(m[1], 64)
}

// program is a background process that ends with the test.
type program struct {
	cmd  *exec.Cmd
	log  string
	done chan struct{}
}

func (c *cluster) background(name string, cmd *exec.Cmd) *program {
	log, err := os.CreateTemp(c.dir, name+"-*.log")
	c.must(err)
	defer log.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = cmp.Or(cmd.Dir, c.dir), log, log
	c.must(cmd.Start())
	p := &program{cmd, log.Name(), make(chan struct{})}
	go func() {
		defer close(p.done)
		cmd.Wait()
	}()
	c.t.Cleanup(func() {
		p.stop(syscall.SIGKILL)
		if text, _ := os.ReadFile(p.log); c.t.Failed() {
			c.t.Logf("end of the log of %s:\n%s", name, text[max(0, len(text)-3000):])
		}
	})
	return p
}

func (p *program) signal(sig os.Signal) { p.cmd.Process.Signal(sig) }

func (p *program) stop(sig os.Signal) {
	p.signal(sig)
	<-p.done
}

func (p *program) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

func (p *program) logged(message string) error {
	if text, _ := os.ReadFile(p.log); !bytes.Contains(text, []byte(message)) {
		return fmt.Errorf("the log lacks %q", message)
	}
	return nil
}
