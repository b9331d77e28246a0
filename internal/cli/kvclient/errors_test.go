package kvclient

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

func TestOnlyAWriteHasAnUnknownOutcome(t *testing.T) {
	for err, write := range map[error]bool{context.DeadlineExceeded: true, natskv.OfRead(context.DeadlineExceeded): false, natskv.ErrInterrupted: false} {
		e, _ := errors.AsType[*cli.Error](Explain(err, "B", "k"))
		if e.Code != cli.ExitUnavailable || strings.Contains(e.Hints[0], "outcome") != write {
			t.Errorf("%#v: exit code %d, %q", err, e.Code, e.Hints)
		}
	}
}

func TestHintNamesTheExceededLimit(t *testing.T) {
	const exceeded = "resource limits exceeded for account"
	for description, want := range map[string]string{
		exceeded: "purge keys",
		exceeded + ": too many message ids, leases, schedules or consumers; shorten a duplicate window": "purging keys does not free",
		exceeded + ": the configurations of its watchers are too large":                                 "purging keys does not free",
	} {
		var e *cli.Error
		err := Explain(&jetstream.APIError{Code: 400, ErrorCode: 10002, Description: description}, "b", "k")
		if !errors.As(err, &e) || !strings.Contains(strings.Join(e.Hints, "\n"), want) {
			t.Errorf("%s: got %#v, want a hint with %q", description, err, want)
		}
	}
}

func TestHintNamesWhyNoServerFits(t *testing.T) {
	for description, want := range map[string][2]bool{
		"no suitable peers for placement, insufficient storage":               {true, false},
		"no suitable peers for placement, peer offline, insufficient storage": {true, true},
		"no suitable peers for placement, peer offline":                       {false, true},
	} {
		e, _ := errors.AsType[*cli.Error](Explain(&jetstream.APIError{Code: 400, ErrorCode: 10005, Description: description}, "b", ""))
		hints := strings.Join(e.Hints, "\n")
		if got := [2]bool{strings.Contains(hints, "--max-bucket-size"), strings.Contains(hints, "too few servers")}; got != want {
			t.Errorf("%s: got the hints %q", description, hints)
		}
	}
}
