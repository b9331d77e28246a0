//go:build linux

package memory

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// A continuous backup has two indexes of the keys while it takes a periodic full copy. docs/sizing.md gives these figures.
const (
	backupBaseMiB     = 64
	backupBytesPerKey = 300
)

func TestContinuousBackup(t *testing.T) {
	t.Parallel()
	keys := effort.Pick(100_000, 2_000_000)
	s := start(t, 1, effort.Pick(128, 768))
	b := s.create("b", jetstream.FileStorage, 10)
	b.put(first(keys))

	limit := backupBaseMiB + keys*backupBytesPerKey/mib
	cmd := exec.Command(must(process.Command())[0], "backup", "create", t.TempDir(), "--follow", "--interval=1s", "--full-interval=2s", "-s", s.servers[0].URL())
	cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+t.TempDir(), "NATS_TIMEOUT=1m", goMemLimit(limit))
	backup := process.Background(t, cmd)
	contain(t, "the backup", backup, limit)
	copies := func() int { return strings.Count(backup.Log(), "after a new full copy") }
	await := func(n int) {
		check(t, backup.Poll(patience, wait.Holds(func() bool { return copies() >= n })))
	}
	await(1)
	b.put(first(keys / 2)) // An index keeps overwritten revisions until they are a third of it.
	await(copies() + 1)
}
