package dev

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// Action is what Control does to a server.
type Action string

// The actions. Restore undoes the other three.
const (
	Kill    Action = "kill"
	Pause   Action = "pause"
	Isolate Action = "isolate"
	Restore Action = "restore"
)

func (c *cluster) handle(r request) reply {
	var names []string
	var answer reply
	for _, s := range c.servers {
		names = append(names, s.name)
		if s.name != r.Server && (r.Server != "" || r.Action != Restore) {
			continue
		}
		state, err := c.apply(r.Action, s)
		if err != nil {
			return reply{Code: cli.ExitGeneral, Text: fmt.Sprintf("cannot %s server %s: %v", r.Action, s.name, err)}
		}
		answer.Text += fmt.Sprintf("Server %s (%s) %s.\n", s.name, s.url(), state)
	}
	if answer.Text == "" {
		return reply{Code: cli.ExitNotFound, Text: fmt.Sprintf("the cluster has no server %q: use one of %s", r.Server, strings.Join(names, ", "))}
	}
	if r.Action == Isolate || r.Action == Restore {
		answer.Expect = c.expectations()
	}
	fmt.Fprint(c.Out, "\n", answer.Text)
	return answer
}

// apply returns the server's new state, as the predicate of a sentence.
func (c *cluster) apply(action Action, s *server) (string, error) {
	switch action {
	case Kill:
		return "was killed", c.kill(s)
	case Pause:
		s.paused = s.pid()
		return "is paused", s.signal(pauseSignal)
	case Isolate:
		if c.noPartitions != nil {
			return "", c.noPartitions
		}
		c.setIsolated(s, true)
		if !s.awake() {
			return "is cut off from the other servers", nil
		}
		return "is cut off from the other servers; clients still reach it", nil
	case Restore:
		state := "is restored"
		if s.awake() && !s.isolated {
			state = "is running"
		}
		c.setIsolated(s, false)
		if s.pid() == 0 {
			return "was started again", c.launch(s)
		}
		s.paused = 0
		return state, s.signal(resumeSignal) // The user may have stopped it by hand.
	}
	return "", fmt.Errorf("the running cluster does not know the action %q", action)
}

// awake reports whether the server has a process that Pause has not stopped.
func (s *server) awake() bool {
	pid := s.pid()
	return pid != 0 && pid != s.paused
}

func (c *cluster) setIsolated(s *server, isolated bool) {
	s.isolated = isolated
	c.network.setIsolated(s.peerName, isolated)
}

// kill returns when the process is gone, so that the server can be started again immediately.
func (c *cluster) kill(s *server) error {
	pid := s.pid()
	if err := s.signal(os.Kill); err != nil {
		return err
	}
	s.killed = true
	for late := time.After(stopTimeout); s.pid() == pid; {
		select {
		case e := <-c.exits:
			c.report(e)
		case <-time.After(pollInterval):
		case <-late:
			return fmt.Errorf("process %d still exists after %s", pid, stopTimeout)
		}
	}
	return nil
}

// expectation is the result that a server's health check will have when the cluster has adapted to its faults.
type expectation struct {
	Server  string `json:"server"`
	URL     string `json:"url"`
	Log     string `json:"log"`
	Healthy bool   `json:"healthy"`
}

func (c *cluster) expectations() (all []expectation) {
	awake := slices.DeleteFunc(slices.Clone(c.servers), func(s *server) bool { return !s.awake() })
	connected := len(slices.DeleteFunc(slices.Clone(awake), func(s *server) bool { return s.isolated }))
	check := "/healthz"
	if len(c.servers)-connected > 1 { // A bucket may have lost its quorum, although the cluster has one.
		check += "?js-server-only=true"
	}
	for _, s := range awake {
		if s.http > 0 {
			all = append(all, expectation{s.name, s.monitor() + check, s.log(), !s.isolated && connected > len(c.servers)/2})
		}
	}
	// The majority also looks healthy before it has noticed a partition, so it is checked last.
	first := slices.DeleteFunc(slices.Clone(all), func(e expectation) bool { return e.Healthy })
	return append(first, slices.DeleteFunc(all, func(e expectation) bool { return !e.Healthy })...)
}

// await waits for each expectation in turn.
func await(ctx context.Context, all []expectation) error {
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	for _, e := range all {
		for !e.met(ctx) {
			if !loop.Sleep(ctx, pollInterval) {
				return &cli.Error{Code: cli.ExitUnavailable, Hints: []string{"see " + e.URL + " and " + e.Log},
					Err: fmt.Errorf("the change was made, but server %s has not adapted to it after %s", e.Server, readyTimeout)}
			}
		}
	}
	return nil
}

func (e expectation) met(ctx context.Context) bool {
	get, err := http.NewRequestWithContext(ctx, http.MethodGet, e.URL, nil)
	if err != nil {
		return false
	}
	r, err := http.DefaultClient.Do(get)
	if err != nil {
		return false
	}
	defer r.Body.Close()
	return e.Healthy == (r.StatusCode == http.StatusOK)
}
