package kubernetes

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
)

var pauseMax = flag.Duration("pause", 3*time.Second, "the longest pause of writes to accept while a majority runs")

const (
	servers = "-n kv -l app.kubernetes.io/component=server"
	podUIDs = "kubectl -n kv get pods cleat-prod-0 cleat-prod-1 cleat-prod-2 -o jsonpath={.items[*].metadata.uid}"
	ask     = "kubectl get --raw /api/v1/namespaces/cleat-test/pods/workload:8080/proxy/"
)

// The tasks share one cluster, which starts with the last release. All after the upgrade are independent.
func TestPage(t *testing.T) {
	effort.Long(t)
	s := newSite(t)
	s.withReleasedTool(s.install) // A new directory may use flags that the older image lacks.
	summary := fmt.Sprintf("%-20s %13s %7s %6s %10s", "task", "longest pause", "writes", "holds", "lost holds")
	defer func() { t.Log("\n" + summary) }()
	for _, task := range []struct {
		name     string
		majority bool // runs throughout
		do       func(*site)
	}{
		{"upgrade", true, (*site).upgrade},
		{"add a user", true, (*site).addUser},
		{"mistakes", true, (*site).mistakes},
		{"renew", true, (*site).renew},
		{"stopped rotation", true, (*site).stoppedRotation},
		{"out of memory", true, (*site).outOfMemory},
		{"grow the volumes", true, (*site).growVolumes},
		{"deploy from git", true, (*site).deployFromGit},
		{"scale up and down", true, (*site).scale},
		{"evict", true, (*site).evict},
		{"replace a volume", true, (*site).replaceVolume},
		{"delete all pods", false, (*site).deleteAllPods},
		{"scale to one", false, (*site).scaleToOne},
		{"lose prod", false, (*site).loseDirectory},
		{"lose two volumes", false, (*site).loseTwoVolumes},
		{"lose all volumes", false, (*site).loseAllVolumes},
		{"uninstall", false, (*site).uninstall},
	} {
		usable := true
		t.Run(task.name, func(t *testing.T) {
			s := *s
			s.T, usable = t, false
			task.do(&s)
			usable = true
			var r report
			s.must(json.Unmarshal([]byte(s.run(ask+"check")), &r))
			summary += fmt.Sprintf("\n%-20s %11.1f s %7d %6d %10d", task.name, r.Pause.Seconds(), r.Writes, r.Holds, r.LostHolds)
			if len(r.Problems) > 0 || task.majority && (r.Pause > *pauseMax || r.LostHolds > 0) {
				t.Errorf("%+v", r)
			}
		})
		if !usable {
			return
		}
	}
}

func (s *site) install() {
	s.follow("Install")
	s.refused("prod/apply.sh --new-cluster", "is not empty")
	s.forwarded(func() {
		s.follow("Connect")
		s.run("cleat kv add ledger >/dev/null; cleat kv add locks >/dev/null")
		s.run(`curl -fsS --cacert prod/ca.pem https://localhost:8222/console/ | grep -i '<title'
			curl -si --http1.1 --max-time 3 --cacert prod/ca.pem -H 'Origin: https://localhost:8222' -H 'Connection: Upgrade' -H 'Upgrade: websocket' \
				-H 'Sec-WebSocket-Version: 13' -H 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==' https://localhost:8222/console/socket | grep -a ' 101 '`)
	})
	s.run(`kubectl -n cleat-test apply -f prod/kubernetes/secrets/user-app.yaml -f "$TESTDATA/workload.yaml"
		kubectl -n cleat-test wait --for condition=Ready pod/workload --timeout 2m`)
}

// awaitReady waits for this number of ready servers, without the help of apply.sh.
func (s *site) awaitReady(n int) {
	s.Helper()
	s.await(fmt.Sprintf(`pods=$(kubectl get pods %s) && test $(echo "$pods" | grep -c '1/1 *Running') = %d`, servers, n))
}

// undisturbed requires that f restarts none of the first three pods.
func (s *site) undisturbed(f func()) {
	s.Helper()
	before := s.run(podUIDs)
	f()
	if s.run(podUIDs) != before {
		s.Error("a pod was restarted")
	}
}

