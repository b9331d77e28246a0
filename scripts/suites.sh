#!/usr/bin/env bash
# suites.sh [all | SUITE...]: run long suites from test/suites/suites.txt. Without an argument, list them.
#
# CYCLES is the number of faults (100), MIB the size of the snapshot in cluster-state (300), REVISIONS the age of aged buckets
# (1000000), and READS the read mode of the linearizability suites (index, or lease). SEED replays the faults of an earlier
# run, COUNT repeats a suite, and ARGS adds flags of go test. A skipped test fails its suite, unless test/run/skips.txt lists it.
set -euo pipefail
cd "$(dirname "$0")/.."
table=$(grep '^[a-z]' test/suites/suites.txt)
# A suite names a release as $v04, or as $previous for the last one. Newest first, so that $v010 is not taken for $v01.
releases=$(awk '/^[0-9]/ { sub(/[.]/, ""); last = $2; all = " v" $1 ":" $2 all } END { print "previous:" last all }' test/suites/releases.txt)
export CLEAT_COMPAT_SERVER="bin/cleat server"

run() {
  local flags release words
  flags=$(awk -F ' +[|] ' -v name="$1" '$1 == name { print $2 }' <<<"$table")
  if [ -z "$flags" ]; then
    echo "there is no suite $1; \"make chaos\" lists them" >&2
    return 2
  fi
  for release in $releases; do
    if [[ $flags == *" -from \$${release%:*}" ]]; then # It starts with another server than bin/cleat.
      CI=true make upgrade FROM="${release#*:}"
      return
    fi
    if [[ $flags == *"\$${release%:*}"* ]]; then
      scripts/released.sh "${release#*:}" "bin/cleat-${release#*:}" || return
      flags=${flags//"\$${release%:*}"/$PWD/bin/cleat-${release#*:}}
    fi
  done
  if [[ $flags == *\$replay* ]]; then
    scripts/simruntime.sh bin/.simruntime || return
    flags=${flags//\$replay/-overlay bin/.simruntime/overlay.json}
  fi
  flags=${flags//\$cycles/${CYCLES:-100}} flags=${flags//\$mib/${MIB:-300}} flags=${flags//\$revisions/${REVISIONS:-1000000}}
  flags=${flags//\$seed/${SEED:-$RANDOM}}
  [[ $flags != "./test/chaos "* ]] || flags+=" -seed ${SEED:-$RANDOM} -reads ${READS:-index}"
  read -ra words <<<"$flags ${ARGS:-}"
  CGO_ENABLED=$([[ $flags == *-race* ]] && echo 1 || echo 0) \
    CI=true go run ./test/run -v -trimpath -vet=off -count="${COUNT:-1}" -timeout 180m "${words[@]}"
}

if [ $# = 0 ]; then
  echo "make chaos SUITE=..."
  awk -F ' +[|] ' '{ printf "  %-19s %s\n", $1, $3 }' <<<"$table"
  exit
fi
suites=$*
[ "$suites" != all ] || suites=$(cut -d ' ' -f 1 <<<"$table")
status=0 summary=
for suite in $suites; do
  began=$SECONDS result=passed
  run "$suite" || { status=1 result=FAILED; }
  summary+="suite $suite $result in $((SECONDS - began)) s"$'\n'
done
printf %s "$summary"
exit $status
