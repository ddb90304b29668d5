package apiserver_test

import (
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
	b.signIn(env.TokensByScope["support"])
	for address, want := range map[string][]string{
		"orders@customer.example":           {"Mail from orders@customer.example can be sent", "Receivers can verify", "View customer.example"},
		"orders@waits.example":              {"Mail from orders@waits.example is deferred", "has no CNAME record", "Customer:", "Add a setup link", "Failed"},
		"orders@stranger.example":           {"No domain signs mail from orders@stranger.example", "No domain in authd signs for stranger.example", "authd operator:"},
		"orders@<script>alert(1)</script>.": {"not an email address or a domain"},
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

// A change in the customer's DNS must not be attributed to the user who pressed "Check DNS now".
func TestDNSChangeIsAttributedToAuthdNotUser(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	d := env.AddDomainWithSetupLink("acme", "customer.example", api.ModeCNAME)
	env.SetCustomerRecords(d, "")
	b := newBrowser(env)
	b.signIn(env.TokensByScope["support"])
	b.submitForm(b.open("GET", "/domains/"+d.ID, nil), "/domains/"+d.ID+"/check", nil)
	changed := false
	for _, e := range servertest.Decode[api.DomainTimeline](env, env.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/timeline", "")).Changes {
		if e.Type == "domain.dns_changed" {
			changed = true
			if e.Actor != "dns-checks" || e.ClientAddress != "" {
				t.Errorf("domain.dns_changed has actor %q and source %q, want dns-checks and no source", e.Actor, e.ClientAddress)
			}
		}
	}
	if p := b.open("GET", "/domains/"+d.ID+"/history", nil); !changed || !strings.Contains(p.mainText, "authd (DNS check)") {
		t.Errorf("found domain.dns_changed = %t, history page = %s; want the event, attributed to \"authd (DNS check)\"", changed, p.mainText)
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
		"&since=" + dayStart.Format(time.RFC3339):                                                              "second third",
		"&until=" + dayStart.Format(time.RFC3339):                                                              "first",
		"&since=" + dayStart.Format(time.RFC3339) + "&until=" + dayStart.AddDate(0, 0, 1).Format(time.RFC3339): "second",
		"&since=2100-01-01T00:00:00Z":                                                                          "",
		"&until=1999-01-01T00:00:00Z":                                                                          "",
	} {
		for _, latest := range []string{"", "&newest_first=true"} {
			var names []string
			for next := ""; ; {
				page := servertest.Decode[api.AuditPage](env, env.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1&type=domain.added"+query+latest+next, ""))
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
	b.signIn(env.TokensByScope["support"])
	p := b.open("GET", "/audit?type=domain.*&since="+day.Format(time.DateOnly)+"&until="+day.Format(time.DateOnly), nil)
	if !strings.Contains(p.mainText, "second.example") || strings.Contains(p.mainText, "first.example") || strings.Contains(p.mainText, "third.example") || !strings.Contains(p.source, `name="type" value="domain.*"`) {
		t.Errorf("audit page for one day = %s, want only second.example and the type filter preserved", p.source)
	}
	if p := b.open("GET", "/audit?since=yesterday", nil); !strings.Contains(p.mainText, "Invalid date in the URL: yesterday") {
		t.Errorf("audit page with an invalid date = %d, want an error message: %s", p.status, p.mainText)
	}
}
