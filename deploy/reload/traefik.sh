#!/bin/sh
# traefik.sh [API_URL [SECONDS]] fails unless Traefik loads the directory $CLEAT_FILE, without errors, within SECONDS.
# It needs curl, jq, and Traefik's API.
#
# Traefik watches the directory, and keeps its old routes if a file is invalid. So this script adds a marker file with
# an unused middleware: once the API lists that, Traefik has read every file. The marker also triggers the load, which
# a change in a subdirectory may not.
set -eu
api=${1:-http://localhost:8080/api}
deadline=$(($(date +%s) + ${2:-15}))
dir=${CLEAT_FILE:?must name the directory that Traefik watches}

fail() {
  echo "$*" >&2
  exit 1
}

remove_markers() { rm -f "$dir"/cleat-marker-*.yml; }

remove_markers # A killed run leaves its own.
trap remove_markers EXIT
trap 'exit 1' HUP INT TERM
marker=cleat-marker-$(date +%s)-$$
umask 022 # A file that Traefik cannot read fails the whole load.
echo "http: {middlewares: {$marker: {compress: {}}}}" >"$dir/$marker.yml"

# If Traefik is down, this also gives its supervisor time to start it with these files.
while :; do
  problem="Traefik has not loaded $dir; its log has the reason"
  loaded=$(curl -fsS --max-time 5 "$api/rawdata" 2>&1) || problem="Traefik does not answer at $api: ${loaded##*curl: }" loaded=
  case $loaded in *"\"$marker@file\""*) break ;; esac
  [ "$(date +%s)" -le "$deadline" ] || fail "$problem"
  sleep 0.2
done

# messages CONDITION prints the errors of those routers, services and middlewares from files that meet a jq condition.
messages() {
  printf %s "$loaded" | jq -r '.[] | to_entries[] | select((.key | endswith("@file")) and (.value | '"$1"')) | "\(.key): \(.value.error[]?)"'
}

# Traefik loads a file with a broken part, and disables that part. A part with a warning is in service.
warnings=$(messages '.status == "warning"')
errors=$(messages '.status != "warning"')
[ -z "$warnings" ] || echo "Traefik has loaded $dir with warnings: $warnings" >&2
[ -z "$errors" ] || fail "Traefik has rejected a part of $dir: $errors"
