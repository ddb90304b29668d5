package cli

import (
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state/health"
	"authd/internal/apiserver/servertest"
	"authd/internal/cmdenv"
)

// Zone files are named after the domain, but several tenants can claim one name. The file must have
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
		zones, err := s.buildZoneFiles()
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
