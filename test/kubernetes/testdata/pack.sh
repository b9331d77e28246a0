#!/usr/bin/env bash
# pack.sh NAME:TAG ARCHIVE ENTRYPOINT [PROGRAM...] writes an image that "docker load" reads. It has busybox, and the
# programs in /usr/bin with their shared libraries. ENTRYPOINT is a JSON array.
set -euo pipefail
name=$1 archive=$2 entrypoint=$3
t=$(mktemp -d)
trap 'rm -rf "$t"' EXIT
umask 022
mkdir -p "$t"/root/{bin,usr/bin}
for program in busybox "${@:4}"; do
	path=$(command -v "$program") || { echo "pack.sh: $program is missing; run scripts/deps.sh nightly" >&2; exit 1; }
	install "$path" "$t/root/usr/bin/"
	for library in $(ldd "$path" 2>/dev/null | grep -o '/[^ ]*'); do install -D "$library" "$t/root$library"; done
done
for applet in sh sleep test; do ln -s /usr/bin/busybox "$t/root/bin/$applet"; done
tar -C "$t/root" -cf "$t/layer.tar" .
cat >"$t/config.json" <<END
{"os": "linux", "architecture": "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')",
 "config": {"Entrypoint": $entrypoint, "User": "65532", "Env": ["PATH=/usr/bin:/bin"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(openssl dgst -sha256 -r "$t/layer.tar" | cut -c-64)"]}}
END
echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"$name\"], \"Layers\": [\"layer.tar\"]}]" >"$t/manifest.json"
tar -C "$t" -cf "$archive" manifest.json config.json layer.tar
