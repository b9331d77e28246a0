package main

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/fleet"
)

func TestRolloutErrorsAreShownWhole(t *testing.T) {
	reason := strings.Repeat("x", 300)
	row := fleet.Row{Host: "web1", State: fleet.ReloadFailed, Revision: new(uint64(7)), Error: new(reason + "\n\x1b[2Jweb2"),
		Report: new("k"), Path: new("/etc/app"), Reported: new(time.Now()), OtherFiles: new(41)}
	for style, want := range map[cli.Style]string{
		{}:                           "│ revision 7: " + reason + " │ 41",
		{Terminal: true, Width: 120}: "\nweb1, revision 7: " + reason + `\n\x1b[2Jweb2` + "\n",
	} {
		var screen strings.Builder
		r := &clientRun{out: cli.NewPrinter(&screen, cli.Table), style: style}
		new(rolloutFlags).show(r, []fleet.Row{row})
		if err := r.out.Flush(); err != nil || !strings.Contains(screen.String(), want) || !strings.Contains(screen.String(), "│ 41") {
			t.Errorf("%+v shows\n%s%v", style, &screen, err)
		}
	}
}
