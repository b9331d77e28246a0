#!/usr/bin/env bash
# toolchain.sh NEWEST: chooses the Go toolchain for make. NEWEST is the newest supported one, such as go1.27.5.
#
# It prints nothing if the installed Go is not of a later series. Otherwise it prints NEWEST if the go command may switch to
# that and can download it, or else one line of advice.
set -u
newest=$1
series() { [[ $1 =~ go1\.([0-9]+) ]] && echo "${BASH_REMATCH[1]}"; }

installed=$(go env GOVERSION 2>/dev/null)
[ "$(series "$installed" || echo 0)" -gt "$(series "$newest")" ] || exit 0
if [[ $(go env GOTOOLCHAIN) == *auto && $(GOTOOLCHAIN=$newest go env GOVERSION 2>/dev/null) == "$newest"* ]]; then
  echo "Using $newest, because cleat does not compile with $installed yet." >&2
  echo "$newest"
else
  echo "cleat does not compile with $installed yet: run 'export GOTOOLCHAIN=$newest', or install $newest from https://go.dev/dl"
fi
