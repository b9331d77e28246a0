name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        go: ["1.26.8", "1.27.x"] # The minimum of go.mod, and the series of the Makefile's GO_NEWEST.
    runs-on: ubuntu-latest
    container:
      image: node:20-bookworm # .ci/run installs Debian packages as root.
      # Tests wait for orphaned processes to be reaped, and test/files gives each host a mount namespace.
      options: --init --cap-add SYS_ADMIN --security-opt apparmor=unconfined
    timeout-minutes: 150 # Without caches, .ci/run takes about an hour on two cores.
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The linter compares with an earlier commit.
      - uses: actions/setup-go@v6
        with:
          go-version: ${{ matrix.go }}
          check-latest: true
      - uses: mamba-org/setup-micromamba@v2 # scripts/deps.sh installs SeaweedFS and Traefik with it.
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash .ci/run

  macos:
    runs-on: macos-latest
    # Until it has passed once, this job must not block a pull request, and a release must not wait for it.
    if: github.ref_type != 'tag'
    continue-on-error: true
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - run: env -u CI make test # With CI=true, a test that needs Linux would fail instead of being skipped.

  windows:
    runs-on: windows-latest
    if: github.ref_type != 'tag' # As for macos.
    continue-on-error: true
    timeout-minutes: 30
    steps:
      - run: git config --global core.autocrlf false # Tests compare files byte for byte.
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - run: go test -short ./internal/cli/export ./internal/cli/apply
