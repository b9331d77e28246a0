package auth

import "testing"

// A known host admits a certificate that does not name the user, so the handshake must still name it.
func TestRouteUserWithKnownHosts(t *testing.T) {
	p := RoutePolicy{User: "r", MapUser: true, CheckHosts: true}
	if p.Accepts("", "") || !p.Accepts("r", "") {
		t.Errorf("accepts no user: %t; accepts the user: %t", p.Accepts("", ""), p.Accepts("r", ""))
	}
}
