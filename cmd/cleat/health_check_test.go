package main_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

// Some container images call "nats-server --health-check". That flag does not exist, but the check passes because
// nats-server prints its usage and exits with 0.
func TestUnknownOptionOfNATSServer(t *testing.T) {
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	check := exec.Command(exe, "--health-check")
	check.Args[0] = "nats-server"
	if out, err := check.Output(); err != nil || !strings.HasPrefix(string(out), "\nUsage: nats-server [options]\n") {
		t.Errorf("nats-server --health-check: %v %s", err, out)
	}
}
