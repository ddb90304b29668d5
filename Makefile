# make build        Builds ./authd.
# make test         Runs the quick tests, which need only Go. Unchanged packages are skipped,
#                   unless TESTFLAGS=-count=1 is set.
# make test-all     Adds the tests with real servers and a browser, which it installs with apt.
# make test-long    Runs the race detector, long simulations, the package and the runbook under
#                   systemd, and the container guide with podman, as root.
#                   It draws a new seed and prints it. AUTHD_SEED=N repeats a run.
# make lint         Runs gofmt, go vet, staticcheck and actionlint.
# make vuln         Looks for known vulnerabilities in the dependencies, and in the Go that builds
#                   releases. It needs access to Go's vulnerability database.
# make fuzz         Runs every fuzz target for FUZZTIME.
# make bench        Prints the tables of bench/RESULTS.md, and draws the README's chart. It needs two idle
#                   processors, and 10 GB of memory for a million domains. BENCH=-h lists its flags.
# make chaos        Injects faults into a real cluster for an hour, as root. testdata/README.md
#                   describes other runs. CHAOSFLAGS=-h lists its flags.
# make rehearsal    Plays a platform's first day with a release build, as root. It needs two idle
#                   processors for about two hours. testdata/README.md describes other sizes.
# make record       Records the logs, snapshots and stored fields again, after a change to stored data.
# make screenshots  Regenerates the screenshots in docs/pictures.
# make notices      Regenerates THIRD_PARTY_NOTICES.
# make release      Writes packages and archives to dist/. SIGNING_KEY=FILE signs
#                   their checksums with an SSH key. release-twice checks that they are reproducible.

SHELL := bash
GO    ?= go
TOOLS := $(CURDIR)/.tools

TESTING := lint test test-all test-rest test-race test-long test-long-race test-long-samples \
           test-long-systemd test-long-containers seed programs fuzz-short
.PHONY: $(TESTING) build vuln release release-twice notices packages record screenshots fuzz bench chaos rehearsal clean

# The values that "authd version" prints. The date is that of the commit, so that builds are
# reproducible. All three are empty outside a git repository.
RELEASE = $(shell .ci/version)
COMMIT  = $(shell git describe --always --abbrev=40 --exclude '*' --dirty=+changes 2>/dev/null)
DAY     = $(shell TZ=UTC git log -1 --date=format-local:%F --format=%cd 2>/dev/null)

# The tag timetzdata embeds the time zone database, which the console needs and containers lack.
BUILD = CGO_ENABLED=0 $(GO) build -trimpath -buildvcs=false -tags timetzdata \
  -ldflags "$(STRIP) -X $$info.release=$(RELEASE) -X $$info.commit=$(COMMIT) -X $$info.date=$(DAY)"

# Releases are built, measured and checked with the toolchain that go.mod names, whichever Go is
# installed. The go command downloads it.
TOOLCHAIN := $(shell sed -n 's/^toolchain //p' go.mod)
release bench rehearsal vuln: export GOTOOLCHAIN := $(TOOLCHAIN)

build:
	info=$$($(GO) list ./internal/node/buildinfo); $(BUILD) -o ./ ./cmd/authd

# The packaging tool is a separate module, to keep its dependencies out of authd.
release: STRIP := -s -w
release:
	info=$$($(GO) list ./internal/node/buildinfo); for architecture in amd64 arm64; do \
	  GOOS=linux GOARCH=$$architecture $(BUILD) -o $(TOOLS)/release/$$architecture/ ./cmd/authd || exit; \
	done; \
	GOOS=darwin GOARCH=arm64 $(BUILD) -o $(TOOLS)/release/darwin-arm64/ ./cmd/authd
	$(GO) -C deploy/release build -o $(TOOLS)/release/make .
	$(TOOLS)/release/make -version '$(RELEASE)' -time $$(git log -1 --format=%ct) -programs $(TOOLS)/release -out dist -key '$(SIGNING_KEY)'

release-twice:
	@tmp=$$(mktemp -d); trap 'rm -rf $$tmp' EXIT; \
	for clone in first second; do \
	  git clone -q . $$tmp/$$clone && $(MAKE) -C $$tmp/$$clone release || exit; \
	done; \
	diff $$tmp/{first,second}/dist/SHA256SUMS && echo "the two releases are identical"

notices:
	$(GO) test -count=1 -run ThirdPartyNotices ./test/archtest -update

# The packages whose files depend on the build tag lab.
LABS = $(sort $(dir $(shell git grep -l '^//go:build.*lab' -- '*.go' | sed 's,^,./,')))

