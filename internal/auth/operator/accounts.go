package operator

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

const (
	// tokenMax bounds what is read of a JWT, wherever it comes from.
	tokenMax = 1 << 20
	// DefaultTimeout is how long others may take to tell an account's JWT.
	DefaultTimeout = 1900 * time.Millisecond
	// believed is how long the answer of an account server counts before it is asked again.
	believed = time.Minute
	// cacheLimit is how many accounts a cache keeps on disk if nothing else is said.
	cacheLimit = 1000
)

// Kind says where the JWTs of accounts are kept.
type Kind int

// The kinds of resolvers.
const (
	Memory Kind = iota // only in the configuration
	URL                // an account server tells them
	Full               // all accounts are in a directory
	Cache              // those that were used here are in a directory; servers with Full tell the others
)

// Options are what a configuration says of operator mode.
type Options struct {
	Kind        Kind
	Keys        []string          // of operators and their signing keys, whose accounts count
	System      string            // the system account, which cannot be deleted
	Preload     map[string]string // account to JWT
	Dir         string
	Limit       int           // of accounts in the directory; 0: none, or a cache's default
	TTL         time.Duration // of an account in a cache; 0: until there is a newer one
	Timeout     time.Duration // 0: DefaultTimeout
	AllowDelete bool
	HardDelete  bool // no copy of what is deleted stays behind
	URL         string
	TLS         *tls.Config // for URL
	Logger      *slog.Logger
}

// Account is an account that counts. It does not change.
type Account struct {
	Claims *jwt.AccountClaims
	Token  string
	Since  time.Time // when this server learned of this JWT

	at    time.Time // see file
	asked time.Time // when others were last asked for it
}

// Accounts is the set of all accounts that are known.
type Accounts struct {
	o      Options
	dir    *directory                    // nil: none
	server atomic.Pointer[accountServer] // nil but for URL
	ask    func(account string) string   // others of the cluster; see Service
	lookup lookups

	changing sync.Mutex // held while an account changes, on disk and in memory

	mu      sync.RWMutex
	all     map[string]*Account
	deleted map[string]*file
	changed func(account string) // told of what has come, changed or gone; see Service
}

var (
	errOlder   = errors.New("a newer JWT of this account is in effect; reissue the JWT and push it again")
	errDeleted = errors.New("the account was deleted after this JWT was issued")
)

// New reads what is kept. It fails if the directory cannot be used; JWTs that do not count are left out, and the log
// says why.
func New(o Options) (*Accounts, error) {
	s := &Accounts{o: o, all: make(map[string]*Account), deleted: make(map[string]*file)}
	if s.o.Timeout <= 0 {
		s.o.Timeout = DefaultTimeout
	}
	if o.Kind == Cache && o.Limit == 0 {
		s.o.Limit = cacheLimit
	}
	s.lookup.init()
	if o.Kind == URL {
		s.Secure(o.TLS)
	}
	if o.Kind == Full || o.Kind == Cache {
		var err error
		if s.dir, err = openDirectory(o.Dir); err != nil {
			return nil, err
		}
		if err := s.dir.each(s.load); err != nil {
			return nil, err
		}
	}
	for _, name := range slices.Sorted(maps.Keys(o.Preload)) {
		claims, err := s.judge(name, o.Preload[name])
		if err == nil {
			err = s.accept(name, claims, &file{token: o.Preload[name], at: time.Unix(claims.IssuedAt, 0)}, false)
		}
		if err != nil && !errors.Is(err, errOlder) && !errors.Is(err, errDeleted) {
			o.Logger.Error("Ignoring an invalid account in resolver_preload", "account", name, "error", err)
		}
	}
	return s, nil
}

// load takes up what the directory says of an account.
func (s *Accounts) load(name string) {
	f, err := s.dir.read(name)
	if err == nil && f != nil && f.deleted {
		if _, err = s.deletion(f.token); err == nil {
			s.deleted[name] = f
		}
	} else if err == nil && f != nil {
		var claims *jwt.AccountClaims
		if claims, err = s.judge(name, f.token); err == nil {
			s.all[name] = &Account{Claims: claims, Token: f.token, Since: f.at, at: f.at}
		}
	}
	if err != nil {
		s.o.Logger.Error("Ignoring an invalid account in the resolver directory", "account", name, "error", err)
	}
}

// Secure has the account server asked with these certificates from now on.
func (s *Accounts) Secure(t *tls.Config) {
	if s.o.Kind != URL {
		return
	}
	if old := s.server.Swap(newAccountServer(s.o.URL, t, s.o.Timeout)); old != nil {
		old.client.CloseIdleConnections()
	}
}

// Find returns an account, nil if there is none. If it is not known here, others may be asked.
func (s *Accounts) Find(name string) *Account {
	if a := s.Known(name); a != nil {
		return a
	}
	return s.look(name, nil)
}

