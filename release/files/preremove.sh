#!/bin/sh
set -e
# dpkg says "remove", rpm says how many versions will be left; an upgrade keeps the server running until it is replaced.
case "${1:-remove}" in
  remove | 0) if [ -d /run/systemd/system ]; then systemctl disable --now cleat-backup cleat; fi ;;
esac
