# Shared by the run.sh scripts. It prepares the example in the languages that the arguments name, and starts a temporary
# server on a free port. When the script exits, everything that it has started stops, and the data is removed.
set -eu
cd "$(dirname "$0")"
PATH=$PATH:$PWD/../../bin
languages=${*:-${default_language:-go}}
work=$(mktemp -d)
started=

fail() {
  echo "$*" >&2
  exit 1
}

# exec_in LANGUAGE ARG... replaces the shell with one version of the example's program.
exec_in() {
  version=$1
  shift
  case $version in
  go) exec "$program" "$@" ;;
  js) exec node main.mjs "$@" ;;
  python) exec python3 -u main.py "$@" ;;
  esac
}

# run_in LANGUAGE ARG... runs it to its end.
run_in() { (exec_in "$@"); }

# run ARG... runs the program once in each language.
run() {
  for language in $languages; do run_in "$language" "$@"; done
}

# start NAME COMMAND... runs a command in the background.
start() {
  name=$1
  shift
  "$@" >"$work/$name.log" 2>&1 &
  echo $! >"$work/$name.pid"
  started="$name $started"
}

# await NAME TEXT waits until a background command has printed a line with the text, and shows that line.
await() {
  for _ in $(seq 300); do
    if line=$(grep -sF -m 1 "$2" "$work/$1.log"); then
      echo "$1: $line"
      return
    fi
    kill -0 "$(cat "$work/$1.pid")" 2>/dev/null || break
    sleep 0.2
  done
  fail "$1 did not print '$2'. Its output: $(cat "$work/$1.log")"
}

# stop NAME sends SIGTERM to a background command, and waits for it.
stop() {
  [ -f "$work/$1.pid" ] || return 0
  pid=$(cat "$work/$1.pid")
  rm "$work/$1.pid"
  { kill "$pid" && wait "$pid"; } 2>/dev/null || true
}

trap 'for name in $started; do stop "$name"; done; rm -rf "$work"' EXIT
trap 'exit 1' HUP INT PIPE TERM

command -v cleat >/dev/null || fail "cleat was not found: run make build"
program=$work/program
for language in $languages; do
  case $language in
  go) source=main.go ;;
  js) source=main.mjs ;;
  python) source=main.py ;;
  *) fail "unknown language '$language': use go, js or python" ;;
  esac
  [ -f $source ] || fail "this example has no $language version"
  [ "$language" != go ] || go build -o "$program" main.go
done

# The user's own contexts and credentials must not lead the commands to another server.
for variable in $(env | sed -n 's/^\(NATS_[A-Z_]*\)=.*/\1/p'); do unset "$variable"; done
export XDG_CONFIG_HOME="$work"

start server cleat server -a 127.0.0.1 -p -1 -m -1 -sd "$work/data"
await server 'Server is ready' >/dev/null
listening=$(await server 'client connections on')
export NATS_URL="nats://127.0.0.1:${listening##*:}"