// Fresh is Find for when it matters that the JWT is the newest: a remote resolver is asked again once in a while,
// and a file that somebody has put into the directory counts at once.
func (s *Accounts) Fresh(name string) *Account {
	a := s.Known(name)
	switch {
	case a == nil:
		return s.look(name, nil)
	case s.dir != nil && !s.dir.stamp(name).Equal(a.at):
		s.adopt(name)
		a = s.Known(name)
	}
	if ttl := s.ttl(); a != nil && ttl > 0 && time.Since(a.asked) > ttl {
		return s.look(name, a)
	}
	return a
}

func (s *Accounts) ttl() time.Duration {
	if s.o.Kind == URL {
		return believed
	}
	return s.o.TTL
}

// Known returns an account if this server has it.
func (s *Accounts) Known(name string) *Account {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.all[name]
}

// DeletedAt returns when an account was deleted, or the zero time if this server knows of no deletion.
func (s *Accounts) DeletedAt(name string) time.Time {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if f := s.deleted[name]; f != nil {
		return f.at
	}
	return time.Time{}
}

// Names lists the accounts that this server has.
func (s *Accounts) Names() []string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Sorted(maps.Keys(s.all))
}

// adopt takes up a file that was changed by somebody else. An older JWT than the known one is replaced by it.
func (s *Accounts) adopt(name string) {
	f, err := s.dir.read(name)
	if err != nil {
		s.o.Logger.Error("Failed to read an account from the resolver directory", "account", name, "error", err)
		return
	}
	if f == nil || f.deleted {
		s.changing.Lock()
		s.set(name, nil, f)
		s.changing.Unlock()
		s.tell(name)
		return
	}
	claims, err := s.judge(name, f.token)
	if err == nil {
		err = s.accept(name, claims, f, false)
	}
	if err != nil {
		s.o.Logger.Error("Ignoring an invalid JWT that was added to the resolver directory", "account", name, "error", err)
		if a := s.Known(name); a != nil {
			err = s.dir.write(name, &file{token: a.Token, at: a.at}, false)
		}
		if err != nil {
			s.o.Logger.Error("Failed to update an account in the resolver directory", "account", name, "error", err)
		}
	}
}

// Rescan takes up what has changed in the directory.
func (s *Accounts) Rescan() error {
	if s.dir == nil {
		return nil
	}
	return s.dir.each(func(name string) {
		if !nkeys.IsValidPublicAccountKey(name) {
			return
		}
		a := s.Known(name)
		if stamp := s.dir.stamp(name); a == nil && !stamp.IsZero() || a != nil && !stamp.Equal(a.at) {
			s.adopt(name)
		}
	})
}

// accept makes a JWT count unless a newer one does. One that was pushed brings back an account that was deleted; one
// that another server or a file has does so only if it was accepted after that.
func (s *Accounts) accept(name string, claims *jwt.AccountClaims, f *file, pushed bool) error {
	changed, err := s.keep(name, claims, f, pushed)
	if changed {
		s.tell(name)
		s.remark(claims)
	}
	return err
}

func (s *Accounts) keep(name string, claims *jwt.AccountClaims, f *file, pushed bool) (changed bool, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	s.mu.RLock()
	old, gone, n := s.all[name], s.deleted[name], len(s.all)
	s.mu.RUnlock()
	switch {
	case old != nil && old.Token == f.token:
		return false, nil
	case old != nil && !newer(claims, f, old, pushed):
		return false, fmt.Errorf("account %s: %w (the JWT in effect was issued %s, the rejected one %s)", label(old.Claims), errOlder,
			time.Unix(old.Claims.IssuedAt, 0).UTC().Format(time.RFC3339), time.Unix(claims.IssuedAt, 0).UTC().Format(time.RFC3339))
	case gone != nil && !pushed && !f.at.After(gone.at):
		return false, fmt.Errorf("account %s: %w", label(claims), errDeleted)
	case old == nil && s.dir != nil && s.o.Limit > 0 && n >= s.o.Limit:
		if s.o.Kind == Full {
			return false, fmt.Errorf("account %s: the resolver has reached its limit of %d accounts; raise limit in the resolver block", label(claims), n)
		}
		s.evict()
	}
	if s.dir != nil {
		if err := s.dir.write(name, f, false); err != nil {
			return false, err
		}
		f.at = s.dir.stamp(name) // As exact as the file system is.
	}
	now := time.Now()
	s.set(name, &Account{Claims: claims, Token: f.token, Since: now, at: f.at, asked: now}, nil)
	return true, nil
}

// newer reports whether a JWT counts in place of the present one. Of two that were issued in the same second the one that
// was accepted later does, so that all servers come to the same.
func newer(claims *jwt.AccountClaims, f *file, old *Account, pushed bool) bool {
	if was := old.Claims.IssuedAt; was != claims.IssuedAt {
		expired := old.Claims.Expires != 0 && old.Claims.Expires <= time.Now().Unix()
		return claims.IssuedAt > was || expired && pushed
	}
	if pushed || !f.at.Equal(old.at) {
		return pushed || f.at.After(old.at)
	}
	return f.token > old.Token
}

