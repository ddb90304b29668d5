# The image of a node, and of the demo; see docs/how-to/containers.md.
# Use nothing that needs BuildKit, because Debian 12's Docker has the legacy builder as its default.

# This is the minor version of the toolchain in go.mod. Build with --pull to get its latest patch.
FROM docker.io/library/golang:1.27 AS build
WORKDIR /src
COPY . .
# What "authd version" prints.
ARG VERSION
RUN CGO_ENABLED=0 go build -trimpath -buildvcs=false -tags timetzdata \
      -ldflags "-s -w -X $(go list -m)/internal/node/buildinfo.release=$VERSION" -o /out/usr/bin/ ./cmd/authd \
 && install -D -m 644 -t /out/etc/ssl/certs /etc/ssl/certs/ca-certificates.crt \
 && install -D -m 644 -t /out/usr/share/doc/authd-dns LICENSE THIRD_PARTY_NOTICES \
 && install -d -m 700 -o 65532 -g 65532 /out/etc/authd-dns /out/var/lib/authd-dns \
 && install -d -m 1777 /out/tmp

FROM scratch
COPY --from=build /out/ /
USER 65532:65532
ENV PATH=/usr/bin STATE_DIRECTORY=/var/lib/authd-dns
WORKDIR /var/lib/authd-dns
VOLUME ["/etc/authd-dns", "/var/lib/authd-dns"]
EXPOSE 53/udp 53/tcp 7301 8301 8311
ENTRYPOINT ["/usr/bin/authd"]
CMD ["serve", "--config", "/etc/authd-dns/authd.toml"]
