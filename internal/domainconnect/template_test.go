package domainconnect

import (
	"reflect"
	"regexp"
	"testing"

	"authd/api"
)

// The template repository runs github.com/Domain-Connect/dc-template-linter on each pull request.
// These patterns restate its rules for hosts (DCTL1027) and IDs (DCTL1002), with variables that are
// well formed (DCTL1019, DCTL1020).
var (
	validHost = regexp.MustCompile(`^([-A-Za-z0-9_.]|%[-A-Za-z0-9_]+%)+$`)
	validID   = regexp.MustCompile(`^[-A-Za-z0-9_.]+$`)
)

func withWildcard(d api.Domain) api.Domain {
	d.Records = append(d.Records, api.Record{
		Name: "*._domainkey." + d.Domain, Type: "CNAME", Value: "k3." + testID + ".dkim.p-dns.test.", TTL: 3600, Purpose: api.PurposeWildcard,
	})
	return d
}

func mustNewApplication(t *testing.T, d api.Domain) ApplyRequest {
	t.Helper()
	a, err := NewApplyRequest(acme, "Initech", d, "initech.example")
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestTemplateFollowsLinterRules(t *testing.T) {
	for _, d := range []api.Domain{delegatedDomain("send.initech.example"), cnameDomain("initech.example"), withWildcard(cnameDomain("initech.example"))} {
		template := mustNewApplication(t, d).Template
		if !validID.MatchString(template.ProviderID) || !validID.MatchString(template.ServiceID) {
			t.Errorf("IDs = %q, %q, want a match for %s", template.ProviderID, template.ServiceID, validID)
		}
		for _, r := range template.Records {
			if !validHost.MatchString(r.Host) {
				t.Errorf("host = %q, want a match for %s", r.Host, validHost)
			}
		}
	}
}

// Providers need only one template for pools with and without the wildcard.
func TestTemplateOmitsWildcard(t *testing.T) {
	got := mustNewApplication(t, withWildcard(cnameDomain("initech.example")))
	want := mustNewApplication(t, cnameDomain("initech.example"))
	if !reflect.DeepEqual(got, want) {
		t.Errorf("NewApplyRequest(with wildcard) = %+v, want %+v", got, want)
	}
}
