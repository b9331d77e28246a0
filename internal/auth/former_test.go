package auth

import (
	"testing"

	"github.com/nats-io/jwt/v2"
)

// formerAtLogin returns the Identity.Former that a new connection receives.
func formerAtLogin(t *testing.T, all *Sessions, r Request) []*Permissions {
	t.Helper()
	s, _, err := all.Open(&r, new(recordingConn))
	if err != nil {
		t.Fatal(err)
	}
	return s.identity.Former
}

// A user's watch can move to a server that the user was not connected to during the reload.
func TestReloadRemembersThePermissionsOfAnAbsentUser(t *testing.T) {
	allowing := func(subject string) *Authenticator {
		return mustNew(t, Options{Users: []User{{Name: "ann", Password: "pw", Permissions: &Rules{Publish: Subjects{Allow: []string{subject}}}}}})
	}
	all := NewSessions(allowing("*"))
	all.Reload(allowing("kept"))
	if former := formerAtLogin(t, all, Request{User: "ann", Pass: "pw"}); len(former) != 1 || !former[0].CanPublish("lost") {
		t.Errorf("the former permissions are %v", former)
	}
}

// In operator mode the configuration lists no users, so only a session shows that permissions have changed.
func TestSessionRemembersThePermissionsOfItsFormerScope(t *testing.T) {
	w := newWorld(t)
	all := NewSessions(w.authenticator(t))
	token := w.token(t, w.scoped, func(c *jwt.UserClaims) { c.SetScoped(true) })
	login := Request{JWT: token, Nonce: "n", Sig: sign(t, w.user, "n")}
	formerAtLogin(t, all, login)
	scope := jwt.NewUserScope()
	scope.Key = w.scopedID
	scope.Template.Pub.Allow.Add("other")
	w.claims.SigningKeys.AddScopedSigner(scope)
	all.Reload(w.authenticator(t))
	if former := formerAtLogin(t, all, login); len(former) != 1 || !former[0].CanPublish("acc.x") {
		t.Errorf("the former permissions are %v", former)
	}
}
