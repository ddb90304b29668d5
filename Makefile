# make test       Runs the quick tests, which need only Go. Unchanged packages are skipped.
# make test-all   Adds the slower tests, and those with real name servers, mail servers and a
#                 browser. It installs these programs with apt.
# make test-rest  Runs only the tests that test-all adds. .ci/run uses it.
# make test-race  Runs the quick tests of package cluster with the race detector. It needs gcc.
# make test-long  Runs what takes too long for CI: all quick tests with the race detector, long
#                 simulations, large random samples, and the Debian package under systemd, which
#                 needs root and writable cgroups. Unchanged packages are skipped, and -j2 runs
#                 two parts at once.
# make lint       Runs gofmt, go vet and staticcheck.
# make fuzz-short Fuzzes the parsers of network input for FUZZTIME each. .ci/run uses it.
# make fuzz       Runs every fuzz target for FUZZTIME.
# make bench      Compares authd with other programs, which it installs with apt, and prints the
#                 table of bench/RESULTS.md. It needs two idle processors for ten minutes.
#                 BENCH='-rounds 10 signing dns sender emergency' selects rows; -h lists the flags.
# make chaos      Injects faults into a real cluster for an hour, as root, and prints the results.
#                 CHAOS=fault,fault, RUNS=n and SEED=s select a shorter run.
#                 RATE=50 CHAOSFLAGS='-busy -think 300ms' suits a machine with other work.
#                 QUERIES=1000000 RATE=6000 repeats each fault until that many queries have been
#                 sent to the unaffected nodes. LIFE=10000 instead runs that many rotations in
#                 accelerated time, and verifies mail through worst-case caches (15 minutes).
# make gobench    Runs the Go benchmarks.
# make screenshots
#                 Regenerates docs/pictures from a cluster with half a year of simulated history.
# make build      Builds ./authd.
# make release    Writes Debian and Red Hat packages, archives (including one for macOS), container
#                 images, checksums, an SBOM and release notes to dist/. It needs no network once
#                 the modules are downloaded. SIGNING_KEY=FILE signs the checksums with an SSH key.
# make release-twice
#                 Builds the release in two clones and checks that the files are identical.
# make module-path PATH=example.com/authd
#                 Changes the module path everywhere.
# make licence NAME=Apache-2.0 TEXT=FILE
#                 Records the project's licence in every file that names it.
# make notices    Regenerates THIRD_PARTY_NOTICES, the licences of all code in the program.

SHELL       := bash
GO          ?= go
STATICCHECK := honnef.co/go/tools/cmd/staticcheck@v0.8.2
TOOLS       := $(CURDIR)/.tools
FUZZTIME    ?= 10s

# An accessibility checker for the pages (MPL 2.0). Only tests use it.
AXE     := axe-core@4.14.1
AXE_SUM := 29348999450cdf2849a8e70b7912fc2da85a849da39c0d0d5394f51d4a9ed95c
BENCHTIME   ?= 1s

# An ACME server for tests (MPL 2.0).
PEBBLE := github.com/letsencrypt/pebble/v2/cmd/pebble@v2.10.1

# Generates a Go client from api/openapi.json (Apache 2.0).
OAPI := github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0

# An S3 server for the backup tests (Apache 2.0).
S3 := github.com/versity/versitygw/cmd/versitygw@v1.8.0

# Programs that tests run, each with its Debian package.
PROGRAMS := dig:bind9-dnsutils named-checkzone:bind9-utils kzonecheck:knot-dnssecutils knotd:knot nsd:nsd unbound:unbound ip:iproute2 \
            promtool:prometheus prometheus-blackbox-exporter:prometheus-blackbox-exporter \
            nft:nftables haproxy:haproxy curl:curl openssl:openssl gcc:gcc /usr/include/stdio.h:libc6-dev ssh-keygen:openssh-client \
            /usr/lib/python3/dist-packages/dkim/__init__.py:python3-dkim \
            /usr/lib/python3/dist-packages/httpx/__init__.py:python3-httpx /usr/lib/python3/dist-packages/spf.py:python3-spf chromium:chromium npm:npm caddy:caddy opendkim:opendkim \
            named:bind9 dnsviz:dnsviz zonemaster-cli:zonemaster-cli pdns_server:pdns-server /usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql:pdns-backend-sqlite3 sqlite3:sqlite3 \
            rpm:rpm skopeo:skopeo lintian:lintian debootstrap:debootstrap /usr/share/perl5/Mail/DMARC.pm:libmail-dmarc-perl \
            /usr/share/keyrings/debian-archive-keyring.gpg:debian-archive-keyring age:age rclone:rclone glewlwyd:glewlwyd

