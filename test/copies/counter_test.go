package copies

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The deadline that an increment has kept is not the one that its TTL header implies.
func TestCopiesKeepTheDeadlineOfAFixedWindow(t *testing.T) {
	t.Parallel()
	hub := startHub(t)
	app, edge := hub.app, startEdge(t, hub, ampleQuota).app
	run := func(a *account, format string, args ...any) {
		t.Helper()
		_, err := a.cleat(strings.Fields(fmt.Sprintf(format, args...))...)
		must(t, err)
	}
	origins := []struct{ name, settings, ttl string }{{"own", "--marker-ttl=1s", "--ttl=1h"}, {"aged", "--ttl=1h", ""}}
	for _, o := range origins {
		run(app, "kv add %s --history=3 %s", o.name, o.settings)
		run(app, "kv add %s-mirror --mirror %[1]s", o.name)
		run(edge, "kv add %s-remote --mirror %[1]s --mirror-domain=hub", o.name)
		run(app, "kv incr %s n --keep-expiry %s", o.name, o.ttl)
	}
	process.Background(t, app.command(t.Context(), "backup", "create", continuous, "--follow", "--interval=1s"))
	time.Sleep(2 * time.Second) // A restarted TTL would end this much later.
	for _, o := range origins {
		_, want, err := bucket{app, o.name}.get("$KV." + o.name + ".n")
		must(t, err)
		run(app, "kv incr %s n --keep-expiry %s", o.name, o.ttl)
		holdsIt := func(b bucket, subject string) error {
			value, got, err := b.get(subject)
			if err == nil && (value != "2" || sameDeadline(want, got, 0) != nil) {
				err = fmt.Errorf("%s has %q with %s, want %s", b.name, value, got, want)
			}
			return err
		}
		for _, mirror := range []bucket{{app, o.name + "-mirror"}, {edge, o.name + "-remote"}} {
			wait.For(t, "the mirror to have the increment", func() error {
				_, err := mirror.account.cleat("kv", "get", mirror.name, "n", "--revision=2")
				return err
			})
			run(mirror.account, "kv edit %s --no-mirror -f", mirror.name) // A mirror does not report deadlines.
			must(t, holdsIt(mirror, "$KV."+mirror.name+".n"))
		}
		wait.For(t, "the backup to have the increment", func() error {
			_, _ = app.cleat("kv", "del", "restored", "-f") // It exists after an earlier attempt.
			if _, err := app.cleat("backup", "restore", continuous, "--bucket", o.name, "--as", "restored"); err != nil {
				return err
			}
			return holdsIt(bucket{app, "restored"}, "$KV.restored.n")
		})
	}
}
