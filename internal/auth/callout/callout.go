// Package callout carries the questions of auth to a service that decides who may connect, and its answers back.
//
// It owns the messages of the authorization callout: requests signed by the server and, if wished, encrypted; replies
// that are read only if they answer the very question, here and now. It promises that the service is found on whichever
// server of the cluster it is connected to, that one which comes back within the time of a waiting client serves that
// client, and that no more questions are under way than a service's connection can hold. Whose word counts, and what
// becomes of a client, is decided by auth.
package callout

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"encoding/pem"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// audience is what all questions are addressed to.
	audience = "nats-authorization-request"
	// xkeyHeader has the key that an encrypted question is to be opened with.
	xkeyHeader = "Nats-Server-Xkey"
	// inboxPrefix is what the subjects of answers begin with, as services know it that may publish to little else.
	inboxPrefix = "$SYS._INBOX."
	// jwtPrefix begins what is not encrypted.
	jwtPrefix = "eyJ"
	// questionsMax is how many questions may be under way. Clients beyond wait for their turn: if all came at once, as
	// after a restart, the service's connection could not hold them.
	questionsMax = 1024
)

// Service asks on behalf of one server. Its methods may be called by many goroutines at a time.
type Service struct {
	broker *broker.Broker
	key    nkeys.KeyPair
	xkey   nkeys.KeyPair
	self   func() jwt.ServerID
	inbox  string
	turns  chan struct{}

	mu struct {
		sync.Mutex
		listening map[*broker.Account]*sync.Once
		waiting   map[string]chan []byte // By the subject of the answer.
	}
}

// New makes a service. key is the server's own, whose public part is its id; self says who the server is.
func New(b *broker.Broker, key nkeys.KeyPair, self func() jwt.ServerID) (*Service, error) {
	xkey, err := nkeys.CreateCurveKeys()
	if err != nil {
		return nil, fmt.Errorf("callout: %w", err)
	}
	s := &Service{broker: b, key: key, xkey: xkey, self: self, inbox: inboxPrefix + rand.Text() + ".", turns: make(chan struct{}, questionsMax)}
	s.mu.listening = make(map[*broker.Account]*sync.Once)
	s.mu.waiting = make(map[string]chan []byte)
	return s, nil
}

// Ask sends a question and waits for the answer, until the question's deadline. See auth.Options.
func (s *Service) Ask(q *auth.Question) (*auth.Answer, error) {
	late := time.NewTimer(time.Until(q.Deadline))
	defer late.Stop()
	select {
	case s.turns <- struct{}{}:
		defer func() { <-s.turns }()
	case <-late.C:
		return nil, fmt.Errorf("%w: too many clients are waiting for the callout service", auth.ErrLate)
	}
	// The answer must be about a user that was made up for this question, and so is good for it alone.
	user, err := nkeys.CreateUser()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", auth.ErrViolation, err)
	}
	public, err := user.PublicKey()
	if err != nil {
		return nil, fmt.Errorf("%w: %w", auth.ErrViolation, err)
	}
	self := s.self()
	header, request, err := s.write(q, self, public)
	if err != nil {
		return nil, fmt.Errorf("%w: cannot send the callout request: %w", auth.ErrViolation, err)
	}
	account := s.broker.Account(q.Account)
	reply, answer := s.expect(account)
	defer s.forget(reply)
	if !s.send(account, reply, header, request, late.C) {
		return nil, fmt.Errorf("%w: no callout service has subscribed to %s in account %s", auth.ErrLate, auth.CalloutSubject, q.Account)
	}
	select {
	case data := <-answer:
		a, err := s.read(q, self.ID, public, data)
		if err != nil {
			return nil, fmt.Errorf("%w: invalid callout response: %w", auth.ErrViolation, err)
		}
		return a, nil
	case <-late.C:
		return nil, fmt.Errorf("%w: the callout service did not respond in time", auth.ErrLate)
	}
}

// expect makes a subject for one answer, and a channel that it comes through.
func (s *Service) expect(a *broker.Account) (reply string, answer chan []byte) {
	reply, answer = s.inbox+rand.Text(), make(chan []byte, 1)
	s.mu.Lock()
	listen := s.mu.listening[a]
	if listen == nil {
		listen = new(sync.Once)
		s.mu.listening[a] = listen
	}
	s.mu.waiting[reply] = answer
	s.mu.Unlock()
	// For good: to tell all servers of a subscription for each question would cost more than the question.
	listen.Do(func() { a.SubscribeWide(s.inbox+"*", "", s.answered) })
	return reply, answer
}

func (s *Service) forget(reply string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.waiting, reply)
}

