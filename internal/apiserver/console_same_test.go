package apiserver_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
)

// mark is the first state that a part of a page shows, such as "Live".
func mark(n *html.Node) string {
	for d := range n.Descendants() {
		if strings.HasPrefix(attribute(d, "class"), "state ") {
			return textOf(d)
		}
	}
	return ""
}

// listed are the marks of the domains in a page's tables.
func (p shownPage) listed() map[string]string {
	marks := map[string]string{}
	for _, row := range p.all("tr") {
		for d := range row.Descendants() {
			if strings.HasPrefix(attribute(d, "href"), "/domains/") {
				marks[textOf(d)] = mark(row)
			}
		}
	}
	return marks
}

// troubled has a domain for each trouble that its state does not show, and some that have none.
func (h *house) troubled() {
	h.Helper()
	h.troubles()
	h.mistakes()
	h.AddMailServers() // the others have been silent since
	for _, name := range []string{"stopped.example", "refused.example"} {
		h.ObserveRecords(h.AddDomain("globex", name, "cname"), state.StatusFound)
	}
	h.ReportVendorState("refused.example", "ses-eu", state.VendorFailed, "it has no room")
	h.ReportVendorAccount("ses-eu", "")
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"initech","name":"Initech"}`)
	h.ObserveRecords(h.AddDomain("initech", "suspended.example", "cname"), state.StatusFound)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/initech", `{"suspended":true}`)
}

// A list that says "Verified" of a domain that cannot send is worse than no list.
func TestListsSayOfADomainWhatItsPageSays(t *testing.T) {
	h := newHouse(t)
	h.troubled()
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	seen := map[string]bool{}
	for _, path := range []string{"/domains", "/domains?pool=default", "/domains?state=verified", "/domains?state=troubled", "/tenants/initech", "/search?q=s"} {
		marks := desk.open("GET", path, nil).listed()
		if len(marks) == 0 {
			t.Errorf("%s lists nothing", path)
		}
		for name, message := range marks {
			seen[message] = true
			if own := mark(desk.open("GET", "/domains/"+h.DomainByName(name).ID.String(), nil).all("h1")[0].Parent); message != own {
				t.Errorf("%s says %q of %s, and its page says %q", path, message, name, own)
			}
		}
	}
	for _, want := range []string{"Live", "Suspended", "No answer", "Record wrong", "Mistake", "Waiting"} {
		if !seen[want] {
			t.Errorf("no domain is %q: %v", want, seen)
		}
	}
	file := desk.open("GET", "/domains.csv?tenant=initech", nil)
	if !strings.Contains(file.source, "is suspended, so nobody signs") {
		t.Errorf("the file does not say it: %s", file.source)
	}
}

// The overview, the filter above the list, and the list itself count the same domains.
func TestDomainsThatNeedAttentionAreCountedOnce(t *testing.T) {
	h := newHouse(t)
	h.troubled()
	for _, scope := range []string{"admin", "support", "tenant:acme", "tenant:globex"} {
		desk := newDesk(h)
		desk.signIn(h.Tokens[scope])
		list := desk.open("GET", "/domains?state=troubled", nil)
		n := len(list.listed())
		if n == 0 || !strings.Contains(list.text, fmt.Sprintf("Need attention %d", n)) {
			t.Errorf("%s: %d domains are listed: %s", scope, n, list.text)
		}
		if over := desk.open("GET", "/", nil); !strings.HasPrefix(over.text, fmt.Sprintf("%d domain", n)) {
			t.Errorf("%s: %d domains are listed, and the overview says %s", scope, n, over.text)
		}
	}
}

// Somebody who reads of one record fixes one, and calls again for each of the others.
func TestExplainCountsAllRecordsThatNeedWork(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomainWithLink("acme", "customer.example", "cname")
	for lacks, want := range map[string][2]string{
		".":  {"4 more records need a change: k2._domainkey.customer.example, k3._domainkey.customer.example, k-bounce.customer.example, links.customer.example.", "how to fix all 5 records"},
		"k1": {"", ""},
	} {
		h.SetCustomerRecords(d, lacks)
		if p := h.Explain("customer.example").Problem; p == nil || !strings.Contains(p.Message, want[0]) || !strings.Contains(p.Remedy, want[1]) {
			t.Errorf("without %q: %+v", lacks, p)
		}
	}
}

// "0 of 5 records" is no good news.
func TestOnlyGoodNewsIsGreen(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomainWithLink("acme", "customer.example", "cname")
	receiver, _ := servertest.NewWebhookReceiver(t, http.StatusBadGateway)
	hook := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"`+receiver+`"}`)).Webhook
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	news := func(page, action string, form url.Values) (class, text string) {
		for _, p := range desk.submit(desk.open("GET", page, nil), action, form).all("p") {
			if attribute(p, "role") == "status" && textOf(p) != "" {
				return attribute(p, "class"), textOf(p)
			}
		}
		return "", ""
	}
	for _, good := range []bool{false, true} {
		if good {
			h.SetCustomerRecords(d, "")
		}
		path := "/domains/" + d.ID
		if class, message := news(path, path+"/check", nil); message == "" || strings.Contains(class, "good") != good {
			t.Errorf("%s, all records there: %t: %q looks %q", path, good, message, class)
		}
	}
	if class, message := news("/webhooks/"+hook.ID, "/webhooks/"+hook.ID+"/test", nil); message == "" || strings.Contains(class, "good") {
		t.Errorf("%q looks %q", message, class)
	}
}

