package domainconnect

import (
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

func mustNewApplyRequest(t *testing.T, d api.Domain) ApplyRequest {
	t.Helper()
	a, err := NewApplyRequest(acmePlatform, "Initech", d, "initech.example")
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func TestTemplateFollowsLinterRules(t *testing.T) {
	for _, d := range []api.Domain{delegatedDomain("send.initech.example"), cnameDomain("initech.example")} {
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
