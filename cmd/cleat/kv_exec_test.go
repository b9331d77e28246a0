//go:build unix

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// failsOnce is the start of a shell command whose first run fails.
const failsOnce = "test -e tried || { touch tried; exit 1; }; "

func TestExportExec(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("app.a", "first")
	args := []string{"kv", "export", "B", "app.>", "--watch", "--file", "app.json", "--debounce", "0s", "--exec"}
	s.start("out", append(args, failsOnce+`cat "$CLEAT_FILE"`)...)
	s.await("out", "runs again in 1s")
	s.await("out", "first")
	s.put("app.a", "first")
	s.put("app.a", "second")
	s.await("out", "second")
	if strings.Count(s.file("out"), "first") != 1 {
		t.Errorf("the command ran although the file was not replaced:\n%s", s.file("out"))
	}

	// An earlier process may have ended between replacing the file and running the command.
	s.start("restarted", append(args, `echo "reloaded $CLEAT_BUCKET"`)...)
	s.await("restarted", "reloaded B")
}

func TestWatchExecRetry(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("a", "0")
	s.start("out", "kv", "watch", "B", "--retry", "--exec", failsOnce+`echo "run $CLEAT_REVISION"`)
	s.await("out", "run 1\n")
}

func TestExportWarnsOnlyWhenItWrites(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("A", "it's $5")
	s.start("out", "kv", "export", "B", "--watch", "--file", "app.env", "--debounce", "0s", "--exec", `echo "run $CLEAT_REVISION"`)
	s.await("out", "run 1\n")
	for range 20 {
		s.put("A", "it's $5")
	}
	s.put("A", "plain")
	s.await("out", "run 22\n")
	if strings.Count(s.file("out"), "escaped for a shell") != 1 {
		t.Errorf("want one warning:\n%s", s.file("out"))
	}
}

func TestExportRevertsAFile(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("k", "good")
	args := []string{"kv", "export", "B", "k", "--format", "raw", "--file", "live", "--watch", "--debounce", "0s", "--revert",
		"--exec", `echo "run $CLEAT_REVISION $(cat live)"; test -e fixed || ! grep -q bad live`}
	export := s.start("out", args...)
	runs := func(log, want string) {
		t.Helper()
		s.until(func() bool {
			return strings.Join(regexp.MustCompile(`(?m)^run .*`).FindAllString(s.file(log), -1), ", ") == want
		},
			func() string { return s.file(log) })
	}
	runs("out", "run 1 good")
	s.until(func() bool { return s.file(".live.cleat/fallback") == "" }, func() string { return s.file("out") })
	s.put("k", "bad")
	runs("out", "run 1 good, run 2 bad, run 1 good, run 2 bad, run 1 good")
	s.await("out", "without --if-changed: cleat kv put B k --file FILE")

	s.check(export.Process.Kill())
	s.start("restarted", args...)
	s.await("restarted", "revision 2 is rejected")
	runs("restarted", "run 1 good")
	s.check(os.WriteFile(filepath.Join(s.dir, "fixed"), nil, 0o600))
	s.put("k", "bad")
	runs("restarted", "run 1 good, run 3 bad")
}
