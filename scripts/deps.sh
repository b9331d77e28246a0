#!/usr/bin/env bash
# Installs what the tests need besides Go. What a machine cannot install is named here, and its
# tests are skipped with the same words; in CI a skip is a failure.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! command -v npm >/dev/null; then
  echo "deps: npm is missing: the JavaScript clients and the web console will be skipped; install Node.js 20 or later"
else
  for dir in clients/js-client compat/js internal/monitor/console/web; do
    # The stamp holds the lock file that was installed: nothing to do while it is the same.
    if ! cmp -s $dir/package-lock.json $dir/node_modules/.cleat-lock; then
      (cd $dir && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
      cp $dir/package-lock.json $dir/node_modules/.cleat-lock
    fi
  done
  # The examples and the tests in Go import the packages from the checkout.
  npm --prefix clients/js-client run --silent build
  mkdir -p clients/js/node_modules/@cleatkv
  ln -sfn ../../../js-client clients/js/node_modules/@cleatkv/client
fi

# debian WHAT OUTCOME PACKAGE... installs packages in CI, and says elsewhere what is missing.
debian() {
  local what=$1 outcome=$2
  shift 2
  if [ "${CI:-}" = true ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
  else
    echo "deps: $what is missing: $outcome; on Debian: apt-get install $1"
  fi
}

# unpack PACKAGE PATH... installs only these programs of a package, because installing it would start its service.
unpack() {
  local package=$1 missing=() path download
  for path in "${@:2}"; do
    command -v "${path##*/}" >/dev/null || missing+=("$path")
  done
  [ ${#missing[@]} -gt 0 ] || return 0
  if [ "${CI:-}" = true ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    apt-get update -qq
    download=$(mktemp -d)
    (cd "$download" && apt-get download -qq "$package" 2>/dev/null && dpkg-deb -x ./*.deb . && install "${missing[@]}" /usr/local/bin/)
    rm -rf "$download"
  else
    echo "deps: $package is missing: the tests that run it will be skipped; on Debian: apt-get install $package"
  fi
}

# conda NAME PROGRAM OUTCOME PACKAGE... installs from conda-forge in CI. Tests look in bin/NAME, and then on the PATH.
conda() {
  local install=(micromamba create --yes --quiet --prefix "$PWD/bin/$1" --override-channels --channel conda-forge "${@:4}")
  if [ -x "bin/$1/bin/$2" ] || command -v "$2" >/dev/null; then
    return
  elif [ "${CI:-}" = true ] && command -v micromamba >/dev/null; then
    "${install[@]}"
  else
    echo "deps: $1 is missing: $3; install it with: ${install[*]}"
  fi
}

# venv DIR PYTHON REQUIREMENTS... creates a virtual environment. The stamp holds the requirements that were installed.
venv() {
  local dir=$1 python=$2 stamp=$1/.cleat-requirements
  shift 2
  if cat "$@" | cmp -s - "$stamp" && "$dir/bin/python3" -c 'import nats' 2>/dev/null; then
    return
  fi
  "$python" -m venv --clear "$dir"
  "$dir/bin/python3" -m pip install --quiet --disable-pip-version-check "${@/#/--requirement=}"
  cat "$@" >"$stamp"
}

# find_python CONDITION PROGRAM... prints the first program that can create an environment and whose minor version, v, fits.
find_python() {
  local python
  for python in "${@:2}"; do
    if "$python" -c "import ensurepip, sys; v = sys.version_info[1]; sys.exit(not $1)" 2>/dev/null; then
      echo "$python"
      return
    fi
  done
  return 1
}

# python_environments creates bin/venv for all Python tests and tools. Cancellation works differently since Python 3.12, so
# clients/python is also tested in bin/venv-other, with an interpreter from the other side of that change.
python_environments() {
  local pythons python other='v == 11' version=3.11
  # As an argument of "local", bash 3.2 (macOS) would expand the braces over the whole assignment.
  pythons=(python3 python3.{15,14,13,12,11} bin/python/bin/python3 ~/.pyenv/versions/3.{15,14,13,12,11}.*/bin/python3)
  find_python 'v >= 11' "${pythons[@]}" >/dev/null ||
    debian "Python 3.11 or later with venv" "the Python tests will be skipped" python3-venv
  python=$(find_python 'v >= 11' "${pythons[@]}") || return 0
  venv bin/venv "$python" clients/python/requirements-{test,tools}.txt

  if find_python "$other" "$python" >/dev/null; then
    other='v >= 12' version=3.14
  fi
  if ! find_python "$other" "${pythons[@]}" >/dev/null; then
    if [ "${CI:-}" = true ] && command -v micromamba >/dev/null; then
      micromamba create --yes --quiet --prefix "$PWD/bin/python" --override-channels --channel conda-forge "python=$version"
    else
      echo "deps: clients/python is tested with one version of Python; for a second, put python$version on the PATH"
    fi
  fi
  python=$(find_python "$other" "${pythons[@]}") || return 0
  venv bin/venv-other "$python" clients/python/requirements-test.txt
}

# other_node installs a second supported version of Node.js in bin/node, for the tests of the JavaScript packages.
other_node() {
  local version=20
  command -v node >/dev/null && [ ! -x bin/node/bin/node ] || return 0
  [[ $(node --version) != v20.* ]] || version=22
  if [ "${CI:-}" = true ] && command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$PWD/bin/node" --override-channels --channel conda-forge "nodejs=$version"
  else
    echo "deps: the JavaScript packages are tested with one version of Node.js; for a second, install Node.js $version in bin/node"
  fi
}

# "deps.sh nightly" installs what only the long suites need.
if [ "${1:-}" = nightly ]; then
  for need in strace:strace fusermount3:fuse3 nft:nftables ip:iproute2 debootstrap:debootstrap systemd-nspawn:systemd-container \
    ssh:openssh-client podman:podman runc:runc busybox:busybox iptables:iptables pgrep:procps mvn:maven javac:default-jdk-headless; do
    command -v "${need%:*}" >/dev/null || debian "${need%:*}" "some long suites will fail" "${need#*:}"
  done
  unpack containerd usr/bin/{containerd,containerd-shim-runc-v2,ctr}
  [ -x /usr/lib/cni/bridge ] || debian "the CNI bridge plugin" "the suite kubernetes will fail" containernetworking-plugins
  if python=$(find_python 'v >= 11' python3.11 bin/venv/bin/python3 python3); then
    venv bin/venv-old "$python" compat/python/requirements-old.txt
  else
    echo "deps: Python 3.11 or later with venv is missing: the test of nats-py 2.6 will fail; run scripts/deps.sh first"
  fi
  conda rust cargo "the Rust client's test will fail" rust=1.95
  conda kubernetes kubelet "the suite kubernetes will fail" kubernetes-{server,node,client}=1.34.3 coredns=1.8.4 etcd=3.4.16
  exit
fi

python_environments
other_node

# What the pages for users call, and few machines lack.
for tool in curl jq openssl socat; do
  command -v "$tool" >/dev/null || debian "$tool" "the tests of the manual will fail" "$tool"
done
command -v mkfs.btrfs >/dev/null || debian mkfs.btrfs "the chaos suite fullvolume will fail" btrfs-progs
command -v mkfs.xfs >/dev/null || debian mkfs.xfs "the chaos suite fullvolume will fail" xfsprogs
[ -e /usr/include/nats/nats.h ] || debian "the NATS library for C" "its tests will be skipped" libnats-dev gcc libc6-dev
command -v haproxy >/dev/null || debian HAProxy "the delivery tests will be skipped, and the suite failover will fail" haproxy
if ! bin/haproxy3/bin/haproxy -v >/dev/null 2>&1; then
  if [ "${CI:-}" = true ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    command -v patchelf >/dev/null || debian patchelf "HAProxy 3 cannot be unpacked" patchelf
    apt-get update -qq
    scripts/haproxy3.sh
  else
    echo "deps: HAProxy 3 is missing: its delivery tests will be skipped; on Debian: scripts/haproxy3.sh"
  fi
fi
unpack prometheus usr/bin/prometheus usr/bin/promtool
unpack nginx usr/sbin/nginx
conda traefik traefik "its delivery tests will be skipped" traefik=3.7.1
conda seaweedfs weed "the backup drill will be skipped" seaweedfs=4.18
command -v chromium >/dev/null || command -v google-chrome >/dev/null ||
  debian Chromium "the tests of the web console will be skipped" chromium
