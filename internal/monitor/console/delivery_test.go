package console_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// TestDeliveryInBrowser looks at directories, reports, locks and TTLs that the real tool has written.
func TestDeliveryInBrowser(t *testing.T) {
	node, browser := browserTools(t)
	cleat, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	s := process.New(t, "")
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, node, "--test", "--test-reporter=spec", "web/test/delivery.test.js")
	cmd.Env = append(os.Environ(), "CONSOLE_BROWSER="+browser, fmt.Sprintf("CONSOLE_0=http://%s/console/", s.HTTP),
		"CONSOLE_CLEAT="+cleat, "CONSOLE_DIR="+t.TempDir(), "NATS_URL="+s.URL())
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
}
