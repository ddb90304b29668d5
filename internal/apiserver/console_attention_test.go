package apiserver_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
)

// setLastDNSCheck sets the result that the fake leader reports for the domain's last DNS check.
func (env *testEnv) setLastDNSCheck(name string, unconfirmed bool, modify func(*leader.DNSCheckStatus)) {
	env.Helper()
	d := env.DomainByName(name)
	s := leader.DNSCheckStatus{CheckedAt: env.Now.Unix() - 2, NextCheckAt: env.Now.Unix() + 60}
	for _, r := range d.CustomerRecords() {
		s.Records = append(s.Records, leader.CheckedRecord{Status: d.Observation(r).Status, Name: r.Owner.Host(), Value: r.Value})
	}
	modify(&s)
	if env.DNSCheckByDomain == nil {
		env.DNSCheckByDomain = map[state.ID]leader.DNSCheckStatus{}
	}
	env.DNSCheckByDomain[d.ID] = s
	if unconfirmed {
		env.SuspectDomainIDs = append(env.SuspectDomainIDs, d.ID)
	}
}

// addDomainsWithDNSProblems adds three verified domains. One is healthy, one has unreachable name
// servers, and one has a mistyped record that its state does not reflect.
func (env *testEnv) addDomainsWithDNSProblems() {
	env.Helper()
	healthy := env.AddDomain("acme", "well.example", api.ModeCNAME)
	unreachable := env.AddDomain("acme", "silent.example", api.ModeCNAME)
	typo := env.AddDomain("acme", "typo.example", api.ModeCNAME)
	env.SetDNSVerification(true)
	env.AddMailServers()
	env.ObserveRecords(healthy, state.StatusFound)
	env.ObserveRecords(unreachable, state.StatusFound)
	env.ObserveRecords(typo, state.StatusFound, state.StatusUnknown, state.StatusFound)
	env.setLastDNSCheck("silent.example", true, func(s *leader.DNSCheckStatus) {
		s.Records = nil
		s.NameServersDownSince = env.Now.Unix() - 240
		s.UnreachableNameservers = []string{"ns1.dns.example./192.0.2.1: answers REFUSED"}
	})
	env.setLastDNSCheck("typo.example", true, func(s *leader.DNSCheckStatus) {
		s.Records[1].Fix = dnscheck.FixValue
		s.Records[1].Advice = i18n.NewMessage("value-unresolvable", "value", "k2.p-dns.test")
	})
}

func TestConsoleShowsUnconfirmedDNSProblems(t *testing.T) {
	env := newTestEnv(t)
	env.addDomainsWithDNSProblems()
	b := newBrowser(env)
	b.signIn(env.TokensByScope["support"])
	unreachable := "name servers have been unreachable since " + env.Now.Add(-4*60e9).UTC().Format("15:04")
	const typo = "k2._domainkey: This record points to a name that does not work."
	overview := b.open("GET", "/", nil)
	list := b.open("GET", "/domains?state=needs_attention", nil)
	for _, p := range []htmlPage{overview, list} {
		for _, want := range []string{"silent.example", unreachable, "DNS unreachable", "typo.example", typo, "Record incorrect"} {
			if !strings.Contains(p.mainText, want) {
				t.Errorf("page %s does not contain %q: %s", p.path, want, p.mainText)
			}
		}
		if strings.Contains(p.mainText, "well.example") {
			t.Errorf("page %s lists the healthy domain, want it omitted: %s", p.path, p.mainText)
		}
	}
	if !strings.Contains(overview.mainText, "2 domains need attention") {
		t.Errorf("overview = %s, want \"2 domains need attention\"", overview.mainText)
	}
	for name, want := range map[string]string{"silent.example": unreachable, "typo.example": typo, "well.example": "Healthy No action needed"} {
		p := b.open("GET", "/domains/"+env.DomainByName(name).ID.String(), nil)
		if !strings.Contains(p.mainText, want) || strings.Contains(p.mainText, "No action needed") != (name == "well.example") {
			t.Errorf("page of %s = %s, want %q, and \"No action needed\" only for the healthy domain", name, p.mainText, want)
		}
		if name == "silent.example" && strings.Contains(p.mainText, "Found") {
			t.Errorf("page shows records as found although the name servers are unreachable: %s", p.mainText)
		}
	}
}

