package importfile

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"authd/api"
)

// Each line of a case has the form "tenant domain: ID proof", where the ID and proof level are
// those found in that domain's DNS.
func TestRecoveryAssignsIDOnlyToOwner(t *testing.T) {
	for _, c := range []struct {
		name     string
		unproven bool
		lines    []string
		want     []string // domains to add, with their IDs
		reasons  []string // for the skipped lines, in order
	}{
		{"attacker copies another domain's ID", false,
			[]string{"acme a.example: A tenant_and_domain", "evil evil.example: A none"},
			[]string{"a.example A"}, []string{"another domain's ID"}},
		{"attacker claims another tenant's domain", false,
			[]string{"evil a.example: A domain_only", "acme a.example: A tenant_and_domain"},
			[]string{"a.example A"}, []string{"another domain's ID"}},
		{"domain was transferred", false, []string{"globex a.example: A domain_only"}, []string{"a.example A"}, nil},
		{"transferred domain is also claimed by an attacker", false,
			[]string{"evil a.example: A domain_only", "globex a.example: A domain_only"},
			nil, []string{"globex (line 2)", "evil (line 1)"}},
		{"the owner is not on the list", false, []string{"evil evil.example: A none"},
			nil, []string{"another domain's ID"}},
		{"KEK is lost", true, []string{"acme a.example: A none", "acme b.example: B none"},
			[]string{"a.example A", "b.example B"}, nil},
		{"KEK is lost and domains share an ID", true,
			[]string{"acme a.example: A none", "evil evil.example: A none", "acme b.example: B none"},
			[]string{"b.example B"}, []string{"evil.example of evil", "a.example of acme"}},
		{"KEK is lost for some domains", true,
			[]string{"acme a.example: A tenant_and_domain", "evil evil.example: A none", "acme b.example: B none"},
			[]string{"a.example A", "b.example B"}, []string{"another domain's ID"}},
	} {
		var items []api.ImportItem
		var found []api.RecoveredDomainID
		for i, line := range c.lines {
			var item api.ImportItem
			f := api.RecoveredDomainID{Status: "found"}
			_, err := fmt.Sscanf(strings.ReplaceAll(line, ":", " "), "%s %s %s %s",
				&item.Tenant, &item.Domain, &f.ID, &f.VerifiedMatch)
			if err != nil {
				t.Fatal(err)
			}
			item.Line = i + 1
			items = append(items, item)
			found = append(found, f)
		}
		r := assignIDs(items, found, c.unproven)
		var got []string
		for _, item := range r.Items {
			got = append(got, item.Domain+" "+item.RecoveredID)
		}
		if !slices.Equal(got, c.want) || len(r.Skipped) != len(c.reasons) {
			t.Errorf("%s: added %q and skipped %+v, want %q and %d skipped",
				c.name, got, r.Skipped, c.want, len(c.reasons))
			continue
		}
		for i, want := range c.reasons {
			if !strings.Contains(r.Skipped[i].Reason, want) {
				t.Errorf("%s: skipped line = %+v, want %q in its reason", c.name, r.Skipped[i], want)
			}
		}
	}
}

// A domain whose DNS contains no ID can be recovered only if the list has its targets or key.
func TestRecoveryWithoutIDNeedsTargetsOrKey(t *testing.T) {
	items := []api.ImportItem{{Line: 2}, {Line: 3}, {Line: 4}, {Line: 5}, {Line: 6}, {Line: 7}}
	items[0].CNAMETargets = &api.CNAMETargets{Bounce: "u42.old.test"}
	items[1].ExistingKeys = []api.ExistingPrivateKey{{Selector: "s1"}}
	r := assignIDs(items, []api.RecoveredDomainID{
		{Status: "not_found", Detail: "CNAME u42.old.test."},
		{Status: "not_found", Detail: "v=DKIM1; p=AAAA"},
		{Status: "not_found", Detail: "v=DKIM1; p=BBBB"},
		{Status: "not_found"},
		{Status: "unreachable", Detail: "ns1.example answers SERVFAIL"},
		{Status: "exists"},
	}, false)
	if len(r.Items) != 2 || r.Items[0].Line != 2 || r.Items[1].Line != 3 {
		t.Fatalf("assignIDs() = %+v, want lines 2 and 3 added", r)
	}
	if r.ExistingCount != 1 || len(r.Skipped) != 3 {
		t.Fatalf("assignIDs() = %+v, want 1 existing and 3 skipped", r)
	}
	for i, want := range []string{"the customer's DNS has v=DKIM1; p=BBBB", "no records", "try again later"} {
		if r.Skipped[i].Line != 4+i || !strings.Contains(r.Skipped[i].Reason, want) {
			t.Errorf("skipped line = %+v, want %q in its reason", r.Skipped[i], want)
		}
	}
}

func TestRecoveryListsMissingResources(t *testing.T) {
	items := []api.ImportItem{{Line: 2}, {Line: 3}, {Line: 4}}
	r := assignIDs(items, []api.RecoveredDomainID{
		{
			Status:                     "found",
			ID:                         "A",
			VerifiedMatch:              "tenant_and_domain",
			MissingZonesAndNameservers: []string{"nameserver ns3"},
		},
		{
			Status:                     "found",
			ID:                         "B",
			VerifiedMatch:              "tenant_and_domain",
			MissingZonesAndNameservers: []string{"zone p-dns.example"},
		},
		{Status: "found", ID: "C", VerifiedMatch: "none", MissingZonesAndNameservers: []string{"zone evil.example"}},
	}, false)
	if got := r.SortedMissingResources(); !slices.Equal(got, []string{"nameserver ns3", "zone p-dns.example"}) {
		t.Errorf("SortedMissingResources() = %q, want only those of the two authenticated IDs", got)
	}
}
