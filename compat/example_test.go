package compat

import (
	"os"
	"os/exec"
	"testing"
)

// TestExample runs what the README shows first, with cleat as the server whatever is under test.
func TestExample(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("node"); err != nil {
		needs(t, "node", "install Node.js 20 or later")
	}
	if _, err := os.Stat("js/node_modules"); err != nil {
		needs(t, "compat/js/node_modules", "run: make deps")
	}
	cmd := exec.Command("../scripts/example.sh")
	cmd.Env = append(os.Environ(), "CLEAT="+cleatBinary(t))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
