//go:build unix

package production

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

var (
	released = flag.String("released", "", "the `binary` of the last release, to start with a rolling upgrade from it")
	fullDisk = flag.Bool("full-disk", false, "fill a server's disk; needs root on Linux")
)

// scenario is the operator's view: the cluster, its backup, and the applications that use it.
type scenario struct {
	*cluster
	apps    *applications
	aged    *agedClients
	target  string
	backup  *process.Program
	metrics string // the backup's address
}

func TestProduction(t *testing.T) {
	s := &scenario{cluster: newCluster(t)}
	s.target, s.metrics = filepath.Join(s.Dir, "backups"), address(t)
	s.apps = newApplications(s.cluster)
	defer s.apps.stop()
	s.aged = &agedClients{apps: s.apps, cancel: func() {}}
	defer s.aged.stop()
	for _, step := range []struct {
		name string
		run  func()
		skip bool
	}{
		{"start", s.start, false},
		{"rolling upgrade", s.upgrade, *released == ""},
		{"new settings", s.enableSettings, false},
		{"partition", s.partition, false},
		{"absence", s.stayAway, false},
		{"replaced server", s.replaceServer, false},
		{"full disk", s.fillDisk, !s.ownVolumes},
		{"compaction", s.compact, false},
		{"bad import", s.badImport, false},
		{"loss of the cluster", s.loseCluster, false},
	} {
		if step.skip {
			t.Logf("%s: skipped; make chaos SUITE=production has it", step.name)
			continue
		}
		began := time.Now()
		step.run()
		s.awaitHealthy()
		s.apps.verify()
		s.aged.verify()
		// The applications are redeployed, and declare their buckets again.
		s.apps.stop()
		s.apps.start()
		s.aged.stop()
		s.aged.start()
		t.Logf("%s: %.0f s; %s", step.name, time.Since(began).Seconds(), s.apps)
		if t.Failed() {
			return
		}
	}
}

func (s *scenario) start() {
	s.awaitHealthy()
	for _, bucket := range []string{"orders", "config", "bank", "locks"} {
		s.apps.declare(operator, bucket)
	}
	s.cli(operator, "put from 1000\nput to 0\n", "kv", "txn", "bank")
	s.aged.age()
	s.apps.start()
	s.backup = process.Background(s.t, s.Cleat(backupUser, "backup", "create", s.target, "--follow", "--keep", "30d", "--interval", "1s", "--metrics", s.metrics))
}

func (s *scenario) upgrade() {
	for _, server := range s.Servers {
		s.await("ok-to-stop "+server.Name, func() error { _, err := s.try(admin, "", "cluster", "ok-to-stop", server.Name); return err })
		s.must(server.Stop())
		server.Command = nil
		s.must(server.Launch())
		s.awaitHealthy()
		s.apps.awaitProgress()
	}
}

// awaitFormat waits until the cluster has activated every feature.
func (s *scenario) awaitFormat() {
	s.await("the new format", func() error {
		out, err := s.try(admin, "", "cluster", "upgrade", "status", "-o", "jsonl")
		if err == nil && !strings.Contains(out, `"inactive":[]`) {
			err = errors.New(out)
		}
		return err
	})
}

// enableSettings turns on grants, and defaults for new buckets.
func (s *scenario) enableSettings() {
	s.awaitFormat()
	s.newSettings = true
	for i, server := range s.Servers {
		s.must(s.Configure(i))
		s.must(server.Signal(syscall.SIGHUP))
		server.AwaitLog(s.t, "Reloaded server configuration")
	}
	s.cli(operator, "", "kv", "edit", "orders", "--retain", "24h", "--audit")
	s.apps.declare(operator, "services")
	s.cli(operator, "", "kv", "edit", "services", "--ephemeral", "members.>", "--session-ttl", "2s")
	s.apps.stop()
	s.apps.start()

	if out, err := s.try(app, "", "kv", "put", "config", "color", "red"); err == nil {
		s.t.Errorf("an application wrote to a bucket that it may only read: %s", out)
	}
}

func (s *scenario) partition() {
	victim := s.leaderOf("config")
	s.Network.Isolate(slices.Index(s.Servers, victim), len(s.Servers))
	s.awaitAlert(victim, "CleatUnhealthy")
	s.apps.awaitProgress()
	s.apps.verifyWatchers() // Including the one that was connected to the victim.
	s.apps.verifyMembers()
	s.Network.Heal()
}

