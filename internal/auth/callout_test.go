package auth

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// service answers in place of one that servers ask.
type service struct {
	asked  int
	last   *Question
	answer func(q *Question, key string) *Answer
}

func (s *service) ask(q *Question) (*Answer, error) {
	s.asked++
	s.last = q
	user, err := nkeys.CreateUser()
	if err != nil {
		return nil, err
	}
	key, err := user.PublicKey()
	if err != nil {
		return nil, err
	}
	a := s.answer(q, key)
	if a == nil {
		return nil, ErrLate
	}
	if a.Key == "" {
		a.Key = key
	}
	return a, nil
}

func userToken(t *testing.T, signer nkeys.KeyPair, key string, change func(*jwt.UserClaims)) string {
	t.Helper()
	c := jwt.NewUserClaims(key)
	if change != nil {
		change(c)
	}
	token, err := c.Encode(signer)
	if err != nil {
		t.Fatal(err)
	}
	return token
}

func TestCalloutDecides(t *testing.T) {
	issuer, issuerID := keyPair(t, nkeys.CreateAccount)
	var s service
	o := Options{
		Users: []User{{Name: "auth", Password: "p", Account: "AUTH"}, {Name: "a", Password: "p", Account: "A"},
			{Name: "b", Password: "p", Account: "B"}, {Name: "anon", Password: "secret", Account: "A"}},
		Accounts: map[string]Limits{"AUTH": {}, "A": {Subscriptions: 10, Connections: 3}, "B": {}, GlobalAccount: {}},
		Callout:  &Callout{Account: "AUTH", Exempt: []string{"auth"}, Issuer: issuerID, Accounts: []string{"A"}},
		Ask:      s.ask, NoAuthUser: "anon",
		AccountDefaults: map[string]*Rules{"B": {Publish: Subjects{Deny: []string{"no"}}}},
	}
	a := mustNew(t, o)
	into := func(account string, change func(*jwt.UserClaims)) func(*Question, string) *Answer {
		return func(_ *Question, key string) *Answer {
			return &Answer{Signer: issuerID, User: userToken(t, issuer, key, func(c *jwt.UserClaims) {
				c.Audience = account
				if change != nil {
					change(c)
				}
			})}
		}
	}
	s.answer = into("A", func(c *jwt.UserClaims) { c.Name, c.Limits.Subs, c.Expires = "ann", 20, time.Now().Unix()+100 })

	// Who is asked about, and who is not.
	for _, tc := range []struct {
		request Request
		user    string
		asked   int
	}{
		{Request{User: "auth", Pass: "p"}, "auth", 0},
		{Request{User: "auth", Pass: "wrong"}, "", 0},
		{Request{User: "b", Pass: "p"}, "b", 0}, // B is not delegated.
		{Request{User: "b", Pass: "wrong"}, "ann", 1},
		{Request{User: "a", Pass: "p"}, "ann", 1},
		{Request{User: "a", Pass: "p", NKey: "auth"}, "ann", 1}, // An nkey that is none exempts nobody.
		{Request{User: "stranger"}, "ann", 1},
		{Request{}, "ann", 1},
	} {
		s.asked = 0
		check(t, a, tc.request, tc.user)
		if s.asked != tc.asked {
			t.Errorf("%+v: asked %d times", tc.request, s.asked)
		}
	}
	if s.last.Request.User != "anon" || s.last.Pass != "secret" {
		t.Errorf("asked about who brings nothing: %+v", s.last.Request)
	}

	id := check(t, a, Request{User: "x"}, "ann")
	if id.Account != "A" || id.Limits.Subscriptions != 10 || id.Limits.Connections != 3 || id.Expires.IsZero() || id.Permissions != nil {
		t.Errorf("%+v", id)
	}

	// What was decided stands as long as nothing that decided it changes.
	renewed, ok := mustNew(t, o).Renew(id)
	if !ok || renewed.User != "ann" || renewed.Account != "A" || renewed.Expires != id.Expires || s.asked != 2 {
		t.Errorf("%+v, %v, asked %d times", renewed, ok, s.asked)
	}
	known := mustNew(t, Options{Users: o.Users})
	before := check(t, known, Request{User: "a", Pass: "p"}, "a")
	if _, ok := a.Renew(before); ok {
		t.Error("who was let in before there was a callout stays")
	}
	if _, ok := known.Renew(id); ok {
		t.Error("the callout is gone, and whom it let in stays")
	}
	other := *o.Callout
	_, other.Issuer = keyPair(t, nkeys.CreateAccount)
	o.Callout = &other
	if _, ok := mustNew(t, o).Renew(id); ok {
		t.Error("another issuer's user stays")
	}

	// Answers that do not count.
	stranger, strangerID := keyPair(t, nkeys.CreateAccount)
	good := into("A", nil)
	for name, answer := range map[string]func(*Question, string) *Answer{
		"signed by": func(q *Question, key string) *Answer { x := good(q, key); x.Signer = strangerID; return x },
		"user is signed by": func(_ *Question, key string) *Answer {
			return &Answer{Signer: issuerID, User: userToken(t, stranger, key, func(c *jwt.UserClaims) { c.Audience = "A" })}
		},
		"response is for user": func(q *Question, key string) *Answer {
			x := good(q, key)
			_, x.Key = keyPair(t, nkeys.CreateUser)
			return x
		},
		"not today":           func(*Question, string) *Answer { return &Answer{Signer: issuerID, Refusal: "not today"} },
		"does not exist":      into("Z", nil),
		"has expired":         into("A", func(c *jwt.UserClaims) { c.Expires = time.Now().Unix() - 1 }),
		"connect from":        into("A", func(c *jwt.UserClaims) { c.Src.Add("10.0.0.0/8") }),
		"connection type":     into("A", func(c *jwt.UserClaims) { c.AllowedConnectionTypes.Add(WebSocket) }),
		"invalid permissions": into("A", func(c *jwt.UserClaims) { c.Pub.Allow.Add("a..b") }),
		"operator mode":       into("A", func(c *jwt.UserClaims) { c.IssuerAccount = issuerID }),
		"cannot decode":       func(*Question, string) *Answer { return &Answer{Signer: issuerID, User: "x"} },
	} {
		s.answer = answer
		if id, err := a.Authenticate(&Request{User: "x"}); !errors.Is(err, ErrViolation) || !strings.Contains(err.Error(), name) || id.Account != "AUTH" {
			t.Errorf("%s: %+v, %v", name, id, err)
		}
	}
	s.answer = func(*Question, string) *Answer { return nil }
	if _, err := a.Authenticate(&Request{User: "x"}); !errors.Is(err, ErrLate) {
		t.Errorf("no answer: %v", err)
	}
}

