package domains_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// The setup page offers another name exactly while the application can give the customer one.
func TestAdviceToAskForAnotherNameCanBeFollowed(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomainWithSetupLink("acme", "shop.example", api.ModeCNAME)
	const bounce = 3
	var seq uint64
	for i, want := range []int{http.StatusOK, http.StatusConflict} {
		h.DNS.MX = servertest.MustName("mx.elsewhere.example")
		h.SetCustomerRecords(d, d.Records[bounce].Name)
		h.mustVerify(d.ID)
		page := h.GetSetup().Domain
		p := page.ProblemOf(page.Records[bounce])
		host := fmt.Sprintf("rp%d.shop.example", i)
		resp := h.DoAs("app", "PATCH", "/v1/domains/"+d.ID+"/hosts", `{"return_path_domain":"`+host+`"}`)
		if resp.Code != want || strings.Contains(p.Remedy, "another name") != (want == http.StatusOK) {
			t.Fatalf("after the advice %q, PATCH = %d %s; want %d", p.Remedy, resp.Code, resp.Body, want)
		}
		if want != http.StatusOK {
			return
		}
		d = servertest.Decode[api.Domain](h, resp)
		if r := d.Records[bounce]; r.Name != host || r.Status != api.RecordIncorrect {
			t.Errorf("record = %+v, want the response to show that %s is in use too", r, host)
		}
		h.RunKeyJobs()
		h.checkRepairs("renamed", d.ID, &seq, false, false)
		h.DNS.MX = ""
		h.SetCustomerRecords(d, "")
		if r := h.mustVerify(d.ID).Records[bounce]; r.Status != api.RecordFound {
			t.Errorf("record = %+v, want it to be found", r)
		}
	}
}

