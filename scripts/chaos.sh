#!/usr/bin/env bash
# chaos.sh [SUITE]: real servers under load while something goes wrong; then nothing acknowledged may be missing. Without a suite: the list.
#
# CYCLES says how many faults there are (100), MIB how large a state is that is sent (300), READS the read mode of the
# linearizability suites (index, or lease).
set -euo pipefail
cd "$(dirname "$0")/.."
cycles=${CYCLES:-100} mib=${MIB:-300}

# name | flags of go test | what goes wrong. "root" says that a suite needs it, with loop devices and strace.
suites="
all               | -tags invariants                                                        | every suite that needs no root, with a few faults each
kill              | -run TestChaosKill -cycles $cycles                                      | kill -9 of a single server
powercut          | -tags faults -run TestPowerCut -cuts $cycles                            | root: the power of a real server's file system is cut
syncfail          | -tags faults -run TestSyncFailure                                       | root: a sync of a real server fails, then its power is cut
fullvolume        | -tags faults -run TestFullVolume -fillings 10                           | root: a volume of 32 MiB is filled again and again, also by somebody else
stall             | -tags faults -run TestChaosStall -kills $cycles                         | root: disks of three servers are slow, or stand still
cluster-kill      | -run TestChaosClusterKill -kills $cycles                                | kill -9 of the leader of three servers
cluster-pause     | -run TestChaosClusterPause -kills $cycles -pause 10s                    | the leader of three servers stands still for ten seconds
cluster-part      | -run TestChaosPartition|TestIsolatedServersOneOutcome -kills $cycles    | three servers are parted in every way
cluster-links     | -run TestChaosLinks -kills $cycles                                      | links between three servers are slow, narrow, lossy, or dead in one direction
cluster-damage    | -run TestChaosDamage -kills $cycles                                     | files of one of three servers are damaged
cluster-blind     | -run TestChaosTwoStatesLost -kills $cycles                              | the states that two of three servers have are spoiled, not the logs
cluster-garbage   | -run TestChaosGarbageTail -kills $cycles                                | the ends of logs are garbage, so that a bucket has no majority left
cluster-rest      | -run TestChaosRest -kills $cycles                                       | servers are taken from three whose buckets nobody uses
cluster-state     | -run TestChaosSnapshotResume -mib $mib                                  | a server that was away for long is sent a state, and connections break on the way
cluster-outsiders | -run TestChaosOutsiders -kills $cycles                                  | faults of five servers, each without a replica of some buckets
cluster-scale     | -run TestChaosScale -kills $cycles -killwithin 15s                      | the number of replicas changes, and a server is killed on the way
cluster-rebirth   | -run TestChaosRebirth -kills $cycles                                    | a bucket is deleted and created again while servers are away
cluster-replace   | -run TestChaosRollingReplacement -replacements $cycles -buckets 200     | servers are replaced in turn, with empty disks and new addresses, gated on /healthz
cluster-workers   | -run TestChaosWorkers -kills $cycles                                    | faults while workers share a durable consumer
backup            | -tags backup -run TestBackup                                            | followers, servers and S3 fail, then all data is destroyed and restored; needs SeaweedFS
locks             | -tags leases -run TestLocks                                             | eight cleat lock contenders for five minutes; holders are killed and paused, leaders are killed
discovery         | -tags leases -run TestDiscovery                                         | Go, JavaScript and Python members are killed, after a rolling restart; needs nats-py
linearizable      | -run TestLinearizableWith|TestStaleReads -kills $cycles -ops 100000     | faults while it is checked what clients of three servers see
linearizable-mix  | -run TestLinearizableMix -kills $cycles                                 | faults of up to all of five servers, on each engine, while clients do all that they can
"
while IFS= read -r line; do
  read -r name _ <<<"$line"
  if [ -n "$name" ] && [ "$name" = "${1:-}" ]; then
    flags=${line#*| } flags=${flags% | *}
    read -ra flags <<<"$flags"
    CLEAT_COMPAT_SERVER="bin/cleat server" exec go test -v -count=1 -timeout 120m ./test/chaos -reads "${READS:-index}" "${flags[@]}"
  fi
done <<<"$suites"
echo "make chaos SUITE=..."
sed -E '/^$/d; s/^([a-z-]+) .* \| /  \1\t/' <<<"$suites" | expand -t 22
[ -z "${1:-}" ]
