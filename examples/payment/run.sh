#!/bin/sh
# Pays one order of 30 in each language, and then tries to pay it again.
. "$(dirname "$0")/../demo.sh"

cleat kv add bank --marker-ttl 1s >/dev/null
for language in $languages; do
  run_in "$language" "order-$language"
  run_in "$language" "order-$language"
  echo "paid: $(cleat kv get bank paid --raw)"
done