func (s *scenario) replaceServer() {
	victim := s.leaderOf("orders")
	victim.Kill()
	s.apps.awaitProgress()
	s.wipe(victim)
	s.must(victim.Launch())
}

func (s *scenario) fillDisk() {
	victim := s.leaderOf("orders")
	filler, err := os.Create(filepath.Join(victim.Data(), "other-program"))
	s.must(err)
	zeros, err := os.Open("/dev/zero")
	s.must(err)
	if _, err := io.CopyN(filler, zeros, 2*volumeBytes()); !errors.Is(err, syscall.ENOSPC) {
		s.t.Fatalf("the disk did not fill: %v", err)
	}
	s.must(errors.Join(filler.Close(), zeros.Close()))
	s.awaitAlert(victim, "CleatDiskFull")
	s.apps.awaitProgress()
	s.must(os.Remove(filler.Name()))
}

// badImport relies on the server's defaults: nobody asks for retention or audit on this bucket.
func (s *scenario) badImport() {
	s.apps.declare(operator, "catalog")
	s.cli(operator, "apple: 3\npear: 4\n", "kv", "import", "catalog", "-", "--force")
	good := s.cli(operator, "", "kv", "export", "catalog")
	s.cli(operator, "apple: 0\nplum: 9\n", "kv", "import", "catalog", "-", "--force", "--prune", ">")
	if log := s.cli(operator, "", "kv", "log", "catalog"); !strings.Contains(log, "plum") || !strings.Contains(log, operator) {
		s.t.Errorf("the log does not show who imported what:\n%s", log)
	}
	s.apps.declare(operator, "catalog") // This must not discard the window.
	s.cli(operator, "", "kv", "rollback", "catalog", "--to", "2", "--force")
	if now := s.cli(operator, "", "kv", "export", "catalog"); now != good {
		s.t.Errorf("after the rollback:\n%swant:\n%s", now, good)
	}
}

// loseCluster follows the runbook in docs/backup.md. The backup process keeps running throughout.
func (s *scenario) loseCluster() {
	catalog := s.cli(operator, "", "kv", "export", "catalog")
	saved := time.Now()
	s.await("the backup to be current", func() error {
		age, err := s.metric("http://"+s.metrics, "cleat_backup_age_seconds")
		if err == nil && age+1 > time.Since(saved).Seconds() {
			err = fmt.Errorf("it is %.1f s old", age)
		}
		return err
	})
	var backups []struct{ Cluster string }
	s.must(json.Unmarshal([]byte(s.cli(operator, "", "backup", "list", s.target, "-o", "json")), &backups))
	lost := backups[len(backups)-1].Cluster
	for _, server := range s.Servers {
		server.Kill()
	}
	s.apps.stop()
	s.aged.stop()
	s.apps.forgetAfter(saved)
	for _, server := range s.Servers {
		s.wipe(server)
		s.must(s.Bootstrap(server))
		s.must(server.Launch())
	}
	s.await("the new cluster", func() error { _, err := s.try(admin, "", "cluster", "check", "--servers", "3"); return err })
	s.awaitFormat()
	s.cli(operator, "", "backup", "restore", s.target, "--from", lost, "--replace-empty", "--skip-existing")
	if now := s.cli(operator, "", "kv", "export", "catalog"); now != catalog {
		s.t.Errorf("after the restore:\n%swant:\n%s", now, catalog)
	}
	s.apps.start()
	if s.backup.Exited() {
		s.t.Error("the backup process has exited")
	}
}

// volumeBytes leaves room for the aged buckets.
func volumeBytes() int64 { return 512<<20 + 2000*int64(*revisions) }

// mountVolume gives a directory a small file system of its own, if the test may.
func mountVolume(t *testing.T, dir string) bool {
	if !*fullDisk || runtime.GOOS != "linux" || os.Getuid() != 0 {
		return false
	}
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", fmt.Sprint("size=", volumeBytes()), "tmpfs", dir).CombinedOutput(); err != nil {
		t.Fatalf("mount: %v: %s", err, out)
	}
	t.Cleanup(func() { exec.Command("umount", dir).Run() })
	return true
}
