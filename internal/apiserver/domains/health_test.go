package domains_test

import (
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

func (h *fixture) mustVerify(domain string) api.Domain {
	h.Helper()
	return servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/verify", ""))
}

func TestVerifyTakesEffectAtOnce(t *testing.T) {
	type dns = *servertest.FakeCustomerDNS
	strict := map[string][]string{"_dmarc.shop.example": {"v=DMARC1; p=reject; adkim=s"}}
	for want, change := range map[string]func(dns){
		"needs_customer record_missing missing defer":       func(d dns) { d.NS = nil },
		"needs_customer record_missing missing send":        func(d dns) { d.NS = d.NS[1:] },
		"needs_customer nameservers_unreachable found send": func(d dns) { d.Err = errors.New("timeout") },
		"needs_operator outbound_dns_blocked found send":    func(d dns) { d.Blocked = true },
		"needs_customer dmarc_strict_alignment found defer": func(d dns) {
			d.TXT = func(name string) []string { return strict[name] }
		},
	} {
		h := newFixture(t)
		d := h.addDomain(http.StatusCreated,
			api.NewDomain{Tenant: "acme", FromAddress: "shop.example", Mode: "delegated"})
		h.SetDNSVerification(true)
		h.SetCustomerRecords(d, "")
		change(h.DNS)
		d = h.mustVerify(d.ID)
		sender := h.GetSender("app", "acme", "shop.example")
		got := fmt.Sprintf("%s %s %s %s", d.Status, d.Problems[0].Code, d.Records[0].Status, sender.Action)
		if got != want {
			t.Errorf("status, problem, first record and action = %q, want %q", got, want)
		}
		if sender.Problem != nil && *sender.Problem != d.Problems[0] {
			t.Errorf("%s: the sender's problem = %+v, want %+v", want, sender.Problem, d.Problems[0])
		}
		listed := servertest.Decode[api.DomainList](h, h.DoAs("app", "GET", "/v1/domains", "")).Items[0]
		for _, view := range []api.Domain{listed, h.GetDomainAs("app", d.ID), h.GetDetails(d.ID).Domain} {
			if !reflect.DeepEqual(view, d) {
				t.Errorf("%s: a later request returned %+v, want %+v", want, view, d)
			}
		}
	}
}

// TestFromNameDoesNotSpeakForOthers lists a second name, which cannot send at first, or for good.
func TestFromNameDoesNotSpeakForOthers(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		for policy, wantLater := range map[string]api.SendAction{"adkim=r": api.ActionSend, "adkim=s": api.ActionDefer} {
			h := newFixture(t)
			d := h.addDomain(http.StatusCreated, api.NewDomain{Tenant: "acme", FromAddress: "shop.example", Mode: mode})
			h.SetDNSVerification(true)
			h.SetCustomerRecords(d, "")
			added := "news." + d.Name
			policies := map[string][]string{"_dmarc.shop.example": {"v=DMARC1; p=reject; " + policy}}
			h.DNS.TXT = func(name string) []string { return policies[name] }
			list := func(names ...string) api.Domain {
				body := `{"from_domains":["` + strings.Join(names, `","`) + `"]}`
				resp := h.DoAs("app", "PUT", "/v1/domains/"+d.ID+"/from-domains", body)
				return servertest.Decode[api.Domain](h, resp)
			}
			check := func(step string, d api.Domain, wantCanSend bool, want api.SendAction) {
				t.Helper()
				if got := h.GetSender("app", "acme", added).Action; d.CanSend != wantCanSend || got != want {
					t.Errorf("%s, %s, %s: can_send = %t, and the new name gets %s; want %t and %s",
						mode, policy, step, d.CanSend, got, wantCanSend, want)
				}
			}
			list(d.Name)
			check("before", h.mustVerify(d.ID), true, api.ActionDefer)
			check("listed", list(added, d.Name), true, api.ActionDefer)
			check("checked", h.mustVerify(d.ID), true, wantLater)
			check("alone", list(added), wantLater == api.ActionSend, wantLater)
		}
	}
}

func TestSetFromDomainsRejectsBadLists(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "shop.example", api.ModeCNAME)
	tooMany := strings.Repeat(`"a.shop.example",`, 10) + `"shop.example"`
	for _, list := range []string{``, `""`, `"a b"`, `"example"`, `"other.example"`, tooMany} {
		resp := h.DoAs("app", "PUT", "/v1/domains/"+d.ID+"/from-domains", `{"from_domains":[`+list+`]}`)
		if resp.Code != http.StatusUnprocessableEntity || !strings.HasPrefix(resp.Problem.Field, "from_domains") {
			t.Errorf("PUT [%s] = %d %s, want 422 for from_domains", list, resp.Code, resp.Body)
		}
	}
}
