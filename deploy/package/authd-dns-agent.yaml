# The package authd-dns-agent, for machines with a mail server. The agent is the program in the package authd-dns.
# This package adds its service.
name: authd-dns-agent
arch: ${ARCH}
version: ${VERSION}
section: net
priority: optional
maintainer: authd <authd@localhost>
description: |-
  gives DKIM keys from authd to mail servers
  The agent asks the nodes of authd for the current keys of all customers, and
  keeps them while no node answers.
license: "" # as in authd-dns.yaml

depends: [authd-dns, passwd]
scripts:
  postinstall: deploy/package/authd-dns-agent.postinst
  preremove: deploy/package/authd-dns-agent.prerm
  postremove: deploy/package/authd-dns-agent.postrm
overrides:
  rpm:
    depends: [authd-dns, shadow-utils]

contents:
  - {src: deploy/authd-dns-agent.service, dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/package/agent.toml, dst: /etc/authd-dns-agent/agent.toml, type: "config|noreplace", file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/authd-dns-agent/copyright, file_info: {mode: 0644}}
  - {src: "${CHANGELOG}", dst: /usr/share/doc/authd-dns-agent/changelog.gz, expand: true, packager: deb, file_info: {mode: 0644}}
  - {src: deploy/package/lintian-overrides-agent, dst: /usr/share/lintian/overrides/authd-dns-agent, packager: deb, file_info: {mode: 0644}}
