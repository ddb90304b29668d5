# Installs the programs that the slow tests need. The Makefile includes this file.

TOOLS := $(CURDIR)/.tools

# The version and the commit of the previous release.
PREVIOUS         := $(shell sed -n 's/^const PreviousRelease, previousCommit = //p' test/integration/testbed/build.go | tr -d '",')
PREVIOUS_RELEASE := $(firstword $(PREVIOUS))

.PHONY: programs system-images bench-programs fonts packages

# An accessibility checker for the pages (MPL 2.0). Only tests use it.
AXE     := axe-core@4.14.2
AXE_SUM := 4f9b0b180ddb9182920e95d5ae9cf1c4d55b71b9ceacf1d1cf42b06b13de7e34

# Programs that tests run, each with its Debian package.
PROGRAMS := dig:bind9-dnsutils named-checkzone:bind9-utils kzonecheck:knot-dnssecutils knotd:knot nsd:nsd unbound:unbound ip:iproute2 \
            promtool:prometheus prometheus-blackbox-exporter:prometheus-blackbox-exporter \
            nft:nftables haproxy:haproxy curl:curl openssl:openssl gcc:gcc /usr/include/stdio.h:libc6-dev ssh-keygen:openssh-client \
            /usr/lib/python3/dist-packages/dkim/__init__.py:python3-dkim \
            /usr/lib/python3/dist-packages/httpx/__init__.py:python3-httpx /usr/lib/python3/dist-packages/spf.py:python3-spf chromium:chromium caddy:caddy opendkim:opendkim \
            named:bind9 dnsviz:dnsviz zonemaster-cli:zonemaster-cli pdns_server:pdns-server pdns_recursor:pdns-recursor /usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql:pdns-backend-sqlite3 sqlite3:sqlite3 \
            rpm:rpm lintian:lintian debootstrap:debootstrap /usr/share/perl5/Mail/DMARC.pm:libmail-dmarc-perl \
            /usr/share/perl5/Mail/DKIM.pm:libmail-dkim-perl \
            /usr/share/keyrings/debian-archive-keyring.gpg:debian-archive-keyring age:age rclone:rclone glewlwyd:glewlwyd jq:jq \
            php:php-cli /usr/share/php/libphp-phpmailer:libphp-phpmailer msmtp:msmtp cpio:cpio script:bsdutils

# What the tests with podman need.
CONTAINER_PROGRAMS := podman:podman runc:runc /usr/lib/podman/netavark:netavark iptables:iptables nft:nftables sysctl:procps ip:iproute2 \
                      dig:bind9-dnsutils knotd:knot unbound:unbound curl:curl openssl:openssl

# What the benchmarks need.
BENCH_PROGRAMS := opendkim:opendkim dnsperf:dnsperf wrk:wrk ip:iproute2 pgrep:procps \
                  /usr/share/keyrings/debian-archive-keyring.gpg:debian-archive-keyring

# What the screenshots need.
FONTS := /usr/share/fonts/opentype/inter:fonts-inter /usr/share/fonts/truetype/jetbrains-mono:fonts-jetbrains-mono \
         /usr/share/fonts/opentype/ipafont-gothic:fonts-ipafont-gothic

# These Debian packages are unpacked instead of installed, because the machine may run its own mail
# server or resolver, and because the Postfix and Exim packages conflict.
$(TOOLS)/mailservers: SERVERS := postfix rspamd opendkim exim4-daemon-light
$(TOOLS)/resolved:    SERVERS := libsystemd-shared systemd-resolved

# This fails if a program cannot be installed. With -j2, Go compiles while apt installs.
programs: packages $(TOOLS)/versitygw-v1.12.0 $(TOOLS)/pebble-v2.10.3 $(TOOLS)/oapi-codegen-v2.9.0 $(TOOLS)/oasdiff-v1.46.0
	@$(MAKE) --no-print-directory $(TOOLS)/debian-12 $(TOOLS)/axe-core.js $(TOOLS)/clients/installed $(TOOLS)/mailservers $(TOOLS)/resolved
	@go -C deploy/release mod download # tests build a release without network access
	@go -C examples mod download
	@go -C testdata/clients/with-oapi-codegen mod download

# The tests have no network, so the first command downloads what the Dockerfile's build needs.
system-images: $(TOOLS)/debian-12-systemd $(TOOLS)/$(PREVIOUS_RELEASE) $(TOOLS)/compose-5.5.1
	GOTOOLCHAIN=$(TOOLCHAIN) go list -deps ./cmd/authd >/dev/null
	@$(MAKE) --no-print-directory packages PROGRAMS='$(CONTAINER_PROGRAMS)'

bench-programs:
	@$(MAKE) --no-print-directory packages PROGRAMS='$(BENCH_PROGRAMS)'
	@$(MAKE) --no-print-directory $(TOOLS)/peers/versions

$(TOOLS)/peers/versions: bench/install-peers
	bench/install-peers

fonts:
	@$(MAKE) --no-print-directory packages PROGRAMS='$(FONTS)'

