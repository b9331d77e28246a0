package httpapi

import (
	"testing"

	"github.com/cleatkv/cleat/internal/sys/preauth"
)

func TestKeptLoginsAreBounded(t *testing.T) {
	var k keptLogins
	a, b, c := &login{conn: new(preauth.Ticket)}, &login{conn: new(preauth.Ticket)}, &login{conn: new(preauth.Ticket)}
	if k.put(a, 2) != nil || k.put(b, 2) != nil || k.put(k.take(a.conn), 2) != nil {
		t.Fatal("a login within the limit was displaced")
	}
	if k.put(c, 2) != b || k.take(b.conn) != nil {
		t.Error("the least recently used login is still kept")
	}
	if k.put(&login{conn: c.conn}, 2) != c || k.take(a.conn) != a {
		t.Error("a connection has two logins")
	}
}
