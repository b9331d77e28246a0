#!/usr/bin/env bash
# bench.sh [SUITE]: run a benchmark; docs/benchmarks.md has the results.
# KEYS is the number of keys (default 1000000), and BUCKETS the number of buckets (default 1000).
set -euo pipefail
cd "$(dirname "$0")/.."
export CLEAT_COMPAT_SERVER="bin/cleat server"
case "${1:-}" in
  go) go test -pgo=off -run '^$' -bench . -benchmem ./... ;;                          # the Go benchmarks
  compare)                                                                   # compare with nats-server on one and three servers, and update the tables and charts in docs/benchmarks.md; SHORT=1 for a minute
    go run ./test/compare ${SHORT:+-for 300ms -turns 1 -keys 1000,10000,100000 -settle 1s}
    ;;
  tables) go run ./test/tables -keys "${KEYS:-1000000}" ;;                   # many keys on each engine, and on nats-server: times, memory, disk
  writes) go run ./test/tables -what writes -keys 200000 -systems file,rocksdb,memory,nats,nats-always ;; # bytes written and fsyncs per put, with strace
  pauses) go run ./test/tables -what pauses -keys 1200000 -systems file,rocksdb -realtime ;; # as root: latency during compaction and other background work
  growth) go run ./test/tables -what growth -keys "${KEYS:-1000000}" -systems file ;; # cost of a put with many keys, buckets, connections or watchers
  tenants) go run ./test/tenants -servers "${SERVERS:-1}" ;;                 # latency of a quiet account while another runs expensive requests
  watchers) go run ./test/fleet -what watchers ${ARGS:-} ;;                  # 10,000 watchers: delivery time, memory, recovery from a kill; ARGS='-watchers 500'
  slowdisk) go run ./test/fleet -what slowdisk ${ARGS:-} ;;                  # puts when an fsync takes 5 ms, with strace; ARGS='-for 2s -sync 10ms'
  overload) go run ./test/fleet -what overload ${ARGS:-} ;;                  # twice the capacity for a minute; ARGS='-for 10s'
  renewals) go run ./test/renewals ;;                                        # server CPU and disk writes of 10,000 leases that are renewed every 3 s
  ranges) go run ./test/ranges -keys "${KEYS:-1000000}" ;;                   # server CPU of a page of 500 keys, beside etcd, which must be on the PATH
  retention) go run ./test/retention ;;                                      # CPU per put and memory with and without a retention window
  syncs) scripts/groupcommit.sh bin/cleat server ;;                          # fsyncs per put, with strace
  idle)                                                                      # idle buckets on three servers; 200 of them are compared with nats-server
    go run ./test/idle -buckets "${BUCKETS:-1000}"
    go run ./test/idle -buckets 200
    CLEAT_COMPAT_SERVER=nats-server go run ./test/idle -buckets 200
    ;;
  *)
    echo "make bench SUITE=..."
    sed -nE 's/^  ([a-z]+)\) .* # (.*)/  \1\t\2/p; s/^  ([a-z]+)\) +# (.*)/  \1\t\2/p' "$0" | expand -t 10
    [ -z "${1:-}" ]
    ;;
esac
