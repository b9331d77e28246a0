package hosts

import (
	"strings"
	"testing"
	"time"
)

const asAdmin = " --context prod/contexts/admin.json"

// An operator makes one ordinary mistake after another. The hosts come from one image, so cleat has the same uid on all.
func TestMistakes(t *testing.T) {
	s := newSite(t)
	s.identical = true
	w := s.setUp()
	s.run("ws", "cleat kv add config; cleat kv put config color blue")
	for _, mistake := range []func(){
		s.callFromScript, s.commitToGit, s.installStaleCopy, s.bringWebCertificate, s.breakBackup, s.addOnceStartedHost,
		s.giveAddressToStaging, s.removeDeadServer, s.leaveRemovedServerRunning, s.replaceUnderNewName,
		func() { s.restoreWithoutGroup(w) },
	} {
		mistake()
		s.awaitHealth()
		w.check()
	}
	s.reboot()
	w.check()
}

// refusedEarly requires the operator's commands to fail before they change any server's files.
func (s *site) refusedEarly(commands, message string) {
	s.Helper()
	state := func() (all string) {
		for _, host := range s.servers {
			out, err := s.try(host, `find /etc/cleat /etc/systemd/system /tmp -maxdepth 3 -type f -printf '%p %C@\n' | sort`)
			s.must(err)
			all += out
		}
		return all
	}
	before := state()
	s.refused(commands, message)
	if after := state(); after != before {
		s.Fatalf("%s changed a host from\n%s\nto\n%s", commands, before, after)
	}
}

func (s *site) prints(commands, message string) {
	s.Helper()
	if out := s.run("ws", commands); !strings.Contains(out, message) {
		s.Fatalf("%s: want %q, got\n%s", commands, message, out)
	}
}

func (s *site) replace(hosts ...string) {
	s.control("wipe", hosts...)
	s.provision(s.version, hosts...)
}

func (s *site) callFromScript() {
	s.prints(`printf '%s\n' prod/apply.sh 'echo the script continues' | bash -e`, "the script continues")
}

func (s *site) commitToGit() {
	s.run("ws", `git -C prod init -q; git -C prod add .; git -C prod -c user.name=ops -c user.email=ops@example.com commit -qm prod
		git clone -q prod clone/prod
		{ cat prod/passwords/*; echo PRIVATE KEY; } >patterns; ! grep -rFf patterns clone`)
	s.refusedEarly("cleat init clone/prod || clone/prod/apply.sh", "is missing")
	s.follow("Share prod/ with a team")
	s.run("ws", "tar -C clone/prod -xf ~/secrets.tar; clone/prod/apply.sh n1.example.com")
}

func (s *site) installStaleCopy() {
	s.run("ws", `cleat init prod --add-user fired --grant read:config; mkdir stale; cp -R prod stale/
		cleat init prod --remove-user fired; prod/apply.sh`)
	s.replace("n3")
	s.refusedEarly("stale/prod/apply.sh n3.example.com", "later or different run")
	s.run("ws", "prod/apply.sh n3.example.com")
	s.refused("cleat kv ls -s n3.example.com --context stale/prod/contexts/fired.json", "uthorization")
}

func (s *site) bringWebCertificate() {
	s.run("ws", `(cd prod/n3.example.com
		openssl req -x509 -key server-key.pem -subj /CN=n3 -CA ../ca.pem -CAkey ../ca-key.pem -out server.pem \
			-addext subjectAltName=DNS:n3.example.com -addext extendedKeyUsage=serverAuth)
		cleat init prod`)
	s.refusedEarly("prod/apply.sh", "clientAuth")
	if s.version == currentVersion { // The operator copies it to the host instead.
		s.run("n3", "cat /share/ops/prod/n3.example.com/server.pem >/etc/cleat/server.pem")
		s.await("ws", "cleat cluster ok-to-stop n3"+asAdmin+" | grep clientAuth")
		s.run("n3", "cat /etc/cleat/pristine/server.pem >/etc/cleat/server.pem")
	}
	s.run("ws", "rm prod/n3.example.com/server.pem; cleat init prod; prod/apply.sh")
}

