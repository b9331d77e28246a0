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

while :; do
  loaded=$(curl -fsS "$api/rawdata")
  case $loaded in *"\"$marker@file\""*) break ;; esac
  [ "$(date +%s)" -le "$deadline" ] || fail "Traefik has not loaded $dir; its log has the reason"
  sleep 0.2
done

# Traefik loads a file with a broken router, service or middleware, and disables that part.
errors=$(printf %s "$loaded" | jq -r '.[] | to_entries[] | select(.key | endswith("@file")) | "\(.key): \(.value.error[]?)"')
[ -z "$errors" ] || fail "Traefik has rejected a part of $dir: $errors"
