package hosts

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/suites"
)

// latestCluster is the id of the cluster that wrote the latest backup.
const latestCluster = `$(cleat backup list /share/backups -o json | grep -o '"cluster": *"[^"]*' | tail -n 1 | cut -d '"' -f 4)`

// setUp forms the guide's cluster, and starts an application with a user of its own.
func (s *site) setUp() *writer {
	s.provision(s.version, "ws", "n1", "n2", "n3")
	s.follow("Configure and start the servers")
	s.run("ws", "cleat init prod --add-user writer --grant read+write:ledger; prod/apply.sh")
	return s.startWriter("writer", s.run("ws", "cat prod/passwords/writer"))
}

func TestGuide(t *testing.T) {
	s := newSite(t)
	w := s.setUp()
	s.provision(currentVersion, "n4")
	s.run("ws", "mkdir colleague; cp -R prod colleague/")
	for _, heading := range []string{"Use it, and test the backup", "Users and passwords", "Replace a failed server",
		"Add a server", "Remove a server", "Renew the certificate"} {
		s.follow(heading)
		w.check()
	}
	s.refused("cleat init colleague/prod; colleague/prod/apply.sh", "later or different run")

	// The removed host is locked out until it is added again.
	s.run("n4", "find /var/lib/cleat -mindepth 1 -delete; systemctl start cleat")
	s.await("n1", "journalctl --unit cleat | grep 'not in pinned_certs'")
	s.awaitHealth()
	s.follow("Add a server")
	s.follow("Remove a server")

	s.follow("Rotate the certificate authority")
	s.reboot()
	w.check()
	s.follow("If prod/ is lost")
	s.run("ws", "new/prod/apply.sh --restart")
	w.check()
	for _, host := range s.servers {
		s.run(host, "! grep -rl 'BEGIN PRIVATE KEY' /home /root /tmp")
	}
}

func TestFaults(t *testing.T) {
	s := newSite(t)
	w := s.setUp()

	// Encryption needs a restart and the unit's environment. The admin's password changes in the same run.
	for host, setting := range map[string]string{"n1": "Environment=CLEAT_KEY=first", "n2": `Environment="A=b $c" CLEAT_KEY=second`, "n3": "EnvironmentFile=/etc/key"} {
		s.run(host, `echo 'CLEAT_KEY="third"' >/etc/key; printf '[Service]\n%s\n' '`+setting+`' >/etc/systemd/system/cleat.service.d/key.conf`)
	}
	s.run("ws", `sed -i 's/^jetstream {/& key: $CLEAT_KEY,/' prod/*/cleat.conf; cleat init prod --rotate-password admin; prod/apply.sh`)
	s.await("n3", "journalctl --unit cleat | grep 'All files are encrypted'")

	s.refused("sed -i s/--keep/--kept/ prod/backup.env; cleat init prod; prod/apply.sh", "the backup cannot start")
	s.run("ws", "sed -i s/--kept/--keep/ prod/backup.env; cleat init prod")

	// sudo can ask for a password only in a terminal.
	s.run("n1", "echo ops:secret | chpasswd; sed -i s/NOPASSWD:// /etc/sudoers.d/ops")
	s.refused("prod/apply.sh", "run this script in a terminal")
	s.run("ws", `{ until grep -qs 'password for' typescript; do sleep 1; done; echo secret; until grep -q 'Script done' typescript; do sleep 1; done; } |
		script -efc 'prod/apply.sh n1.example.com'`)
	s.run("n1", "echo 'ops ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/ops")

	// While a port is busy, installing fails and no other server restarts. systemd keeps trying.
	s.run("n2", "systemctl stop cleat; systemd-run --unit squatter --service-type notify /usr/sbin/sshd -D -p 4222")
	s.refused("prod/apply.sh n2.example.com", "not running")
	s.refused("prod/apply.sh --restart --timeout 3", "not safe to restart n1")
	s.await("n2", `test "$(systemctl show --property NRestarts --value cleat)" -gt 6`)
	s.run("n2", "systemctl stop squatter")
	s.awaitHealth()

	s.control("off", s.servers...)
	s.control("up", s.servers...)
	s.awaitHealth()
	w.check()

	// Two disks are lost.
	safe := time.Now()
	s.awaitHealth()
	s.run("ws", `sed -i 's/ key: $CLEAT_KEY,//' prod/n[23]*/cleat.conf`)
	s.control("wipe", "n2", "n3")
	s.provision(currentVersion, "n2", "n3")
	s.refused("prod/apply.sh --timeout 3", "--quorum-lost")
	s.refused("prod/apply.sh --quorum-lost --timeout 10", "run without their data")
	w.ledger.ForgetAfter(safe)
	for _, host := range s.servers {
		s.run(host, "systemctl stop cleat")
	}
	s.run("n1", "CLEAT_KEY=first cleat cluster recover --from /var/lib/cleat --key-env CLEAT_KEY --i-accept-loss")
	s.run("ws", "prod/apply.sh --quorum-lost")
	w.check()

	// All disks are lost, after a host with another uid has continued the backup.
	s.run("n1", "systemctl stop cleat-backup")
	safe = time.Now()
	// The recovery gave the cluster a new id.
	s.await("ws", "cleat backup restore /share/backups --from "+latestCluster+" --bucket ledger --as drill --to-time "+safe.Add(time.Second).UTC().Format(time.RFC3339))
	lost := strings.TrimSpace(s.run("ws", "echo "+latestCluster))
	s.control("wipe", s.servers...)
	w.ledger.ForgetAfter(safe)
	s.provision(currentVersion, s.servers...)
	s.run("ws", `sed -i 's/ key: $CLEAT_KEY,//' prod/*/cleat.conf; prod/apply.sh --new-cluster`)
	s.run("ws", "cleat backup restore /share/backups --from "+lost+" --replace-empty --skip-existing")
	s.reboot()
	w.check()
}

