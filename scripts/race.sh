#!/usr/bin/env bash
# race.sh PACKAGE...: run the short tests under the race detector.
#
# The timers of a synctest bubble share one race context in Go 1.26, so the detector crashes when two of them fire in parallel
# (go.dev/issue/78156). Packages that use bubbles therefore get one processor, and the others four.
set -euo pipefail
cd "$(dirname "$0")/.."
# These simulate many minutes of sweeps, which is slow under the detector. The suite race-sweeps runs them.
long='^Test(SteadyPurges|OnlyPurgesStart|FirstSweep|Sweep(Waits|Survives|OnAFull|Beside)|LightLoad)'
imports=$(go list -f '{{.ImportPath}} {{.TestImports}} {{.XTestImports}}' "$@")
for cpus in 1 4; do
  packages=$(awk -v cpus=$cpus '/testing\/synctest/ == (cpus == 1) { print $1 }' <<<"$imports")
  # shellcheck disable=SC2086
  [ -z "$packages" ] || CGO_ENABLED=1 go run ./test/run -race -cpu $cpus -tags pebblegozstd -short -vet=off -timeout 40m -skip "$long" $packages
done
