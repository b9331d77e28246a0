//go:build linux

package chaos

import (
	"bufio"
	"bytes"
	"context"
	"os"
	"os/exec"
	"testing"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func requirePackages(t *testing.T) {
	if _, err := exec.LookPath("node"); err != nil {
		t.Skip("node is missing: install Node.js, and run make deps")
	}
	if _, err := os.Stat("../../clients/js/node_modules/@cleatkv/client/dist/index.js"); err != nil {
		t.Skip("the JavaScript package is not built: install Node.js, and run make deps")
	}
}

// tellerCommands returns the commands of the tellers that use the packages in clients/, by language.
func tellerCommands(t *testing.T) map[string][]string {
	requirePackages(t)
	return map[string][]string{"js": {"node", "testdata/teller.mjs"}, "python": {process.Python(t), "-B", "testdata/teller.py"}}
}

// transferWith is transfer by a program, which also reads the total itself.
func (c *teller) transferWith(ctx context.Context, t *testing.T, command []string) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env, cmd.Stderr, cmd.WaitDelay = append(os.Environ(), "PYTHONPATH=../../clients/python/src"), &stderr, wait.Timeout
	stdin, errIn := cmd.StdinPipe()
	stdout, errOut := cmd.StdoutPipe()
	cmd.Cancel = func() error { return stdin.Close() } // The program finishes its transfer, so that none goes unreported.
	if errIn != nil || errOut != nil || cmd.Start() != nil {
		t.Errorf("cannot start %s", cmd)
		return
	}
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		switch lines.Text() {
		case "confirmed":
			c.confirmed.Add(1)
		case "unknown":
			c.unknown.Add(1)
		case "total 0":
		default:
			t.Errorf("%s reports: %s", c.counter, lines.Text())
		}
	}
	if err := cmd.Wait(); !cmd.ProcessState.Success() {
		t.Errorf("%s: %v\n%s", cmd, err, &stderr)
	}
}
