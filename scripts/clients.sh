#!/usr/bin/env bash
# Lints, packs or tests the packages in clients/: clients.sh lint|pack|test [js|python]. scripts/deps.sh installs the tools.
# lint also checks the programs that use them.
# The tests install each package in a temporary directory, and run it and the examples against the server CLEAT (default bin/cleat).
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD cleat=${CLEAT:-$PWD/bin/cleat} packages=$PWD/dist/clients work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

venv=$root/bin/venv/bin
js_programs=(examples/*/*.mjs bench/packages/*.mjs test/clients/testdata/*.mjs)
python_programs=(examples/*/*.py bench/packages/*.py test/clients/testdata/*.py)

can_js() { [ -x clients/js-client/node_modules/.bin/tsc ]; }

can_python() { [ -e bin/venv/.cleat-requirements ]; }

lint_js() (
  npm --prefix clients/js-client run --silent lint
  tools=$root/clients/js-client/node_modules
  "$tools/.bin/oxlint" --deny-warnings -D correctness -D suspicious "${js_programs[@]}"
  # A copy of the examples imports the packages that scripts/deps.sh has installed and built.
  mkdir -p "$work/node_modules/@cleatkv"
  ln -s "$root/compat/js/node_modules/@nats-io" "$tools"/{@types,@keyv,connect-redis,express*,keyv,rate-limit-redis,redis} "$work/node_modules"
  ln -s "$root/clients/js" "$work/node_modules/@cleatkv/lock"
  ln -s "$root/clients/js-client" "$work/node_modules/@cleatkv/client"
  tar -cf - "${js_programs[@]}" | tar -xf - -C "$work"
  cd "$work"
  "$tools/.bin/tsc" --noEmit --strict --allowJs --checkJs --skipLibCheck --module nodenext --types node "${js_programs[@]}"
)

lint_python() (
  cd clients/python
  "$venv/ruff" check --no-cache
  "$venv/ruff" format --no-cache --check
  "$venv/mypy" --cache-dir "$work/mypy"
  cd "$root"
  config=clients/python/pyproject.toml
  "$venv/ruff" check --no-cache --config $config "${python_programs[@]}"
  "$venv/ruff" format --no-cache --check --config $config "${python_programs[@]}"
  MYPYPATH=clients/python/src "$venv/mypy" --cache-dir "$work/mypy" --config-file $config --explicit-package-bases "${python_programs[@]}"
)

# Packages are built from copies, which get the license and keep build files out of the checkout.
pack_js() (
  mkdir -p "$packages"
  mkdir "$work/js" "$work/js-client"
  cp LICENSE clients/js/{README.md,package.json,index.js,index.d.ts} "$work/js"
  cp -R LICENSE clients/js-client/{README.md,package.json,tsconfig.json,src} "$work/js-client"
  ln -s "$root/clients/js-client/node_modules" "$work/js-client"
  for package in js js-client; do
    (cd "$work/$package" && npm pack --silent --pack-destination "$packages")
  done
)

pack_python() {
  mkdir -p "$work/python"
  cp -R LICENSE clients/python/{README.md,pyproject.toml,src} "$work/python"
  "$venv/python3" -m pip wheel --quiet --no-deps --no-index --no-build-isolation --wheel-dir "$packages" "$work/python"
}

# test_js runs the tests with each supported version of the official client, and the second with the other version of Node.js.
test_js() (
  pack_js
  modules=$root/clients/js-client/node_modules
  for transport in @nats-io/transport-node transport-node-3.5; do
    cd "$(mktemp -d "$work/js-user.XXXXXX")"
    mkdir -p node_modules/@nats-io node_modules/@cleatkv/{lock,client}
    for package in lock client; do
      tar -xzf "$packages"/cleatkv-$package-*.tgz --strip-components 1 -C node_modules/@cleatkv/$package
    done
    ln -s "$modules/$transport" node_modules/@nats-io/transport-node
    core=$modules/$transport/node_modules/@nats-io/nats-core
    [ -d "$core" ] || core=$modules/@nats-io/nats-core
    ln -s "$core" node_modules/@nats-io/
    ln -s "$modules"/{express,express-session,express-rate-limit,keyv,keyv-6,@keyv,vitest} node_modules
    cp -R "$root/clients/js-client/test" "$root/clients/testdata" .
    echo "clients: Node.js $(node --version) with $transport"
    served js node --test --test-concurrency=4 --test-reporter=spec test/{,*/}*.test.mjs
    PATH=$root/bin/node/bin:$PATH
  done
  served js node "$modules/vitest/vitest.mjs" run --config test/vitest.config.mjs
  run_examples js mjs
)

