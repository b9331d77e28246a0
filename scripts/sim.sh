#!/usr/bin/env bash
# sim.sh SUITE [FLAG...]: simulations, which repeat themselves from a seed.
#
#   ""        whole clusters; the flags say which seeds, and for how long. A failure says what repeats it
#   planted   faults are planted in the servers, one after another: which seed finds each? With flags, only whole clusters
#   faults    every call of a whole server to its file system fails, and is the last before a power cut
set -euo pipefail
cd "$(dirname "$0")/.."
suite=$1
shift
if [ "$suite" = faults ]; then
  exec go run ./test/run -timeout 60m ./sim/faults -step 1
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
  *) echo "make sim SUITE=planted, SUITE=faults, or without SUITE" >&2; exit 2 ;;
esac
