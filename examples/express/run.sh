#!/bin/sh
# Logs in, asks for a report once too often, and logs out. Each request may reach another worker.
default_language=js
. "$(dirname "$0")/../demo.sh"

export PORT=0 SESSION_SECRET=example
start app exec_in js
listening=$(await app 'listening on')
visit() { curl -sS -b "$work/cookies" -c "$work/cookies" -X "$1" "http://${listening##* }$2"; }

visit POST /login/ada
visit GET /
for _ in 1 2 3 4; do visit GET /report; done
echo
visit POST /logout
visit GET /