// evict takes the account off the disk that others were asked for longest ago. changing is held.
func (s *Accounts) evict() {
	s.mu.RLock()
	oldest := ""
	for name, a := range s.all { // order: the least
		if b := s.all[oldest]; !a.at.IsZero() && (b == nil || a.asked.Before(b.asked) || a.asked.Equal(b.asked) && name < oldest) {
			oldest = name
		}
	}
	s.mu.RUnlock()
	if oldest == "" {
		return
	}
	if err := s.dir.forget(oldest); err != nil {
		s.o.Logger.Error("Failed to evict an account from the resolver cache", "account", oldest, "error", err)
	}
}

// set puts an account in place, or a deletion, or nothing. changing is held.
func (s *Accounts) set(name string, a *Account, gone *file) {
	s.mu.Lock()
	delete(s.all, name)
	delete(s.deleted, name)
	if a != nil {
		s.all[name] = a
	} else if gone != nil {
		s.deleted[name] = gone
	}
	s.mu.Unlock()
	s.lookup.forget(name)
}

// tell has the rest of the server take up a change. No lock is held, since it asks for the account.
func (s *Accounts) tell(name string) {
	s.mu.RLock()
	fn := s.changed
	s.mu.RUnlock()
	if fn != nil {
		fn(name)
	}
}

// Delete does what a signed request asks for, and tells how many accounts it was about.
func (s *Accounts) Delete(request string) (n int, err error) {
	if !s.o.AllowDelete || s.o.Kind != Full {
		return 0, errors.New("delete must be enabled in server config: set allow_delete in the resolver block")
	}
	accounts, err := s.deletion(request)
	if err != nil {
		return 0, err
	}
	if slices.Contains(accounts, s.o.System) {
		return 0, errors.New("not allowed to delete system account")
	}
	at := time.Now()
	var errs []error
	for _, name := range accounts {
		if err := s.remove(name, &file{token: request, deleted: true, at: at}); err != nil {
			errs = append(errs, err)
			continue
		}
		n++
	}
	return n, errors.Join(errs...)
}

// deletion reads a request to delete accounts, which only an operator can sign.
func (s *Accounts) deletion(request string) (accounts []string, err error) {
	c, err := jwt.DecodeGeneric(request)
	switch {
	case err != nil:
		return nil, fmt.Errorf("request to delete accounts: %w", err)
	case c.Subject != c.Issuer:
		return nil, errors.New("request to delete accounts: not self signed")
	case !slices.Contains(s.o.Keys, c.Issuer):
		return nil, fmt.Errorf("request to delete accounts: not trusted: %s is not the key of this server's operator", c.Issuer)
	}
	list, _ := c.Data["accounts"].([]any)
	for _, e := range list {
		name, _ := e.(string)
		if !nkeys.IsValidPublicAccountKey(name) {
			return nil, errors.New("request to delete accounts: malformed request")
		}
		accounts = append(accounts, name)
	}
	if len(accounts) == 0 {
		return nil, errors.New("request to delete accounts: malformed request")
	}
	return accounts, nil
}

func (s *Accounts) remove(name string, f *file) error {
	s.changing.Lock()
	err := s.dir.write(name, f, s.o.HardDelete)
	if err == nil {
		s.set(name, nil, f)
	}
	s.changing.Unlock()
	if err == nil {
		s.tell(name)
	}
	return err
}

// merge takes what another server has: of an account that either knows, the same counts on both then.
func (s *Accounts) merge(name string, f *file) error {
	if !nkeys.IsValidPublicAccountKey(name) {
		return fmt.Errorf("%q is not the public key of an account", name)
	}
	if !f.deleted {
		claims, err := s.judge(name, f.token)
		if err == nil {
			err = s.accept(name, claims, f, false)
		}
		if errors.Is(err, errOlder) || errors.Is(err, errDeleted) {
			return nil // It learns from us.
		}
		return err
	}
	s.mu.RLock()
	a, gone := s.all[name], s.deleted[name]
	s.mu.RUnlock()
	if !s.o.AllowDelete || name == s.o.System || gone != nil && !f.at.After(gone.at) || a != nil && !f.at.After(a.at) {
		return nil
	}
	accounts, err := s.deletion(f.token)
	if err != nil || !slices.Contains(accounts, name) {
		return errors.Join(err, errors.New("the delete request does not name this account"))
	}
	return s.remove(name, f)
}

// each calls fn with all that counts here, deletions among it.
func (s *Accounts) each(fn func(name string, f *file)) {
	s.mu.RLock()
	all, deleted := maps.Clone(s.all), maps.Clone(s.deleted)
	s.mu.RUnlock()
	for name, a := range all { // order: as it comes
		fn(name, &file{token: a.Token, at: a.at})
	}
	for name, f := range deleted { // order: as it comes
		fn(name, f)
	}
}

// digest is the same on two servers that have the same.
func (s *Accounts) digest() (sum [sha256.Size]byte) {
	s.each(func(name string, f *file) {
		h := sha256.New()
		fmt.Fprintf(h, "%s %t ", name, f.deleted)
		h.Write([]byte(f.token))
		for i, b := range h.Sum(nil) {
			sum[i] ^= b
		}
	})
	return sum
}
