#!/bin/sh
# Logs two users in and the first one out, and then tries to renew both sessions.
. "$(dirname "$0")/../demo.sh"

cleat kv add sessions --marker-ttl 1s >/dev/null
cleat kv create sessions abc ada --ttl 30m >/dev/null
cleat kv create sessions def grace --ttl 30m >/dev/null
cleat kv purge sessions abc --force --ttl 1m
run abc def
