package apply

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/child"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCommandKeepsItsQuotes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a & b.txt")
	h := Host{Exec: Command{Line: `echo text >"` + path + `"`}}
	must(t, h.runReload(1))
	_, err := os.Stat(path)
	must(t, err)
}

func TestOutputIsCapturedOnlyOnRequest(t *testing.T) {
	for reported, want := range map[bool]string{true: "why", false: ""} {
		h := Host{Exec: Command{Line: "echo why && exit 3"}, ReportOutput: reported}
		if err := h.runReload(1); textOf(err) != "exit status 3" || strings.TrimSpace(outputOf(err)) != want {
			t.Errorf("got %v with %q, want %q", err, outputOf(err), want)
		}
	}
}

func TestTailIsShortAndValid(t *testing.T) {
	var end tail
	fmt.Fprint(&end, strings.Repeat("é", 5000))
	fmt.Fprint(&end, "\xff ends\n")
	if got := end.String(); got != "?"+strings.Repeat("é", 508)+"? ends\n" {
		t.Errorf("got %d bytes: %q", len(got), got)
	}
}

type plainFile struct{ f *os.File }

func (p plainFile) Write(b []byte) (int, error) { return p.f.Write(b) }
func (p plainFile) File() *os.File              { return p.f }

func TestCaptureNeitherAwaitsNorCutsOffADaemon(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("SKIPPED: the command needs /bin/sh")
	}
	pipe := func() (r, w *os.File) {
		r, w, err := os.Pipe()
		must(t, err)
		t.Cleanup(func() { r.Close(); w.Close() })
		return r, w
	}
	gate, open := pipe()
	log, out := pipe()
	cmd := child.Shell("(read word <&3; echo $word) & echo one; echo two >&2; exit 1")
	cmd.ExtraFiles = []*os.File{gate}
	if got := outputOf(capture(cmd, plainFile{out}, plainFile{out}, cmd.Run)); got != "one\ntwo\n" {
		t.Errorf("the output is %q", got)
	}
	fmt.Fprintln(open, "late")
	_, err := fmt.Fscanf(log, "one\ntwo\nlate")
	must(t, err)
}