# Debian's mail servers. They are unpacked instead of installed, because the machine may run its own
# mail server, and because the Postfix and Exim packages conflict.
MAILSERVERS := postfix rspamd opendkim exim4-daemon-light

.PHONY: build release release-twice module-path licence notices lint test test-all test-rest test-race test-long test-long-race test-long-samples test-long-systemd programs packages screenshots fuzz fuzz-short bench chaos gobench clean

# The values that "authd version" prints. The date is that of the commit, so that builds are
# reproducible. All three are empty outside a git repository.
RELEASE = $(shell .ci/version)
COMMIT  = $(shell git describe --always --abbrev=40 --exclude '*' --dirty=+changes 2>/dev/null)
DAY     = $(shell TZ=UTC git log -1 --date=format-local:%F --format=%cd 2>/dev/null)

# The tag timetzdata embeds the time zone database, which the console needs and containers lack.
BUILD = CGO_ENABLED=0 $(GO) build -trimpath -buildvcs=false -tags timetzdata \
  -ldflags "$(STRIP) -X $$info.release=$(RELEASE) -X $$info.commit=$(COMMIT) -X $$info.date=$(DAY)"

build:
	info=$$($(GO) list ./internal/buildinfo); $(BUILD) -o ./ ./cmd/authd

# The packaging tool is a separate module, to keep its dependencies out of authd.
release: STRIP := -s -w
release:
	info=$$($(GO) list ./internal/buildinfo); for architecture in amd64 arm64; do \
	  GOARCH=$$architecture $(BUILD) -o $(TOOLS)/release/$$architecture/ ./cmd/authd || exit; \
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

# PATH on make's command line overrides the shell's, so the recipe reads the original from /proc.
module-path: SHELL := /bin/sh
module-path:
	@export PATH="$$(/usr/bin/tr '\0' '\n' </proc/$$PPID/environ | /usr/bin/sed -n 's/^PATH=//p')"; .ci/module-path '$(PATH)'

licence:
	@.ci/licence '$(NAME)' '$(TEXT)'

notices:
	$(GO) test -count=1 -run ThirdPartyNotices ./internal/archtest -update

# The packages whose files depend on the build tag lab.
LABS = $(sort $(dir $(shell git grep -l '^//go:build.*lab' -- '*.go' | sed 's,^,./,')))

lint: $(TOOLS)/staticcheck-v0.8.2
	@unformatted=$$(git ls-files '*.go' | xargs gofmt -l); \
	  if [ -n "$$unformatted" ]; then echo "gofmt would change:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet ./...
	$(GO) vet -tags lab $(LABS)
	$(GO) -C deploy/release vet ./...
	$(GO) -C examples vet ./...
	cd examples && $(TOOLS)/staticcheck-v0.8.2 ./...
	$(TOOLS)/staticcheck-v0.8.2 ./...
	$(TOOLS)/staticcheck-v0.8.2 -tags lab $(LABS)

# This quick test only starts the built program.
BUILT := '^TestScripts$$'

# These targets share compiled packages, also between checkouts (-trimpath), because they use the same
# settings. The compiler is faster without debug information and with a larger initial heap, and
# tests and the linker are faster with fewer garbage collections. Releases use no cgo, so neither do
# the tests, except for the race detector.
TESTING := lint test test-all test-rest test-race test-long test-long-race test-long-samples test-long-systemd programs fuzz-short
$(TESTING): export GOFLAGS := $(shell $(GO) env GOFLAGS) -trimpath '-gcflags=all=-dwarf=false -d=gcstart=128'
$(TESTING): export GOGC ?= 300
$(TESTING): export CGO_ENABLED := 0

# A fixed seed makes property tests draw the same cases in each run. RAPID_SEED=0 draws new ones.
$(TESTING): export RAPID_SEED ?= 1

# TESTFLAGS=-count=1 ignores cached results.
TESTFLAGS ?=

# The slowest package starts first. Many tests wait, so more run at once than there are processors.
test:
	$(GO) test -short -vet=off -p 4 -parallel 8 -timeout 45m $(TESTFLAGS) ./cluster ./...
	$(GO) -C examples test -vet=off $(TESTFLAGS) ./...

# hashicorp/raft v1.7.3 has a race of its own when a member's address changes: updateLastAppended reads
# the peer's ID, which stays the same, without the lock. These tests run only without the detector.
RAFT_RACE := ^(TestMovedNodeAnnouncesItsAddress|TestClusterRecoversAfterNewAddressesAreSupplied|TestNodesSwapAddresses)$$
RACE = CGO_ENABLED=1 $(GO) test -race -vet=off -parallel 4 -timeout 60m $(TESTFLAGS)

