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

VERSION  ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo devel)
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

DESCRIBE = awk -F ':.*\#\# ' 'NF == 2 && $$1 ~ /^[a-z0-9-]+$$/ { printf "  %-16s%s\n", $$1, $$2 }' Makefile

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
	$(if $(PROGRESS),@$(call COMPILE_IN_TURN,$(PROGRAMS)))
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

.PHONY: demo
demo: ## take a shop through an update, a power cut and a rollback; KEEP=1 leaves it running; HOSTS=2 uses two hosts and a witness; FILE=compose.yaml rehearses your own project
	@echo "Compiling Colloid. The first time, this downloads its libraries and takes about five minutes on two cores."
	@$(MAKE) --no-print-directory --silent lab PROGRESS=1
	@bin/colloid-lab demo $(if $(HOSTS),--hosts $(HOSTS)) $(if $(filter-out 0,$(KEEP)),--keep) $(if $(filter-out 0,$(TOUR)),--tour) $(if $(FILE),--file "$(subst ~/,$(HOME)/,$(FILE))")

.PHONY: chaos
chaos: lab ## run the chaos scenarios and sign bin/chaos-report.json; needs root; ARGS=partition selects one
	@bin/colloid-lab chaos run --report bin/chaos-report.json $(ARGS)

.PHONY: year
year: lab ## live through releases and failures on three hosts with systemd; needs root; HOSTS=2; ARGS="--seed 7 --events 50"
	@.ci/install .ci/packages .ci/packages-full
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./test/chaos/shop
	@bin/colloid-lab year $(if $(HOSTS),--hosts $(HOSTS)) $(ARGS)

# The end-to-end tests run last and alone, because the compiler and the simulator would starve their cells of CPU time.
# The other packages run in reverse order, so that runnerd's tests, which mostly wait, overlap with compilation instead
# of coming after it. The compiler is a tenth faster with fewer garbage collections; the tests keep the default.
# TEST_RECORD keeps the output and duration of every test. The argument holds more flags for go test.
TEST_RECORD ?= bin/test.json
RUN_TESTS = all=$$($(GO) list $(PACKAGES)) && for select in -vx -x; do \
		echo "$$all" | sort -r | grep $$select colloid.net/test/e2e | \
			xargs -r $(GO) test -json -vet=off -toolexec 'env GOGC=400' $(1) || \
			echo '{"Action":"go-fail"}'; done | \
	{ mkdir -p bin && tee $(TEST_RECORD); } | $(GO) run ./test/testreport

# On a fresh machine, Go fetches and compiles the end-to-end tests, and with them most of the code, while apt installs
# the packages. It then runs one package more than there are CPUs, which uses the time in which tests wait.
.PHONY: test
test: ## run unit, simulator and short end-to-end tests
	@GOGC=400 $(GO) list -export -test ./test/e2e >/dev/null & build=$$!; .ci/install .ci/packages && wait $$build
	@$(call RUN_TESTS,-timeout 20m -p $$(($$(getconf _NPROCESSORS_ONLN) + 1)))

.PHONY: gate
gate: ## run make test, the slower package tests and one end-to-end test of each capability; needs root
	@.ci/install .ci/packages .ci/packages-full
	@$(GO) run ./test/gate -go $(GO) -records $(or $(RECORDS),bin)

.PHONY: test-full
test-full: ## run every ordinary test, with VMs, routers and databases; SHUFFLE=on and GOSSIP_DELAY=1500ms uncover races
	@.ci/install .ci/packages .ci/packages-full
	@export COLLOID_TIER=full COLLOID_TEST_GOSSIP_DELAY=$(GOSSIP_DELAY); $(call RUN_TESTS,-timeout 2h -shuffle $(or $(SHUFFLE),off))
	@$(MAKE) --no-print-directory vm

.PHONY: test-docker
test-docker: ## compare Compose projects on Docker and on Colloid; REWRITE=1 records Docker's output
	@.ci/install .ci/packages .ci/packages-full .ci/packages-soak
	COLLOID_TIER=soak $(GO) test -count=1 -timeout 30m ./test/differential $(if $(REWRITE),-rewrite)
	COLLOID_TIER=soak $(GO) test -count=1 -timeout 30m ./test/e2e -run '^(TestSameAsDocker|TestMigrationGuide)$$'