const upgrade = "sudo apt-get install -y /share/" + currentVersion + "/*.deb"

func (s *site) upgradeServers(w *writer, hosts ...string) {
	for _, host := range hosts {
		s.await("ws", "cleat cluster ok-to-stop "+host+" --context prod/contexts/admin.json")
		s.run(host, upgrade)
		s.awaitHealth()
		w.check()
	}
}

// The last release sets up the cluster. The workstation is upgraded first, and manages old and new servers.
func TestUpgradeFromLastRelease(t *testing.T) {
	s := newSite(t)
	if *released == "" {
		t.Fatal("name the binary of the last release with -released")
	}
	s.version = suites.Previous().Version + ".0"
	s.pack(*released, s.version)
	w := s.setUp()
	s.run("ws", upgrade)
	s.upgradeServers(w, "n1")
	s.run("ws", "cleat init prod --rotate-password backup; prod/apply.sh --restart")
	s.upgradeServers(w, "n2", "n3")
	s.await("ws", `cleat cluster upgrade status --context prod/contexts/admin.json -o jsonl | grep -F '"inactive":[]'`)
	s.follow("Use it, and test the backup")
	s.follow("Users and passwords")
	s.reboot()
	w.check()
}

// The packaged service has run on two hosts, and has a bucket on the first.
func TestGrow(t *testing.T) {
	s := newSite(t)
	s.provision(currentVersion, "ws", "n1", "n2", "n3")
	s.run("n1", `echo 'accounts { APP { jetstream: enabled, users: [{user: app}] } }, no_auth_user: app' >>/etc/cleat/cleat.conf
		systemctl enable --now cleat`)
	s.run("n2", "systemctl enable --now cleat")
	s.await("n1", "cleat kv add config && cleat kv put config color blue")
	s.run("ws", "cleat init prod --hosts n1.example.com,n2.example.com,n3.example.com --backup /share/backups")
	s.refusedEarly("prod/apply.sh --new-cluster", "already holds")
	s.run("ws", "prod/apply.sh; cleat kv edit config --replicas 3")
	s.awaitHealth()
	s.reboot()
	s.prints("cleat kv get config color", "blue")
}
