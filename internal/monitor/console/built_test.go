package console_test

import (
	"os/exec"
	"testing"
)

// What is committed in dist is what web makes, so that nobody has to trust it: a rebuild gives the same bytes.
func TestBuiltFromSource(t *testing.T) {
	if _, err := exec.LookPath("npm"); err != nil {
		needs(t, "npm", "install Node.js 20 or later")
	}
	if out, err := exec.Command("../../../scripts/console.sh", "--check").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
