# The go command alone builds and tests authd. These targets name the longer commands, which
# CONTRIBUTING.md and test/README.md explain. ARGS passes flags to a target's tests or program.

# Releases use no cgo, so neither do the programs that the slow tests build.
FULL := CGO_ENABLED=0 go test -tags integration -count=1 -timeout 3h
SEED ?= $(shell od -An -N4 -tu4 /dev/urandom | tr -d ' ')

# Measurements use exactly the toolchain that go.mod names. For a release, that is only the minimum.
TOOLCHAIN := $(shell sed -n 's/^toolchain //p' go.mod)
bench rehearsal: export GOTOOLCHAIN := $(TOOLCHAIN)
SELECT_GO := GOTOOLCHAIN=$$(.ci/toolchain) && export GOTOOLCHAIN

.PHONY: build test test-all test-long test-race test-system fuzz lint vuln record screenshots release bench chaos rehearsal
build: # ./authd, with its version
	.ci/build . ./cmd/authd
# Fewer garbage collections save CPU time, and the compiled packages are still those of "go run".
test: export GOGC ?= 400
test: # needs only Go; many tests wait, so several run on each processor, and the slowest start first
	go test -vet=off -timeout 45m -p 4 -parallel 8 $(ARGS) ./state ./test/... ./...
	go -C examples test -vet=off $(ARGS) ./helpdesk ./keyfiles
	@command -v dig >/dev/null || echo "dig is not installed, so TestStory in test/dig did not run"
test-all: programs # adds slow tests and real servers, which it installs; those that wait start first
	$(FULL) -p 3 -parallel 3 $(ARGS) ./test/... ./...
	go -C examples test $(ARGS) ./...
	go -C deploy/release test $(ARGS) ./...
test-long: programs # searches with a new seed: make test-long PKG=./state/...
	AUTHD_LONG=1 AUTHD_SEED=$(SEED) $(FULL) $(or $(PKG),./...) $(ARGS)
	$(if $(PKG),,$(FULL) -tags integration,lab ./internal/lab ./keys ./zone $(ARGS))
test-race: packages # the race detector, on all packages or on PKG
	.ci/race $(PKG)
test-system: programs system-images # systemd and podman, as root
	$(FULL) ./test/integration/deploy -run 'UnderSystemd|WithPodman' -system $(ARGS)
fuzz: # every fuzz target, for FUZZTIME
	.ci/fuzz-all $(FUZZTIME)
lint:
	.ci/lint
vuln: # govulncheck ignores GOTOOLCHAIN, so the toolchain must come first in PATH
	$(SELECT_GO) && PATH="$$(go env GOROOT)/bin:$$PATH" CGO_ENABLED=0 GOOS=linux \
	  go tool -modfile=.ci/tools/go.mod govulncheck $(ARGS) ./cmd/authd
record: # after a change to stored data
	go test -tags integration ./state -run 'OldSnapshots|StoredFields' -update
	go test -tags integration ./cluster -run RecordedNodes -record
screenshots: programs fonts # in docs/pictures
	$(FULL) -v ./test/e2e -run Screenshots -screenshots
release: # packages and archives, in dist
	$(SELECT_GO) && deploy/release/run $(SIGNING_KEY)
bench: bench-programs # the tables of docs/reference/benchmarks.md, and the README's chart
	bench/run $(ARGS)
chaos: # an hour of faults, as root
	test/chaos/run $(ARGS)
rehearsal: programs # two hours, as root
	test/rehearsal/run $(ARGS)

include .ci/programs.mk
