package node

import (
	"cmp"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"

	"authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/state/nodes"
	"authd/keys"
)

// EnsureCA returns the sealed CA in dir, and first creates it if there is none. It also writes
// ca.pem, the certificate alone, for clients of the API.
func EnsureCA(dir, clusterID string, keks keys.KEKStore) (nodes.CA, error) {
	path := filepath.Join(dir, cluster.CAFileName)
	certPath := filepath.Join(dir, "ca.pem")
	ca, err := cluster.ReadCA(path)
	if errors.Is(err, os.ErrNotExist) && !fileExists(certPath) {
		if ca, err = cluster.NewCA(keks, clusterID); err == nil {
			err = replaceFile(path, cluster.EncodeCA(ca), 0o600)
		}
	}
	if err != nil {
		return ca, fmt.Errorf("open CA: %w", err)
	}
	if _, err := keyring.CheckKEKOpensCA(ca, keks); err != nil {
		return ca, fmt.Errorf("%s needs version %d of its cluster's key-encryption key. Supply that version, or copy the file from a node's data directory. "+
			"To give a new cluster a new CA, delete the file, and the PEM blocks in any recovery file", path, keys.SealingKEKVersion(ca.SealedKey))
	}
	return ca, replaceFile(certPath, certificatePEM(ca), 0o644)
}

func certificatePEM(ca nodes.CA) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Certificate})
}

// caCertificatePEM returns the certificate by which clients verify the node's API.
func (c *nodeConfig) caCertificatePEM() ([]byte, error) {
	ca, err := cluster.ReadCA(c.Peer.EncryptedCAFile)
	return certificatePEM(ca), err
}

// certificateHosts returns the addresses and names for which the node's certificate is valid.
func (c *nodeConfig) certificateHosts() []string {
	peerHost, _, _ := net.SplitHostPort(cmp.Or(c.Peer.Advertise, c.Peer.Listen)) // already validated
	hosts := []string{peerHost}
	for _, a := range slices.Concat(c.API.Listen, c.Web.Listen) {
		if !a.Addr().IsUnspecified() {
			hosts = append(hosts, a.Addr().WithZone("").String())
		}
	}
	for _, text := range c.API.Hosts {
		host, _ := nodes.ParseAPIHost(text) // already validated
		hosts = append(hosts, host)
	}
	return hosts
}