test_python() (
  pack_python
  cp -R clients/python/tests "$work/python-user"
  cp -R clients/testdata "$work/python-user"
  cd "$work/python-user"
  "$venv/python3" -m pip install --quiet --root-user-action ignore --no-deps --no-index --target . "$packages"/*.whl
  runs=() # The tests mostly wait, so both interpreters run them at the same time.
  for stamp in "$root"/bin/venv{,-other}/.cleat-requirements; do
    [ -e "$stamp" ] || continue
    CLEAT=$cleat served py "${stamp%/*}/bin/python3" -m unittest &
    runs+=($!)
  done
  failed=0
  for run in "${runs[@]}"; do wait "$run" || failed=1; done
  [ $failed = 0 ]
  export PATH=$venv:$PATH PYTHONPATH=$PWD
  run_examples python py
  python3 -m pytest --quiet examples/pytest
)

# run_examples LANGUAGE EXTENSION runs a copy of each example with the packages of the current directory. test/guide checks their output.
run_examples() {
  mkdir examples tools
  tar -cf - -C "$root/examples" --exclude node_modules . | tar -xf - -C examples
  ln -s "$cleat" tools/cleat
  PATH=$PWD/tools:$PATH
  for program in examples/*/main."$2"; do
    echo "clients: $program"
    "${program%/*}/run.sh" "$1"
  done
}

# start NAME TEXT runs a server with clients/test-NAME.conf in the current directory, until it is ready and has logged TEXT.
start() {
  "$cleat" server -c "$root/clients/test-$1.conf" >"$1.log" 2>&1 &
  for _ in $(seq 600); do
    grep -qs "$2" "$1.log" && grep -qs 'Server is ready' "$1.log" && return
    sleep 0.1
  done
  cat "$1.log"
  return 1
}

# address NAME KIND prints the address at which a server listens for that kind of connection.
address() { sed -n "s/.*$2 connections.*\(127\.0\.0\.1:[0-9]*\).*/\1/p" "$1.log"; }

kv() { XDG_CONFIG_HOME=$work "$cleat" kv "$@" --user admin --password pw >/dev/null; }

# served BUCKET COMMAND... runs a command with new servers: a hub at NATS_URL, and its leaf node at LEAF_URL.
served() (
  trap 'kill $(jobs -p) && wait' EXIT
  cd "$(mktemp -d "$work/servers.XXXXXX")"
  start server ''
  HUB="\"nats://admin:pw@$(address server leafnode)\"" start leaf 'Leafnode connection created'
  export NATS_URL=nats://$(address server client) LEAF_URL=nats://$(address leaf client)
  kv add "$1"
  kv add "$1" --server "$LEAF_URL"
  kv add expiring --ttl 1h --history 2
  cd "$OLDPWD"
  "${@:2}"
)

case "${1:-}" in
lint | pack) ;;
test) packages=$work/packages ;;
*) echo "usage: $0 lint|pack|test [js|python]" >&2 && exit 2 ;;
esac
for language in ${2:-js python}; do
  if "can_$language"; then
    "${1}_$language"
  else
    echo "clients: skipped clients/$language, because its tools are missing; see make deps"
    [ "${CI:-}" != true ] || exit 1
  fi
done
