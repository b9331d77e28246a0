package operator

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nkeys"
)

const (
	// lookupsMax is how many accounts are looked up elsewhere at a time. Any client can name an account, and most
	// that strangers name do not exist.
	lookupsMax = 16
	// missedFor is how long an account that was not found is not looked up again, missedMax how many are remembered.
	missedFor = time.Second
	missedMax = 4096
)

// lookups bounds the questions to others.
type lookups struct {
	slots chan struct{}

	mu     sync.Mutex
	missed map[string]time.Time
}

func (l *lookups) init() {
	l.slots = make(chan struct{}, lookupsMax)
	l.missed = make(map[string]time.Time)
}

func (l *lookups) forget(name string) {
	l.mu.Lock()
	delete(l.missed, name)
	l.mu.Unlock()
}

func (l *lookups) miss(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.missed) >= missedMax {
		clear(l.missed)
	}
	l.missed[name] = time.Now()
}

func (l *lookups) missedLately(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, ok := l.missed[name]
	return ok && time.Since(at) < missedFor
}

// look finds an account that is not known here, or asks for a newer JWT of one that is. What was known stays good if nobody answers:
// the JWT itself says until when it may be used.
func (s *Accounts) look(name string, known *Account) *Account {
	if !nkeys.IsValidPublicAccountKey(name) || s.lookup.missedLately(name) {
		return known
	}
	if known == nil && s.dir != nil && !s.dir.stamp(name).IsZero() {
		if s.adopt(name); s.Known(name) != nil {
			return s.Known(name)
		}
	}
	ask := s.ask
	if s.server.Load() != nil {
		ask = s.askServer
	}
	if ask == nil {
		return known
	}
	late := time.NewTimer(s.o.Timeout)
	defer late.Stop()
	select {
	case s.lookup.slots <- struct{}{}:
		defer func() { <-s.lookup.slots }()
	case <-late.C:
		return known
	}
	token := ask(name)
	if token != "" {
		claims, err := s.judge(name, token)
		if err == nil {
			err = s.accept(name, claims, &file{token: token, at: time.Now()}, false)
		}
		if err != nil && !errors.Is(err, errOlder) && !errors.Is(err, errDeleted) {
			s.o.Logger.Error("Ignoring an invalid JWT from an account lookup", "account", name, "error", err)
		}
	}
	if known == nil && s.Known(name) == nil {
		s.lookup.miss(name)
		return nil
	}
	return s.asked(name)
}

// asked notes that others have told what they know.
func (s *Accounts) asked(name string) *Account {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.all[name]
	if a == nil {
		return nil
	}
	next := *a
	next.asked = time.Now()
	s.all[name] = &next
	return &next
}

// accountServer tells JWTs of accounts over HTTP.
type accountServer struct {
	url    string
	client *http.Client
}

func newAccountServer(address string, t *tls.Config, timeout time.Duration) *accountServer {
	return &accountServer{
		url: strings.TrimSuffix(address, "/"),
		client: &http.Client{
			Timeout:   timeout,
			Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: t, MaxIdleConns: 10, IdleConnTimeout: 30 * time.Second},
		},
	}
}

func (s *Accounts) askServer(account string) string {
	token, err := s.server.Load().fetch(account)
	if err != nil {
		s.o.Logger.Warn("Account fetch failed: " + err.Error())
	}
	return token
}

// fetch returns an account's JWT, empty if the account server does not know the account.
func (a *accountServer) fetch(account string) (string, error) {
	r, err := http.NewRequestWithContext(context.Background(), http.MethodGet, a.url+"/"+account, http.NoBody)
	if err != nil {
		return "", err
	}
	answer, err := a.client.Do(r)
	if err != nil {
		return "", err // It names the address, without a password.
	}
	defer answer.Body.Close()
	switch answer.StatusCode {
	case http.StatusOK:
	case http.StatusNotFound:
		return "", nil
	default:
		return "", fmt.Errorf("account server %s: %s", redacted(a.url), answer.Status)
	}
	b, err := io.ReadAll(io.LimitReader(answer.Body, tokenMax+1))
	if len(b) > tokenMax {
		return "", fmt.Errorf("account server %s: the response is too large for a JWT", redacted(a.url))
	}
	return strings.TrimSpace(string(b)), err
}

func redacted(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return "(not a URL)"
	}
	return u.Redacted()
}
