package httpapi

import (
	"context"
	"net/http"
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

// An increment that may have been applied would count twice.
func TestWriteWithAnUnknownOutcomeIsNotRepeatedAfterAnEdit(t *testing.T) {
	edited := func() bool { return true }
	if mayBeOutdated(unlessUnknown(context.DeadlineExceeded), edited) {
		t.Error("a write without a reply is repeated")
	}
	if !mayBeOutdated(failf(http.StatusNotFound, "key not found"), edited) {
		t.Error("a refused request is not repeated")
	}
}
