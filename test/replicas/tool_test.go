package replicas

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

// oldBuckets creates the buckets a, b and c on the nats-server, each with 0.8 MB and a backup.
const oldBuckets = `head -c 200000 /dev/urandom >value
for b in a b c; do
	nats -s $OLD kv add $b
	for k in 1 2 3 4; do cleat kv put $b $k --file value -s $OLD; done
done >/dev/null
cleat backup create backups -s $OLD
`

func TestBackupOfRaisedBucketRestoresOnNATSServer(t *testing.T) {
	s := newSite(t, process.Options{})
	s.run(t, "cleat kv add b; cleat kv put b k v; nats stream backup KV_b copy --no-progress; cleat kv backup b own")
	s.run(t, "nats -s $OLD stream restore copy --no-progress; cleat kv edit b --history 2 -s $OLD -o json", `"replicas": 1`)
	for _, restore := range []string{"nats stream restore own --replicas 1 --no-progress", "cleat kv restore own", "cleat kv restore copy --replicas 1"} {
		s.run(t, "export NATS_URL=$OLD; nats kv del b --force;"+restore+"; cleat kv edit b --replicas 1; nats kv get b k --raw", "v")
	}
	s.fail(t, "nats -s $OLD stream info KV_b --json | grep replicas_asked")
}

func TestRestoreAndAdoptionOnSmallServers(t *testing.T) {
	s := newSite(t, process.Options{Edit: func(_ *process.Server, text string) string {
		return strings.Replace(text, "store_dir", "max_file: 2MB, store_dir", 1)
	}})
	s.run(t, oldBuckets)
	const edit = "to replicate it on three servers: cleat kv edit c --replicas 3"
	// A server measures what other leaders have stored on it every two seconds, and may admit too much until then.
	const measured = "; sleep 4"
	s.run(t, "cleat backup restore backups --bucket a --bucket b"+measured)
	s.fail(t, "cleat backup restore backups --bucket c", "cannot restore bucket c", "restore with one replica: add --replicas 1")
	s.run(t, "for b in a b; do cleat kv del $b --force; done"+measured)
	s.run(t, "cleat backup restore backups --replicas 1"+measured, edit)
	s.run(t, "cleat kv edit a --replicas 3")
	s.fail(t, "cleat kv edit b --replicas 3", "no room for a replica of", "raise their max_file")
	s.run(t, "cleat kv put c k v"+measured)
	s.run(t, "for b in a b c; do cleat kv del $b --force; done"+measured)

	s.run(t, "cleat adopt follow KV_a KV_b --once --from $OLD"+measured)
	s.fail(t, "cleat adopt follow --once --from $OLD", "add --replicas 1")
	s.run(t, "cleat adopt switch --force --replicas 1 --from $OLD", "copying it anew", edit)
	for _, stream := range []string{"KV_a", "KV_b", "KV_c"} {
		s.expect(t, stream, 1, 1)
	}
}

func TestRestoreAndAdoptionUnderQuotaKeepTheirCount(t *testing.T) {
	s := newSite(t, process.Options{Extra: "accounts { A { jetstream { max_file: 3MB }, users: [{user: a, password: a}] } }\nno_auth_user: a"})
	s.run(t, oldBuckets+"nats -s $OLD kv add m --mirror a; nats -s $OLD kv purge a 1 --force")
	for _, command := range []string{"cleat backup restore backups", "cleat adopt switch --force --from $OLD"} {
		s.run(t, command, "reason: a restore or migration keeps its count under a storage quota", "cleat kv edit c --replicas 3")
		for _, stream := range []string{"KV_a", "KV_b", "KV_c"} {
			s.expect(t, stream, 1, 1)
		}
		if strings.Contains(command, "adopt") {
			s.expect(t, "KV_m", 1, 1)
			s.run(t, "cleat kv del m --force")
		}
		s.deleteAll(t, "a b c")
	}
	s.run(t, "cleat kv add b; nats stream backup KV_b copy --no-progress; cleat kv del b --force; nats stream restore copy --no-progress")
	s.expect(t, "KV_b", 3, 1)
	s.run(t, "for k in 1 2 3 4; do cleat kv put b $k --file value; done >/dev/null; cleat kv backup b full; nats stream backup KV_b raised --no-progress")
	s.deleteAll(t, "b")
	s.run(t, "cleat backup restore backups --bucket a --bucket c")
	s.fail(t, "nats stream restore raised --no-progress", "it has 3 replicas, and cleat's --replicas 1 restores it with one")
	s.fail(t, "cleat kv restore full", "restore with one replica: add --replicas 1")
	s.run(t, "cleat kv restore full --replicas 1; for b in a b c; do cleat kv del $b --force; done", "cleat kv edit b --replicas 3")
	s.run(t, "cleat kv add large --max-bucket-size 1500KB", "bucket large has one replica", "reason: three replicas do not fit: insufficient storage")
}

func TestStopThatWouldEmptyAMemoryBucket(t *testing.T) {
	s := newSite(t, process.Options{Extra: `no_auth_user: a
		accounts { A { jetstream: enabled, users: [{user: a, password: a}] }, $SYS { users: [{user: sys, password: sys}] } }`})
	const ask = "cleat cluster ok-to-stop n1 --user sys --password sys"
	s.run(t, "cleat kv add b --storage memory --replicas 1 --tags n1; cleat kv add file --replicas 1 --tags n1; cleat kv put file k v;"+ask)
	s.fail(t, "cleat kv put b k v;"+ask, "bucket b of account A has its only replica in memory", "cleat kv edit b --replicas 3", "--accept-memory-loss")
	s.run(t, ask+" --accept-memory-loss", "bucket b of account A has its only replica there and would be emptied")
	s.fail(t, ask+" --accept-memory-loss --for-good", "bucket file of account A has its only replica there and would be lost")
}
