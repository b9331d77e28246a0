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

find_master() { master=$(cat "$pid_file" 2>/dev/null) && title "${master:-0}" | grep -q '^nginx: master process'; }

nginx -t -q "$@"

# The files are valid. If nginx is down, give its supervisor time to start it with them.
deadline=$(($(date +%s) + 10))
until find_master; do
  [ "$(date +%s)" -lt $deadline ] || fail "nginx is not running: $pid_file names no master process"
  sleep 0.5
done

# The master's standard error is its error log. Only a regular file can be read without taking lines from its reader.
log=/proc/$master/fd/2
[ -f "$log" ] && [ -r "$log" ] || log=/dev/null

await_idle_master # The workers of an earlier reload must not count as new.
old=$(children)
logged=$(stat -L -c %s "$log")
kill -HUP "$master"
await_idle_master
if ! children | grep -qvxF "$old"; then
  tail -c "+$((logged + 1))" "$log" | grep -aF "[emerg] $master#" | tail -n 3 >&2
  fail "nginx has rejected the configuration; its error log has the reason"
fi

# An old worker accepts connections until its title says that it is shutting down.
for worker in $old; do
  while [ "$(title "$worker")" = "nginx: worker process" ]; do sleep 0.1; done
done
