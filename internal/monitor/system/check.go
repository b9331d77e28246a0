package system

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const (
	// surveyTimeout is how long a survey waits for the replies to each of its requests.
	surveyTimeout = time.Second
	// checksMax is how many checks of one account may wait for a survey.
	checksMax = 64
)

// Ask sends a request to the servers of the cluster and returns the replies that arrive in time. expect is the number
// of servers, or 0 if it is unknown.
type Ask = func(subject, body string, expect int) ([][]byte, error)

// Checker surveys the cluster, and returns a function that answers one request from the result. That function must
// reveal nothing about other accounts; account is "" for the system account, which sees all.
type Checker = func(Ask) (answer func(account string, request []byte) (any, error), err error)

// checks holds the requests that wait for the next survey.
type checks struct {
	wake chan struct{}

	mu      sync.Mutex
	waiting map[*broker.Account][]*request
}

func (c *checks) add(r *request) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.waiting[r.account]) >= checksMax {
		return false
	}
	if c.waiting == nil {
		c.waiting = make(map[*broker.Account][]*request)
	}
	c.waiting[r.account] = append(c.waiting[r.account], r)
	loop.Wake(c.wake)
	return true
}

func (c *checks) take() (all []*request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, list := range c.waiting { // order: each is answered alone
		all = append(all, list...)
	}
	c.waiting = nil
	return all
}

// serveChecks takes an account's requests on monitor.CheckSubject. Only the client's own server receives them.
func (s *Service) serveChecks(a *broker.Account) {
	s.keep(a.Subscribe(monitor.CheckSubject, "", func(m *broker.Msg) {
		switch r := s.newRequest(a, m); {
		case r.reply == "":
		case m.Client != nil && m.Client.Permissions().Grants() != nil:
			r.refuse(http.StatusForbidden, "the findings name buckets that the user's grants may hide")
		case !s.checks.add(r):
			r.refuseBusy()
		}
	}))
}

// runChecks answers all waiting checks from one survey, which starts after they have arrived. It has its own goroutine,
// because the service's worker must be free to answer the survey. After each survey it pauses for as long as the survey
// took, because any account may ask, and a survey costs work on every server.
func (s *Service) runChecks() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.checks.wake:
		}
		start := time.Now()
		panics.Run(s.opts.Logger, "cluster check", func() { s.answerChecks(s.checks.take()) })
		loop.Sleep(s.ctx, min(time.Since(start), surveyTimeout))
	}
}

func (s *Service) answerChecks(requests []*request) {
	if len(requests) == 0 {
		return
	}
	answer, err := s.opts.Check(s.ask)
	for _, r := range requests {
		if err != nil {
			r.refuse(http.StatusServiceUnavailable, err.Error())
			continue
		}
		account := r.account.Name()
		if r.account == s.opts.Broker.System() {
			account = ""
		}
		if data, err := answer(account, r.body); err != nil {
			r.refuse(http.StatusBadRequest, err.Error())
		} else {
			r.respond(data)
		}
	}
}

// ask implements Ask in the system account. It ignores the servers behind leaf connections.
func (s *Service) ask(subject, body string, expect int) (all [][]byte, err error) {
	a, self := s.opts.Broker.System(), s.opts.Describe()
	if expect == 0 {
		expect = a.Servers(subject) + 1
	}
	inbox, replies := "_INBOX."+rand.Text(), make(chan []byte, requestsMax)
	sub := a.SubscribeWide(inbox, "", func(m *broker.Msg) {
		select {
		case replies <- append([]byte(nil), m.Data...):
		default:
		}
	})
	defer sub.Close()
	a.Publish(nil, subject, inbox, nil, []byte(body))
	timeout := time.NewTimer(surveyTimeout)
	defer timeout.Stop()
	for answered := false; len(all) < expect || !answered; {
		select {
		case data := <-replies:
			var from answer
			from.Data = new(json.RawMessage)
			if json.Unmarshal(data, &from) == nil && (from.Server.ID == self.ID || self.Cluster != "" && from.Server.Cluster == self.Cluster) {
				all, answered = append(all, data), answered || from.Server.ID == self.ID
			}
		case <-timeout.C:
			if !answered {
				return nil, errors.New("the server is too busy to check the cluster")
			}
			return all, nil
		case <-s.ctx.Done():
			return nil, errors.New("the server is stopping")
		}
	}
	return all, nil
}