# This installs those of PROGRAMS that are missing. The temporary policy-rc.d keeps Debian from
# starting the installed servers.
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

$(TOOLS)/mailservers $(TOOLS)/resolved:
	@rm -rf $@.new $@.packages && mkdir -p $@.new $@.packages/partial
	for server in $(SERVERS); do \
	  apt-get install -qq --yes --no-install-recommends --reinstall --download-only -o Debug::NoLocking=true \
	    -o APT::Sandbox::User=root -o Dir::Cache::archives=$@.packages $$server || exit; \
	done
	for package in $@.packages/*.deb; do dpkg --extract $$package $@.new || exit; done
	rm -rf $@.packages && mv $@.new $@

# Minimal Debian root file systems, into which tests install the packages.
$(TOOLS)/debian-12-systemd: EXTRA := ,systemd,dbus,postfix
$(TOOLS)/debian-12 $(TOOLS)/debian-12-systemd:
	@mkdir -p $(TOOLS)
	sudo=; [ "$$(id -u)" = 0 ] || sudo=sudo; \
	$$sudo rm -rf $@.new && $$sudo debootstrap --variant=minbase --include=ca-certificates,curl,iproute2,nftables$(EXTRA) bookworm $@.new >$@.log && $$sudo mv $@.new $@

# The packages of the previous release, from which tests upgrade. They are built from its unedited
# source in the git history.
$(TOOLS)/$(PREVIOUS_RELEASE):
	@rm -rf $@.new && mkdir -p $@.new/programs/arm64
	git archive -o $@.new/source.tar $(lastword $(PREVIOUS)) && tar -xf $@.new/source.tar -C $@.new
	CGO_ENABLED=0 go -C $@.new build -buildvcs=false -tags timetzdata -o programs/amd64/ \
	  -ldflags "-s -w -X $$(go -C $@.new list ./internal/node/buildinfo).release=$(PREVIOUS_RELEASE)" ./cmd/authd
	echo 'no test runs this' >$@.new/programs/arm64/authd
	go -C $@.new/deploy/release build -buildvcs=false -o $@.new/release .
	cd $@.new && ./release -version $(PREVIOUS_RELEASE) -time 1 -programs programs -out dist -only packages
	mv $@.new/dist $@ && rm -rf $@.new

# Debian 12 has only the first version of Docker Compose, which is no longer maintained.
$(TOOLS)/compose-5.5.1:
	@command -v micromamba >/dev/null || { echo "Install micromamba, or copy Docker Compose to $@" >&2; exit 1; }
	rm -rf $@.new && micromamba create --quiet --yes --prefix $@.new --channel conda-forge docker-compose=5.5.1
	cp $@.new/bin/docker-compose $@ && rm -rf $@.new

# Client generators and a linter for api/openapi.json, and nodemailer. Only tests use them, with the
# installed Node.js 26. openapi-typescript needs TypeScript 5. After a change to package.json, run
# this in its directory:
#
#	npm install --package-lock-only --omit-lockfile-registry-resolved
$(TOOLS)/clients/installed: testdata/clients/package.json testdata/clients/package-lock.json
	@mkdir -p $(TOOLS)/clients
	cp $^ $(TOOLS)/clients
	cd $(TOOLS)/clients && npm ci --engine-strict --loglevel=error --no-audit --no-fund --ignore-scripts
	touch $@

$(TOOLS)/axe-core.js: .ci/programs.mk
	@mkdir -p $(TOOLS)
	cd $(TOOLS) && tar -xzOf "$$(npm pack --silent $(AXE))" package/axe.min.js >axe-core.new
	echo '$(AXE_SUM)  $(TOOLS)/axe-core.new' | sha256sum --check --quiet
	mv $(TOOLS)/axe-core.new $@

# An ACME server (MPL 2.0), a client generator, a comparer of OpenAPI documents and an S3 server (all
# Apache 2.0). The last is large and does little work in tests, so it is built without optimization.
$(TOOLS)/pebble-v2.10.3:      PACKAGE := github.com/letsencrypt/pebble/v2/cmd/pebble
$(TOOLS)/oapi-codegen-v2.9.0: PACKAGE := github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen
$(TOOLS)/oasdiff-v1.46.0:     PACKAGE := github.com/oasdiff/oasdiff
$(TOOLS)/versitygw-v1.12.0:   PACKAGE := github.com/versity/versitygw/cmd/versitygw
$(TOOLS)/versitygw-v1.12.0:   INSTALLFLAGS := -gcflags='github.com/...=-N -l -dwarf=false'
$(addprefix $(TOOLS)/,pebble-v2.10.3 oapi-codegen-v2.9.0 oasdiff-v1.46.0 versitygw-v1.12.0):
	GOBIN=$(TOOLS) go install $(INSTALLFLAGS) $(PACKAGE)@$(lastword $(subst -, ,$@))
	mv $(TOOLS)/$(notdir $(PACKAGE)) $@
