#!/usr/bin/env bash
# Builds the web console into internal/monitor/console/dist. The result is committed, so that building the server needs no Node.js.
#
#   scripts/console.sh          build it
#   scripts/console.sh --check  build it elsewhere, and fail if that differs from what is committed
set -euo pipefail
cd "$(dirname "$0")/../internal/monitor/console"
export LC_ALL=C

if ! command -v npm >/dev/null; then
  echo "console: npm is missing; install Node.js 20 or later" >&2
  exit 1
fi
# The stamp is a copy of the lock file that was installed.
if ! cmp -s web/package-lock.json web/node_modules/.cleat-lock; then
  (cd web && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
  cp web/package-lock.json web/node_modules/.cleat-lock
fi

if [ "${1:-}" != --check ]; then
  cd web && exec npm run --silent build -- --logLevel warn
fi
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
(cd web && npm run --silent build -- --outDir "$out" --logLevel error)
diff -r dist "$out" >/dev/null || {
  echo "console: internal/monitor/console/dist does not match its source; run make console, and commit the result" >&2
  exit 1
}
