//go:build unix

package production

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The users, all with the same password. "cleat init" creates the first three.
const admin, operator, backupUser, app, password = process.Admin, process.App, process.Backup, "service", process.Password

// patience bounds every wait. It is long because the machine may be busy.
const patience = 90 * time.Second

type cluster struct {
	*process.Cluster
	t           *testing.T
	web         *http.Client
	newSettings bool
	ownVolumes  bool
}

func address(t *testing.T) string {
	addr, err := port.Address()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

func newCluster(t *testing.T) *cluster {
	if runtime.GOOS != "linux" {
		t.Skip("the generated servers share their ports, so they need several loopback addresses")
	}
	c := &cluster{t: t}
	options := process.Options{Networked: true, Edit: c.edit, Prepare: func(s *process.Server) {
		c.must(os.Mkdir(s.Data(), 0o755))
		c.ownVolumes = mountVolume(t, s.Data())
	}}
	if *released != "" {
		options.Command = []string{*released, "server"}
	}
	c.Cluster = process.Start(t, options)
	c.web = &http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{TLSClientConfig: c.TLS.Clone()}}
	return c
}

// edit adds the applications' user to the generated files, and leaves out what the scenario's stage does not have yet.
func (c *cluster) edit(_ *process.Server, text string) string {
	grants := ""
	if c.newSettings {
		grants = `, kv: [ { bucket: orders, allow: [read, write] }, { bucket: bank, allow: [read, write] }, { bucket: config, allow: [read] },
			{ bucket: locks, allow: [read, write] }, { bucket: services, keys: "members.>", allow: [read, write] } ]`
	} else {
		text = strings.Replace(text, "  buckets:", "#", 1)
	}
	return strings.Replace(text, "{ user: app,", fmt.Sprintf("{ user: %s, password: %s%s }\n{ user: app,", app, password, grants), 1)
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) await(what string, done func() error) {
	c.t.Helper()
	wait.Within(c.t, patience, what, done)
}

func (c *cluster) wipe(s *process.Server) {
	files, _ := filepath.Glob(filepath.Join(s.Data(), "*"))
	for _, file := range files {
		c.must(os.RemoveAll(file))
	}
}

func (c *cluster) try(user, input string, args ...string) (string, error) {
	cmd := c.Cleat(user, args...)
	cmd.Stdin = strings.NewReader(input)
	return process.Output(cmd)
}

func (c *cluster) cli(user, input string, args ...string) string {
	c.t.Helper()
	out, err := c.try(user, input, args...)
	c.must(err)
	return out
}

// leaderOf waits until a bucket has a leader, which it lacks during a leadership transfer.
func (c *cluster) leaderOf(bucket string) *process.Server {
	var leader int
	c.await("a leader of "+bucket, func() error {
		var info struct{ Cluster struct{ Leader string } }
		out, err := c.try(operator, "", "kv", "info", bucket, "-o", "json")
		if err != nil {
			return err
		}
		c.must(json.Unmarshal([]byte(out), &info))
		if leader = slices.IndexFunc(c.Servers, func(s *process.Server) bool { return s.Name == info.Cluster.Leader }); leader < 0 {
			return errors.New(out)
		}
		return nil
	})
	return c.Servers[leader]
}

// awaitHealthy waits for the signals that the manual tells operators to wait for.
func (c *cluster) awaitHealthy() {
	c.t.Helper()
	c.await("a healthy cluster", func() error {
		for _, s := range c.Servers {
			if s.Exited() {
				c.t.Fatalf("%s has exited", s.Name)
			}
			if firing, err := c.alerts(s); err != nil || len(firing) > 0 {
				return errors.Join(err, fmt.Errorf("alerts on %s: %v", s.Name, firing))
			}
		}
		_, err := c.try(admin, "", "cluster", "check", "--servers", "3")
		return err
	})
}

func (c *cluster) awaitAlert(s *process.Server, alert string) {
	c.t.Helper()
	c.await(alert+" on "+s.Name, func() error {
		firing, err := c.alerts(s)
		if err == nil && !slices.Contains(firing, alert) {
			err = fmt.Errorf("only %v", firing)
		}
		return err
	})
}

var simpleRule = regexp.MustCompile(`alert: (\w+)\n +expr: (\w+) (?:== 1|> 0)\n`)

// alerts evaluates the shipped rules that fire when one metric of a server is set. promtool tests the others.
func (c *cluster) alerts(s *process.Server) (firing []string, err error) {
	rules, err := os.ReadFile("../../deploy/alerts.yml")
	c.must(err)
	page, err := c.scrape("https://" + s.HTTP)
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
