package node

import (
	"crypto/x509"
	"math/big"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/cluster"
)

func TestJoinWarnsIfCertificateOmitsAPIAddress(t *testing.T) {
	key, err := cluster.NewCertificateKey()
	if err != nil {
		t.Fatal(err)
	}
	ca := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	leaf, err := cluster.IssueCertificate(ca, key, key.Public(), "node-4", []string{"192.0.2.14"}, time.Now(), ca.NotAfter)
	if err != nil {
		t.Fatal(err)
	}
	joined := cluster.JoinResult{Chain: [][]byte{leaf}, Address: "192.0.2.14:7301"}
	for api, wantWarning := range map[string]bool{"192.0.2.14": false, "10.0.0.14": true, "0.0.0.0": false, "127.0.0.1": false} {
		config := &nodeConfig{ID: "node-4", API: apiConfig{Listen: configAddrs{{AddrPort: netip.AddrPortFrom(netip.MustParseAddr(api), 8301)}}, CertFile: "cert.pem"}}
		config.Peer.CertFile = "cert.pem"
		warning := certificateMismatchWarning(joined, config)
		if wantWarning != strings.HasSuffix(warning, "authd node add 192.0.2.14 --api-hosts "+api+"\n") || !wantWarning && warning != "" {
			t.Errorf("warning for an API at %q = %q, want a warning = %t", api, warning, wantWarning)
		}
		config.API.CertFile = "api.pem"
		if warning := certificateMismatchWarning(joined, config); warning != "" {
			t.Errorf("warning for an API at %q with its own certificate = %q, want none", api, warning)
		}
	}
}
