package node

import (
	"encoding/pem"
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"authd/cluster"
	"authd/cluster/state/nodes"
)

// writeCA writes the sealed CA and, beside the configuration, ca.pem for clients of the API.
func (c *nodeConfig) writeCA(configPath string, ca nodes.CA) error {
	return errors.Join(
		replaceFile(c.Peer.EncryptedCAFile, cluster.EncodeCA(ca), 0o600),
		replaceFile(filepath.Join(filepath.Dir(configPath), "ca.pem"), certificatePEM(ca), 0o644),
	)
}

func certificatePEM(ca nodes.CA) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate})
}

// certificateHosts returns the addresses and names for which the node's certificate is valid.
func (c *nodeConfig) certificateHosts() []string {
	peerHost, _, _ := net.SplitHostPort(c.peerAddress()) // already validated
	hosts := []string{peerHost}
	for _, a := range slices.Concat(c.API.Listen, c.Web.Listen) {
		if a.Addr() == netip.IPv4Unspecified() {
			hosts = append(hosts, loopback().String())
		} else if !a.Addr().IsUnspecified() {
			hosts = append(hosts, a.Addr().WithZone("").String())
		}
	}
	for _, text := range c.API.Hosts {
		host, _ := nodes.ParseAPIHost(text) // already validated
		hosts = append(hosts, host)
	}
	return hosts
}