.PHONY: test-apps
test-apps: ## use real applications while they are updated, drained, rebooted and lose power; APP=gitea selects one
	@.ci/install .ci/packages .ci/packages-full .ci/packages-soak
	COLLOID_TIER=soak $(GO) test -count=1 -timeout 2h -v ./test/e2e -run '^TestApplicationsUnderFaults$$/$(APP)'

.PHONY: soak
soak: ## run full fault matrices and long repetitions (several hours)
	@.ci/install .ci/packages .ci/packages-full .ci/packages-soak
	GOARCH=arm64 $(GO) vet $(PACKAGES)
	@export COLLOID_TIER=soak; $(call RUN_TESTS,-timeout 6h)
	$(GO) run ./cmd/colloid-sim -set long -count 10000 -seed $(or $(SEED),$$(date +%s))
	$(GO) run ./test/vm -only netem -run .
	@$(MAKE) --no-print-directory mutants clients chaos demo-ten check-packages vm-install

# The simulator's tests start no goroutine, so they cannot race, and the detector would make them take half an hour.
# For the same reason, exhaustive tests run only a sample of their cases.
.PHONY: race
race: ## run the tests that start no cluster with the race detector (needs a C compiler)
	@CGO_ENABLED=1 COLLOID_TIER=full COLLOID_SAMPLE=1 $(GO) test -race -short -json -timeout 60m $$($(GO) list $(PACKAGES) | grep -v colloid.net/test/sim) | \
		$(GO) run ./test/testreport

.PHONY: bench
bench: build ## benchmark the core, streams and runtimes
	cd test/bench && $(GO) run ./core && $(GO) run ./stream && $(GO) run ./runtimes
	cd test/bench && $(GO) run ./wasm -bin ../../bin
	@$(GO) test -run '^$$' -bench '^BenchmarkColdStart$$' -benchtime 200x ./runnerd/wasm | \
		awk '/ns\/op/ { printf "BENCH wasm_cold_ms %.2f\n", $$3 / 1e6 }'
	@$(GO) test -run '^$$' -bench '^BenchmarkContainerStart$$' -benchtime 1x ./runnerd | awk '/ms\/start/ { \
		for (i = 2; i < NF; i++) { if ($$(i + 1) == "ms/start") print "BENCH container_command_ms", $$i } }'
	@$(GO) build -o bin/ ./test/vm
	@bin/vm -only netem -run . -figures || { code=$$?; test $$code = 77; }

.PHONY: bench-packages
bench-packages: ## run the Go benchmarks of all packages
	$(GO) test -run '^$$' -bench . -benchmem $(PACKAGES)

.PHONY: bench-net
bench-net: ## benchmark the cluster network against plain WireGuard, and the resolver; needs root
	COLLOID_TIER=soak $(GO) test -count=1 -v -run '^TestBenchmark(ClusterNetwork|Resolver)$$' ./test/e2e
	@$(GO) build -o bin/ ./test/vm
	@bin/vm -only wireguard -figures || { code=$$?; test $$code = 77; }

.PHONY: bench-volume
bench-volume: build ## benchmark volumes against rsync and restic; needs root and 35 GB; ARGS="-only transfer"
	cd test/bench && $(GO) run ./volume -bin ../../bin $(ARGS)

.PHONY: bench-edge
bench-edge: build ## benchmark the HTTP ingress against Caddy and HAProxy; needs root, caddy, haproxy, knot and wrk
	cd test/bench && $(GO) run ./edge -bin ../../bin $(ARGS)
	COLLOID_TIER=full $(GO) test ./test/e2e -count=1 -v -run '^TestDNSRecordsFollowTheHealthyEdges$$' | grep -o 'BENCH .*'

.PHONY: bench-vip
bench-vip: build ## benchmark VIPs against keepalived and nftables; needs root, bird2 and keepalived
	cd test/bench && $(GO) run ./vip -bin ../../bin
	$(GO) test -run '^$$' -bench . ./bpfd/datapath

.PHONY: bench-scale
bench-scale: ## benchmark the controllers with the records of 1,000 cells and 10,000 workloads, and as root 300 containers
	cd test/bench && $(GO) run ./scale
	COLLOID_TIER=soak $(GO) test -count=1 -v -run '^TestBenchmark(ManyContainers|IdleCell)$$' ./test/e2e