func TestAttentionListIsSortedBySeverity(t *testing.T) {
	env := newTestEnv(t)
	env.addDomainsWithDNSProblems()
	env.ObserveRecords(env.AddDomain("globex", "lacks.example", api.ModeCNAME), state.StatusFound, state.StatusMissing)
	for tenant, want := range map[string]string{"": "lacks silent typo", "acme": "silent typo", "globex": "lacks"} {
		var names []string
		for cursor := ""; ; {
			page := servertest.Decode[api.DomainList](env, env.Do("GET", "/v1/domains?limit=1&needs_attention=true&tenant="+tenant+cursor, ""))
			for _, d := range page.Items {
				names = append(names, strings.TrimSuffix(d.Domain, ".example"))
			}
			if page.NextCursor == "" {
				break
			}
			cursor = "&cursor=" + page.NextCursor
		}
		if got := strings.Join(names, " "); !sameWords(got, want) || tenant == "" && !strings.HasPrefix(got, "lacks") {
			t.Errorf("domains that need attention for tenant %q = %q, want %q", tenant, got, want)
		}
	}
	for _, position := range []string{"9 x", "x", "-1 " + env.DomainByName("typo.example").ID.String()} {
		if got := env.Do("GET", "/v1/domains?needs_attention=true&cursor="+request.CursorAfter(position), ""); got.Code != http.StatusUnprocessableEntity {
			t.Errorf("GET with cursor position %q = %d, want 422", position, got.Code)
		}
	}
}

func TestConsoleAuditShowsWhoDeletedDomain(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.redbooks.example")
	env.AddDelegatedDomain("acme", "send.other.example")
	admin := servertest.Decode[api.Token](env, env.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?reason=closed", "")
	b := newBrowser(env)
	b.signIn(env.TokensByScope["support"])
	if p := b.open("GET", "/search?q=unknown.example", nil); !strings.Contains(p.source, `href="/audit?domain=unknown.example"`) {
		t.Errorf("search without results has no link to the audit log: %s", p.mainText)
	}
	p := b.open("GET", "/audit?domain=send.redbooks.example&manual=1&type=domain.*", nil)
	if !strings.Contains(p.mainText, "closed") || strings.Contains(p.mainText, "send.other.example") {
		t.Errorf("audit page for one domain = %d, want its deletion and no other domain: %s", p.status, p.mainText)
	}
	if !strings.Contains(p.source, "actor="+admin+"&amp;domain=send.redbooks.example&amp;manual=1&amp;type=domain.") {
		t.Errorf("the actor's link does not preserve the filter: %s", p.source)
	}
	all := servertest.Decode[api.AuditPage](env, env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000", "")).Items
	manual := servertest.Decode[api.AuditPage](env, env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000&manual=true", "")).Items
	if len(manual) == 0 || len(manual) >= len(all) {
		t.Errorf("%d of %d events are manual, want some but not all", len(manual), len(all))
	}
}

// Support staff press "Check DNS now" for a domain whose name servers do not answer.
func TestConsoleCheckShowsUnreachableNameServers(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	d := env.AddDomain("acme", "silent.example", api.ModeCNAME)
	env.DNS.Err = errors.New("ns1.dns.example./192.0.2.1: answers REFUSED")
	b := newBrowser(env)
	b.signIn(env.TokensByScope["support"])
	p := b.submitForm(b.open("GET", "/domains/"+d.ID, nil), "/domains/"+d.ID+"/check", nil)
	for _, want := range []string{"answers REFUSED", "DNS unreachable", "name servers have been unreachable since", "k1._domainkey"} {
		if !strings.Contains(p.mainText, want) {
			t.Errorf("page (status %d) does not contain %q: %s", p.status, want, p.mainText)
		}
	}
	if strings.Contains(p.mainText, "has not added the records yet") {
		t.Errorf("page claims that the records were not added, which is unknown: %s", p.mainText)
	}
}

func TestConsoleListsRecentlyBrokenDomains(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	for _, name := range []string{"well.example", "lacks.example"} {
		env.ObserveRecords(env.AddDomain("acme", name, api.ModeCNAME), state.StatusFound)
	}
	d := env.DomainByName("lacks.example")
	check := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.NumRecordsToCheck())}
	for i := range check.Records {
		check.Records[i] = state.ObservedRecord{Status: state.StatusMissing}
	}
	if results, _, err := env.Propose(t.Context(), cluster.Actor{ID: "dns-checks"}, check); err != nil || results[0].Rejection != nil {
		t.Fatalf("Propose = %v, %v; want success", results, err)
	}
	for _, scope := range []string{"support", "admin"} {
		b := newBrowser(env)
		b.signIn(env.TokensByScope[scope])
		if overview := b.open("GET", "/", nil); !strings.Contains(overview.mainText, "DNS failures since yesterday") {
			t.Errorf("with scope %s, the overview has no link to the broken domains: %s", scope, overview.mainText)
		}
		p := b.open("GET", "/dns-failures", nil)
		if listed := strings.Contains(p.mainText, "lacks.example") && strings.Contains(p.mainText, "Degraded The customer's DNS has no CNAME record at k"); !listed || strings.Contains(p.mainText, "well.example") {
			t.Errorf("with scope %s, /dns-failures = %s; want only the broken domains", scope, p.mainText)
		}
	}
}
