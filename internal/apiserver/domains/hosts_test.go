package domains_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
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
