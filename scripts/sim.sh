#!/usr/bin/env bash
# sim.sh SUITE [FLAG...]: run simulations, which are reproducible from a seed.
#
#   ""        whole clusters; the flags select the seeds and the duration. A failure prints its replay command
#   planted   enable each planted bug in turn and find a seed that detects it; with flags, whole clusters only
set -euo pipefail
cd "$(dirname "$0")/.."
suite=$1
shift
if [ "$(uname)" != Linux ]; then
  echo "sim: replayable simulations need Linux; elsewhere, run go test ./sim/clusters -run TestSeeds" >&2
  exit 1
fi
scripts/simruntime.sh bin/.simruntime
overlay=(-overlay bin/.simruntime/overlay.json -v -vet=off -count=1 -timeout 0)
export CGO_ENABLED=0
case "$suite" in
  "")
    [ $# -gt 0 ] || set -- -for 10m
    exec go test "${overlay[@]}" -tags replay ./sim/clusters -run TestSeeds "$@"
    ;;
  planted)
    plant=(go test "${overlay[@]}" -tags planted,replay -run TestPlanted)
    status=0
    [ $# -gt 0 ] || "${plant[@]}" ./sim/groups ./internal/cluster/repair || status=$?
    "${plant[@]}" ./sim/clusters "$@"
    exit $status
    ;;
  *) echo "make sim SUITE=planted, or without SUITE" >&2; exit 2 ;;
esac
