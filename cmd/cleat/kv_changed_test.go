package main

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

func TestUnavailableStatusDoesNotDenyTheChange(t *testing.T) {
	noLeader := kvclient.Explain(&jetstream.APIError{Code: 503, ErrorCode: 10008}, "b", "")
	var out strings.Builder
	code := cli.Target{}.Report(&out, afterChange(noLeader, "b", "created"))
	if text := out.String(); code != cli.ExitUnavailable || !strings.Contains(text, "bucket b was created") || strings.Contains(text, "nothing was changed") {
		t.Errorf("exit code %d: %s", code, text)
	}
}
