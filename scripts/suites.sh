#!/usr/bin/env bash
# chaos.sh [SUITE]: inject faults into real servers under load, and check that no acknowledged write is lost.
# Without a suite, list the suites.
#
# CYCLES is the number of faults (100), MIB the size of the snapshot in cluster-state (300), and READS the read mode of the
# linearizability suites (index, or lease). SEED replays the faults of an earlier run.
set -euo pipefail
cd "$(dirname "$0")/.."
cycles=${CYCLES:-100} mib=${MIB:-300}

# name | flags of go test | description. A suite marked "root" needs root, loop devices and strace.
suites="
all               | -tags invariants                                                        | every suite that needs no root, with a few faults each
production        |                                                                         | all features together, from an upgrade of 0.4 to the loss of the cluster; COUNT runs
bystander         |                                                                         | the slowest put during maintenance of an aged bucket, for each number in REVISIONS
history           |                                                                         | every way to start a new history, with watchers, mirrors, backups and locks
kill              | -run TestChaosKill -cycles $cycles                                      | kill -9 of a single server
powercut          | -tags faults -run TestPowerCut -cuts $cycles                            | root: simulated power cuts on a real file system
syncfail          | -tags faults -run TestSyncFailure                                       | root: an fsync fails, followed by a power cut
fullvolume        | -tags faults -run TestFullVolume -fillings 10                           | root: a volume of 32 MiB is filled repeatedly, also by another process
fulldisk          | -tags faults -run TestChaosFullDisk -kills $cycles                      | root: another process fills and frees the disk of a leader or follower
stall             | -tags faults -run TestChaosStall -kills $cycles                         | root: slow or stalled disks on three servers
cluster-kill      | -run TestChaosClusterKill -kills $cycles                                | kill -9 of the leader of three servers
cluster-pause     | -run TestChaosClusterPause -kills $cycles -pause 10s                    | the leader of three servers is paused for ten seconds
cluster-part      | -run TestChaosPartition|TestIsolatedServersOneOutcome -kills $cycles    | every network partition of three servers
cluster-links     | -run TestChaosLinks -kills $cycles                                      | links between three servers are slow, narrow, lossy, or dead in one direction
cluster-damage    | -run TestChaosDamage -kills $cycles                                     | the files of one of three servers are corrupted
cluster-blind     | -run TestChaosTwoStatesLost -kills $cycles                              | the engines of two of three servers are corrupted, but not their logs
cluster-garbage   | -run TestChaosGarbageTail -kills $cycles                                | log tails are corrupted until a bucket has no quorum
cluster-rest      | -run TestChaosRest -kills $cycles                                       | one of three servers fails while its buckets are quiesced
cluster-state     | -run TestChaosSnapshotResume -mib $mib                                  | connections break during a snapshot transfer
cluster-outsiders | -run TestChaosOutsiders -kills $cycles                                  | faults of five servers, each without a replica of some buckets
cluster-scale     | -run TestChaosScale -kills $cycles -killwithin 15s                      | a server is killed while the replica count changes
cluster-rebirth   | -run TestChaosRebirth -kills $cycles                                    | a bucket is deleted and recreated while servers are down
cluster-replace   | -run TestChaosRollingReplacement -replacements $cycles -buckets 200     | servers are replaced in turn, with empty disks and new addresses, gated on /healthz
cluster-workers   | -run TestChaosWorkers -kills $cycles                                    | faults while workers share a durable consumer
backup            | -tags backup -run TestBackup                                            | followers, servers and S3 fail, then all data is destroyed and restored; needs SeaweedFS
markers           | -tags markers -run TestMarkersStayLevel                                 | keys are created and deleted for 20 minutes; memory, disk and listings must stay level
locks             | -race -tags leases -run TestLocks                                       | cleat lock and cleatkv contend for five minutes; holders are killed and paused, leaders are killed
locks-mixed       | -race -tags leases -run TestLocks -released $PWD/bin/cleat-released     | the same with kills only, and half of the contenders from the release that make upgrade built
transfers         | -tags leases -run TestTransfers                                         | cleatkv transactions and views balance while each server is killed, frozen and cut off
cut-off           | -tags leases -run TestCutOff                                            | Go and JavaScript watchers and members on a server that is isolated; then all servers stop
failover          | -tags leases -run TestFailover -parallel 6                              | the manual's programs while servers are killed, frozen, cut off, or have no quorum; needs HAProxy
discovery         | -tags leases -run TestDiscovery                                         | Go, JavaScript and Python members are killed, after a rolling restart; needs nats-py
linearizable      | -run TestLinearizableWith|TestStaleReads -kills $cycles -ops 100000     | faults on three servers, with a linearizability check
linearizable-mix  | -run TestLinearizableMix -kills $cycles                                 | the same with five servers, every engine and every bucket operation
"
if [ "${1:-}" = production ]; then
  scripts/released.sh 16227560 bin/cleat-0.4
  CLEAT_COMPAT_SERVER="bin/cleat server" exec go test -v -count="${COUNT:-1}" -timeout 120m ./test/production \
    -revisions "${REVISIONS:-1000000}" -watchers 100 -absence 30s -full-disk -released "$PWD/bin/cleat-0.4"
fi
if [ "${1:-}" = bystander ]; then
  status=0
  for revisions in ${REVISIONS:-300000 3000000}; do
    CLEAT_COMPAT_SERVER="bin/cleat server" go test -bench "Bystander/${ENGINE:-}" -benchtime 1x -timeout 120m ./test/aged -revisions "$revisions" || status=1
  done
  exit $status
fi
if [ "${1:-}" = history ]; then
  CLEAT_COMPAT_SERVER="bin/cleat server" exec go test -v -count=1 -timeout 60m ./test/history
fi
while IFS= read -r line; do
  read -r name _ <<<"$line"
  if [ -n "$name" ] && [ "$name" = "${1:-}" ]; then
    flags=${line#*| } flags=${flags% | *}
    read -ra flags <<<"$flags"
    CLEAT_COMPAT_SERVER="bin/cleat server" exec go test -v -count=1 -timeout 120m ./test/chaos -seed "${SEED:-$RANDOM}" -reads "${READS:-index}" "${flags[@]}"
  fi
done <<<"$suites"
echo "make chaos SUITE=..."
awk -F ' +[|] ' 'NF { printf "  %-19s %s\n", $1, $NF }' <<<"$suites"
[ -z "${1:-}" ]
