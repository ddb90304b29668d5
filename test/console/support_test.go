package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// Support staff must be able to answer the question "Why does mail from this address fail?"
func TestConsoleSearchExplainsMailFailure(t *testing.T) {
	env := newTestEnv(t)
	env.AddSigningDomain("customer.example", api.ModeCNAME)
	env.AddDomainWithSetupLink("globex", "waits.example", api.ModeCNAME)
	b := newBrowser(env)
	b.signIn(env.Tokens["staff"])
	for address, want := range map[string][]string{
		"orders@customer.example": {"Mail from orders@customer.example can be sent", "View customer.example",
			"an earlier check of the customer’s DNS, as of "},
		"orders@waits.example": {"Mail from orders@waits.example is deferred",
			"Add this record", "Add a setup link"},
		"orders@stranger.example":           {"Mail from orders@stranger.example cannot be sent", "fallback address", "defer"},
		"orders@customer":                   {"email address is not valid", "at least two labels"},
		"orders@":                           {"email address is not valid"},
		"orders@<script>alert(1)</script>.": {"email address is not valid"},
	} {
		p := b.open("GET", "/search?q="+url.QueryEscape(address), nil)
		for _, text := range want {
			if !strings.Contains(p.mainText, text) {
				t.Errorf("search for %s: page does not contain %q: %s", address, text, p.mainText)
			}
		}
	}
	d := env.DomainByName("waits.example")
	p := b.open("GET", "/domains/"+d.ID.String(), nil)
	if !strings.Contains(p.source, `href="/mail-check?from=waits.example&amp;tenant=globex"`) {
		t.Errorf("domain page has no link to the explanation: %s", p.mainText)
	}
}

