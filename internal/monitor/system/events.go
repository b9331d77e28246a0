package system

import (
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/monitor"
	"github.com/cleatkv/cleat/internal/server"
)

// statszEvent is how a server does.
type statszEvent struct {
	Server server.ServerInfo `json:"server"`
	Stats  *monitor.Statsz   `json:"statsz"`
}

func (s *Service) stats() statszEvent {
	return statszEvent{s.opts.Describe(), s.opts.Monitor.Statsz()}
}

func (s *Service) statszSubject() string { return "$SYS.SERVER." + s.id + ".STATSZ" }

// tellStatsz tells how the server does, if anybody listens.
func (s *Service) tellStatsz() {
	if subject := s.statszSubject(); s.heard(subject) {
		s.publish(s.opts.Broker.System(), subject, nil, s.stats())
	}
}

// heard reports whether anybody listens, on whichever server.
func (s *Service) heard(subject string) bool { return s.opts.Broker.System().Interest(subject, "") }

// Kinds of events about clients.
const (
	connectEvent    = "io.nats.server.advisory.v1.client_connect"
	disconnectEvent = "io.nats.server.advisory.v1.client_disconnect"
	countEvent      = "io.nats.server.advisory.v1.account_connections"
)

// event begins the body of each.
type event struct {
	Type   string            `json:"type"`
	ID     string            `json:"id"`
	Time   time.Time         `json:"timestamp"`
	Server server.ServerInfo `json:"server"`
}

func (s *Service) event(kind string) event {
	return event{Type: kind, ID: fmt.Sprintf("%s-%d", s.id, s.events.Add(1)), Time: time.Now().UTC(), Server: s.opts.Describe()}
}

// clientEvent is about a client that came, went, or was not let in.
type clientEvent struct {
	event
	Client   api.ClientInfo     `json:"client"`
	Sent     *monitor.DataStats `json:"sent,omitempty"` // by the client
	Received *monitor.DataStats `json:"received,omitempty"`
	Reason   string             `json:"reason,omitempty"`
}

func (s *Service) ended(c *server.ConnInfo, reason string) clientEvent {
	return clientEvent{
		event: s.event(disconnectEvent), Client: c.Client(), Reason: reason,
		Sent: &monitor.DataStats{Msgs: c.InMsgs, Bytes: c.InBytes}, Received: &monitor.DataStats{Msgs: c.OutMsgs, Bytes: c.OutBytes},
	}
}

// Connection tells of a client that came or went, if anybody listens. See server.WatchConnections.
func (s *Service) Connection(account string, open bool, describe func() server.ConnInfo) {
	s.count(account)
	subject := "$SYS.ACCOUNT." + account + ".DISCONNECT"
	if open {
		subject = "$SYS.ACCOUNT." + account + ".CONNECT"
	}
	if !s.heard(subject) {
		return
	}
	c := describe()
	if open {
		s.publish(s.opts.Broker.System(), subject, nil, clientEvent{event: s.event(connectEvent), Client: c.Client()})
	} else {
		s.publish(s.opts.Broker.System(), subject, nil, s.ended(&c, c.Reason))
	}
}

// refusedSubject is where the owners of an account hear whom its callout service has not let in.
const refusedSubject = "$SYS.ACCOUNT.CLIENT.AUTH.ERR"

// Refused tells operators of a client that was not let in, and those of its account why, if anybody listens. See
// server.WatchRefusals.
func (s *Service) Refused(account string, why error, describe func() server.ConnInfo) {
	if subject := "$SYS.SERVER." + s.id + ".CLIENT.AUTH.ERR"; s.heard(subject) {
		c := describe()
		s.publish(s.opts.Broker.System(), subject, nil, s.ended(&c, c.Reason))
	}
	if account == "" {
		return
	}
	if a := s.opts.Broker.Account(account); a.Interest(refusedSubject, "") {
		c := describe()
		s.publish(a, refusedSubject, nil, s.ended(&c, why.Error()))
	}
}

// countDelay gathers the clients that come and go at a time: to count them costs more the more there are.
const countDelay = 100 * time.Millisecond

// countSubjects carry the number of an account's clients; tools look at the older one, too.
func countSubjects(account string) [2]string {
	return [2]string{"$SYS.ACCOUNT." + account + ".SERVER.CONNS", "$SYS.SERVER.ACCOUNT." + account + ".CONNS"}
}

// count has the clients of an account counted soon, if anybody listens.
func (s *Service) count(account string) {
	if subjects := countSubjects(account); !s.heard(subjects[0]) && !s.heard(subjects[1]) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.uncounted) == 0 {
		time.AfterFunc(countDelay, func() { s.counts <- struct{}{} })
	}
	s.uncounted[account] = true
}

// tellCounts tells how many clients the accounts have for which that is due.
func (s *Service) tellCounts() {
	s.mu.Lock()
	accounts := s.uncounted
	s.uncounted = make(map[string]bool)
	s.mu.Unlock()
	for account := range accounts { // order: each is published independently
		for _, a := range s.opts.Monitor.Accstatz(monitor.AccstatzQuery{Accounts: []string{account}, Unused: true}).Accounts {
			body := struct {
				event
				monitor.AccountStat
			}{s.event(countEvent), a}
			for _, subject := range countSubjects(account) {
				if s.heard(subject) {
					s.publish(s.opts.Broker.System(), subject, nil, body)
				}
			}
		}
	}
}

// countAll is for those who missed a change: accounts with clients are reported periodically.
func (s *Service) countAll() {
	for _, a := range s.opts.Broker.Accounts() {
		if a.Clients() > 0 {
			s.count(a.Name())
		}
	}
}

// Leaving tells that this server takes no more clients, Stopping that it is about to end.
func (s *Service) Leaving()  { s.tellServer("LAMEDUCK") }
func (s *Service) Stopping() { s.tellServer("SHUTDOWN") }

func (s *Service) tellServer(what string) {
	if subject := "$SYS.SERVER." + s.id + "." + what; s.heard(subject) {
		s.publish(s.opts.Broker.System(), subject, nil, s.opts.Describe())
	}
}