func (s *site) upgrade() {
	s.follow("Upgrade")
	s.run(`for i in 0 1 2; do test "$(kubectl -n kv exec cleat-prod-$i -- cleat version)" = "$(cleat version)"; done`)
	if log, err := s.try("kubectl logs --tail -1 " + servers); err != nil || strings.Contains(log, "Storage limit reached") {
		s.Errorf("%v\n%s", err, log)
	}
}

func (s *site) addUser() {
	const page = "kubectl get --raw /api/v1/namespaces/kv/pods/web:8080/proxy/"
	s.follow("Add a user")
	s.forwarded(func() {
		s.follow("Deliver a file to a pod")
		s.await(page + " | grep blue")
		s.run("cleat kv put config nginx 'nonsense;'")
		s.await("kubectl -n kv logs web -c export | grep nonsense")
		s.run("kubectl -n kv exec web -c nginx -- busybox grep blue /var/lib/nginx/nginx.conf")
		s.run("sed -i s/blue/green/ nginx.conf; cleat kv put config nginx --file nginx.conf")
		s.await(page + " | grep green")
	})
	s.run("kubectl -n kv logs web -c export; kubectl -n kv delete pod web")
}

func (s *site) mistakes() {
	s.undisturbed(func() {
		s.run("cp -R prod stale; cleat init prod --servers 3; prod/apply.sh")
		s.refused("cleat init stale; stale/apply.sh", "outdated")
		s.refused("prod/apply.sh --new-cluster", "is not empty")
		s.refused("prod/apply.sh --recover cleat-prod-0 --i-accept-loss", "has a quorum")
		for _, m := range []struct{ change, message string }{
			{`sed -i 's/"uid":"/&x/' copy/.cleat-kubernetes`, "another Kubernetes cluster"},
			{"echo 'prot: 1' >>copy/kubernetes/cleat.conf", "prot"},
			{"cleat init copy --backup-env AWS_SECRET_ACCESS_KEY=wrong", "new backup target does not work"},
			{"sed -i s/10Gi/9Gi/ copy/kubernetes/statefulset.yaml", "a volume cannot shrink"},
		} {
			s.refused("rm -rf copy; cp -R prod copy; "+m.change+"; copy/apply.sh", m.message)
		}
	})
}

func (s *site) renew() {
	s.run("cleat init prod --rotate-password admin,backup")
	s.follow("Renew the certificate")
	s.forwarded(func() {
		s.run("openssl s_client -connect localhost:8222 </dev/null 2>/dev/null | openssl x509 | cmp - prod/kubernetes/secrets/server.pem")
	})
	s.run("test $(kubectl -n kv get secrets | grep -c cleat-prod-server-) = 1")
}

// The pipeline has a clone and the Secrets' files, but neither the authority's key nor the state.
func (s *site) deployFromGit() {
	s.run(`cleat init prod --add-user ci --grant read:config
		git init -q; git add prod; git checkout-index --all --prefix pipeline/
		test -z "$(grep -rlF -e 'PRIVATE KEY' -e test-secret -f prod/passwords/admin pipeline)"
		cp -R prod/kubernetes/secrets pipeline/prod/kubernetes/`)
	s.run("cd pipeline\n" + s.blocks("Deploy from git")[0].text)
	s.run(`for i in 0 1 2; do kubectl -n kv exec cleat-prod-$i -- cleat kv ls config --user ci --password $(cat prod/passwords/ci); done`)
}

func (s *site) scale() {
	s.undisturbed(func() {
		s.follow("Scale up")
		s.forwarded(func() {
			s.run("cleat kv edit ledger --replicas 5 >/dev/null")
			s.await("test $(cleat cluster peers ledger | grep -c current) = 5")
			s.refused("cleat init prod --servers 3; prod/apply.sh --timeout 40", "more than 3 replicas")
			s.run("cleat kv edit ledger --replicas 3 >/dev/null")
		})
		s.run("kubectl -n kv exec cleat-prod-0 -- cleat cluster balance --replicas")
		s.follow("Scale down")
		s.run("test $(kubectl -n kv get pvc -o name | wc -l) = 3")

		// The name is used again, and a pipeline then stops that server without removing it.
		s.run("cleat init prod --servers 4; prod/apply.sh")
		s.run("cleat init prod --servers 3; kubectl apply -k prod; kubectl -n kv wait --for delete pod/cleat-prod-3 --timeout 2m; prod/apply.sh")
		s.run("test $(kubectl -n kv get pvc -o name | wc -l) = 3")
	})
}

