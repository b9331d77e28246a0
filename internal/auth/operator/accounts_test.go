package operator

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// signer is an operator with accounts.
type signer struct {
	t    *testing.T
	pair nkeys.KeyPair
	key  string
}

func newSigner(t *testing.T) *signer {
	t.Helper()
	pair, err := nkeys.CreateOperator()
	if err != nil {
		t.Fatal(err)
	}
	key, err := pair.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return &signer{t, pair, key}
}

func accountKey(t *testing.T) (nkeys.KeyPair, string) {
	t.Helper()
	pair, err := nkeys.CreateAccount()
	if err != nil {
		t.Fatal(err)
	}
	key, err := pair.PublicKey()
	if err != nil {
		t.Fatal(err)
	}
	return pair, key
}

// account signs an account as it was at a time of its own: JWTs are issued by the second.
func (s *signer) account(key, name string, issued time.Time, edit func(*jwt.AccountClaims)) string {
	s.t.Helper()
	c := jwt.NewAccountClaims(key)
	c.Name = name
	if edit != nil {
		edit(c)
	}
	return s.encode(c, issued)
}

func (s *signer) encode(c jwt.Claims, issued time.Time) string {
	s.t.Helper()
	token, err := c.Encode(s.pair)
	if err != nil {
		s.t.Fatal(err)
	}
	return reissue(s.t, token, s.pair, issued)
}

func (s *signer) deletion(keys ...string) string {
	s.t.Helper()
	c := jwt.NewGenericClaims(s.key)
	c.Data["accounts"] = keys
	token, err := c.Encode(s.pair)
	if err != nil {
		s.t.Fatal(err)
	}
	return token
}

func (s *signer) options(dir string) Options {
	return Options{Kind: Full, Keys: []string{s.key}, Dir: dir, AllowDelete: true, Logger: slog.New(slog.DiscardHandler)}
}

