package guide

import (
	"os/exec"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/suites"
)

// releasedManuals returns the commits of the releases since 0.5, by version.
func releasedManuals() map[string]string {
	commits := map[string]string{}
	all := suites.Releases()
	for _, r := range all[slices.IndexFunc(all, func(r suites.Release) bool { return r.Version == "0.5" }):] {
		commits[r.Version] = r.Commit
	}
	return commits
}

// differences lists every edit that an example of a released manual needs in order to pass on this build. An empty
// version stands for all.
var differences = []struct{ version, page, was, is, reason string }{
	{"0.5", "undo", `~ db.host: "wrong" -> "db1"`, "~ db.host", namesOnly},
	{"0.5", "undo", `+ db.port: "5432"`, "+ db.port", namesOnly},
	{"0.6", "undo", `~ db.host: "wrong" -> "db1"`, "~ db.host", namesOnly},
	{"0.6", "undo", `+ db.port: "5432"`, "+ db.port", namesOnly},
	{"0.6", "undo", `+ db.host: "db1"`, "+ db.host", namesOnly},
	{"0.7", "undo", `~ db.host: "wrong" -> "db1"`, "~ db.host", namesOnly},
	{"0.7", "undo", `+ db.port: "5432"`, "+ db.port", namesOnly},
	{"0.7", "undo", `+ db.host: "db1"`, "+ db.host", namesOnly},
	{"0.6", "undo", "settings --to 6 --from-backup", "settings db.host --to 6 --from-backup", purgedByName},
	{"0.7", "undo", "settings --to 6 --from-backup", "settings db.host --to 6 --from-backup", purgedByName},
	{"", "backup", "next revision 1000000003", "next revision 10...", growingJump},
}

const growingJump = "the jump grows with time, so that a second restore issues higher fencing tokens"

const purgedByName = "a rollback skips purged keys unless it names them, because they may be revoked secrets"

const namesOnly = "a forced rollback without a terminal prints no values, because they may be secrets"

// TestReleasedManuals runs the examples that users of earlier versions have copied.
func TestReleasedManuals(t *testing.T) {
	effort.Long(t)
	git := func(args ...string) string {
		out, err := process.Output(exec.Command("git", append([]string{"-C", "../.."}, args...)...))
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	for version, revision := range releasedManuals() {
		for _, file := range strings.Fields(git("ls-tree", "--name-only", revision, "docs/")) {
			page, isPage := strings.CutSuffix(path.Base(file), ".md")
			if !isPage {
				continue
			}
			text := git("show", revision+":"+file)
			for _, d := range differences {
				if (d.version != "" && d.version != version) || d.page != page {
					continue
				}
				if !strings.Contains(text, d.was) {
					t.Errorf("%s of %s lacks %q (%s)", file, version, d.was, d.reason)
				}
				text = strings.ReplaceAll(text, d.was, d.is)
			}
			if runnable(page, text) {
				t.Run(version+"/"+page, func(t *testing.T) { readPage(t, text, false) })
			}
		}
	}
}