func (s *site) breakBackup() {
	s.run("n3", "touch /srv/backups")
	s.refusedEarly("cleat init prod --backup /srv/backups; prod/apply.sh", "the new backup target")
	s.refusedEarly(`cleat init prod --backup s3://backups/prod --backup-env AWS_ENDPOINT_URL=http://ws.example.com:9000 \
		--backup-env AWS_ACCESS_KEY_ID=id --backup-env AWS_SECRET_ACCESS_KEY=secret; prod/apply.sh`, "connection refused")

	// Once it is installed, a target that fails prevents neither a change of passwords nor the replacement of a host.
	s.run("ws", "prod/apply.sh --ignore-backup")
	s.prints("cleat init prod --rotate-password backup; prod/apply.sh", "warning: the backup is failing")
	s.replace("n3")
	s.prints("prod/apply.sh n3.example.com", "warning: the backup is failing")
	s.run("ws", "cleat init prod --backup /share/backups; prod/apply.sh")
}

func (s *site) addOnceStartedHost() {
	s.replace("n4")
	s.run("n4", "systemctl enable --now cleat")
	s.await("n4", "cleat kv add trial")
	s.refusedEarly("cleat init prod --hosts n4.example.com; prod/apply.sh", "of a standalone server")
	s.run("n4", "cleat kv del trial --force")
	s.follow("Add a server")
	s.servers = []string{"n1", "n2", "n3", "n4"}
	s.prints("cleat kv get config color -s n4.example.com", "blue")
}

// Staging has the same cluster name and authority. Production's routes no longer list n4, but its servers remember it.
func (s *site) giveAddressToStaging() {
	s.run("ws", "sed -i /n4/d prod/n[123]*/routes.conf; prod/apply.sh")
	s.replace("n4")
	s.run("ws", `mkdir -p staging/prod; cp prod/ca*.pem staging/prod
		cleat init staging/prod --hosts n4.example.com,n7.example.com,n8.example.com`)
	s.refused("staging/prod/apply.sh --timeout 20 n4.example.com", "is not healthy")
	s.refused("cleat kv put config color staging -s n4.example.com --context staging/prod/contexts/app.json", "")
	s.prints("cleat kv get config color -s n1.example.com", "blue")
	s.replace("n4")
	s.run("ws", "rm prod/*/routes.conf; cleat init prod; prod/apply.sh")
}

func (s *site) removeDeadServer() {
	s.control("off", "n4")
	s.follow("Remove a server")
	s.servers = s.servers[:3]
}

func (s *site) leaveRemovedServerRunning() {
	s.replace("n4")
	s.follow("Add a server")
	s.run("ws", `sudo systemd-run --unit watcher --uid ops --same-dir sh -c \
		'exec cleat kv watch config -s n4.example.com --context prod/contexts/app.json >watched'`)
	s.await("ws", "grep blue watched")
	s.run("ws", "cleat cluster remove n4 --force"+asAdmin)
	s.await("ws", "! cleat kv ls -s n4.example.com")
	s.run("ws", "cleat kv put config color green")
	s.await("ws", "grep green watched")
	s.control("wipe", "n4")
	s.run("ws", "sudo systemctl stop watcher; cleat init prod --remove n4.example.com; prod/apply.sh")
}

func (s *site) replaceUnderNewName() {
	s.control("wipe", "n3")
	s.replace("n5")
	s.follow("Replace a host under a new name")
	s.servers = []string{"n1", "n2", "n5"}
}

func (s *site) restoreWithoutGroup(w *writer) {
	safe := time.Now()
	s.await("ws", "cleat backup restore /share/backups --bucket ledger --as drill --to-time "+safe.Add(time.Second).UTC().Format(time.RFC3339))
	restore := "cleat backup restore /share/backups --replace-empty --skip-existing --from " + s.run("ws", "echo "+latestCluster)
	s.replace(s.servers...)
	w.ledger.ForgetAfter(safe)
	s.run("ws", "sudo gpasswd --delete ops backups; prod/apply.sh --new-cluster")
	s.refused(restore, "this user may not read")
	s.run("ws", "sudo gpasswd --add ops backups")
	s.run("ws", restore)
}