// What servers ask has passwords in it: only the service may hear it, and only servers may ask.
func TestCalloutMarksAClaimedUser(t *testing.T) {
	issuer, issuerID := keyPair(t, nkeys.CreateAccount)
	var s service
	a := mustNew(t, Options{
		Users: []User{{Name: "auth", Password: "p", Account: "AUTH"}}, Accounts: map[string]Limits{"AUTH": {}, "A": {}},
		Callout: &Callout{Account: "AUTH", Exempt: []string{"auth"}, Issuer: issuerID}, Ask: s.ask,
	})
	for _, c := range []struct {
		claims, named string
		want          bool
	}{{"director", "", true}, {"director", "ann", false}, {"", "", false}} {
		s.answer = func(_ *Question, key string) *Answer {
			return &Answer{Signer: issuerID, User: userToken(t, issuer, key, func(u *jwt.UserClaims) { u.Audience, u.Name = "A", c.named })}
		}
		id, err := a.Authenticate(&Request{User: c.claims, Token: "valid", Type: Standard})
		if renewed, ok := a.Renew(id); err != nil || !ok || id.Claimed != c.want || renewed.Claimed != c.want {
			t.Errorf("%+v: %+v, %v", c, id, err)
		}
	}
}

func TestCalloutSubjectIsGuarded(t *testing.T) {
	issuer, issuerID := keyPair(t, nkeys.CreateAccount)
	var s service
	a := mustNew(t, Options{Username: "auth", Password: "p", Ask: s.ask, Accounts: map[string]Limits{GlobalAccount: {}},
		Callout: &Callout{Account: GlobalAccount, Exempt: []string{"auth"}, Issuer: issuerID}})
	s.answer = func(_ *Question, key string) *Answer {
		return &Answer{Signer: issuerID, User: userToken(t, issuer, key, func(c *jwt.UserClaims) { c.Audience = GlobalAccount })}
	}
	own := check(t, a, Request{User: "auth", Pass: "p"}, "auth").Permissions
	other := check(t, a, Request{User: "u"}, "u").Permissions
	if own.CanPublish(CalloutSubject) || other.CanPublish(CalloutSubject) || !own.CanPublish("x") || !other.CanPublish("x") {
		t.Error("who may publish is wrong")
	}
	if !own.CanSubscribe(CalloutSubject, "") || other.CanSubscribe(CalloutSubject, "") || !other.CanSubscribe("$SYS.>", "") ||
		!other.Denies(CalloutSubject, "") || !other.CanSubscribe("x", "") {
		t.Error("who may subscribe is wrong")
	}
}