test-race:
	$(RACE) -short -skip '$(RAFT_RACE)' ./cluster

# The variables select larger sizes than CI uses. testdata/README.md lists even longer runs.
LONG = $(GO) test -vet=off -timeout 60m $(TESTFLAGS)

test-long: test-long-race test-long-samples test-long-systemd

# The race detector can crash if two processors fire timers of one synctest bubble at once
# (https://go.dev/issue/78156), so the longest simulations use one processor.
test-long-race: packages
	$(RACE) -short -skip $(BUILT)'|$(RAFT_RACE)' $$($(GO) list ./... | grep -Ev '/internal/(leader|mailsim)$$')
	$(RACE) -cpu 1 ./internal/leader
	cd examples && $(RACE) -cpu 1 ./...
	$(RACE) -cpu 1 -short ./internal/mailsim

test-long-samples: packages
	AUTHD_IMPORT=2000 AUTHD_CHECKED=100000 $(LONG) ./internal/leader -run 'ImportAtOneProvider|HealthyDomains|OutageOfAll'
	AUTHD_VIRTUAL_DAYS=120 AUTHD_VIRTUAL_KILLS=500 $(LONG) ./cluster -run 'RotationsThroughFaults|KilledLeaders'
	AUTHD_MISTAKE_SEEDS=10 $(LONG) ./cluster -run WrongClocksAndDisks
	$(LONG) ./keys/checker -long
	AUTHD_LIFE_STEPS=100000 $(LONG) ./cluster/state -run EverySignatureVerifies
	AUTHD_ZONES=2000 $(LONG) ./internal/dnscheck -run Differential
	AUTHD_ADVERSARY_RUNS=1000 $(LONG) ./internal/apiserver -run Adversary
	AUTHD_SENDING_RUNS=10 $(LONG) ./internal/mailsim

test-long-systemd: programs $(TOOLS)/debian-systemd
	$(LONG) -count=1 ./internal/e2e -run UnderSystemd -systemd

test-all: WHICH = echo ./...
test-rest: WHICH = $(GO) run .ci/long.go -- $$(git ls-files '*_test.go' ':!deploy' ':!examples') && echo -skip $(BUILT)
test-all test-rest: programs
	which=$$($(WHICH)) && $(GO) test -vet=off -count=1 -timeout 60m -parallel 5 ./internal/e2e $$which
	$(GO) -C deploy/release test -count=1 ./...
	$(GO) -C examples test -vet=off ./...

# This fails if a program cannot be installed. With -j2, Go compiles while apt installs.
programs: packages $(TOOLS)/versitygw-v1.8.0 $(TOOLS)/pebble-v2.10.1 $(TOOLS)/oapi-codegen-v2.9.0
	@$(MAKE) --no-print-directory $(TOOLS)/debian $(TOOLS)/axe-core.js $(TOOLS)/clients/installed $(TOOLS)/mailservers
	@$(GO) -C deploy/release mod download # tests build a release without network access
	@$(GO) -C examples mod download
	@$(GO) -C testdata/clients/with-oapi-codegen mod download