// The oracle is the request that adds a domain with the same names.
func TestLaterHostsPassChecksOfNewDomain(t *testing.T) {
	h := newFixture(t)
	h.AddTenants("owner")
	h.AddDomain("owner", "news.shop.example", api.ModeCNAME)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"owner","from":"shop.example","tracking_domain":"taken.shop.example"}`)
	h.SetDNSVerification(true)
	for i, c := range []struct {
		domain, bounce, tracking string
		mode                     api.DomainMode
	}{
		{"shop.example", "taken.shop.example", "", api.ModeCNAME},
		{"shop.example", "", "news.shop.example", api.ModeCNAME},
		{"shop.example", "go.shop.example", "GO.shop.example", api.ModeCNAME},
		{"shop.example", "shop.example", "", api.ModeCNAME},
		{"shop.example", "", "a.b.shop.example", api.ModeCNAME},
		{"shop.example", "", "go.other.example", api.ModeCNAME},
		{"shop.example", "_dmarc.shop.example", "", api.ModeCNAME},
		{"shop.example", "", "*.shop.example", api.ModeCNAME},
		{deepName(10), "", deepName(11), api.ModeCNAME},
		{"send.shop.example", "", "go.send.shop.example", api.ModeDelegated},
	} {
		tenant := fmt.Sprint("tenant", i)
		h.AddTenants(tenant)
		hosts := api.ChosenHosts{ReturnPathDomain: c.bounce, TrackingDomain: c.tracking}
		body := api.NewDomain{Tenant: tenant, FromAddress: c.domain, Mode: c.mode, ChosenHosts: hosts}
		want := h.DoAs("app", "POST", "/v1/domains", servertest.MustJSON(t, body))
		d := h.AddDomain(tenant, c.domain, c.mode)
		got := h.DoAs("app", "PATCH", "/v1/domains/"+d.ID+"/hosts", servertest.MustJSON(t, hosts))
		if got.Code < 400 || got.Code != want.Code || got.Problem.Field != want.Problem.Field {
			t.Errorf("%+v: PATCH = %d %s, want a refusal like %d %s", c, got.Code, got.Body, want.Code, want.Body)
		}
	}
}

// hostsOf returns the names of the bounce and tracking records of d.
func hostsOf(d api.Domain) string {
	var names []string
	for _, r := range d.Records {
		if r.Purpose == api.PurposeBounce || r.Purpose == api.PurposeTracking {
			names = append(names, r.Name)
		}
	}
	return strings.Join(names, " ")
}

func TestChosenHostsAreValidated(t *testing.T) {
	h := newFixture(t)
	add := func(tenant, fields string) string { return fmt.Sprintf(`{"tenant":%q,%s}`, tenant, fields) }
	for _, fields := range []string{ // without DNS verification, these are verified
		`"from":"shop.example","tracking_domain":"go.shop.example"`,
		`"from":"news.shop.example"`,
		`"from":"send.shop.example","mode":"delegated"`,
	} {
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", add("acme", fields))
	}
	h.SetDNSVerification(true)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", add("acme", `"from":"claimed.shop.example"`))
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", add("acme", `"from":"x.example","tracking_domain":"go.x.example"`))

	for i, c := range []struct {
		from, host, more string
		want             int
	}{
		{"shop.example", "Links.Shop.Example.", "", 201},
		{"shop.example", "claimed.shop.example", "", 201},
		{"x.example", "go.x.example", "", 201},
		{"shop.example", "go.shop.example", "", 409},
		{"shop.example", "news.shop.example", "", 409},
		{"shop.example", "send.shop.example", "", 409},
		{"send.shop.example", "bounce.send.shop.example", "", 409},
		{"send.shop.example", "click.send.shop.example", "", 409},
		{"shop.example", "shop.example", "", 422},
		{"shop.example", "a.b.shop.example", "", 422},
		{"shop.example", "links.other.example", "", 422},
		{"shop.example", "links", "", 422},
		{"shop.example", "_dmarc.shop.example", "", 422},
		{"shop.example", "_domainkey.shop.example", "", 422},
		{"shop.example", "*.shop.example", "", 422},
		{"shop.example", "links.send.shop.example", `,"mode":"delegated"`, 422},
	} {
		for j, field := range []string{"return_path_domain", "tracking_domain"} {
			tenant := fmt.Sprint("t", i, "-", j)
			h.MustDo(http.StatusCreated, "POST", "/v1/tenants", fmt.Sprintf(`{"id":%q}`, tenant))
			body := add(tenant, fmt.Sprintf(`"from":%q,%q:%q%s`, c.from, field, c.host, c.more))
			got := h.Do("POST", "/v1/domains", body)
			if got.Code != c.want || c.want != 201 && servertest.Decode[api.Problem](h, got).Field != field {
				t.Errorf("POST %s = %d %.300s, want %d", body, got.Code, got.Body, c.want)
			}
			if c.host == "links" && !strings.Contains(servertest.Decode[api.Problem](h, got).Detail, "."+c.from) {
				t.Errorf("POST %s = %s, want an example below %s", body, got.Body, c.from)
			}
		}
	}
}

func TestChosenHostsNeverChange(t *testing.T) {
	for _, from := range []string{"shop.example", "news.shop.example", "send.shop.example"} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.DNS.CNAMEs = map[string]string{"www." + from: "site.hoster.example"}
		body := func(bounce, tracking string) string {
			hosts := api.ChosenHosts{ReturnPathDomain: bounce + "." + from, TrackingDomain: tracking + "." + from}
			return servertest.MustJSON(t, api.NewDomain{Tenant: "acme", FromAddress: from, ChosenHosts: hosts})
		}
		d := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body("rp", "www")))
		if !d.HasProblem("name_in_use") {
			t.Errorf("%s has the problems %+v, want a warning about www", from, d.Problems)
		}
		h.Tokens["link"] = h.AddSetupLink(d.ID)
		for _, mode := range []string{"delegated", "cname"} {
			h.AdvanceTime(time.Minute)
			if from == "send.shop.example" { // it would return as shop.example
				if got := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"delegated"}`); got.Code != http.StatusConflict {
					t.Errorf("switch %s to delegation = %d %s, want 409", from, got.Code, got.Body)
				}
				break
			}
			if got := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"`+mode+`"}`); got.Code != http.StatusOK {
				t.Fatalf("switch %s to mode %s = %d %s, want 200", from, mode, got.Code, got.Body)
			}
			h.MustDo(http.StatusConflict, "POST", "/v1/domains", body("rp", "other"))
			h.MustDo(http.StatusConflict, "POST", "/v1/domains", body("other", "www"))
			h.MustDo(http.StatusOK, "POST", "/v1/domains", `{"tenant":"acme","from":"`+from+`"}`)
			d = servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", body("rp", "www")))
		}
		if got, want := hostsOf(d.Domain), "rp."+from+" www."+from; got != want {
			t.Errorf("hosts after a change of mode and back = %s, want %s", got, want)
		}
	}
}

// Receivers do not send reports to a platform host that does not accept them.
func TestDMARCPolicyRejectsUnknownPlatformReportHost(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
		servertest.RecordPatch("in/MX", `{"values":["10 mx.p-dns.test."],"ttl":300}`))
	d := h.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	for policy, status := range map[string]int{
		"v=DMARC1; p=none; rua=mailto:a@shop.apps.p-dns.test":                           http.StatusUnprocessableEntity,
		"v=DMARC1; p=none; rua=mailto:a@customer.example; ruf=mailto:a@Shop.P-DNS.test": http.StatusUnprocessableEntity,
		"v=DMARC1; p=none; rua=mailto:a@in.p-dns.test,mailto:b@in.p-dns.test":           http.StatusOK,
		"v=DMARC1; p=none; rua=mailto:a@customer.example":                               http.StatusOK,
		"": http.StatusOK,
	} {
		a := h.Do("PATCH", "/v1/domains/"+d.ID, `{"dmarc_policy":"`+policy+`"}`)
		if a.Code != status || status != http.StatusOK && a.Problem.Field != "dmarc_policy" {
			t.Errorf("PATCH with policy %q = %d %s, want %d", policy, a.Code, a.Body, status)
		}
	}
	a := h.Import(`{"tenant":"acme","domain":"other.example","mode":"cname","dmarc_policy":"v=DMARC1; p=none; rua=mailto:a@shop.p-dns.test"}`)
	if a.Problem == nil || a.Problem.Field != "dmarc_policy" {
		t.Errorf("adding a domain with an unknown report host = %+v, want a rejection of dmarc_policy", a)
	}
}

// Mail from a delegated name gets replies at that name.
func TestReplyMXOfDelegatedDomain(t *testing.T) {
	for _, c := range []struct{ name, pool, replies string }{
		{"the platform's own mail servers", `{"mx":["10 mx1.p-dns.test."]}`, "10 mx1.p-dns.test."},
		{"separate hosts for bounces and replies",
			`{"reply_host":"mx2.p-dns.test","mx":["10 bounces.relay.example."]}`, "10 mx2.p-dns.test."},
		{"only a host for replies", `{"reply_host":"mx2.p-dns.test"}`, "10 mx2.p-dns.test."},
		{"null MX", `{"mx":["0 ."]}`, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newFixture(t)
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/sends", c.pool)
			d := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains",
				`{"tenant":"acme","from":"send.customer.example","mode":"delegated","pool":"sends"}`))
			id, _ := state.ParseID(d.ID)
			added, _ := h.State().Domain(id)
			got := ""
			for _, r := range h.State().ServedRRsets(added) {
				if r.Type == dnsdata.TypeMX && r.Owner == added.Name {
					got = strings.Join(r.Values(), ", ")
				}
			}
			if got != c.replies {
				t.Errorf("apex MX = %q, want %q", got, c.replies)
			}
		})
	}
}

// Each From name in a delegated zone has a tip until a host is chosen for its replies, and a change
// asks if it takes the replies away from a host.
func TestRepliesUnrouted(t *testing.T) {
	const (
		apex, below = "send.customer.example", "offers.send.customer.example"
		records     = "PATCH /v1/records/" + apex
		pool        = "PATCH /v1/pools/default"
	)
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"mx":["mx1.p-dns.test"]}`)
	h.SetDNSVerification(true)
	d := h.AddDelegatedDomain("acme", apex)
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/from-domains",
		servertest.MustJSON(t, api.FromDomains{FromDomains: []string{"customer.example", apex, below}}))
	other := h.AddDomain("acme", "other.example", api.ModeCNAME)
	h.ObserveRecords(other, health.Good)
	for _, id := range []string{d.ID, other.ID} {
		if got := h.GetDomainAs("app", id); got.HasProblem("replies_unrouted") {
			t.Errorf("%s is pending or has CNAMEs, but its problems are %+v", got.Name, got.Problems)
		}
	}
	h.ObserveRecords(d, health.Good)
	h.RunKeyJobs()

	mx := func(name, value string) string { return servertest.RecordPatch(name+"/MX", `{"values":["`+value+`"]}`) }
	for _, step := range []struct {
		request, body string
		wantWarning   string // the text after "replies: ", if the change must warn
		wantTips      []string
	}{
		{records, servertest.RecordPatch("www/A", `{"values":["192.0.2.1"]}`), "", []string{apex, below}},
		{records, mx("@", "10 mail.customer.example."),
			apex + ": replies go to mail.customer.example,", []string{below}},
		{pool, `{"reply_host":"in.p-dns.test"}`, "", []string{below}},
		{records, servertest.RecordDeletion("@/MX"), apex + ": replies go to in.p-dns.test,", []string{below}},
		{pool, `{"reply_host":""}`, "pool default: replies go to mx1.p-dns.test,", []string{apex, below}},
		{records, mx("offers", "10 mail.customer.example."), "", []string{apex}},
		{pool, `{"reply_host":"mx1.p-dns.test"}`, "", nil},
		{records, mx("@", "0 ."), apex + ": replies no longer reach mx1.p-dns.test", nil},
	} {
		method, path, _ := strings.Cut(step.request, " ")
		r := servertest.NewRequest(method, path, step.body)
		r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set(api.ConfirmHeader, string(api.ConfirmAsk))
		_, warning, warns := strings.Cut(h.Send(r).Problem.Detail, "warning: replies: ")
		if warns != (step.wantWarning != "") || !strings.HasPrefix(warning, step.wantWarning) {
			t.Errorf("%s %s warns %q, want %q", step.request, step.body, warning, step.wantWarning)
		}
		h.MustDo(http.StatusOK, method, path, step.body)
		h.FinishSweeps()

		got := h.GetDomainAs("app", d.ID)
		var tips []string
		for _, p := range got.Problems {
			if p.Code == "replies_unrouted" && p.Severity == "tip" && p.Responsible == "operator" {
				_, name, _ := strings.Cut(p.Message, "replies to ")
				name, _, _ = strings.Cut(name, ",")
				tips = append(tips, name)
			}
		}
		slices.Sort(tips)
		if !slices.Equal(tips, slices.Sorted(slices.Values(step.wantTips))) || !got.CanSend {
			t.Errorf("after %s %s: problems = %+v, want it to send, with tips for %q",
				step.request, step.body, got.Problems, step.wantTips)
		}
	}
}
