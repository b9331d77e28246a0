#!/usr/bin/env bash
# Lints, packs or tests the lock packages in clients/: clients.sh lint|pack|test. scripts/deps.sh installs the tools.
# The tests install each package in a temporary directory, and run it against the server CLEAT (default bin/cleat).
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD cleat=${CLEAT:-$PWD/bin/cleat} packages=$PWD/dist/clients work=$(mktemp -d) server=
trap '[ -z "$server" ] || { kill "$server" && wait "$server"; } || true; rm -rf "$work"' EXIT

venv=$root/bin/venv/bin

kv() { XDG_CONFIG_HOME=$work "$cleat" kv "$@" --user admin --password pw >/dev/null; }

can_js() { [ -x clients/js/node_modules/.bin/tsc ]; }

can_python() { [ -e bin/venv/.cleat-requirements ]; }

lint_js() { npm --prefix clients/js run --silent lint; }

lint_python() (
  cd clients/python
  "$venv/ruff" check --no-cache
  "$venv/ruff" format --no-cache --check
  "$venv/mypy" --cache-dir "$work/mypy"
)

# Packages are built from copies, which get the license and keep build files out of the checkout.
pack_js() (
  mkdir -p "$work/js" "$packages"
  cp -R LICENSE clients/js/{README.md,package.json,tsconfig.json,src} "$work/js"
  ln -s "$root/clients/js/node_modules" "$work/js"
  cd "$work/js"
  npm pack --silent --pack-destination "$packages"
)

pack_python() {
  mkdir -p "$work/python"
  cp -R LICENSE clients/python/{README.md,pyproject.toml,src} "$work/python"
  "$venv/python3" -m pip wheel --quiet --no-deps --no-index --no-build-isolation --wheel-dir "$packages" "$work/python"
}

test_js() (
  pack_js
  cp -R clients/js/test "$work/js-user"
  cd "$work/js-user"
  echo '{}' >package.json
  npm install --silent --offline --legacy-peer-deps --no-audit "$packages"/*.tgz
  ln -s "$root/clients/js/node_modules/@nats-io" node_modules/
  node --test --test-reporter=spec lock.test.mjs
)

test_python() (
  pack_python
  cp -R clients/python/tests "$work/python-user"
  cd "$work/python-user"
  "$venv/python3" -m pip install --quiet --root-user-action ignore --no-deps --no-index --target . "$packages"/*.whl
  for stamp in "$root"/bin/venv{,-other}/.cleat-requirements; do
    [ -e "$stamp" ] || continue
    kv add py
    "${stamp%/*}/bin/python3" -m unittest
    kv del py --force
  done
)

serve() {
  (cd "$work" && exec "$cleat" server -c "$root/clients/test-server.conf") >"$work/log" 2>&1 &
  server=$!
  for _ in $(seq 600); do
    grep -qs 'Server is ready' "$work/log" && break
    sleep 0.1
  done
  NATS_URL=nats://$(sed -n 's/.*client connections.*\(127\.0\.0\.1:[0-9]*\).*/\1/p' "$work/log")
  [ "$NATS_URL" != nats:// ] || { cat "$work/log"; exit 1; }
  export NATS_URL
  kv add js
  kv add expiring --ttl 1h --history 2
}

case "${1:-}" in
lint | pack) ;;
test) packages=$work/packages && serve ;;
*) echo "usage: $0 lint|pack|test" >&2 && exit 2 ;;
esac
for language in js python; do
  if "can_$language"; then
    "${1}_$language"
  else
    echo "clients: skipped clients/$language, because its tools are missing; see make deps"
    [ "${CI:-}" != true ] || exit 1
  fi
done