// Unlike other problems with a deadline, a deletion does not end well by itself.
func TestOperatorMustRestoreDeletedDomain(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddSigningDomain("shop.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
	deadline := env.GetDomainAs("admin", d.ID).DeleteAt.Format("2 January")
	b := newStaffBrowser(env)
	for _, path := range []string{"/domains/" + d.ID, "/search?q=j@shop.example", "/mail-check?from=shop.example&tenant=acme"} {
		p := b.wantText(path, "Operator, before "+deadline, "should send again", "authd domain restore "+d.ID)
		if strings.Contains(p.mainText, "Nobody") {
			t.Errorf("%s says that nobody must act: %s", path, p.mainText)
		}
	}
}

// A change in the customer's DNS must not be attributed to the user who pressed "Check DNS now".
func TestDNSChangeIsAttributedToAuthdNotUser(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	d := env.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	env.SetCustomerRecords(d, "")
	b := newBrowser(env)
	b.signIn(env.Tokens["staff"])
	b.submitForm(b.open("GET", "/domains/"+d.ID, nil), "/domains/"+d.ID+"/check", nil)
	changed := false
	for _, e := range servertest.Decode[api.AuditPage](env, env.MustDo(http.StatusOK, "GET", "/v1/audit", "")).Items {
		if e.Type == "domain.verified" {
			changed = true
			if e.Actor != "cluster" || e.ClientAddress != "" {
				t.Errorf("domain.verified has actor %q and source %q, want cluster and no source",
					e.Actor, e.ClientAddress)
			}
		}
	}
	p := b.open("GET", "/domains/"+d.ID+"/history", nil)
	if !changed || !strings.Contains(p.mainText, "was verified. It is waiting, and nobody needs to act. authd") {
		t.Errorf("found domain.verified = %t, history page = %s; want the event, attributed to authd",
			changed, p.mainText)
	}
}

func TestAuditLogFiltersByTimeRange(t *testing.T) {
	env := newTestEnv(t)
	add := func(name string) { env.AddDomain("acme", name, api.ModeCNAME) }
	add("first.example")
	env.AdvanceTime(48 * time.Hour)
	day := env.Now.UTC()
	add("second.example")
	env.AdvanceTime(48 * time.Hour)
	add("third.example")
	dayStart := day.Truncate(24 * time.Hour)
	for query, want := range map[string]string{
		"": "first second third",
		"&since=" + dayStart.Format(time.RFC3339): "second third",
		"&until=" + dayStart.Format(time.RFC3339): "first",
		"&since=" + dayStart.Format(time.RFC3339) + "&until=" +
			dayStart.AddDate(0, 0, 1).Format(time.RFC3339): "second",
		"&since=2100-01-01T00:00:00Z": "",
		"&until=1999-01-01T00:00:00Z": "",
	} {
		for _, latest := range []string{"", "&newest_first=true"} {
			var names []string
			for next := ""; ; {
				page := servertest.Decode[api.AuditPage](env,
					env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1&type=domain.added"+query+latest+next, ""))
				for _, e := range page.Items {
					names = append(names, strings.TrimSuffix(e.Domain, ".example"))
				}
				if page.NextCursor == nil {
					break
				}
				next = "&after="
				if latest != "" {
					next = "&before="
				}
				next += fmt.Sprint(*page.NextCursor)
			}
			if got := strings.Join(names, " "); !sameWords(got, want) {
				t.Errorf("domains in the audit log with %s%s = %q, want %q", query, latest, got, want)
			}
		}
	}
	b := newBrowser(env)
	b.signIn(env.Tokens["staff"])
	p := b.open("GET", "/audit?type=domain.*&since="+day.Format(time.DateOnly)+"&until="+day.Format(time.DateOnly), nil)
	if !strings.Contains(p.mainText, "second.example") {
		t.Errorf("audit page for one day = %s, want second.example", p.source)
	}
	if strings.Contains(p.mainText, "first.example") || strings.Contains(p.mainText, "third.example") {
		t.Errorf("audit page for one day = %s, want no domain of another day", p.source)
	}
	if !strings.Contains(p.source, `name="type" value="domain.*"`) {
		t.Errorf("audit page for one day = %s, want the type filter preserved", p.source)
	}
	if p := b.open("GET", "/audit?since=yesterday",
		nil); !strings.Contains(p.mainText, "Invalid date in the URL: yesterday") {
		t.Errorf("audit page with an invalid date = %d, want an error message: %s", p.status, p.mainText)
	}
}

func TestConsoleAuditShowsWhoDeletedDomain(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.redbooks.example")
	env.AddDelegatedDomain("acme", "send.other.example")
	admin := servertest.Decode[api.Token](env, env.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	env.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?reason=closed", "")
	b := newBrowser(env)
	b.signIn(env.Tokens["staff"])
	if p := b.open("GET", "/search?q=unknown.example",
		nil); !strings.Contains(p.source, `href="/audit?domain=unknown.example"`) {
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
	manual := servertest.Decode[api.AuditPage](env,
		env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000&manual=true", "")).Items
	if len(manual) == 0 || len(manual) >= len(all) {
		t.Errorf("%d of %d events are manual, want some but not all", len(manual), len(all))
	}
}

// Staff need to see the settings with which a pool sends mail.
func TestConsolePoolPageIsStaffOnly(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "customer.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"mx":["10 mx1.p-dns.test."],"tracking":["192.0.2.80"],"dmarc_policy":"v=DMARC1; p=reject","caa":["ca.example"],"cosigning_domain":""}`)
	for _, role := range []string{"admin", "staff"} {
		b := newBrowser(env)
		b.signIn(env.Tokens[role])
		for _, path := range []string{"/domains/" + d.ID, "/domains?pool=default"} {
			if p := b.open("GET", path, nil); !strings.Contains(p.source, `href="/pools/default"`) {
				t.Errorf("with role %s, page %s has no link to the pool", role, path)
			}
		}
		p := b.open("GET", "/pools/default", nil)
		for _, want := range []string{"ip4:192.0.2.0/24", "10 mx1.p-dns.test",
			"192.0.2.80", "v=DMARC1; p=reject", "ca.example", "rotation_days"} {
			if !strings.Contains(p.mainText, want) {
				t.Errorf("with role %s, pool page lacks %q: %d %s", role, want, p.status, p.mainText)
			}
		}
	}
}

// Support staff press "Check DNS now" for a domain whose name servers do not answer.
func TestConsoleCheckShowsUnreachableNameServers(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	d := env.AddDomain("acme", "silent.example", api.ModeCNAME)
	env.DNS.Err = errors.New("ns1.dns.example./192.0.2.1: answers REFUSED")
	b := newBrowser(env)
	b.signIn(env.Tokens["staff"])
	p := b.submitForm(b.open("GET", "/domains/"+d.ID, nil), "/domains/"+d.ID+"/check", nil)
	for _, want := range []string{"ns1.dns.example", "Needs customer", "do not answer", "k1._domainkey"} {
		if !strings.Contains(p.mainText, want) {
			t.Errorf("page (status %d) does not contain %q: %s", p.status, want, p.mainText)
		}
	}
	if strings.Contains(p.mainText, "Missing") {
		t.Errorf("page claims that the records were not added, which is unknown: %s", p.mainText)
	}
}
