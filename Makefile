# The commands of this project; CI runs the same. "make help" lists them.

SHELL       := bash
GOLANGCI    := github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v2.15.0
ACTIONLINT  := github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
COMPAT_WITH ?= bin/cleat server
SERVERS     ?= 1
PREVIOUS     = $(shell awk 'END { print $$2 }' test/suites/releases.txt)
FROM        ?= $(PREVIOUS)
FROM_COMMIT  = $(or $(shell awk '$$1 "" == "$(FROM)" { print $$2 }' test/suites/releases.txt),$(FROM))
UPGRADE_TESTS ?= TestRollingUpgrade|TestHeldUpgrade
FUZZTIME    ?= 30s
# Packages tested at a time: one more than there are processors, because the tests with real servers mostly wait.
TEST_JOBS   ?= $(shell echo $$(( $$(getconf _NPROCESSORS_ONLN) + 1 )))
# The packages whose goroutines share state.
RACE        ?= ./cleatkv ./embedded $(addprefix ./internal/,auth broker broker/leaf cluster/forward cluster/peer httpapi jetstream/delivery jetstream/mirror natskv/... node server tenant)
export CYCLES MIB KEYS BUCKETS SHORT

# Pebble's dependency swiss uses the runtime's internals, and compiles only with the Go releases that it was tested with.
GO_NEWEST   := go1.27.5
ifneq ($(filter-out help console,$(or $(MAKECMDGOALS),build)),)
toolchain   := $(shell GOTOOLCHAIN="$(GOTOOLCHAIN)" scripts/toolchain.sh $(GO_NEWEST))
ifeq ($(toolchain),$(GO_NEWEST))
override GOTOOLCHAIN := $(GO_NEWEST)
export GOTOOLCHAIN
else ifneq ($(toolchain),)
$(error $(toolchain))
endif
endif

# With cmd/cleat/default.pgo, the go command compiles every package a second time for the server. Tests and "make run" do without it.
run test test-all lint api race cores platforms fuzz compat upgrade chaos nightly sim pgo: export GOFLAGS := $(shell go env GOFLAGS) -pgo=off
# With the same build settings, these share their compiled packages. Debug information would add a tenth to the compile time.
run test test-all lint api race cores platforms compat upgrade chaos nightly: export GOFLAGS += -trimpath -gcflags=all=-dwarf=false
test test-all lint api cores platforms compat upgrade: export CGO_ENABLED := 0
# The tests and the servers that they start both have assertions, so that the product is compiled once.
test test-all: export GOFLAGS += -tags=invariants

.DEFAULT_GOAL := build
.PHONY: help build run console clients deps check test test-all lint api race cores platforms fuzz compat upgrade chaos nightly sim bench pgo release

help: ## List the commands.
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-9s %s\n", $$1, $$2 }' Makefile

build: ## Build the one binary, bin/cleat.
	@test -e bin/cleat || echo "The first build takes several minutes, and prints nothing but its downloads. Later builds take seconds."
	CGO_ENABLED=0 go build -trimpath -o bin/cleat ./cmd/cleat

run: build ## Build without profile-guided optimization, and start a server: embedded storage, no configuration.
	bin/cleat server

console: ## Rebuild the web console after a change to its source. Needs Node.js.
	scripts/console.sh

clients: deps ## Build the packages for JavaScript and Python, in dist/clients.
	scripts/clients.sh pack

deps: ## Install what the tests need: JavaScript and Python packages, and as root on Debian in CI the C client and Chromium.
	scripts/deps.sh

test: ## A few minutes, with only Go: state machines, storage, and a sample of the tool, the Go client, the simulation and a cluster. Adds the packages that differ from main.
	go build -o bin/test/cleat ./cmd/cleat
	CLEAT_COMPAT_SERVER="bin/test/cleat server" go run ./test/run -quick -p $(TEST_JOBS) -short -vet=off -timeout 30m

check: test ## The same as test.