func (s *site) evict() {
	const evict = `evict() { echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$1'"}}' |
		kubectl create --raw /api/v1/namespaces/kv/pods/$1/eviction -f -; }; `
	s.await(evict + "evict cleat-prod-0")
	s.refused(evict+"evict cleat-prod-1", "disruption budget")
	s.awaitReady(3)
}

func (s *site) deleteAllPods() {
	s.run("kubectl -n kv delete pods --all")
	s.awaitReady(3)
}

func (s *site) scaleToOne() {
	s.run("kubectl -n kv scale statefulset cleat-prod --replicas 1")
	s.awaitReady(0)
	s.refused("prod/apply.sh --recover cleat-prod-0 --i-accept-loss", "other claims have data")
	s.run("prod/apply.sh")
}

func (s *site) loseDirectory() {
	s.run(`prod/apply.sh; mv prod lost; mkdir -p prod/passwords
		key() { kubectl -n kv get $1 -o "jsonpath={.data.$2}" | base64 -d; }
		for secret in $(kubectl -n kv get secrets -o name); do
			case $secret in
			*-server-*) key $secret 'users\.conf' >prod/users.conf ;;
			*-user-*) key $secret password >prod/passwords/$(key $secret user) ;;
			esac
		done`)
	first, _, _ := strings.Cut(s.blocks("Install")[0].text, "\nprod/apply.sh")
	s.run(first + " --image cleat:0.14.0; cp lost/*.yaml prod/; kubectl -n cleat-test apply -f prod/kubernetes/secrets/user-app.yaml")
	s.follow("If prod/ is lost")
}

// The second volume goes after the first pod has stopped, so the survivor has every acknowledged write.
func (s *site) loseTwoVolumes() {
	s.run(`kubectl -n kv scale statefulset cleat-prod --replicas 2; kubectl -n kv delete pvc data-cleat-prod-2
		kubectl -n kv delete pvc/data-cleat-prod-1 pod/cleat-prod-1; kubectl -n kv scale statefulset cleat-prod --replicas 3`)
	s.awaitReady(0)
	s.refused("prod/apply.sh --new-cluster", "is not empty")
	s.refused("prod/apply.sh --recover cleat-prod-0", "bucket ledger of account APP: kept")
	s.follow("Recover from two lost volumes")
	s.await(ask + "watch-again")

	// The copy is still a member of the old cluster.
	s.run(`sed "s/CLAIM/$(kubectl -n kv get pvc -o name | grep -o 'saved-.*')/" "$TESTDATA/saved.yaml" | kubectl -n kv apply -f -`)
	s.await("kubectl -n kv logs saved | grep -A 9 'can be recovered.* without cleat-prod-[12]' | grep 'ledger.*kept'")
	s.run("kubectl -n kv delete pod saved")
}

func (s *site) loseAllVolumes() {
	s.forwarded(func() {
		s.await(`cleat backup list s3://backups/prod -o json | grep -o '"cluster": *"[^"]*' | tail -n 1 | cut -d '"' -f 4 >lost-cluster &&
			cleat backup restore s3://backups/prod --from $(cat lost-cluster) --bucket ledger --as drill --to-time ` + s.run(ask+"mark"))
	})
	s.run("kubectl delete pvc,pods " + servers + "; kubectl apply -k prod")
	s.run(ask + "forget-since-mark")
	s.refused("prod/apply.sh --timeout 60", "--new-cluster")
	s.run("for i in 0 1 2; do kubectl -n kv exec cleat-prod-$i -- cleat kubernetes volume /data | grep empty; done")

	blocks := s.blocks("Restore after a total loss")
	form, list, _ := strings.Cut(blocks[0].text, "\n")
	s.run(form)
	s.forwarded(func() {
		s.run(list)
		// The backup may have seen the drill's bucket without finishing its first copy.
		out, err := s.try(blocks[1].text)
		exit, _ := errors.AsType[*exec.ExitError](err)
		s.Log(out)
		if err != nil && (exit == nil || exit.ExitCode() != 3 || !strings.Contains(out, "cannot restore bucket drill, whose first copy")) {
			s.Fatal(err)
		}
	})
	s.await(ask + "watch-again")
}

// The check after the task finds every write again.
func (s *site) uninstall() {
	s.run("kubectl delete -k prod")
	s.await("test -z \"$(kubectl get pods -o name " + servers + ")\"")
	s.run("prod/apply.sh")
}