.PHONY: bench-cluster
bench-cluster: build ## benchmark failover, gaps, idle cost and 128 cells against Docker and memberlist; ARGS="-only failover"
	cd test/bench && TMPDIR=$$(test -d /dev/shm && echo /dev/shm || echo $${TMPDIR:-/tmp}) $(GO) run ./cluster -bin ../../bin $(ARGS)
	$(if $(ARGS),,COLLOID_TIER=soak $(GO) test -count=1 -v -timeout 45m -run '^TestBenchmark(ContainerFailover|AgainstSwarm|.*Application.*)$$' ./test/e2e)

.PHONY: e2e
e2e: build ## run all end-to-end tests, including the long ones
	COLLOID_TIER=soak $(GO) test -count=1 -v -timeout 60m ./test/e2e/...

.PHONY: vm
vm: ## run the tests that need Linux 6.1 and cgroup v2, or Linux 5.10, in QEMU
	@$(GO) build -o bin/ ./test/vm
	@bin/vm $(ARGS) || { test $$? = 77 && test -z "$$CI"; }

.PHONY: demo-ten
demo-ten: lab ## run the demo ten times; needs root
	@for round in 1 2 3 4 5 6 7 8 9 10; do \
		bin/colloid-lab demo > bin/demo.log 2>&1 || { cat bin/demo.log; echo "demo $$round of 10 failed"; exit 1; }; \
		grep 'Power cut  ' bin/demo.log || { cat bin/demo.log; echo "demo $$round of 10 fell back to the tour"; exit 1; }; \
	done

.PHONY: fixtures
fixtures: ## record the compatibility fixtures of a new release, as in RELEASE=0.2.0; needs root
	@test -n "$(RELEASE)" || { echo "usage: make fixtures RELEASE=0.2.0"; exit 1; }
	@test "$$(id -u)" = 0 || { echo "make fixtures needs root"; exit 1; }
	COLLOID_TIER=full COLLOID_RECORD_RELEASE=$(RELEASE) $(GO) test -count=1 -run '^TestCompatibility' \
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
lint: ## run gofmt, vet, golangci-lint, a type check for arm64 and the architecture tests
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); \
		if [ -n "$$unformatted" ]; then echo "not formatted with gofmt:"; echo "$$unformatted"; exit 1; fi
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
		$(GO) test -count=1 -parallel 1 -timeout 30m ./test/e2e -run '^(TestTutorialWorks|TestConsoleInBrowser)$$'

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

.PHONY: release
release: ## build packages, clients, an SBOM and signed checksums in dist/; KEY signs them, and URL is where they will be published
	packaging/release $(VERSION) $(KEY) $(URL)

.PHONY: check-packages
check-packages: ## check the amd64 packages with lintian and rpm, and that they are reproducible
	packaging/check

.PHONY: vm-install
vm-install: ## test the .deb on Linux 6.1, the .rpm, arm64 and stock hosts on Debian VMs (needs root)
	@$(GO) build -o bin/ ./test/vm
	bin/vm -install -timeout 60m $(ARGS)
	$(if $(ARGS),,bin/vm -install -rpm -timeout 40m)
	$(if $(ARGS),,bin/vm -install -arm64 -timeout 40m)
	$(if $(ARGS),,$(MAKE) vm-encrypted)
	$(if $(ARGS),,$(MAKE) vm-stock)

.PHONY: vm-stock
vm-stock: build ## run the README on three small Debian 13 VMs (needs root and an idle machine)
	FORMATS=deb DEB_COMPRESSION=none BINARIES=$(CURDIR)/bin packaging/build 0.0.1 bin/stock amd64
	DIST=bin/stock test/vm/stock $(ARGS)

.PHONY: vm-encrypted
vm-encrypted: ## follow the guide to encrypted disks on one Debian 13 VM (needs root)
	HOSTS=1 $(MAKE) vm-stock ARGS='boot encrypt set_up deploy secrets passphrase bind tang stolen_disks'

.PHONY: clean
clean: ## remove build output
	rm -rf bin dist

.PHONY: sim
sim: ## run the fixed set of simulator seeds and shrink the first failure
	$(GO) run ./cmd/colloid-sim -set ci

.PHONY: sim-long
sim-long: ## run simulator seeds until interrupted, starting at SEED
	$(GO) run ./cmd/colloid-sim -set long -seed $(or $(SEED),1000000)

.PHONY: mutants
mutants: ## plant bugs one at a time, and fail unless a test catches each; ARGS=edge selects some by name
	$(GO) run ./test/mutants $(ARGS)

.PHONY: invariants
invariants: ## list the tests that cover each requirement; fail if one has none
	$(GO) run ./test/invariants
