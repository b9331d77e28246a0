package operator

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/broker"
)

// An account imports what another one exports to everybody, to accounts named in the subject, and to those that it has
// signed an approval for.
func TestSharing(t *testing.T) {
	op := newSigner(t)
	ownerKeys, owner := accountKey(t)
	signing, signingKey := accountKey(t)
	stranger, _ := accountKey(t)
	_, user := accountKey(t)
	_, other := accountKey(t)
	now := time.Now()
	approval := func(subject, importer string, by nkeys.KeyPair, edit func(*jwt.ActivationClaims)) string {
		c := jwt.NewActivationClaims(importer)
		c.ImportSubject, c.ImportType = jwt.Subject(subject), jwt.Stream
		if by != ownerKeys {
			c.IssuerAccount = owner
		}
		if edit != nil {
			edit(c)
		}
		token, err := c.Encode(by)
		if err != nil {
			t.Fatal(err)
		}
		return token
	}
	soon := now.Add(time.Hour).Unix()
	exporter := func(edit func(*jwt.AccountClaims)) string {
		return op.account(owner, "OWNER", early, func(c *jwt.AccountClaims) {
			c.SigningKeys.Add(signingKey)
			c.Exports.Add(
				&jwt.Export{Subject: "open.>", Type: jwt.Stream},
				&jwt.Export{Subject: "for.*.>", Type: jwt.Stream, AccountTokenPosition: 2},
				&jwt.Export{Subject: "paid.*", Type: jwt.Stream, TokenReq: true},
				&jwt.Export{Subject: "api.>", Type: jwt.Service},
			)
			if edit != nil {
				edit(c)
			}
		})
	}
	for _, tc := range []struct {
		name   string
		im     jwt.Import
		export func(*jwt.AccountClaims)
		missed string // Empty: the import works.
	}{
		{"public", jwt.Import{Subject: "open.x"}, nil, ""},
		{"not exported", jwt.Import{Subject: "secret"}, nil, "does not export"},
		{"a stream as a service", jwt.Import{Subject: "open.x", Type: jwt.Service}, nil, "does not export"},
		{"own name", jwt.Import{Subject: jwt.Subject("for." + user + ".>")}, nil, ""},
		{"another one's name", jwt.Import{Subject: jwt.Subject("for." + other + ".>")}, nil, "does not export"},
		{"everybody's names", jwt.Import{Subject: "for.*.>"}, nil, "does not export"},
		{"no approval", jwt.Import{Subject: "paid.x"}, nil, "does not export"},
		{"approved", jwt.Import{Subject: "paid.x", Token: approval("paid.*", user, ownerKeys, nil)}, nil, ""},
		{"approved with a signing key", jwt.Import{Subject: "paid.x", Token: approval("paid.x", user, signing, nil)}, nil, ""},
		{"approved for a while", jwt.Import{Subject: "paid.x", Token: approval("paid.x", user, ownerKeys, func(c *jwt.ActivationClaims) { c.Expires = soon })}, nil, ""},
		{"approved until lately", jwt.Import{Subject: "paid.x", Token: approval("paid.x", user, ownerKeys, func(c *jwt.ActivationClaims) { c.Expires = 1 })}, nil, "expired"},
		{"approved by a stranger", jwt.Import{Subject: "paid.x", Token: approval("paid.x", user, stranger, nil)}, nil, "not signed by"},
		{"approval revoked", jwt.Import{Subject: "paid.x", Token: approval("paid.x", user, ownerKeys, nil)},
			func(c *jwt.AccountClaims) { c.Exports[2].RevokeAt(user, now.Add(time.Minute)) }, "revoked"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := open(t, op.options(t.TempDir()))
			im := tc.im
			im.Account = owner
			if im.Type == jwt.Unknown {
				im.Type = jwt.Stream
			}
			for _, token := range []string{exporter(tc.export), op.account(user, "USER", early, func(c *jwt.AccountClaims) { c.Imports.Add(&im) })} {
				if _, err := a.Put(token); err != nil {
					t.Fatal(err)
				}
			}
			all, until, missed, _ := a.Sharing()
			if err := broker.New().Share(all); err != nil {
				t.Errorf("the broker refuses what is said to work: %v", err)
			}
			if tc.missed == "" && (len(missed) > 0 || len(all[user].Imports) != 1) || tc.missed != "" && !strings.Contains(fmt.Sprint(missed), tc.missed) {
				t.Errorf("missed: %v, want %q", missed, tc.missed)
			}
			if want := strings.HasSuffix(tc.name, "a while"); want != (until.Unix() == soon) {
				t.Errorf("it holds until %v", until)
			}
		})
	}
}

// A push has the rest of the server follow before it is answered.
func TestServiceFollows(t *testing.T) {
	op := newSigner(t)
	_, owner := accountKey(t)
	_, user := accountKey(t)
	b := broker.New()
	a := open(t, op.options(t.TempDir()))
	var renewed []string
	s := Serve(a, ServiceOptions{Broker: b, Describe: func() any { return nil }, Renew: func(name string) { renewed = append(renewed, name) }, Logger: a.o.Logger})
	defer s.Close()
	push := func(token string) {
		t.Helper()
		if _, err := a.Put(token); err != nil {
			t.Fatal(err)
		}
	}
	push(op.account(user, "USER", early, func(c *jwt.AccountClaims) {
		c.Imports.Add(&jwt.Import{Account: owner, Subject: "news.>", LocalSubject: "in.>", Type: jwt.Stream})
		c.Mappings = jwt.Mapping{"old": {{Subject: "new"}}}
	}))
	got := 0
	b.Account(user).Subscribe("in.*", "", func(*broker.Msg) { got++ })
	publish := func() { b.Account(owner).Publish(nil, "news.x", "", nil, nil) }
	publish() // Nobody exports it yet.
	push(op.account(owner, "OWNER", early, func(c *jwt.AccountClaims) { c.Exports.Add(&jwt.Export{Subject: "news.>", Type: jwt.Stream}) }))
	publish()
	push(op.account(owner, "OWNER", late, nil))
	publish()
	if got != 1 {
		t.Errorf("%d of 3 messages came, want the one that was exported", got)
	}
	if to := b.Account(user).Resolve("old"); to != "new" {
		t.Errorf("old leads to %s", to)
	}
	if want := []string{user, owner, owner}; !slices.Equal(renewed, want) {
		t.Errorf("connections were judged again for %v, want %v", renewed, want)
	}
}
