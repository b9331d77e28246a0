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

func TestRolloutShowsOutputAsText(t *testing.T) {
	failed := func(host string, revision uint64, output string) fleet.Row {
		return fleet.Row{Host: host, State: fleet.ReloadFailed, Revision: &revision, Output: &output}
	}
	const output = "line 3: 100%s\r\n\x1b[2J\rerror: forged\n"
	var screen strings.Builder
	r := &clientRun{out: cli.NewPrinter(&screen, cli.Table)}
	new(rolloutFlags).show(r, []fleet.Row{failed("a", 7, output), {Host: "b"}, failed("c", 6, "busy"), failed("d", 7, output)})
	const want = `Output for revision 7 on 2 hosts: a, d
  | line 3: 100%s
  | \x1b[2J\x0derror: forged
Output for revision 6 on 1 host: c
  | busy
`
	if err := r.out.Flush(); err != nil || !strings.HasSuffix(screen.String(), want) {
		t.Errorf("got\n%s%v", &screen, err)
	}
}
