#!/bin/sh
# Starts and stops a service, while a client watches the list of instances.
. "$(dirname "$0")/../demo.sh"

cleat kv add services >/dev/null
for language in $languages; do
  start "$language" exec_in "$language"
  await "$language" registered
  start "$language-client" cleat kv watch services 'members.>'
  await "$language-client" 10.0.0.1:8080
  stop "$language"
  await "$language-client" DEL
  stop "$language-client"
done