// In authd dev, nobody checks most domains: then no page says what is in DNS, or when authd checks again.
func TestWhatNobodyChecksIsNotCalledFound(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomain("acme", "customer.example", "cname") // authd checks nothing in this house
	h.AdvanceTime(time.Hour)
	h.ConfirmStandbys(d.ID)
	h.AddMailServers()
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	p := desk.open("GET", "/domains/"+d.ID, nil)
	if !strings.Contains(p.text, "Not checked") || !strings.Contains(p.text, "authd does not check") {
		t.Errorf("the page does not say that nobody checks: %s", p.text)
	}
	p.text += desk.open("GET", "/explain?from=customer.example", nil).text
	for _, not := range []string{"Found", "checks again", "Check DNS now", "Live", "receivers can find"} {
		if strings.Contains(p.text, not) {
			t.Errorf("nobody checks this, and a page says %q: %s", not, p.text)
		}
	}
}

// A page must not say that mail servers have keys of a domain, and another that none has fetched one.
func TestAMailServerThatFollowsChangesNeedNotHaveKeys(t *testing.T) {
	h := newHouse(t)
	d := h.AddSigningDomain("customer.example", "cname")
	for i := range h.SignerStatuses {
		h.SignerStatuses[i].SyncedAt = h.Now.Unix()
	}
	h.KeyReports = map[uint32]keyusage.KeyReport{1: {}}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	if p := desk.open("GET", "/domains/"+d.ID, nil); !strings.Contains(p.text, "No mail server has fetched a key of this domain yet. Mail servers that can get the key: 1.") || strings.Contains(p.text, "is signed") {
		t.Errorf("the domain: %s", p.text)
	}
	if p := desk.open("GET", "/cluster", nil); !strings.Contains(p.text, "It knows the changes of keys until today") || strings.Contains(p.text, "has all keys") {
		t.Errorf("the cluster: %s", p.text)
	}
}

// Staff ask: what does this pool send with?
func TestAPoolHasAPageForStaff(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomain("acme", "customer.example", "cname")
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.0/24"],"mx":[{"preference":10,"host":"mx1.p-dns.test."}],"click":{"a":["192.0.2.80"]},"dmarc":"v=DMARC1; p=reject","vendor":"ses","caa":["ca.example"],"also_signs":"","labels":{"team":"mail"}}`)
	for scope, sees := range map[string]bool{"admin": true, "support": true, "read": true, "tenant:acme": false} {
		desk := newDesk(h)
		desk.signIn(h.Tokens[scope])
		for _, path := range []string{"/domains/" + d.ID, "/domains?pool=default"} {
			if p := desk.open("GET", path, nil); strings.Contains(p.source, `href="/pools/default"`) != sees {
				t.Errorf("%s: does %s lead to the pool? want %t", scope, path, sees)
			}
		}
		p := desk.open("GET", "/pools/default", nil)
		for _, want := range []string{"ip4:192.0.2.0/24", "10 mx1.p-dns.test", "192.0.2.80", "v=DMARC1; p=reject", "ses", "ca.example", "Replaced after 90 days", "team=mail"} {
			if strings.Contains(p.text, want) != sees {
				t.Errorf("%s: does the page say %q? want %t: %d %s", scope, want, sees, p.status, p.text)
			}
		}
	}
}

// If each domain's page says that mail fails, nothing else may say that all is well.
func TestNoPageSaysThatAllIsWellIfNobodySigns(t *testing.T) {
	h := newHouse(t)
	d := h.AddSigningDomain("customer.example", "cname")
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	for name, play := range map[string]func(){
		"no mail server": func() { h.SignerStatuses = nil },
		"one that is late": func() {
			h.SignerStatuses = nil
			h.AddMailServers()
			h.SignerStatuses[0].SyncedAt = h.Now.Unix() - 3600
			h.SignerStatuses[0].LastSeenAt = h.Now.Unix() - 3600
		},
		"no vendor's connector": func() { h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"vendor":"ses"}`) },
	} {
		t.Run(name, func(t *testing.T) {
			play()
			if p := desk.open("GET", "/domains/"+d.ID, nil); strings.Contains(p.text, "Live") {
				t.Fatalf("the domain's page: %s", p.text)
			}
			for path, well := range map[string]string{"/": "Nothing needs attention", "/cluster": "All is well"} {
				if p := desk.open("GET", path, nil); strings.Contains(p.text, well) {
					t.Errorf("%s: %s", path, p.text)
				}
			}
		})
	}
}
