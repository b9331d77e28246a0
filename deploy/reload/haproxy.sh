#!/bin/sh
# haproxy.sh [MASTER_SOCKET] reloads HAProxy 2.5 or later, and fails unless HAProxy has accepted its configuration.
# It needs socat, and the master socket that "haproxy -W -S PATH" creates.
#
# "systemctl reload" only sends a signal, and "haproxy -c" misses some errors, such as a port in use. The master
# process counts its reloads, and the failures since the last success.
set -eu
socket=${1:-/run/haproxy-master.sock}

fail() {
  echo "$*" >&2
  exit 1
}

# ask COMMAND [SECONDS] prints the reply, or nothing if none arrives in time.
ask() { echo "$1" | socat -t "${2:-2}" - "UNIX-CONNECT:$socket"; }

# status sets workers, reloads and failures. It fails while the master does not answer, as during a reload.
status() {
  processes=$(ask 'show proc') || return
  counts=$(echo "$processes" | sed -n 's/^[0-9]*  *master  *\([0-9]*\) *\[failed: *\([0-9]*\)\].*/\1 \2/p')
  reloads=${counts% *} failures=${counts#* }
  workers=$(echo "$processes" | sed -n 's/^\([0-9]*\)  *worker .*/\1/p')
  [ -n "$counts" ]
}

# await_stopping PID waits for an old worker, which accepts connections until it has begun to stop. HAProxy 3 may never
# answer for a worker that exits meanwhile. One that stays silent serves nothing either.
await_stopping() {
  silences=0
  while [ $silences -lt 3 ]; do
    case $(ask "@!$1 show info") in
    *"Stopping: 0"*) sleep 0.1 ;;
    "") silences=$((silences + 1)) ;;
    *) return ;;
    esac
  done
}

# If HAProxy is down, give its supervisor time to start it with this file, which has passed --check.
deadline=$(($(date +%s) + 10))
until status 2>/dev/null; do
  [ "$(date +%s)" -lt $deadline ] || status || fail "HAProxy does not answer at $socket"
  sleep 0.5
done
before=$reloads old=$workers

# The reply comes when the configuration has been loaded. Before version 2.7, the connection closes without one.
ask reload 60 >&2 || true
until status 2>/dev/null && [ "$reloads" != "$before" ]; do
  sleep 0.1
done
[ "$failures" = 0 ] || fail "HAProxy has rejected the configuration; its log has the reason"

for worker in $old; do
  await_stopping "$worker"
done
