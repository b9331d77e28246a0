#!/bin/sh
# nginx.sh [PID_FILE [OPTION...]] reloads nginx on Linux, and fails unless nginx has accepted its configuration.
# The options are those with which nginx was started, such as -c FILE.
#
# "nginx -s reload" only sends a signal, and "nginx -t" misses some errors, such as a port in use. The proof of a
# reload is that the master process has started new workers.
set -eu
pid_file=${1:-/run/nginx.pid}
[ $# = 0 ] || shift

fail() {
  echo "$*" >&2
  exit 1
}

children() { grep -ls "^PPid:[[:space:]]*$master\$" /proc/[0-9]*/status | cut -d / -f 3; }

title() { tr -d '\0' 2>/dev/null <"/proc/$1/cmdline" | sed 's/ *$//'; }

# The master blocks signals whenever it works, so it is idle if it sleeps with none blocked.
await_idle_master() {
  until [ "$(grep -Ecs '^(State:[[:space:]]+S|SigBlk:[[:space:]]+0+$)' "/proc/$master/status")" = 2 ]; do
    [ -n "$(title "$master")" ] || fail "nginx has exited"
    sleep 0.1
  done
}

nginx -t -q "$@"
master=$(cat "$pid_file")
case $(title "${master:-0}") in
"nginx: master process"*) ;;
*) fail "nginx is not running: $pid_file names no master process" ;;
esac

await_idle_master # The workers of an earlier reload must not count as new.
old=$(children)
kill -HUP "$master"
await_idle_master
children | grep -qvxF "$old" || fail "nginx has rejected the configuration; its error log has the reason"

# An old worker accepts connections until its title says that it is shutting down.
for worker in $old; do
  while [ "$(title "$worker")" = "nginx: worker process" ]; do sleep 0.1; done
done
