# The package authd-dns, for Debian and Red Hat. "make release" builds it. https://nfpm.goreleaser.com explains the keys.
# Ubuntu has an unrelated package named authd, a login daemon. No file paths overlap, so both can be
# installed.
name: authd-dns
arch: ${ARCH}
version: ${VERSION}
section: net
priority: optional
maintainer: authd <authd@localhost>
description: |-
  authoritative DNS server for platforms that send mail
  Customers add a few DNS records once. These records point to names that the
  platform owns, and authd answers for them. So the platform can change its
  DKIM keys and addresses without asking its customers.
  .
  This is not the login daemon authd of Ubuntu. Both can be installed.
license: "" # when one is chosen: its short name, and its text in the file LICENSE

# HTTPS to webhooks, the CA and the identity provider needs the system's root certificates.
depends: [ca-certificates, "debconf (>= 0.5) | debconf-2.0", passwd]
scripts:
  postinstall: deploy/package/authd-dns.postinst
  preremove: deploy/package/authd-dns.prerm
  postremove: deploy/package/authd-dns.postrm
deb:
  scripts:
    templates: deploy/package/authd-dns.templates
overrides:
  rpm:
    depends: [ca-certificates, shadow-utils]

contents:
  - {src: "${PROGRAMS}/authd", dst: /usr/bin/authd, expand: true, file_info: {mode: 0755}}
  - {src: deploy/authd-dns.service, dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/authd-dns-backup.service, dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/authd-dns-backup.timer, dst: /usr/lib/systemd/system/, file_info: {mode: 0644}}
  - {src: deploy/package/needrestart.conf, dst: /etc/needrestart/conf.d/authd-dns.conf, type: config, packager: deb, file_info: {mode: 0644}}
  # The layout matches the source tree, so that relative links in the documents work.
  - {src: "docs/*.md", dst: /usr/share/doc/authd-dns/docs/, file_info: {mode: 0644}}
  - {src: "docs/tutorial/*.md", dst: /usr/share/doc/authd-dns/docs/tutorial/, file_info: {mode: 0644}}
  - {src: "docs/how-to/*.md", dst: /usr/share/doc/authd-dns/docs/how-to/, file_info: {mode: 0644}}
  - {src: "docs/reference/*.md", dst: /usr/share/doc/authd-dns/docs/reference/, file_info: {mode: 0644}}
  - {src: deploy/Caddyfile, dst: /usr/share/doc/authd-dns/deploy/, file_info: {mode: 0644}}
  - {src: "deploy/*.*", dst: /usr/share/doc/authd-dns/deploy/, file_info: {mode: 0644}}
  - {src: README.md, dst: /usr/share/doc/authd-dns/, file_info: {mode: 0644}}
  - {src: CHANGELOG.md, dst: /usr/share/doc/authd-dns/, file_info: {mode: 0644}}
  - {src: SECURITY.md, dst: /usr/share/doc/authd-dns/, file_info: {mode: 0644}}
  - {src: THIRD_PARTY_NOTICES, dst: /usr/share/doc/authd-dns/, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/doc/authd-dns/copyright, file_info: {mode: 0644}}
  - {src: "${CHANGELOG}", dst: /usr/share/doc/authd-dns/changelog.gz, expand: true, packager: deb, file_info: {mode: 0644}}
  - {src: deploy/package/lintian-overrides, dst: /usr/share/lintian/overrides/authd-dns, packager: deb, file_info: {mode: 0644}}
