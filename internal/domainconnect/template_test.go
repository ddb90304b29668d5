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
	validHostPattern = regexp.MustCompile(`^([-A-Za-z0-9_.]|%[-A-Za-z0-9_]+%)+$`)
	validIDPattern   = regexp.MustCompile(`^[-A-Za-z0-9_.]+$`)
)

func withDKIMWildcard(d api.Domain) api.Domain {
	d.Records = append(d.Records, api.Record{
		Name: "*._domainkey." + d.Domain, Type: "CNAME", Value: "k3." + testDomainID + ".dkim.p-dns.test.", TTL: 3600, Purpose: api.PurposeWildcard,
	})
	return d
}

func mustNewApplyRequest(t *testing.T, d api.Domain) ApplyRequest {
	t.Helper()
	a, err := NewApplyRequest(acmePlatform, "Initech", d, "initech.example")
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestTemplateFollowsLinterRules(t *testing.T) {
	for _, d := range []api.Domain{delegatedDomain("send.initech.example"), cnameDomain("initech.example"), withDKIMWildcard(cnameDomain("initech.example"))} {
		template := mustNewApplyRequest(t, d).Template
		if !validIDPattern.MatchString(template.ProviderID) || !validIDPattern.MatchString(template.ServiceID) {
			t.Errorf("IDs = %q, %q, want a match for %s", template.ProviderID, template.ServiceID, validIDPattern)
		}
		for _, r := range template.Records {
			if !validHostPattern.MatchString(r.Host) {
				t.Errorf("host = %q, want a match for %s", r.Host, validHostPattern)
			}
		}
	}
}

// Providers need only one template for pools with and without the wildcard.
func TestTemplateOmitsWildcard(t *testing.T) {
	got := mustNewApplyRequest(t, withDKIMWildcard(cnameDomain("initech.example")))
	want := mustNewApplyRequest(t, cnameDomain("initech.example"))
	if !reflect.DeepEqual(got, want) {
		t.Errorf("NewApplyRequest(with wildcard) = %+v, want %+v", got, want)
	}
}
