package peer

import "testing"

// certificateLogin accepts every handshake, as a policy does whose user is proved by the certificate.
type certificateLogin struct{ user string }

func (l *certificateLogin) Own() (user, password string)               { return l.user, "" }
func (l *certificateLogin) Credentials(string) (user, password string) { return "", "" }
func (l *certificateLogin) Accepts(string, string) bool                { return true }

func TestChangedCertificateUserEndsTheConnection(t *testing.T) {
	login := &certificateLogin{user: "old"}
	transport := &Transport{opts: Options{Login: login}}
	checked := transport.ownCredentials()
	for _, c := range []struct {
		user string
		want bool
	}{{"old", true}, {"new", false}, {"", true}} {
		login.user = c.user
		if transport.stillAuthenticates(Hello{}, &checked) != c.want {
			t.Errorf("after a change to user %q, the connection stays: %t", c.user, !c.want)
		}
	}
}