func open(t *testing.T, o Options) *Accounts {
	t.Helper()
	a, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func nameOf(a *Account) string {
	if a == nil {
		return ""
	}
	return a.Claims.Name
}

var (
	early = time.Unix(1_700_000_000, 0)
	late  = early.Add(time.Hour)
)

func TestNewestWins(t *testing.T) {
	op := newSigner(t)
	_, key := accountKey(t)
	old, recent := op.account(key, "old", early, nil), op.account(key, "recent", late, nil)
	for _, tc := range []struct {
		name  string
		begin func(dir string) (preload string)
		then  func(*Accounts)
	}{
		{"preload older than the directory", func(dir string) string { writeJWT(t, dir, key, recent); return old }, nil},
		{"preload newer than the directory", func(dir string) string { writeJWT(t, dir, key, old); return recent }, nil},
		{"pushed", nil, func(a *Accounts) { a.Put(old); a.Put(recent); a.Put(old) }},
		{"from another server", nil, func(a *Accounts) {
			a.merge(key, &file{token: recent, at: early})
			a.merge(key, &file{token: old, at: late})
		}},
		{"a file that was put there", func(dir string) string { writeJWT(t, dir, key, old); return "" }, func(a *Accounts) {
			writeJWT(t, a.o.Dir, key, recent)
			a.Fresh(key)
			writeJWT(t, a.o.Dir, key, old)
			a.Fresh(key)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			o := op.options(t.TempDir())
			if tc.begin != nil {
				o.Preload = map[string]string{}
				if token := tc.begin(o.Dir); token != "" {
					o.Preload[key] = token
				}
			}
			a := open(t, o)
			if tc.then != nil {
				tc.then(a)
			}
			if got := nameOf(a.Fresh(key)); got != "recent" {
				t.Errorf("the account is %q", got)
			}
			o.Preload = nil
			if got := nameOf(open(t, o).Find(key)); got != "recent" {
				t.Errorf("after a restart the account is %q", got)
			}
		})
	}
}

func writeJWT(t *testing.T, dir, key, token string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, key+".jwt"), []byte(token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestDeletedStaysDeleted(t *testing.T) {
	op := newSigner(t)
	_, key := accountKey(t)
	_, other := accountKey(t)
	token := op.account(key, "A", early, nil)
	o := op.options(t.TempDir())
	a, away := open(t, o), open(t, op.options(t.TempDir()))
	for _, s := range []*Accounts{a, away} {
		for _, token := range []string{token, op.account(other, "B", early, nil)} {
			if _, err := s.Put(token); err != nil {
				t.Fatal(err)
			}
		}
	}
	if n, err := a.Delete(op.deletion(key)); n != 1 || err != nil {
		t.Fatal(n, err)
	}
	exchange := func(from, to *Accounts) {
		t.Helper()
		from.each(func(name string, f *file) {
			if err := to.merge(name, f); err != nil {
				t.Error(err)
			}
		})
	}
	exchange(away, a) // It was away, and still has the account.
	a = open(t, o)
	if a.Find(key) != nil || a.Find(other) == nil {
		t.Errorf("accounts after the deletion: %v", a.Names())
	}
	exchange(a, away)
	if away.Find(key) != nil || a.digest() != away.digest() {
		t.Errorf("the server that was away has %v", away.Names())
	}
	if _, err := os.Stat(filepath.Join(o.Dir, key+".jwt.deleted")); err != nil {
		t.Errorf("no copy stays of what was deleted: %v", err)
	}
	// Pushed again it is back, with the same JWT.
	if _, err := a.Put(token); err != nil {
		t.Fatal(err)
	}
	exchange(away, a)
	exchange(a, away)
	if a.Find(key) == nil || away.Find(key) == nil || a.digest() != away.digest() {
		t.Errorf("pushed again, servers have %v and %v", a.Names(), away.Names())
	}
}

func TestRefused(t *testing.T) {
	op, stranger := newSigner(t), newSigner(t)
	_, key := accountKey(t)
	_, system := accountKey(t)
	o := op.options(t.TempDir())
	o.System, o.Limit = system, 1
	a := open(t, o)
	if _, err := a.Put(op.account(system, "SYS", early, nil)); err != nil {
		t.Fatal(err)
	}
	self := jwt.NewAccountClaims(key)
	for name, token := range map[string]string{
		"cannot decode":     "not a JWT",
		"signed by":         stranger.account(key, "A", early, nil),
		"validation errors": op.account(key, "A", early, func(c *jwt.AccountClaims) { c.Exports.Add(&jwt.Export{Subject: "a..b", Type: jwt.Stream}) }),
		"reached its limit": op.account(key, "A", early, nil),
		"not a trusted key": stranger.encode(self, early),
	} {
		if _, err := a.Put(token); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("want %q: %v", name, err)
		}
	}
	for name, request := range map[string]string{
		"not trusted":            stranger.deletion(system),
		"not allowed to delete":  op.deletion(system),
		"malformed":              op.deletion("../../etc/passwd"),
		"malformed request":      op.deletion(),
		"request to delete acco": op.account(key, "A", early, nil),
	} {
		if _, err := a.Delete(request); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("want %q: %v", name, err)
		}
	}
	if got := a.Names(); !slices.Equal(got, []string{system}) {
		t.Errorf("accounts: %v", got)
	}
	if names, err := os.ReadDir(o.Dir); err != nil || len(names) != 1 {
		t.Errorf("files: %v %v", names, err)
	}
}

// Put accepts an account as the resolver does when it is pushed. It is on disk when Put returns.
func (s *Accounts) Put(token string) (account string, err error) {
	claims, err := s.judge("", token)
	if err != nil {
		if c, _ := jwt.DecodeAccountClaims(token); c != nil {
			account = c.Subject
		}
		return account, err
	}
	err = s.accept(claims.Subject, claims, &file{token: token, at: time.Now()}, true)
	return claims.Subject, err
}
