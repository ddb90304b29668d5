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

func TestJoinSaysThatTheCertificateDoesNotNameTheAPI(t *testing.T) {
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
	for api, warns := range map[string]bool{"192.0.2.14": false, "10.0.0.14": true, "0.0.0.0": false, "127.0.0.1": false} {
		config := &nodeConfig{ID: "node-4", API: apiConfig{Listen: addresses{{AddrPort: netip.AddrPortFrom(netip.MustParseAddr(api), 8301)}}, CertFile: "cert.pem"}}
		config.Peer.CertFile = "cert.pem"
		said := unnamed(joined, config)
		if warns != strings.HasSuffix(said, "authd node add 192.0.2.14 --api "+api+"\n") || !warns && said != "" {
			t.Errorf("at %q: %q", api, said)
		}
		config.API.CertFile = "api.pem"
		if said := unnamed(joined, config); said != "" {
			t.Errorf("with a certificate of its own at %q: %q", api, said)
		}
	}
}
