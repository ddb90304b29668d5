package apiserver_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
)

// firstBadgeText returns the text of the first status badge below n, such as "Healthy".
func firstBadgeText(n *html.Node) string {
	for child := range n.Descendants() {
		if strings.HasPrefix(attribute(child, "class"), "state ") {
			return textContent(child)
		}
	}
	return ""
}

// domainBadges returns the status badge of each domain in the page's tables, by domain name.
func (p htmlPage) domainBadges() map[string]string {
	badges := map[string]string{}
	for _, row := range p.elements("tr") {
		for child := range row.Descendants() {
			if strings.HasPrefix(attribute(child, "href"), "/domains/") {
				badges[textContent(child)] = firstBadgeText(row)
			}
		}
	}
	return badges
}

// addDomainsNeedingAttention adds a domain for each problem that a domain's state does not reveal,
// and some healthy domains.
func (env *testEnv) addDomainsNeedingAttention() {
	env.Helper()
	env.addDomainsWithDNSProblems()
	env.addPendingDomains()
	env.AddMailServers() // the earlier mail servers have been inactive for days
	for _, name := range []string{"stopped.example", "refused.example"} {
		env.ObserveRecords(env.AddDomain("globex", name, api.ModeCNAME), state.StatusFound)
	}
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"initech","name":"Initech"}`)
	env.ObserveRecords(env.AddDomain("initech", "suspended.example", api.ModeCNAME), state.StatusFound)
	env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/initech", `{"suspended":true}`)
}

// A list that shows "Verified" for a domain that cannot send is worse than no list.
func TestConsoleListStatusMatchesDomainPage(t *testing.T) {
	env := newTestEnv(t)
	env.addDomainsNeedingAttention()
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	seen := map[string]bool{}
	for _, path := range []string{"/domains", "/domains?pool=default", "/domains?state=verified", "/domains?state=needs_attention", "/tenants/initech", "/search?q=s"} {
		badges := b.open("GET", path, nil).domainBadges()
		if len(badges) == 0 {
			t.Errorf("page %s lists no domains, want at least one", path)
		}
		for name, badge := range badges {
			seen[badge] = true
			if pageBadge := firstBadgeText(b.open("GET", "/domains/"+env.DomainByName(name).ID.String(), nil).elements("h1")[0].Parent); badge != pageBadge {
				t.Errorf("page %s shows status %q for %s, but the domain's page shows %q", path, badge, name, pageBadge)
			}
		}
	}
	for _, want := range []string{"Healthy", "Suspended", "DNS unreachable", "Record incorrect", "Misconfigured", "Pending"} {
		if !seen[want] {
			t.Errorf("no domain has status %q; got %v", want, seen)
		}
	}
	file := b.open("GET", "/domains.csv?tenant=initech", nil)
	if !strings.Contains(file.source, "is suspended, so applications must reject") {
		t.Errorf("CSV does not mention the suspension: %s", file.source)
	}
}

// The overview, the filter above the list, and the list itself must count the same domains.
func TestConsoleAttentionCountsAgree(t *testing.T) {
	env := newTestEnv(t)
	env.addDomainsNeedingAttention()
	for _, scope := range []string{"admin", "support"} {
		b := newBrowser(env)
		b.signIn(env.TokensByScope[scope])
		list := b.open("GET", "/domains?state=needs_attention", nil)
		n := len(list.domainBadges())
		if n == 0 || !strings.Contains(list.mainText, fmt.Sprintf("Needs attention %d", n)) {
			t.Errorf("with scope %s, %d domains are listed, want a nonzero number that matches the filter's count: %s", scope, n, list.mainText)
		}
		if overview := b.open("GET", "/", nil); !strings.HasPrefix(overview.mainText, fmt.Sprintf("%d domain", n)) {
			t.Errorf("with scope %s, %d domains are listed, want the same count in the overview: %s", scope, n, overview.mainText)
		}
	}
}

// If the explanation named only one record, the customer would fix it and then call again for each
// of the others.
func TestExplainListsAllMissingRecords(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	env.SetCustomerRecords(d, ".")
	const (
		wantMessage = "4 more records need a change: k2._domainkey.customer.example, k3._domainkey.customer.example, k-bounce.customer.example, links.customer.example."
		wantRemedy  = "how to fix all 5 records"
	)
	if p := env.Explain("customer.example").Problem; p == nil || !strings.Contains(p.Message, wantMessage) || !strings.Contains(p.Remedy, wantRemedy) {
		t.Errorf("problem with all records missing = %+v, want a message with %q and a remedy with %q", p, wantMessage, wantRemedy)
	}
}

// A result such as "0 of 5 records" must not be styled as a success.
func TestConsoleUsesSuccessStyleOnlyForSuccess(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	statusMessage := func(page, action string) (class, text string) {
		for _, p := range b.submitForm(b.open("GET", page, nil), action, nil).elements("p") {
			if attribute(p, "role") == "status" && textContent(p) != "" {
				return attribute(p, "class"), textContent(p)
			}
		}
		return "", ""
	}
	for _, good := range []bool{false, true} {
		if good {
			env.SetCustomerRecords(d, "")
		}
		path := "/domains/" + d.ID
		if class, message := statusMessage(path, path+"/check"); message == "" || strings.Contains(class, "good") != good {
			t.Errorf("check of %s with all records present = %t: message %q has class %q, want \"good\" only on success", path, good, message, class)
		}
	}
}

// Under "authd dev", most domains are not checked. No page may then claim to know their DNS records
// or the time of the next check.
func TestConsoleShowsUncheckedDomainAsUnchecked(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "customer.example", api.ModeCNAME) // verification is disabled in this environment
	env.AdvanceTime(time.Hour)
	env.ConfirmStandbys(d.ID)
	env.AddMailServers()
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	p := b.open("GET", "/domains/"+d.ID, nil)
	if !strings.Contains(p.mainText, "Not checked") || !strings.Contains(p.mainText, "DNS checks are disabled") {
		t.Errorf("domain page does not state that it is not checked: %s", p.mainText)
	}
	p.mainText += b.open("GET", "/mail-check?from=customer.example", nil).mainText
	for _, unwanted := range []string{"Found", "Next check", "Check DNS now", "Healthy", "receivers can resolve"} {
		if strings.Contains(p.mainText, unwanted) {
			t.Errorf("page of an unchecked domain contains %q: %s", unwanted, p.mainText)
		}
	}
}

// One page must not claim that mail servers have a domain's keys while another reports that none
// has fetched them.
func TestConsolePagesAgreeOnWhetherKeysWereFetched(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddSigningDomain("customer.example", api.ModeCNAME)
	for i := range env.SignerStatuses {
		env.SignerStatuses[i].KeyChangesSyncedAt = env.Now.Unix()
	}
	env.KeyReports = map[uint32]keyusage.KeyReport{1: {}}
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	if p := b.open("GET", "/domains/"+d.ID, nil); !strings.Contains(p.mainText, "No mail server has fetched a key for this domain yet.") || strings.Contains(p.mainText, "is signed") {
		t.Errorf("domain page = %s, want it to state that no mail server has fetched a key", p.mainText)
	}
	if p := b.open("GET", "/cluster", nil); !strings.Contains(p.mainText, "Synced with key changes as of today") || strings.Contains(p.mainText, "has all keys") {
		t.Errorf("cluster page = %s, want the mail server shown as synced, but not as having all keys", p.mainText)
	}
}

// Staff need to see the settings with which a pool sends mail.
func TestConsolePoolPageIsStaffOnly(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "customer.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"mx":[{"preference":10,"host":"mx1.p-dns.test."}],"tracking":{"a":["192.0.2.80"]},"dmarc_policy":"v=DMARC1; p=reject","caa":["ca.example"],"cosigning_domain":"","labels":{"team":"mail"}}`)
	for scope, visible := range map[string]bool{"admin": true, "support": true, "read": true, "app": false} {
		b := newBrowser(env)
		b.signIn(env.TokensByScope[scope])
		for _, path := range []string{"/domains/" + d.ID, "/domains?pool=default"} {
			if p := b.open("GET", path, nil); strings.Contains(p.source, `href="/pools/default"`) != visible {
				t.Errorf("with scope %s, page %s links to the pool = %t, want %t", scope, path, !visible, visible)
			}
		}
		p := b.open("GET", "/pools/default", nil)
		for _, want := range []string{"ip4:192.0.2.0/24", "10 mx1.p-dns.test", "192.0.2.80", "v=DMARC1; p=reject", "ca.example", "Rotated every 90 days", "team=mail"} {
			if strings.Contains(p.mainText, want) != visible {
				t.Errorf("with scope %s, pool page contains %q = %t, want %t: %d %s", scope, want, !visible, visible, p.status, p.mainText)
			}
		}
	}
}

// If every domain's page reports that mail fails, no other page may report that all is well.
func TestConsoleIsNotHealthyWithoutSigner(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddSigningDomain("customer.example", api.ModeCNAME)
	b := newBrowser(env)
	b.signIn(env.TokensByScope["admin"])
	for name, setUp := range map[string]func(){
		"no mail server": func() { env.SignerStatuses = nil },
		"lagging mail server": func() {
			env.SignerStatuses = nil
			env.AddMailServers()
			env.SignerStatuses[0].KeyChangesSyncedAt = env.Now.Unix() - 3600
			env.SignerStatuses[0].LastSeenAt = env.Now.Unix() - 3600
		},
	} {
		t.Run(name, func(t *testing.T) {
			setUp()
			if p := b.open("GET", "/domains/"+d.ID, nil); strings.Contains(p.mainText, "Healthy") {
				t.Fatalf("domain page = %s, want a status other than Healthy", p.mainText)
			}
			for path, healthyText := range map[string]string{"/": "Nothing needs attention", "/cluster": "No issues need attention"} {
				if p := b.open("GET", path, nil); strings.Contains(p.mainText, healthyText) {
					t.Errorf("page %s reports that all is well, want a warning: %s", path, p.mainText)
				}
			}
		})
	}
}
