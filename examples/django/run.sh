#!/bin/sh
# Logs in, asks for a report once too often, and logs out. Each request may reach another worker.
default_language=python
. "$(dirname "$0")/../demo.sh"

export PORT=0 SESSION_SECRET=example PYTHONDONTWRITEBYTECODE=1
start app exec_in python
url=$(await app 'Listening at' | grep -o 'http://[0-9.:]*')
visit() { curl -sS -b "$work/cookies" -c "$work/cookies" -X "$1" "$url$2"; }

visit POST /login/ada
visit GET /
for _ in 1 2 3 4; do visit GET /report; done
visit POST /logout
visit GET /
