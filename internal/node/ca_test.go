package node

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"authd/cluster"
	"authd/keys"
)

func TestEnsureCANeverReplacesCA(t *testing.T) {
	dir := t.TempDir()
	keks := keys.NewMemoryKEKs([32]byte{1})
	first, err := EnsureCA(dir, "test", keks)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, "ca.pem")); err != nil { // as after an interruption
		t.Fatal(err)
	}
	if _, err := EnsureCA(dir, "test", keys.NewMemoryKEKs([32]byte{2})); err == nil {
		t.Error("EnsureCA with another KEK succeeded, want an error")
	}
	if again, err := EnsureCA(dir, "test", keks); err != nil || !slices.Equal(again.Certificate, first.Certificate) {
		t.Errorf("second EnsureCA = %v, want the first CA", err)
	}
	if err := os.Remove(filepath.Join(dir, cluster.CAFileName)); err != nil {
		t.Fatal(err)
	}
	if _, err := EnsureCA(dir, "test", keks); err == nil {
		t.Error("EnsureCA with only ca.pem succeeded, want an error")
	}
}

func TestCertificateHostsFollowConfiguration(t *testing.T) {
	c, err := LoadConfig(writeTestConfig(t, `"127.0.0.1:8301"]`, `"192.0.2.1", "::"]`+"\nhosts = ['API.acme.example']\n[web]\nlisten = ['192.0.2.2']",
		"[peer]", "[peer]\nadvertise = 'n1.acme.example'"))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"n1.acme.example", "192.0.2.1", "192.0.2.2", "api.acme.example"}
	if got := c.certificateHosts(); !slices.Equal(got, want) {
		t.Errorf("certificateHosts() = %q, want %q", got, want)
	}
}
