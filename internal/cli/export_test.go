package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
	"authd/state/health"
)

// Zone files are named after the domain, but several tenants can add one name. The file must have
// only the records of the tenant whose zone is served.
func TestExportOmitsOtherClaims(t *testing.T) {
	const name = "send.customer.example"
	fixture := servertest.New(t)
	fixture.SetDNSVerification(true)
	first := fixture.AddDelegatedDomain("acme", name)
	second := fixture.AddDelegatedDomain("globex", name)
	server := httptest.NewServer(fixture.Handler)
	defer server.Close()
	client, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{server.URL}, Token: fixture.Tokens["admin"]})
	if err != nil {
		t.Fatal(err)
	}
	s := &session{Env: &cmdenv.Env{Ctx: t.Context()}, api: client}
	exportZone := func() string {
		zones, _, err := s.buildZoneFiles()
		if err != nil {
			t.Fatal(err)
		}
		return string(zones[name])
	}
	if text := exportZone(); text != "" {
		t.Errorf("zone file of a name that is only claimed = %q, want none", text)
	}
	for _, tt := range []struct{ owner, other api.Domain }{{first, second}, {second, first}} {
		fixture.ObserveRecords(tt.other, health.Bad)
		fixture.ObserveRecords(tt.owner, health.Good)
		text := exportZone()
		if strings.Count(text, "\tSOA\t") != 1 {
			t.Errorf("want one SOA record in the zone file, got:\n%s", text)
		}
		if !strings.Contains(text, tt.owner.ID) || strings.Contains(text, tt.other.ID) {
			t.Errorf("want only the name servers of %s (%s), got:\n%s", tt.owner.Tenant, tt.owner.ID, text)
		}
	}
}

func TestExportHasKeyOrNamesDomain(t *testing.T) {
	fixture := servertest.New(t)
	fixture.AddDelegatedDomain("acme", "working.example")
	fixture.AddDelegatedDomain("globex", "suspended.example")
	missing := fixture.AddDomain("acme", "missing.example", api.ModeCNAME)
	fixture.RunKeyJobs()
	fixture.SetDNSVerification(true)
	fixture.AddDelegatedDomain("acme", "claimed.example")
	fixture.ObserveRecords(missing, health.Bad)
	fixture.AdvanceTime(health.LostAfter * time.Second)
	fixture.ObserveRecords(missing, health.Bad)
	fixture.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	server := httptest.NewServer(fixture.Handler)
	defer server.Close()
	t.Setenv("AUTHD_TOKEN", fixture.Tokens["admin"])

	dir := t.TempDir()
	var stderr strings.Builder
	code := Run(t.Context(), []string{"export", dir, "--addr", server.URL}, nil, io.Discard, &stderr)
	if code != ExitOK || !strings.Contains(stderr.String(), "no private key for 2 domains") {
		t.Errorf("export = %d, %q; want success, and a warning about 2 domains", code, &stderr)
	}
	for file, want := range map[string]string{"opendkim/KeyTable": "working", "omitted.txt": "suspended missing"} {
		text, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"working", "suspended", "missing", "claimed"} {
			if got := strings.Contains(string(text), name+".example"); got != strings.Contains(want, name) {
				t.Errorf("%s has %s.example = %t, want %t:\n%s", file, name, got, !got, text)
			}
		}
	}
}
