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

ask() { echo "$1" | socat -t 60 - "UNIX-CONNECT:$socket"; }

# status sets processes, reloads and failures. It fails while the master does not answer, as during a reload.
status() {
  processes=$(ask 'show proc') || return
  counts=$(echo "$processes" | sed -n 's/^[0-9]*  *master  *\([0-9]*\) *\[failed: *\([0-9]*\)\].*/\1 \2/p')
  reloads=${counts% *} failures=${counts#* }
  [ -n "$counts" ]
}

status || fail "HAProxy does not answer at $socket"
before=$reloads
old=$(echo "$processes" | sed -n 's/^\([0-9]*\)  *worker .*/\1/p')

ask reload >&2 || true # Before version 2.7, the reload closes the connection without a reply.
until status 2>/dev/null && [ "$reloads" != "$before" ]; do
  sleep 0.1
done
[ "$failures" = 0 ] || fail "HAProxy has rejected the configuration; its log has the reason"

# An old worker accepts connections until it has begun to stop.
for worker in $old; do
  while ask "@!$worker show info" | grep -qx 'Stopping: 0'; do sleep 0.1; done
done
