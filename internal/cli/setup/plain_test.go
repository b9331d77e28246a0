package setup

import (
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The generated backup must start even if the operator gives the servers a key.
func TestNewBackupTargetAllowsPlainText(t *testing.T) {
	for name, o := range map[string]Options{"hosts": {Hosts: hosts}, "kubernetes": {Kubernetes: onKubernetes}} {
		dir := filepath.Join(t.TempDir(), "prod")
		allows := func(o Options) bool {
			all, _ := run(t, dir, o, time.Now())
			return strings.Contains(all[backupFile]+all["kubernetes/backup.yaml"], " --unencrypted")
		}
		o.Backup = "s3://b/first"
		if !allows(o) || !allows(Options{}) {
			t.Errorf("%s: a new directory lacks the flag", name)
		}
		d, err := openDirectory(dir)
		if err != nil {
			t.Fatal(err)
		}
		d.state.Plain = false // as in version 0.13
		if err := d.commit(); err != nil {
			t.Fatal(err)
		}
		if allows(Options{}) {
			t.Errorf("%s: an existing target got a flag that older binaries refuse", name)
		}
		if !allows(Options{Backup: "s3://b/second"}) {
			t.Errorf("%s: a new target lacks the flag", name)
		}
	}
}
