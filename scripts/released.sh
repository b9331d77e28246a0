#!/usr/bin/env bash
# released.sh REVISION BINARY: builds the server as it was at a revision of this repository.
set -euo pipefail
mkdir -p "$(dirname "$2")"
binary=$(cd "$(dirname "$2")" && pwd)/$(basename "$2")
[ -x "$binary" ] && [ "$(cat "$binary.revision" 2>/dev/null)" = "$1" ] && exit 0
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git archive "$1" | tar -x -C "$source"
(cd "$source" && CGO_ENABLED=0 go build -trimpath -o "$binary" ./cmd/cleat)
echo "$1" >"$binary.revision"