// answered takes an answer. The first one counts.
func (s *Service) answered(m *broker.Msg) {
	s.mu.Lock()
	answer := s.mu.waiting[m.Subject]
	delete(s.mu.waiting, m.Subject)
	s.mu.Unlock()
	if answer != nil {
		answer <- bytes.Clone(m.Data)
	}
}

// send publishes a question once there is a service to hear it, and reports whether one came in time.
func (s *Service) send(a *broker.Account, reply string, header, request []byte, late <-chan time.Time) bool {
	if a.Publish(nil, auth.CalloutSubject, reply, header, request) > 0 {
		return true
	}
	came := make(chan struct{}, 1)
	cancel := a.WatchInterest(auth.CalloutSubject, "", func(bool) {
		loop.Wake(came)
	})
	defer cancel()
	for a.Publish(nil, auth.CalloutSubject, reply, header, request) == 0 {
		select {
		case <-came:
		case <-late:
			return false
		}
	}
	return true
}

// write makes the message that asks a question.
func (s *Service) write(q *auth.Question, self jwt.ServerID, user string) (header, request []byte, err error) {
	c := jwt.NewAuthorizationRequestClaims(q.Issuer)
	c.Audience, c.Expires = audience, q.Deadline.Unix()+1 // Whole seconds, and not too early.
	c.Server, c.UserNkey, c.TLS = self, user, clientTLS(q.TLS)
	c.ClientInformation = jwt.ClientInformation{
		Host: q.Remote.String(), ID: q.Conn, User: q.User, Name: q.Name, Tags: q.Tags, NameTag: q.NameTag, Kind: "Client", Type: "nats",
	}
	switch q.Type {
	case auth.WebSocket:
		c.ClientInformation.Type = "websocket"
	case auth.LeafNode:
		c.ClientInformation.Kind, c.ClientInformation.Type = "Leafnode", ""
	}
	if q.Sig != "" {
		c.ClientInformation.Nonce = q.Nonce
	}
	c.ConnectOptions = jwt.ConnectOptions{
		JWT: q.JWT, Nkey: q.NKey, SignedNonce: q.Sig, Token: q.Token, Username: q.Request.User, Password: q.Pass,
		Name: q.Name, Lang: q.Lang, Version: q.Version, Protocol: q.Protocol,
	}
	if q.XKey == "" {
		token, err := c.Encode(s.key)
		return nil, []byte(token), err
	}
	if c.Server.XKey, err = s.xkey.PublicKey(); err != nil {
		return nil, nil, err
	}
	token, err := c.Encode(s.key)
	if err != nil {
		return nil, nil, err
	}
	request, err = s.xkey.Seal([]byte(token), q.XKey)
	return []byte("NATS/1.0\r\n" + xkeyHeader + ": " + c.Server.XKey + "\r\n\r\n"), request, err
}

// read judges whether an answer is one to this question: about its user, for this server, and in force.
func (s *Service) read(q *auth.Question, self, user string, data []byte) (*auth.Answer, error) {
	if len(data) == 0 {
		return nil, fmt.Errorf("refused without a reason")
	}
	if q.XKey != "" && !bytes.HasPrefix(data, []byte(jwtPrefix)) {
		var err error
		if data, err = s.xkey.Open(data, q.XKey); err != nil {
			return nil, fmt.Errorf("decryption failed: %w", err)
		}
	}
	c, err := jwt.DecodeAuthorizationResponseClaims(string(data))
	if err != nil {
		return nil, err
	}
	var v jwt.ValidationResults
	c.Validate(&v)
	switch {
	case len(v.Issues) > 0:
		return nil, v.Issues[0]
	case c.Subject != user:
		return nil, fmt.Errorf("the response is for user %s, expected %s", c.Subject, user)
	case c.Audience != self:
		return nil, fmt.Errorf("the response is for server %s, expected %s", c.Audience, self)
	}
	return &auth.Answer{Key: user, User: c.Jwt, Refusal: c.Error, Signer: c.Issuer, Behalf: c.IssuerAccount}, nil
}

// clientTLS tells of a client's certificates: those that were verified, else those that it has shown.
func clientTLS(state *tls.ConnectionState) *jwt.ClientTLS {
	if state == nil {
		return nil
	}
	c := &jwt.ClientTLS{Version: strings.TrimPrefix(tls.VersionName(state.Version), "TLS "), Cipher: tls.CipherSuiteName(state.CipherSuite)}
	encode := func(raw []byte) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: raw}))
	}
	for _, chain := range state.VerifiedChains {
		var all jwt.StringList
		for _, cert := range chain {
			all = append(all, encode(cert.Raw))
		}
		c.VerifiedChains = append(c.VerifiedChains, all)
	}
	if len(c.VerifiedChains) == 0 {
		for _, cert := range state.PeerCertificates {
			c.Certs = append(c.Certs, encode(cert.Raw))
		}
	}
	return c
}
