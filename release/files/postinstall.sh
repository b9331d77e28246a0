#!/bin/sh
set -e
if ! getent passwd cleat >/dev/null; then
  useradd --system --user-group --home-dir /var/lib/cleat --no-create-home --shell /usr/sbin/nologin cleat
fi
install -d -o cleat -g cleat -m 0750 /var/lib/cleat
# The configuration may hold passwords.
if [ -e /etc/cleat/cleat.conf ]; then # An upgrade does not bring back a file that the operator has deleted.
  chgrp cleat /etc/cleat/cleat.conf
fi
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl try-restart cleat cleat-backup # Replace the running programs, but start none that is stopped.
fi
