package node

import (
	"testing"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/config"
)

// Users of the system account alone leave the global account open, to clients that have no user.
func TestAnonymousClients(t *testing.T) {
	load := func(change func(*config.Config)) *auth.Authenticator {
		t.Helper()
		c := &config.Config{SystemAccount: "SYS"}
		c.Accounts = []*config.Account{{Name: "SYS", Users: []*config.User{{Name: "admin", Password: "secret", Account: "SYS"}}}, {Name: "EDGE"}}
		c.LeafNodes.Account = "EDGE"
		change(c)
		a, err := authenticator(c, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	unchanged := func(*config.Config) {}
	a := load(unchanged)
	id, err := a.Authenticate(&auth.Request{Type: auth.Standard})
	if err != nil || id.Account != auth.GlobalAccount || id.User != "" || a.Demanded() {
		t.Errorf("without credentials: account %q, user %q, error %v, credentials demanded: %t", id.Account, id.User, err, a.Demanded())
	}
	if _, ok := load(unchanged).Renew(id); !ok {
		t.Error("a reload of the same configuration disconnects the client")
	}
	closed := load(func(c *config.Config) { c.Auth.Users = []*config.User{{Name: "app", Password: "secret"}} })
	if _, ok := closed.Renew(id); ok {
		t.Error("the client stays connected after a reload that requires credentials")
	}
	if _, err := a.Authenticate(&auth.Request{Type: auth.Standard, User: "admin", Pass: "wrong"}); err == nil {
		t.Error("a wrong password was accepted")
	}
	if leaf, err := a.Authenticate(&auth.Request{Type: auth.LeafNode, Listener: auth.LeafListener}); err != nil || leaf.Account != "EDGE" {
		t.Errorf("a leaf node joins account %q (error %v), want EDGE", leaf.Account, err)
	}
	token := load(func(c *config.Config) { c.WebSocket.Port, c.WebSocketAuth.Token = 8080, "secret" })
	if _, err := token.Authenticate(&auth.Request{Type: auth.WebSocket, Listener: auth.WebSocketListener}); err == nil {
		t.Error("a WebSocket port with a token admitted a client without it")
	}
}
