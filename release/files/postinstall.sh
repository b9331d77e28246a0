#!/bin/sh
set -e
if ! getent passwd cleat >/dev/null; then
  useradd --system --user-group --home-dir /var/lib/cleat --no-create-home --shell /usr/sbin/nologin cleat
fi
install -d -o cleat -g cleat -m 0750 /var/lib/cleat
# The configuration may hold passwords.
chgrp cleat /etc/cleat/cleat.conf
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload
  systemctl try-restart cleat cleat-backup # Replace the running programs, but start none that is stopped.
fi
