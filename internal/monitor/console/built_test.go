package console_test

import (
	"os/exec"
	"testing"
)

// A rebuild of web must reproduce the committed files in dist byte for byte.
func TestBuiltFromSource(t *testing.T) {
	if _, err := exec.LookPath("npm"); err != nil {
		needs(t, "npm", "install Node.js 20 or later")
	}
	if out, err := exec.Command("../../../scripts/console.sh", "--check").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
