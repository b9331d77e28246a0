package cli

import "testing"

func TestTargetWithoutLogin(t *testing.T) {
	target := Target{Flags: []string{"--server", "tls://a", "--no-context", "--user", "--server", "--creds", "sys.creds", "--tlsca", "ca.pem", "--tlsfirst"}}
	if got, want := Words(target.WithoutLogin().Flags...), "--server tls://a --no-context --tlsca ca.pem --tlsfirst"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
