package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestServiceNeedsNoHomeDirectory(t *testing.T) {
	writeContexts(t)
	file := filepath.Join(os.Getenv("XDG_CONFIG_HOME"), "elsewhere.json")
	t.Setenv("XDG_CONFIG_HOME", "")
	t.Setenv("HOME", "")
	expect := func(url string, args ...string) {
		t.Helper()
		if s, _, err := resolveArgs(t, args...); err != nil || s.URL != url {
			t.Errorf("HOME=%s, %q: got %q, %v", os.Getenv("HOME"), args, s.URL, err)
		}
	}
	expect("")
	expect("nats://flag:1", "--server", "nats://flag:1")
	expect("nats://elsewhere:1", "--context", file)
	if _, _, err := resolveArgs(t, "--server", "nats://flag:1", "--context", "prod"); err == nil || !strings.Contains(err.Error(), `"prod": $HOME`) {
		t.Errorf("a named context: %v", err)
	}

	t.Setenv("HOME", file) // Not even root can enter it.
	if _, _, err := resolveArgs(t); err == nil {
		t.Error("the default server was chosen, although a context may be selected")
	}
	t.Setenv("NATS_URL", "nats://env:1")
	expect("nats://env:1")
}
