package node

import (
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"authd/cluster"
)

// newPeerTLSConfig returns the peer TLS configuration of node id, with a certificate from the CA in
// dir.
func newPeerTLSConfig(t *testing.T, dir, id string) *tls.Config {
	t.Helper()
	ca, err := OpenCA(dir, "test")
	if err != nil {
		t.Fatal(err)
	}
	c := peerConfig{
		CAFile: filepath.Join(dir, "ca.pem"), CertFile: filepath.Join(dir, id+".pem"), KeyFile: filepath.Join(dir, id+".key"),
	}
	if err := ca.IssueNodeCertificate(c.CertFile, c.KeyFile, id, []string{"127.0.0.1", "node.example"}); err != nil {
		t.Fatal(err)
	}
	identity, err := cluster.OpenIdentity(cluster.IdentityConfig{
		ID: id, CAFile: c.CAFile, CertFile: c.CertFile, KeyFile: c.KeyFile, RenewedCertFile: filepath.Join(dir, id+".renewed"), Now: time.Now,
	})
	if err != nil {
		t.Fatal(err)
	}
	return identity.TLSConfig()
}

// handshake performs a TLS handshake with the given server name, and returns each side's error.
func handshake(t *testing.T, server, client *tls.Config, name string) (serverErr, clientErr error) {
	t.Helper()
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	done := make(chan error, 1)
	go func() {
		s := tls.Server(a, server)
		err := s.Handshake()
		if err == nil {
			// In TLS 1.3, the client learns of a rejection only when it reads.
			_, err = s.Write([]byte{1})
		}
		a.Close()
		done <- err
	}()
	client = client.Clone()
	client.ServerName = name
	c := tls.Client(b, client)
	_, clientErr = c.Read(make([]byte, 1))
	b.Close()
	return <-done, clientErr
}

func TestPeersVerifyEachOtherByNodeID(t *testing.T) {
	dir := t.TempDir()
	node1 := newPeerTLSConfig(t, dir, "node-1")
	node2 := newPeerTLSConfig(t, dir, "node-2")
	if s, c := handshake(t, node1, node2, "node-1"); s != nil || c != nil {
		t.Errorf("handshake from node-2 to node-1: server error %v, client error %v, want none", s, c)
	}
	if _, c := handshake(t, node1, node2, "node-3"); c == nil {
		t.Error("client accepted node-1's certificate for node-3, want an error")
	}
}

func TestPeerFromAnotherCAIsRejected(t *testing.T) {
	ours := newPeerTLSConfig(t, t.TempDir(), "node-1")
	theirs := newPeerTLSConfig(t, t.TempDir(), "node-1")
	if s, c := handshake(t, ours, theirs, "node-1"); s == nil && c == nil {
		t.Error("handshake between different CAs succeeded, want an error")
	}
	foreign := theirs.Clone()
	foreign.RootCAs = ours.RootCAs // it trusts us, but we must not trust it
	if s, _ := handshake(t, ours, foreign, "node-1"); s == nil {
		t.Error("server accepted a client certificate from another CA, want an error")
	}
	foreign.GetClientCertificate = nil
	if s, _ := handshake(t, ours, foreign, "node-1"); s == nil {
		t.Error("server accepted a client without a certificate, want an error")
	}
}

func TestOpenCARecoversFromInterruptedWrite(t *testing.T) {
	dir := t.TempDir()
	if err := CreateSecretFile(filepath.Join(dir, "ca.key"), []byte("half")); err != nil {
		t.Fatal(err)
	}
	newPeerTLSConfig(t, dir, "node-1")
	info, err := os.Stat(filepath.Join(dir, "node-1.key"))
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o600 {
		t.Errorf("mode of the node's key = %v, want 0600", info.Mode())
	}
}
