#!/usr/bin/env bash
# Builds the page of the web console, internal/monitor/console/dist, if its source has changed. The result is committed, so that "go
# install" and machines without Node.js need nothing of this.
#
#   scripts/console.sh          build it
#   scripts/console.sh --check  build it elsewhere, and fail if that differs from what is committed
set -euo pipefail
cd "$(dirname "$0")/../internal/monitor/console"
export LC_ALL=C

# What the page is made of, in one sum.
source_sum() {
  find web -name node_modules -prune -o -type f ! -name '*.test.*' -print | sort | xargs sha256sum | sha256sum | cut -d' ' -f1
}

install() {
  # The stamp holds the lock file that was installed: nothing to do while it is the same.
  if ! cmp -s web/package-lock.json web/node_modules/.cleat-lock; then
    (cd web && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
    cp web/package-lock.json web/node_modules/.cleat-lock
  fi
}

if [ "${1:-}" = --check ]; then
  install
  out=$(mktemp -d)
  trap 'rm -rf "$out"' EXIT
  (cd web && npm run --silent build -- --outDir "$out" --logLevel error)
  diff -r -x source.sha256 dist "$out" >/dev/null || {
    echo "console: internal/monitor/console/dist is not what its source makes: run make build, and commit it" >&2
    exit 1
  }
  exit 0
fi

if [ "$(source_sum)" = "$(cat dist/source.sha256 2>/dev/null)" ]; then
  exit 0
fi
if ! command -v npm >/dev/null; then
  echo "console: npm is missing, the page stays as it was built; to rebuild it install Node.js 20 or later"
  exit 0
fi
install
(cd web && npm run --silent build -- --logLevel warn)
source_sum >dist/source.sha256