func TestCalloutOfAnAccount(t *testing.T) {
	w := newWorld(t) // Its account is where clients are put.
	desk, deskID := keyPair(t, nkeys.CreateAccount)
	deskUser, deskUserID := keyPair(t, nkeys.CreateUser)
	claims := jwt.NewAccountClaims(deskID)
	claims.EnableExternalAuthorization(deskUserID)
	claims.Authorization.AllowedAccounts.Add(w.accountID)
	signing, signingID := keyPair(t, nkeys.CreateAccount)
	claims.SigningKeys.Add(signingID)
	var s service
	sentinel := ""
	authenticator := func() *Authenticator {
		tokens := map[string]string{}
		for id, c := range map[string]*jwt.AccountClaims{w.accountID: w.claims, deskID: claims} {
			token, err := c.Encode(w.operator)
			if err != nil {
				t.Fatal(err)
			}
			tokens[id] = token
		}
		return mustNew(t, Options{Ask: s.ask, Operator: &Operator{TrustedKeys: []string{w.operatorID}, Sentinel: sentinel,
			Account: func(id string) string { return tokens[id] }}})
	}
	a := authenticator()
	s.answer = func(_ *Question, key string) *Answer {
		return &Answer{Signer: deskID, User: userToken(t, w.account, key, func(c *jwt.UserClaims) { c.Name = "ann" })}
	}
	own := Request{JWT: userToken(t, desk, deskUserID, nil), Nonce: "n", Sig: sign(t, deskUser, "n")}
	if check(t, a, own, deskUserID); s.asked != 0 {
		t.Error("asked about the service itself")
	}
	_, bearerID := keyPair(t, nkeys.CreateUser)
	bearer := userToken(t, desk, bearerID, func(c *jwt.UserClaims) { c.BearerToken, c.Name = true, "everybody"; c.Tags.Add("x") })
	id := check(t, a, Request{JWT: bearer, Token: "t"}, "ann")
	if id.Account != w.accountID || s.last.NameTag != "everybody" || s.last.User != bearerID || s.last.Token != "t" || len(s.last.Tags) != 1 {
		t.Errorf("%+v, asked %+v", id, s.last)
	}
	if renewed, ok := a.Renew(id); !ok || renewed.User != "ann" || renewed.Account != w.accountID || s.asked != 1 {
		t.Errorf("renewed: %+v, %v, asked %d times", renewed, ok, s.asked)
	}
	check(t, a, Request{JWT: userToken(t, w.account, bearerID, nil), Nonce: "n"}, "") // No bearer, and no signature.
	if s.asked != 1 {
		t.Error("asked about a user whose own account refuses him")
	}
	check(t, a, Request{User: "u", Pass: "p"}, "")
	sentinel = bearer
	check(t, authenticator(), Request{User: "u", Pass: "p"}, "ann")
	if s.last.JWT != bearer || s.last.Pass != "p" {
		t.Errorf("asked about one without a JWT: %+v", s.last.Request)
	}

	for name, tc := range map[string]struct {
		signer string
		user   nkeys.KeyPair
		owner  string
		behalf string
		ok     bool
	}{
		"a signing key":               {signingID, w.account, "", deskID, true},
		"the account itself":          {deskID, desk, "", "", true},
		"a signing key of the target": {deskID, w.signing, w.accountID, "", true},
		"the target":                  {w.accountID, w.account, "", "", false},
		"for another account":         {signingID, w.account, "", w.accountID, false},
		"a stranger's user":           {deskID, signing, "", "", false},
	} {
		s.answer = func(_ *Question, key string) *Answer {
			return &Answer{Signer: tc.signer, Behalf: tc.behalf, User: userToken(t, tc.user, key, func(c *jwt.UserClaims) { c.Name, c.IssuerAccount = "x", tc.owner })}
		}
		want := ""
		if tc.ok {
			want = "x"
		}
		if got, err := a.Authenticate(&Request{JWT: bearer}); (err == nil) != tc.ok || got.User != want {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
	claims.RevokeAt(bearerID, time.Now().Add(time.Second))
	if _, ok := authenticator().Renew(id); ok {
		t.Error("the JWT that the client came with is revoked, and it stays")
	}
	claims.ClearRevocation(bearerID)
	claims.Authorization.AllowedAccounts = nil
	if _, ok := authenticator().Renew(id); ok {
		t.Error("the service may not put users there any more, and they stay")
	}
}