# The temporary policy-rc.d keeps Debian from starting the installed servers.
packages:
	@missing=; for pair in $(PROGRAMS); do \
	  program=$${pair%%:*}; \
	  case $$program in \
	    /*) [ -e "$$program" ] ;; \
	    *) PATH="$$PATH:/usr/sbin:/sbin" command -v "$$program" >/dev/null ;; \
	  esac || missing="$$missing $${pair##*:}"; \
	done; \
	if [ -n "$$missing" ]; then \
	  echo "installing$$missing"; \
	  sudo=; [ "$$(id -u)" = 0 ] || sudo=sudo; \
	  policy=/usr/sbin/policy-rc.d; \
	  [ -e $$policy ] || { trap "$$sudo rm -f $$policy" EXIT; printf '#!/bin/sh\nexit 101\n' | $$sudo install -m 755 /dev/stdin $$policy; }; \
	  install="$$sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends"; \
	  $$install $$missing || { $$sudo apt-get update && $$install $$missing; }; \
	fi

$(TOOLS)/pebble-v2.10.1:
	@mkdir -p $(TOOLS)
	GOBIN=$(TOOLS) $(GO) install $(PEBBLE)
	mv $(TOOLS)/pebble $@

# versitygw is large and does little work in tests, so it is built without optimization.
$(TOOLS)/versitygw-v1.8.0:
	@mkdir -p $(TOOLS)
	GOBIN=$(TOOLS) $(GO) install -gcflags='github.com/...=-N -l -dwarf=false' $(S3)
	mv $(TOOLS)/versitygw $@

$(TOOLS)/oapi-codegen-v2.9.0:
	@mkdir -p $(TOOLS)
	GOBIN=$(TOOLS) $(GO) install $(OAPI)
	mv $(TOOLS)/oapi-codegen $@

$(TOOLS)/mailservers:
	@rm -rf $@.new $@.packages && mkdir -p $@.new $@.packages/partial
	for server in $(MAILSERVERS); do \
	  apt-get install -qq --yes --no-install-recommends --reinstall --download-only -o Debug::NoLocking=true \
	    -o APT::Sandbox::User=root -o Dir::Cache::archives=$@.packages $$server || exit; \
	done
	for package in $@.packages/*.deb; do dpkg --extract $$package $@.new || exit; done
	rm -rf $@.packages && mv $@.new $@

# Minimal Debian root file systems, into which tests install the packages.
$(TOOLS)/debian-systemd: EXTRA := ,systemd,dbus,postfix
$(TOOLS)/debian $(TOOLS)/debian-systemd:
	@mkdir -p $(TOOLS)
	sudo=; [ "$$(id -u)" = 0 ] || sudo=sudo; \
	$$sudo rm -rf $@.new && $$sudo debootstrap --variant=minbase --include=curl,iproute2,nftables$(EXTRA) bookworm $@.new >$@.log && $$sudo mv $@.new $@

screenshots: PROGRAMS += /usr/share/fonts/opentype/inter:fonts-inter /usr/share/fonts/truetype/jetbrains-mono:fonts-jetbrains-mono \
                         /usr/share/fonts/opentype/ipafont-gothic:fonts-ipafont-gothic
screenshots: programs
	$(GO) test -count=1 -v -run TestScreenshots ./internal/e2e -screenshots

# Client generators and a linter for api/openapi.json. Only tests use them. They must run on
# Debian's Node.js 18.
$(TOOLS)/clients/installed: testdata/clients/package.json
	@mkdir -p $(TOOLS)/clients
	cp $< $(TOOLS)/clients
	cd $(TOOLS)/clients && npm install --silent --no-audit --no-fund --no-package-lock --ignore-scripts
	touch $@

$(TOOLS)/axe-core.js: Makefile
	@mkdir -p $(TOOLS)
	cd $(TOOLS) && tar -xzOf "$$(npm pack --silent $(AXE))" package/axe.min.js >axe-core.new
	echo '$(AXE_SUM)  $(TOOLS)/axe-core.new' | sha256sum --check --quiet
	mv $(TOOLS)/axe-core.new $@

$(TOOLS)/staticcheck-v0.8.2:
	@mkdir -p $(TOOLS)
	GOBIN=$(TOOLS) $(GO) install $(STATICCHECK)
	mv $(TOOLS)/staticcheck $@

fuzz-short:
	FUZZTIME=$(FUZZTIME) .ci/fuzz

fuzz:
	@set -e; for package in $$($(GO) list ./...); do \
	  for target in $$($(GO) test -list '^Fuzz' $$package | grep '^Fuzz' || true); do \
	    echo "$$package $$target"; \
	    $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 1s $$package; \
	  done; \
	done

bench: PROGRAMS := knotd:knot nsd:nsd opendkim:opendkim dnsperf:dnsperf wrk:wrk ip:iproute2 pgrep:procps \
                   gcc:gcc /usr/include/stdio.h:libc6-dev
bench: export CGO_ENABLED := 0
bench: packages $(TOOLS)/mailservers
	$(GO) build -trimpath -o $(TOOLS)/bench/ ./cmd/authd ./bench/compare
	$(GO) build -trimpath -tags lab -o $(TOOLS)/bench/lab/ ./cmd/authd ./bench/data
	$(TOOLS)/bench/compare $(BENCH)

CHAOS ?=
RUNS  ?= 0
RATE  ?= 1000
QUERIES ?= 0
SEED  ?= 0
LIMIT ?= 55m
LIFE  ?= 0
CHAOSFLAGS ?=

chaos:
	@mkdir -p $(TOOLS)
	$(GO) build -tags lab -o $(TOOLS)/chaos-authd ./cmd/authd
	$(GO) build -o $(TOOLS)/chaos ./bench/chaos
	$(TOOLS)/chaos -binary $(TOOLS)/chaos-authd -dir $(TOOLS)/chaos-run -faults '$(CHAOS)' -runs $(RUNS) -rate $(RATE) -queries $(QUERIES) -seed $(SEED) -limit $(LIMIT) -life $(LIFE) \
	  $(CHAOSFLAGS) -commit "$$(git describe --always --dirty)"

gobench:
	$(GO) test -run '^$$' -bench . -benchmem -benchtime $(BENCHTIME) ./...

clean:
	rm -rf authd dist $(TOOLS)
