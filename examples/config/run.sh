#!/bin/sh
# Changes a setting while the program runs.
. "$(dirname "$0")/../demo.sh"

cleat kv add fleet >/dev/null
for language in $languages; do
  cleat kv put fleet web.timeout 30s >/dev/null
  start "$language" exec_in "$language"
  await "$language" 30s
  cleat kv put fleet web.timeout 5s >/dev/null
  await "$language" 5s
  stop "$language"
done
