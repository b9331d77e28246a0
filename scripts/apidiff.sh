#!/usr/bin/env bash
# apidiff.sh REVISION: fail if a public Go package has changed incompatibly since a revision.
set -euo pipefail
cd "$(dirname "$0")/.."
old=$(mktemp -d)
trap 'rm -rf "$old"' EXIT
git archive "$1" | tar -x -C "$old"
GOBIN=$old go install golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f
status=0
for package in cleatkv embedded; do
  (cd "$old" && ./apidiff -w "$package.api" "./$package")
  changes=$("$old/apidiff" -incompatible "$old/$package.api" "./$package")
  echo "api: $package: ${changes:-compatible with $1}"
  [ -z "$changes" ] || status=1
done
exit $status
