# Run `make help` for a list of targets.
.DEFAULT_GOAL := help
SHELL := /bin/sh

SYSTEM := $(shell uname -s)
EVERYDAY := demo build packages test lint clean
PORTABLE := build packages clients clean help

# Check the system and Go before anything runs.
ifneq ($(SYSTEM),Linux)
$(foreach goal,$(filter-out $(PORTABLE),$(MAKECMDGOALS)),\
	$(error make $(goal) needs Linux: use a Linux VM. On $(SYSTEM), "make build packages" builds the CLI and the packages for your hosts))
endif

ifneq ($(filter-out clean help,$(MAKECMDGOALS)),)
override GO := $(shell .ci/find-go $(GO))
$(if $(filter /%,$(firstword $(GO))),,$(error $(GO)))
USER_FLAGS := $(shell $(GO) env GOFLAGS)
# Scripts and tests run go too.
export PATH := $(GO:/go=):$(PATH)
endif

VERSION  ?= $(shell packaging/version)
PREFIX   ?= /usr
DESTDIR  ?=
T        ?= 60s
PACKAGES ?= ./...
LDFLAGS  := -s -w -checklinkname=0 -X colloid.net/internal/version.Stamped=$(VERSION)
DAEMONS  := $(filter-out colloid% internal,$(notdir $(wildcard cmd/*)))
PROGRAMS := ./cmd/colloid $(DAEMONS:%=./cmd/%)

export CGO_ENABLED := 0
# Builds started by tests use the same flags, and so share the build cache. The tag gives meshd io_uring through giouring,
# which links only with -checklinkname=0. An -ldflags argument replaces the one here, so it must repeat that flag.
# Go's own version stamp fails in a checkout that belongs to another user. No binary keeps its DWARF, so none is compiled.
BUILD_FLAGS := -trimpath -buildvcs=false -tags=giouring -gcflags=all=-dwarf=false -ldflags=-checklinkname=0
export GOFLAGS := $(filter-out $(BUILD_FLAGS),$(USER_FLAGS)) $(BUILD_FLAGS)

DESCRIBE = awk -F ':.*\#\# ' 'NF == 2 && $$1 ~ /^[a-z0-9%-]+$$/ { printf "  %-16s%s\n", $$1, $$2 }' Makefile

.PHONY: help
help: ## list the targets
	@echo "Everyday targets:"
	@for target in $(EVERYDAY); do $(DESCRIBE) | grep "^  $$target "; done
	@printf '\nOther targets:\n'
	@$(DESCRIBE) | grep -v $(EVERYDAY:%=-e '^  % ') | sort

# Compiles the packages of one program after the other, and names each, so that a long first build is not silent.
COMPILE_IN_TURN = set -e; done=0; for program in $(1); do done=$$((done + 1)); \
	echo "  [$$done/$(words $(1))] $${program\#\#*/}"; GOGC=400 $(GO) list -export -deps $$program >/dev/null; done

.PHONY: build
build: ## build the CLI into bin/, and on Linux the daemons and the examples
ifeq ($(SYSTEM),Linux)
	$(GO) build -trimpath -ldflags '$(LDFLAGS)' -o bin/ $(PROGRAMS) ./examples/hello
	GOOS=wasip1 GOARCH=wasm $(GO) build -trimpath -ldflags "-s -w" -buildmode=c-shared -o bin/hello.wasm ./examples/hello-wasm
else
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/colloid
endif

.PHONY: clients
clients: CLIENTS ?= linux-amd64 linux-arm64 darwin-amd64 darwin-arm64 windows-amd64 windows-arm64
clients: ## build the CLI for Linux, macOS and Windows into bin/SYSTEM-ARCH/; CLIENTS=darwin-arm64 selects some
	@set -e; for client in $(CLIENTS); do \
		echo "bin/$$client"; \
		GOOS=$${client%-*} GOARCH=$${client#*-} $(GO) build -ldflags '$(LDFLAGS)' -o bin/$$client/ ./cmd/colloid; \
	done

.PHONY: lab
lab: build ## build bin/colloid-lab, which runs a disposable cluster on this machine
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/colloid-lab ./test/e2e/misbehave ./examples/bakery

# The programs that the demo's story needs. If it falls back to its tour, it builds the others itself.
STORY := $(addprefix ./cmd/,colloid meshd runnerd runnerd-shim runnerd-wasm volumed blockd mountd bpfd edged colloid-lab) ./examples/bakery

.PHONY: demo
demo: ## take a shop through an update, a power cut and a rollback; KEEP=1 leaves it running; HOSTS=2 uses two hosts and a witness; FILE=compose.yaml rehearses your own project
	@echo "Compiling Colloid. The first time, this downloads its libraries and takes about five minutes on two cores."
	@$(call COMPILE_IN_TURN,$(STORY))
	@$(GO) build -ldflags '$(LDFLAGS)' -o bin/ $(STORY)
	@$(if $(filter-out 0,$(KEEP) $(TOUR) $(FILE)),$(MAKE) --no-print-directory --silent lab)
	@bin/colloid-lab demo $(if $(HOSTS),--hosts $(HOSTS)) $(if $(filter-out 0,$(KEEP)),--keep) $(if $(filter-out 0,$(TOUR)),--tour) $(if $(FILE),--file "$(subst ~/,$(HOME)/,$(FILE))")

.PHONY: chaos
chaos: lab ## run the chaos scenarios and sign bin/chaos-report.json; needs root; ARGS=partition selects one
	@bin/colloid-lab chaos run --report bin/chaos-report.json $(ARGS)

.PHONY: year
year: lab ## live through releases and failures on three hosts with systemd; needs root; HOSTS=1 or 2; ARGS="--seed 7 --events 50"
	@.ci/install .ci/packages .ci/packages-full
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./test/chaos/shop
	@bin/colloid-lab year $(if $(HOSTS),--hosts $(HOSTS)) $(ARGS)

# RECORDS is the directory that keeps the output and duration of every test.
TIERS = $(GO) run ./test/tiers -records $(or $(RECORDS),bin)
INSTALL_ALL = .ci/install .ci/packages .ci/packages-full .ci/packages-soak

# On a fresh machine, Go fetches and compiles the end-to-end tests, and with them most of the code, while apt installs
# the packages.
.PHONY: test
test: ## run unit, simulator and short end-to-end tests
	@GOGC=400 $(GO) list -export -test ./test/e2e >/dev/null & build=$$!; .ci/install .ci/packages && wait $$build
	@$(TIERS) test $(PACKAGES)

.PHONY: gate
gate: ## run make test, the slower package tests and one end-to-end test of each capability; needs root
	@.ci/install .ci/packages .ci/packages-full
	@COLLOID_SAMPLE=1 $(TIERS) gate $(PACKAGES)

.PHONY: test-full
test-full: ## run every test at its smallest size, or those that have yet to pass on this commit; SHARD=2/4 runs a part; SHUFFLE=on and GOSSIP_DELAY=1500ms uncover races
	@$(INSTALL_ALL)
	@COLLOID_TEST_GOSSIP_DELAY=$(GOSSIP_DELAY) GOFLAGS="$$GOFLAGS$(if $(SHUFFLE), -shuffle=$(SHUFFLE))" $(TIERS) -shard "$(SHARD)" full $(PACKAGES)

.PHONY: test-docker
test-docker: ## compare Compose projects on Docker and on Colloid; REWRITE=1 records Docker's output
	@$(INSTALL_ALL)
	COLLOID_TIER=soak $(GO) test -count=1 -timeout 30m ./test/differential $(if $(REWRITE),-rewrite)
	COLLOID_TIER=soak $(GO) test -count=1 -timeout 0 ./test/dockerd ./test/e2e \
		-run '^Test(EngineRunsAContainer|SameAsDocker|ProceduresAfterAMove|MigrationGuide|BuiltProjectOutlives.*|ImagePushedFromDocker.*)$$'

.PHONY: test-apps
test-apps: ## use real applications while they are updated, drained, rebooted and lose power; APP=gitea selects one
	@$(INSTALL_ALL)
	COLLOID_TIER=soak $(GO) test -count=1 -timeout 0 -v ./test/e2e -run '^TestApplicationsUnderFaults$$/$(APP)'

.PHONY: soak
soak: ## run the tests of test-full at a larger size, and 10,000 simulator seeds (several hours)
	@$(INSTALL_ALL)
	@$(TIERS) soak $(PACKAGES)
	$(GO) run ./cmd/colloid-sim -set long -count 10000 -seed $(or $(SEED),$$(date +%s))

# The simulator's tests start no goroutine, so they cannot race, and the detector would make them take half an hour.
# For the same reason, exhaustive tests run only a sample of their cases.
.PHONY: race
race: ## run the tests that start no cluster with the race detector (needs a C compiler)
	@CGO_ENABLED=1 COLLOID_SAMPLE=1 $(TIERS) race $$($(GO) list $(PACKAGES) | grep -v colloid.net/test/sim)

bench-%: build ## run the benchmarks docker, boot, releases, core, packages, net, volume, edge, vip, scale, cluster or move; see test/bench/run
	@set -f; test/bench/run $* $$ARGS

.PHONY: vm
vm: ## run the tests that need other kernels in QEMU; SUITE=install, rpm, arm64, stock, encrypted or all tests the packages, as root
	@test/vm/run $(or $(SUITE),kernels) $(ARGS)

.PHONY: fixtures
fixtures: ## record the compatibility fixtures of a release, as in FORMAT=4; needs root
	@test -n "$(FORMAT)" || { echo "usage: make fixtures FORMAT=4"; exit 1; }
	@test "$$(id -u)" = 0 || { echo "make fixtures needs root"; exit 1; }
	COLLOID_TIER=full COLLOID_RECORD_FORMAT=$(FORMAT) $(GO) test -count=1 -run '^TestCompatibility' \
		$$(git grep -l '^func TestCompatibility' '*_test.go' | xargs dirname | sort -u | sed 's|^|./|')

# By default, Go shrinks each new input for up to a minute, which can take the whole run.
.PHONY: fuzz
fuzz: ## run each fuzz target for T (default 60s)
	@set -e; mkdir -p bin; cache=$$($(GO) env GOCACHE)/fuzz; \
	$(GO) list -f '{{.ImportPath}} {{.Dir}}' $(PACKAGES) | while read -r package directory; do \
		targets=$$(cd $$directory && sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(f \*testing.F).*/\1/p' *_test.go 2>/dev/null) || true; \
		test -n "$$targets" || continue; \
		$(GO) test -c -fuzz=Fuzz -o bin/fuzz.test $$package < /dev/null; \
		for target in $$targets; do \
			echo "fuzz $$package $$target for $(T)"; tries=0; \
			until (cd $$directory && $(CURDIR)/bin/fuzz.test -test.run '^$$' -test.fuzz "^$$target\$$" -test.fuzztime $(T) \
				-test.fuzzminimizetime 100x -test.fuzzcachedir $$cache/$$package < /dev/null > $(CURDIR)/bin/fuzz.log 2>&1); do \
				tries=$$((tries + 1)); \
				if [ $$tries = 3 ] || ! grep -q '^ *context deadline exceeded$$' bin/fuzz.log || \
					grep -q 'Failing input' bin/fuzz.log; then cat bin/fuzz.log; exit 1; fi; \
				echo "retrying: Go reported the fuzz timeout as a failure"; \
			done; tail -n 2 bin/fuzz.log; \
		done; \
	done; rm -f bin/fuzz.test bin/fuzz.log

.PHONY: lint
lint: export GOGC := 400
lint: ## run gofmt, shellcheck, vet, golangci-lint, a type check for arm64 and the architecture tests
	@.ci/install .ci/packages-lint
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); \
		if [ -n "$$unformatted" ]; then echo "not formatted with gofmt:"; echo "$$unformatted"; exit 1; fi
	shellcheck --severity=warning --exclude=SC2010 $$(git grep -n '^#!/.*sh$$' | sed -n 's/:1:#!.*//p')
	$(GO) vet $(PACKAGES)
	cd test/bench && $(GO) vet ./...
	$(GO) test -tags= -ldflags= -run '^TestPlainBuild' ./meshd/daemon/reactor
	$(GO) -C test/tools build -o ../../bin/ github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	bin/golangci-lint run $(PACKAGES)
	COLLOID_TIER=full $(GO) test ./test/archtest

.PHONY: vulncheck
vulncheck: ## report known vulnerabilities that the code can reach (needs the network)
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.11.0 -tags giouring $(PACKAGES)

.PHONY: docs
docs: ## regenerate the references of the CLI and its JSON, metrics, alarms and differences from Docker
	$(GO) test -count=1 ./cli ./internal/metrics ./ipc/api ./test/archtest ./test/differential -run '^Test(ReferenceIsCurrent|Transcripts)$$' -rewrite

.PHONY: pictures
pictures: ## take the pictures in docs/images from real runs; needs root, and an idle machine
	@.ci/install .ci/packages .ci/packages-full
	COLLOID_TIER=full COLLOID_E2E_PICTURES=$(CURDIR)/docs/images \
		$(GO) test -count=1 -parallel 1 -timeout 30m ./test/e2e -run '^(TestTutorialWorks|TestKeptDemoShowsAHealthyBakery)$$'

.PHONY: install
install: build ## install binaries and shell completions under $(DESTDIR)$(PREFIX)
	install -D -m 0755 bin/colloid $(DESTDIR)$(PREFIX)/bin/colloid
	install -D -m 0755 -t $(DESTDIR)$(PREFIX)/lib/colloid $(DAEMONS:%=bin/%)
	bin/colloid completion bash > bin/colloid.bash
	bin/colloid completion zsh > bin/_colloid
	bin/colloid completion fish > bin/colloid.fish
	install -D -m 0644 bin/colloid.bash $(DESTDIR)$(PREFIX)/share/bash-completion/completions/colloid
	install -D -m 0644 bin/_colloid $(DESTDIR)$(PREFIX)/share/zsh/site-functions/_colloid
	install -D -m 0644 bin/colloid.fish $(DESTDIR)$(PREFIX)/share/fish/vendor_completions.d/colloid.fish

.PHONY: packages
packages: ## build the Linux packages (.deb, .rpm and tar.gz) in dist/; ARCHES=amd64 selects architectures
	packaging/build $(VERSION) dist $(or $(ARCHES),amd64 arm64)
	@problem=$$(packaging/check-go) || echo "warning: $$problem" >&2

.PHONY: release
release: ## build packages, clients, an SBOM and signed checksums in dist/; KEY signs them, and URL is where they will be published
	packaging/release $(VERSION) $(KEY) $(URL)

.PHONY: check-packages
check-packages: ## check the amd64 packages with lintian and rpm, and that they are reproducible
	packaging/check

.PHONY: clean
clean: ## remove build output
	rm -rf bin dist

.PHONY: sim
sim: ## run the fixed set of simulator seeds and shrink the first failure; SEED=1000000 runs new ones until interrupted, or COUNT of them
	$(GO) run ./cmd/colloid-sim $(if $(SEED),-set long -seed $(SEED),-set ci) $(if $(COUNT),-count $(COUNT))

.PHONY: mutants
mutants: ## plant bugs one at a time, and fail unless a test catches each; ARGS=edge selects some by name
	$(GO) run ./test/mutants $(ARGS)

.PHONY: invariants
invariants: ## list the tests that cover each requirement; fail if one has none
	$(GO) run ./test/invariants
