package natskv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

func violation(operation, subject string) error {
	return fmt.Errorf("%w: Permissions Violation for %s to %q", nats.ErrPermissionViolation, operation, subject)
}

func TestViolationEndsOnlyItsOwnWaits(t *testing.T) {
	for _, tc := range []struct {
		inbox, pattern, operation, denied string
		ends                              bool
	}{
		{SharedInbox, "$KV.B.k", "Publish", "$KV.B.k", true},
		{SharedInbox, "$KV.B.k", "Publish", "$KV.B.k._cleat.queue", false},
		{SharedInbox, "$KV.*.k", "Publish", "$KV.B.a.k", false},
		{SharedInbox, "$KV.*.k", "Publish", "$JS.hub.API.$KV.ORIGIN.k", true},
		{SharedInbox, "$JS.hub.API.STREAM.INFO.S", "Publish", "$JS.API.STREAM.INFO.S", true},
		{SharedInbox, "STREAM.INFO.S", "Publish", "custom.STREAM.INFO.S", true},
		{SharedInbox, "STREAM.INFO.S", "Publish", "$JS.API.STREAM.INFO.S2", false},
		{SharedInbox, "a", "Subscription", "a", false},
		{SharedInbox, "a", "Subscription", "_INBOX.other.*", false},
		{"_INBOX.own", "a", "Subscription", "_INBOX.own", true},
		{"_INBOX.own", "a", "Publish", "_INBOX.own", false},
	} {
		c := &Conn{Conn: new(nats.Conn), apiPrefix: "custom."}
		ctx, cancel := c.Await(t.Context(), tc.inbox, tc.pattern)
		c.Deny(violation(tc.operation, tc.denied))
		if errors.Is(ctx.Err(), ErrDenied) != tc.ends {
			t.Errorf("%+v: the wait's error is %v", tc, ctx.Err())
		}
		cancel()
		if len(c.mu.waits) != 0 {
			t.Errorf("%+v: the wait is still registered", tc)
		}
	}
}

func TestDenialIsATimeoutInDerivedContexts(t *testing.T) {
	c := &Conn{Conn: new(nats.Conn)}
	ctx, cancel := c.Await(t.Context(), SharedInbox, "a")
	defer cancel()
	derived, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	c.Deny(violation("Publish", "a"))
	<-derived.Done()
	if err := derived.Err(); !errors.Is(err, ErrDenied) || !errors.Is(err, context.DeadlineExceeded) || !Denied(err) {
		t.Errorf("the derived context ended with %v", err)
	}
}

func TestSharedInboxIsDeniedUntilReconnect(t *testing.T) {
	c := &Conn{Conn: new(nats.Conn)}
	expect := func(inbox string, want error) {
		t.Helper()
		ctx, cancel := c.Await(t.Context(), inbox, "a")
		defer cancel()
		if err := ctx.Err(); !errors.Is(err, want) {
			t.Errorf("a wait on inbox %q starts with error %v, want %v", inbox, err, want)
		}
	}
	reply := c.NewRespInbox()
	c.Deny(violation("Subscription", reply[:strings.LastIndexByte(reply, '.')]+".*"))
	expect(SharedInbox, ErrDenied)
	expect("_INBOX.own", nil)
	c.Reconnects++
	expect(SharedInbox, nil)
}