test-all: test deps ## Adds the short form of all other tests, with the JavaScript, Python and C clients, the console and real services.
	@# The tests of the client packages mostly wait, so they run beside the Go tests.
	CLEAT="$(CURDIR)/bin/test/cleat" scripts/clients.sh test >bin/test/clients.log 2>&1 & clients=$$!; \
	CLEAT_COMPAT_SERVER="bin/test/cleat server" go run ./test/run -rest -p $(TEST_JOBS) -short -vet=off -timeout 30m -skip '^TestProduction$$'; \
	status=$$?; wait $$clients || { cat bin/test/clients.log; echo "the tests of the client packages failed"; exit 1; }; \
	echo "The tests of the client packages passed; see bin/test/clients.log."; exit $$status

nightly: build deps ## All long suites, or those in PARTS. Takes hours, and needs root.
	scripts/deps.sh nightly
	CYCLES=$${CYCLES:-10} scripts/suites.sh $(or $(PARTS),all)

lint: deps ## Formatting and static analysis.
	@git cat-file -e dbce215 2>/dev/null || { echo "make lint needs the whole git history, because it checks only the code after commit dbce215"; exit 1; }
	go vet -tags invariants ./...
	go run $(GOLANGCI) run
	@# Like golangci-lint, it leaves older code alone.
	git diff -M -l0 --diff-filter=A --name-only dbce215 -- '*.go' | xargs go run ./test/ifheader --
	cd bench && go run $(GOLANGCI) run .
	go run $(ACTIONLINT) -shellcheck= -pyflakes=
	scripts/clients.sh lint

api: ## Check that the public Go packages are compatible with the last release.
	scripts/apidiff.sh $(PREVIOUS)

race: ## The concurrent packages under the race detector. RACE=./... runs all of them.
	scripts/race.sh $(RACE)

cores: build deps ## The client suites and the production scenario, on servers with eight processors, and so several shards for each account.
	GOMAXPROCS=8 CLEAT_COMPAT_SERVER="bin/cleat server" go run ./test/run -p 1 -parallel 4 -count=1 -short -vet=off -tags invariants \
		-run 'TestOnThreeServers|TestProduction' ./compat ./test/production

platforms: ## Test the benchmark and release tools, and type-check cleat for every released platform.
	cd bench && go test .
	cd release && go test . && go run . -check

fuzz: ## Each fuzz test for FUZZTIME.
	scripts/fuzz.sh $(FUZZTIME)

compat: build deps ## The official clients alone, with SERVERS servers; COMPAT_WITH=nats-server runs the suites against nats-server.
	CLEAT_COMPAT_SERVERS=$(SERVERS) CLEAT_COMPAT_SERVER="$(COMPAT_WITH)" go run ./test/run -count=1 ./compat

upgrade: build deps ## Rolling upgrade under load, and a held upgrade and its rollback. FROM is a release of the previous format, or a revision.
	scripts/released.sh $(FROM_COMMIT) bin/cleat-$(FROM_COMMIT)
	CLEAT_COMPAT_SERVER="bin/cleat-$(FROM_COMMIT) server" go run ./test/run -vet=off -tags upgrade -v -count=1 -timeout 15m ./compat -run "$(UPGRADE_TESTS)" -upgrade-to "$(CURDIR)/bin/cleat server"

chaos: build deps ## Inject CYCLES faults into real servers: SUITE=cluster-kill, linearizable-mix and others. Without SUITE, list them.
	scripts/suites.sh $(SUITE)

sim: ## Simulate clusters from seeds: RUN='-for 2h' or RUN='-seeds 500'. SUITE=planted looks for the planted bugs.
	scripts/sim.sh "$(SUITE)" $(RUN)

bench: build deps ## Measure cleat beside nats-server and etcd, and rewrite the manual's figures. ARGS=-help lists the options.
	cd bench && go run . $(ARGS)

pgo: build ## Regenerate cmd/cleat/default.pgo, the CPU profile that optimizes every build of the server. Needs an idle machine.
	cd bench && go run . -peers=false -rounds 1 -for 4s -only '^(headline|settings-on|concurrent|put|get|watch|thousand|rocksdb|wide)$$' \
		-steps '^((put|get)-(1|64)|pipelined|gets|large|fan-out|list|values|spread|restart|publish-.*|.*-watch-.*|.*-stream-consume)$$' -profile ../cmd/cleat/default.pgo

release: ## Archives, packages, a container image, checksums: in dist/. VERSION=v1.2.3, by default that of the commit's tag.
	cd release && go run . -version "$(VERSION)"