lint: $(TOOLS)/staticcheck-v0.8.2 $(TOOLS)/actionlint-v1.7.12
	@unformatted=$$(git ls-files '*.go' | xargs gofmt -l); \
	  if [ -n "$$unformatted" ]; then echo "gofmt would change:"; echo "$$unformatted"; exit 1; fi
	$(TOOLS)/actionlint-v1.7.12 -shellcheck= -pyflakes= .github/workflows/*.yml
	$(GO) vet ./...
	$(GO) vet -tags lab $(LABS)
	GOOS=darwin GOARCH=arm64 $(GO) vet ./...
	$(GO) -C deploy/release vet ./...
	$(GO) -C examples vet ./...
	cd examples && $(TOOLS)/staticcheck-v0.8.2 ./...
	$(TOOLS)/staticcheck-v0.8.2 ./...
	$(TOOLS)/staticcheck-v0.8.2 -tags lab $(LABS)

# govulncheck exits with status 3 if it finds a vulnerability. It asks the go command for its version in
# a way that ignores GOTOOLCHAIN, so the toolchain must come first in PATH.
vuln: $(TOOLS)/govulncheck-v1.10.0
	@PATH="$$($(GO) env GOROOT)/bin:$$PATH" CGO_ENABLED=0 GOOS=linux $< $(VULNFLAGS) ./cmd/authd; status=$$?; \
	case $$status in 0 | 3) ;; *) \
	  echo "Nothing was checked. If the database is out of reach, name a copy: make vuln VULNFLAGS='-db URL'" >&2 ;; \
	esac; exit $$status

# This quick test only starts the built program.
BUILT := '^TestScripts$$'

# These targets share compiled packages, also between checkouts (-trimpath). The compiler does less
# work without debug information, with a larger initial heap, with one thread for each package, and
# without inlining, on which only the core depends. Tests and the linker are faster with fewer
# garbage collections. Releases use no cgo, so neither do the tests, except for the race detector.
GCFLAGS := -dwarf=false -d=gcstart=128 -c=1
$(TESTING): export GOFLAGS := $(shell $(GO) env GOFLAGS) -trimpath '-gcflags=all=$(GCFLAGS)' \
  '-gcflags=$(shell $(GO) list -m)/internal/...=$(GCFLAGS) -l'
$(TESTING): export GOGC ?= 300
$(TESTING): export CGO_ENABLED := 0

# A fixed seed never finds what it missed once, so the long tests draw a new one. It is the seed of
# all property tests and simulations in the run.
LONG_SEED := $(or $(AUTHD_SEED),$(shell od -An -N4 -tu4 /dev/urandom | tr -d ' '))
test-long-race test-long-samples: export AUTHD_SEED := $(LONG_SEED)
test-long-race test-long-samples: export RAPID_SEED := $(LONG_SEED)

seed:
	@echo "The seed is $(LONG_SEED). To repeat this run: make $(MAKECMDGOALS) AUTHD_SEED=$(LONG_SEED)"

# Many tests wait, so more run at once than there are processors, and the slowest start first.
SLOW := ./zone ./keys ./test/e2e ./cluster ./internal/leader
test:
	$(GO) test -vet=off -p 4 -parallel 8 -timeout 45m $(TESTFLAGS) $(SLOW) ./...
	$(GO) -C examples test -vet=off $(TESTFLAGS) ./helpdesk ./keyfiles

# hashicorp/raft v1.7.3 has a race of its own when a member's address changes: updateLastAppended reads
# the peer's ID, which stays the same, without the lock. These tests run only without the detector.
RAFT_RACE := ^(TestMovedNodeAnnouncesItsAddress|TestClusterRecoversAfterNewAddressesAreSupplied|TestNodesSwapAddresses)$$

# The race detector can crash if two processors fire timers of one synctest bubble at once
# (https://go.dev/issue/78156), so each package uses one processor.
RACE = CGO_ENABLED=1 $(GO) test -race -count=1 -cpu 1 -vet=off -parallel 4 -timeout 60m $(TESTFLAGS)

test-race:
	$(RACE) -skip '$(RAFT_RACE)' ./cluster

# Go's test cache does not notice a change of RAPID_SEED, so LONG and RACE bypass it.
LONG = $(GO) test -tags integration -count=1 -vet=off -timeout 3h $(TESTFLAGS)

# The packages that have property tests, simulations or long sizes. Of test/e2e, which is slow,
# only the tests that use testenv run.
SEEDED = $(filter-out ./test/e2e/, \
  $(sort $(dir $(shell git grep -lE 'rapid\.(Make)?Check|testenv\.' -- '*_test.go' | sed 's,^,./,'))))

# The test files that need the build tag lab.
LAB_TESTS = $(shell git grep -l '^//go:build lab' -- '*_test.go')

test-long: test-long-race test-long-samples test-long-systemd test-long-containers

test-long-race: seed packages
	$(RACE) -skip $(BUILT)'|$(RAFT_RACE)' $$($(GO) list ./... | grep -v '/internal/leader$$')
	$(RACE) -tags integration ./internal/leader
	cd examples && $(RACE) ./...

test-long-samples: seed programs
	AUTHD_LONG=1 $(LONG) $(SEEDED)
	which=$$($(GO) run .ci/long.go -uses testenv -- test/e2e/*_test.go) && AUTHD_LONG=1 $(LONG) $$which
	which=$$($(GO) run .ci/long.go -uses testing -- $(LAB_TESTS)) && $(LONG) -tags integration,lab $$which

# PROCEDURE selects subtests of TestRunbookUnderSystemd.
test-long-systemd: programs $(TOOLS)/debian-systemd $(TOOLS)/v0.11.0
	$(LONG) ./test/e2e -run '$(if $(PROCEDURE),RunbookUnderSystemd/$(PROCEDURE),UnderSystemd)' -systemd

# The tests have no network, so the first command downloads what the Dockerfile's build needs.
test-long-containers: $(TOOLS)/compose-5.5.1 $(TOOLS)/v0.11.0
	GOTOOLCHAIN=$(TOOLCHAIN) $(GO) list -deps ./cmd/authd >/dev/null
	@$(MAKE) --no-print-directory packages PROGRAMS='$(CONTAINER_PROGRAMS)'
	$(LONG) ./test/e2e -run WithPodman -compose $<

test-all: WHICH = echo ./...
test-rest: WHICH = $(GO) run .ci/long.go -- $$(git ls-files '*_test.go' ':!deploy' ':!examples') && echo -skip $(BUILT)
test-all test-rest: programs
	which=$$($(WHICH)) && $(GO) test -tags integration -vet=off -count=1 -timeout 60m -parallel 5 ./test/e2e $$which
	$(GO) -C deploy/release test -count=1 ./...
	$(GO) -C examples test -tags integration -vet=off ./...

# The first command fails if a release has pinned the storage version.
record:
	$(GO) test -tags integration -vet=off ./state -run 'OldSnapshots|StoredFields' -update
	$(GO) test -tags integration -vet=off ./cluster -run RecordedNodes -record

screenshots: PROGRAMS += /usr/share/fonts/opentype/inter:fonts-inter /usr/share/fonts/truetype/jetbrains-mono:fonts-jetbrains-mono \
                         /usr/share/fonts/opentype/ipafont-gothic:fonts-ipafont-gothic
screenshots: programs
	$(GO) test -tags integration -count=1 -v -run TestScreenshots ./test/e2e -screenshots

fuzz-short:
	.ci/fuzz

fuzz:
	@set -e; for package in $$($(GO) list ./...); do \
	  for target in $$($(GO) test -list '^Fuzz' $$package | grep '^Fuzz' || true); do \
	    echo "$$package $$target"; \
	    $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(or $(FUZZTIME),10s) -fuzzminimizetime 1s $$package; \
	  done; \
	done

bench: PROGRAMS := knotd:knot nsd:nsd opendkim:opendkim dnsperf:dnsperf wrk:wrk ip:iproute2 pgrep:procps
bench: export CGO_ENABLED := 0
bench: packages $(TOOLS)/mailservers
	info=$$($(GO) list ./internal/node/buildinfo); $(BUILD) -o $(TOOLS)/bench/ ./cmd/authd ./bench/compare
	$(GO) build -trimpath -tags lab -o $(TOOLS)/bench/lab/ ./cmd/authd ./bench/data
	$(TOOLS)/bench/compare $(BENCH)

chaos:
	@mkdir -p $(TOOLS)
	$(GO) build -tags lab -o $(TOOLS)/chaos-authd ./cmd/authd
	$(GO) build -o $(TOOLS)/chaos ./test/chaos
	$(TOOLS)/chaos -binary $(TOOLS)/chaos-authd -dir $(TOOLS)/chaos-run -faults '$(CHAOS)' -runs $(or $(RUNS),0) \
	  -rate $(or $(RATE),1000) -queries $(or $(QUERIES),0) -seed $(or $(SEED),0) -limit $(or $(LIMIT),55m) \
	  $(CHAOSFLAGS) -commit "$$(git describe --always --dirty)"

rehearsal: build packages $(TOOLS)/mailservers
	$(GO) test -tags integration -count=1 -v -timeout 4h ./test/e2e -run Rehearsal -rehearsal.release $(CURDIR)/authd -rehearsal.timed \
	  -rehearsal.customers 5000 -rehearsal.signups 300 -rehearsal.connections 100 -rehearsal.hostile 200 \
	  -rehearsal.moves 500 -rehearsal.rate 10 $(TESTFLAGS)

clean:
	rm -rf authd dist $(TOOLS)

include .ci/programs.mk
