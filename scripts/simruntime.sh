#!/bin/bash
# simruntime.sh DIR: write an overlay for "go build -overlay DIR/overlay.json" that makes simulations reproducible.
#
# The Go runtime uses random numbers for select, for simultaneous timers and for map order. It also preempts a goroutine
# after 10 ms and during system calls. The overlay derives those numbers from the seed, and lets goroutines run until
# they block. This requires one CPU and no garbage collection (GOMAXPROCS=1 GOGC=off). The script fails if the runtime's
# source has changed; plain "go test" still runs the simulations then, but less reproducibly.
set -euo pipefail
dir=$1
from=$(go env GOROOT)/src/runtime
if [[ $from == "$(go env GOMODCACHE)"/* ]]; then
  echo "simruntime.sh: Go cannot overlay a toolchain that it has downloaded itself; install $(go env GOVERSION) and put it on the PATH" >&2
  exit 1
fi
if [[ $(sed --version 2>/dev/null) != *"(GNU sed)"* ]]; then
  echo "simruntime.sh: GNU sed is required" >&2
  exit 1
fi
mkdir -p "$dir"

sed -e 's|^\tglobalRand.state.Init(\*seed)$|\tfor i := range seed {\n\t\tseed[i] = byte(i + 1)\n\t}\n&|' \
    -e 's|^func rand() uint64 {$|&\n\tif gp := getg(); simState != 0 \&\& gp.bubble != nil {\n\t\treturn simRand()\n\t}|' "$from/rand.go" > "$dir/rand.go"
cat >> "$dir/rand.go" <<'GO'

// simState is what random numbers follow from in a bubble; 0: they do not.
//
//go:linkname simState
var simState uint64

//go:nosplit
func simRand() uint64 {
	simState += 0x9e3779b97f4a7c15
	x := simState
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// simChoice draws for a choice that decides what runs next. The runtime draws for itself, too, as its memory and its caches
// want it: that must not change the choices.
//
//go:nosplit
func simChoice() uint32 {
	if simState != 0 {
		return uint32(simRand())
	}
	return cheaprand()
}
GO
sed -e 's|cheaprandn(uint32(norder + 1))|simChoice() % uint32(norder+1)|' "$from/select.go" > "$dir/select.go"
sed -e '/^func retake(now int64) uint32 {$/a\
\tif simState != 0 {\
\t\treturn 0\
\t}' \
    -e 's|if pp.schedtick%61 == 0 \&\& |if simState == 0 \&\& pp.schedtick%61 == 0 \&\& |' "$from/proc.go" > "$dir/proc.go"
sed -e '/^func internal_sync_nanotime() int64 {$/a\
\tif simState != 0 {\
\t\treturn 1\
\t}' -e 's/s.ticket = cheaprand()/s.ticket = simChoice()/' "$from/sema.go" > "$dir/sema.go"
sed -e '/^func gcAssistAlloc(gp \*g) {$/a\
\tif simState != 0 \&\& gp.bubble != nil {\
\t\tgp.gcAssistBytes = 0\
\t\treturn\
\t}' "$from/mgcmark.go" > "$dir/mgcmark.go"

sed -e 's/t.rand = cheaprand()/t.rand = simChoice()/' "$from/time.go" > "$dir/time.go"
sed -e '/^func \(nil\)\?interhash(/,/^}/s|^\tif t.IsDirectIface() {$|\tif t.Kind() == abi.Pointer \&\& spanOfHeap(uintptr(a.data)) != nil {\n\t\treturn trimHash(c1 * (h ^ c0)) // Where things lie in memory must not say in which order a map gives them.\n\t}\n&|' "$from/alg.go" > "$dir/alg.go"

expect() { [ "$(grep -c -- "$2" "$dir/$1")" = "$3" ] || { echo "simruntime.sh: $1 of $(go version) is not as expected: $2" >&2; exit 1; }; }
expect rand.go 'simState != 0' 2
expect select.go 'simChoice' 1
expect sema.go 'simChoice' 1
expect time.go 'simChoice' 1
expect rand.go 'seed\[i\] = byte(i + 1)' 1
expect proc.go 'simState != 0' 1
expect proc.go 'simState == 0' 1
expect sema.go 'simState != 0' 1
expect mgcmark.go 'simState != 0' 1
expect alg.go 'spanOfHeap' 2

cat > "$dir/overlay.json" <<JSON
{"Replace": {
  "$from/rand.go": "$dir/rand.go", "$from/proc.go": "$dir/proc.go",
  "$from/sema.go": "$dir/sema.go", "$from/mgcmark.go": "$dir/mgcmark.go", "$from/time.go": "$dir/time.go",
  "$from/alg.go": "$dir/alg.go", "$from/select.go": "$dir/select.go"
}}
JSON
