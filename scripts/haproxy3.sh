#!/usr/bin/env bash
# Unpacks HAProxy 3 from Debian 13 into bin/haproxy3, with its own libraries, so that the tests can run it beside the
# version 2 of Debian 12. It needs patchelf, uses the machine's Debian mirror, and leaves the machine's apt state alone.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$PWD/bin/haproxy3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
: "${mirror:?apt knows no Debian mirror; run apt-get update}"
mkdir -p "$work"/{etc/apt/preferences.d,var/lib/apt/lists/partial,var/cache/apt/archives/partial}
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$work/etc/apt/sources.list"
apt=(apt-get -qq -o Dir="$work" -o Dir::State::status=/dev/null -o Acquire::Languages=none -o APT::Sandbox::User="$(id -un)")
"${apt[@]}" update
"${apt[@]}" install --download-only --no-install-recommends haproxy
for package in "$work"/var/cache/apt/archives/*.deb; do
  dpkg-deb -x "$package" "$work/root"
done

# HAProxy executes itself again at each reload, so the program itself must name its loader and libraries.
program=$work/root/usr/sbin/haproxy
loader=$(patchelf --print-interpreter "$program")
patchelf --set-interpreter "$target/lib/${loader##*/}" --force-rpath --set-rpath "$target/lib" "$program"
rm -rf "$target"
mkdir -p "$target/bin"
mv "$work"/root/usr/lib/*-linux-gnu* "$target/lib"
mv "$program" "$target/bin/"
"$target/bin/haproxy" -v | grep 'version 3\.'
