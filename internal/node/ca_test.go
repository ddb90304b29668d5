package node

import (
	"slices"
	"testing"
)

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
