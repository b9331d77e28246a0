//go:build linux

package clients

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func TestExpressExample(t *testing.T) { testExample(t, "js", startExpress) }

func TestDjangoExample(t *testing.T) { testExample(t, "python", startDjango) }

// testExample has users visit an example's workers during a rolling restart, a kill and a hang. A request may fail in the
// last two, but none may see another user or none, and the limiter may admit only three reports a minute.
func testExample(t *testing.T, language string, start func(*testing.T, *process.Cluster) string) {
	if !regexp.MustCompile(*only).MatchString(language) {
		t.Skip("-programs excludes it")
	}
	c := process.Start(t, process.Options{Profile: process.Bare, DefaultReplicas: true})
	s := &site{t: t, address: start(t, c), began: time.Now()}
	stop := s.browse(6)
	defer stop()

	s.awaitVisits()
	s.failures.Store(0)
	for _, server := range c.Servers[:effort.Pick(1, 3)] {
		must(t, server.Stop())
		must(t, server.Launch())
		wait.For(t, server.Name+" is healthy", server.Healthy)
		s.awaitVisits()
	}
	if failures := s.failures.Load(); failures > 0 {
		t.Errorf("%d requests have failed during the rolling restart", failures)
	}
	for _, server := range c.Servers[:effort.Pick(1, 3)] {
		server.Kill()
		s.awaitVisits()
		must(t, server.Launch())
		wait.For(t, server.Name+" is healthy", server.Healthy)
		must(t, server.Signal(syscall.SIGSTOP))
		s.awaitVisits()
		must(t, server.Signal(syscall.SIGCONT))
		wait.For(t, server.Name+" is healthy", server.Healthy)
	}
	t.Logf("%d requests have failed, and %d reports were admitted in %s", s.failures.Load(), s.reports.Load(), time.Since(s.began))
}

// startExpress runs a copy of the example, and returns its address.
func startExpress(t *testing.T, c *process.Cluster) string {
	root, err := process.Root()
	must(t, err)
	client := filepath.Join(root, "clients/js-client")
	if _, err := os.Stat(filepath.Join(client, "dist/index.js")); err != nil {
		t.Skip("the JavaScript packages are not built: run make deps")
	}
	dir := t.TempDir()
	app := filepath.Join(dir, "express")
	must(t, os.CopyFS(app, os.DirFS(filepath.Join(root, "examples/express"))))
	must(t, os.MkdirAll(filepath.Join(app, "node_modules/@cleatkv"), 0o700))
	must(t, os.Symlink(client, filepath.Join(app, "node_modules/@cleatkv/client")))
	must(t, os.Symlink(filepath.Join(client, "node_modules"), filepath.Join(dir, "node_modules")))
	number, err := port.Take()
	must(t, err)
	cmd := exec.Command("node", filepath.Join(app, "main.mjs"))
	cmd.Env = append(os.Environ(), "NATS_URL="+c.URLs(0), fmt.Sprint("PORT=", number), "WORKERS=3", "SESSION_SECRET=test")
	process.Background(t, cmd)
	return fmt.Sprint("127.0.0.1:", number)
}

// startDjango runs a copy of the example with a copy of the package, and returns its address.
func startDjango(t *testing.T, c *process.Cluster) string {
	root, err := process.Root()
	must(t, err)
	dir, python := t.TempDir(), process.Python(t)
	must(t, os.CopyFS(dir, os.DirFS(filepath.Join(root, "examples/django"))))
	must(t, os.CopyFS(filepath.Join(dir, "cleatkv"), os.DirFS(filepath.Join(root, "clients/python/src/cleatkv"))))
	number, err := port.Take()
	must(t, err)
	cmd := exec.Command(python, filepath.Join(dir, "main.py"))
	cmd.Env = append(os.Environ(), "NATS_URL="+c.URLs(0), fmt.Sprint("PORT=", number), "WORKERS=3", "SESSION_SECRET=test")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	master := process.Background(t, cmd)
	t.Cleanup(func() { syscall.Kill(-master.Pid(), syscall.SIGKILL) }) // gunicorn's workers outlive their master.
	return fmt.Sprint("127.0.0.1:", number)
}

// site is the running example, and its users' results.
type site struct {
	t                 *testing.T
	address           string
	began             time.Time
	visits            []atomic.Int64 // successful ones, by user
	failures, reports atomic.Int64
}

func (s *site) browse(users int) (stop func()) {
	var running sync.WaitGroup
	var stopped atomic.Bool
	s.visits = make([]atomic.Int64, users)
	for user := range users {
		running.Go(func() {
			jar, _ := cookiejar.New(nil) // It cannot fail without options.
			// Each connection goes to the next worker.
			browser := &http.Client{Jar: jar, Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
			for loggedIn := false; !stopped.Load(); time.Sleep(50 * time.Millisecond) {
				if loggedIn {
					s.visit(browser, user)
					continue
				}
				status, _ := s.request(browser, http.MethodPost, fmt.Sprint("/login/", user))
				loggedIn = status == http.StatusOK
			}
		})
	}
	return func() {
		stopped.Store(true)
		running.Wait()
	}
}

func (s *site) visit(browser *http.Client, user int) {
	status, page := s.request(browser, http.MethodGet, "/")
	if status != http.StatusOK {
		s.failures.Add(1)
		return
	}
	if page != fmt.Sprintf("hello, %d\n", user) {
		s.t.Errorf("user %d has got %q", user, page)
	}
	switch status, _ = s.request(browser, http.MethodGet, "/report"); status {
	case http.StatusOK:
		if reports, limit := s.reports.Add(1), 3*(1+int64(time.Since(s.began)/time.Minute)); reports > limit {
			s.t.Errorf("the limiter has admitted %d requests, instead of %d", reports, limit)
		}
	case http.StatusTooManyRequests:
	default:
		s.failures.Add(1)
		return
	}
	s.visits[user].Add(1)
}

// request returns the status 0 if there was no complete response.
func (s *site) request(browser *http.Client, method, path string) (status int, body string) {
	request, err := http.NewRequestWithContext(s.t.Context(), method, "http://"+s.address+path, nil)
	if err != nil {
		return 0, ""
	}
	response, err := browser.Do(request)
	if err != nil {
		return 0, ""
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, ""
	}
	return response.StatusCode, string(text)
}

// awaitVisits waits until each user has made several more visits.
func (s *site) awaitVisits() {
	goals := make([]int64, len(s.visits))
	for user := range goals {
		goals[user] = s.visits[user].Load() + 4
	}
	for user, goal := range goals {
		wait.True(s.t, "the users are served", func() bool { return s.visits[user].Load() >= goal })
	}
}
