#!/bin/sh
# prometheus.sh [URL] reloads Prometheus, and fails with its reason unless it has accepted its configuration and rules.
# It needs curl, and Prometheus must run with --web.enable-lifecycle.
set -eu
url=${1:-http://localhost:9090}

fail() {
  echo "$*" >&2
  exit 1
}

# If Prometheus is down, give its supervisor time to start it with these files.
deadline=$(($(date +%s) + 10))
until problem=$(curl -sS --max-time 5 --output /dev/null "$url/-/healthy" 2>&1); do
  [ "$(date +%s)" -lt $deadline ] || fail "Prometheus does not answer at $url: $problem"
  sleep 0.5
done

# A Prometheus that is still starting answers once it has loaded the files.
reply=$(curl -sS -X POST --write-out '(HTTP %{http_code})' "$url/-/reload")
[ "${reply##*HTTP }" = '200)' ] || fail "Prometheus has not reloaded: $reply"
