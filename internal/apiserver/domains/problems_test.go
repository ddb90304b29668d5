package domains_test

import (
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
	"authd/internal/cli"
	"authd/zone/dnsdata"
)

// TestAppCanFollowEveryRemedy covers the problems of domains and senders, which webhooks have too.
func TestAppCanFollowEveryRemedy(t *testing.T) {
	env := servertest.New(t)
	d := env.StoredDomain(env.AddDelegatedDomain("acme", "send.customer.example").ID)
	hasPlaceholder := regexp.MustCompile(`{\w+}`).MatchString
	for _, p := range domains.OperatorProblems(d, servertest.MustName("a.send.customer.example")) {
		namesRequest := env.CheckAdvice(p.Code, p.Text())
		if !namesRequest && !strings.Contains(p.Remedy, "operator must") || hasPlaceholder(p.Text()) {
			t.Errorf("%s = %q, want a request or the operator, and no placeholder", p.Code, p.Text())
		}
		if namesRequest && p.Command == "" || hasPlaceholder(p.Command) {
			t.Errorf("command for %s = %q, want one for each request, and no placeholder", p.Code, p.Command)
		}
	}
}

func TestEveryRemedyCommandParses(t *testing.T) {
	env := servertest.New(t)
	d := *env.StoredDomain(env.AddDelegatedDomain("acme", "send.customer.example").ID)
	d.FromNames = []dnsdata.Name{d.Name, servertest.MustName("b.send.customer.example")}
	for _, p := range domains.OperatorProblems(&d, servertest.MustName("a.send.customer.example")) {
		if p.Command == "" {
			continue
		}
		line, _, _ := strings.Cut(p.Command, " <") // the shell handles a redirection
		args, ok := strings.CutPrefix(line, "authd ")
		if !ok || strings.ContainsAny(args, `"'[]`) {
			t.Errorf("command for %s = %q, want authd with plain arguments", p.Code, p.Command)
		}
		if _, err := cli.NewCommandParser(t.Context()).Parse(strings.Fields(args)); err != nil {
			t.Errorf("command for %s = %q, which does not parse: %v", p.Code, p.Command, err)
		}
	}
}

func TestDomainThatDoesNotExistHasOneProblem(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		env := servertest.New(t)
		env.SetDNSVerification(true)
		env.DNS.Zone = servertest.MustName("example")
		path := "/v1/domains/" + env.AddDomain("acme", "send.shpo.example", mode).ID + "/verify"
		d := servertest.Decode[api.Domain](t, env.MustDo(http.StatusOK, "POST", path, ""))
		if p := d.Problems; len(p) != 1 || p[0].Summary() != "shpo.example does not exist in DNS." {
			t.Errorf("%s: problems = %+v, want only that shpo.example does not exist", mode, p)
		}

		// Some registries keep the records of a domain in their own zone.
		env.DNS.TXT = func(name string) []string { return map[string][]string{"shpo.example": {"x"}}[name] }
		d = servertest.Decode[api.Domain](t, env.MustDo(http.StatusOK, "POST", path, ""))
		if !d.HasProblem("record_missing") || d.HasProblem("domain_not_in_dns") {
			t.Errorf("%s: problems without a delegation = %+v, want missing records", mode, d.Problems)
		}
	}
}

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

// checkRepairs checks whether domain.needs_repair was emitted after the event *seq, and that the
// domain and the list filter agree with want. It advances *seq.
func (h *fixture) checkRepairs(step, domain string, seq *uint64, wantEvent, want bool) {
	h.Helper()
	hasEvent := false
	for e := range h.State().AuditLog().EventsAfter(*seq) {
		hasEvent = hasEvent || e.Type == api.EventDomainNeedsRepair
		*seq = e.Seq
	}
	d := h.GetDomainAs("app", domain)
	list := servertest.Decode[api.DomainList](h, h.DoAs("app", "GET", "/v1/domains?needs_repair=true", ""))
	if hasEvent != wantEvent || d.NeedsRepair != want || (len(list.Items) == 1) != want {
		h.Errorf("%s: event = %t, needs_repair = %t, %d listed; want %t and %t; problems: %+v",
			step, hasEvent, d.NeedsRepair, len(list.Items), wantEvent, want, d.Problems)
	}
	if d.CanSend != h.CanSend(d) {
		h.Errorf("%s: can_send = %t, but the sender request disagrees", step, d.CanSend)
	}
}

func TestOnlyBreakageNeedsRepair(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	var seq uint64
	publish := func(step string, records []api.Record, wantEvent, want bool) {
		t.Helper()
		h.DNS.CNAMEs = map[string]string{}
		for _, r := range records {
			h.DNS.CNAMEs[r.Name] = strings.TrimSuffix(r.Value, ".")
		}
		h.mustVerify(d.Name)
		h.runFor(2 * time.Hour)
		h.checkRepairs(step, d.Name, &seq, wantEvent, want)
	}
	suspendAndResume := func(want bool) {
		t.Helper()
		for _, body := range []string{`{"suspended":true}`, `{"suspended":false}`} {
			h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", body)
			h.runFor(time.Hour)
		}
		h.checkRepairs("resumed", d.Name, &seq, want, want)
	}
	allButLast := d.Records[:len(d.Records)-1]
	publish("sign-up", nil, false, false)
	publish("half of the setup", allButLast, false, false)
	suspendAndResume(false)
	publish("all records", d.Records, false, false)
	publish("one removed", allButLast, true, true)
	publish("no change", allButLast, false, true)
	suspendAndResume(true)
	publish("all removed", nil, true, true)
	publish("repaired", d.Records, false, false)
}

// A customer is left alone during a migration, unless they publish a key that is stolen. It does
// not matter how the key is published, or whether authd has seen it there before the theft.
func TestImportNeedsRepairOnlyForStolenKey(t *testing.T) {
	const domain = "acme.example"
	keyFile, keyRecord := newLegacyKey(t)
	for _, targets := range []string{"", "mk1;mk2;mk3", "mk1=mk1.acme.old.test;mk2=mk2.acme.old.test"} {
		for _, theft := range []string{"never", "before the first check", "after it"} {
			t.Run(targets+"/"+theft, func(t *testing.T) {
				h := newFixture(t)
				h.paste("mk1._domainkey."+domain, keyRecord)
				h.importList("tenant,domain,mode,cname_targets,key_file,selector\n"+
					"acme,"+domain+",cname,"+targets+",acme.private,mk1\n", map[string]string{"acme.private": keyFile})
				var seq uint64
				if theft != "before the first check" {
					h.mustVerify(domain)
					h.runFor(2 * time.Hour)
					if d := h.GetDomainAs("app", domain); d.Status != api.StatusNeedsOperator || !d.CanSend {
						t.Errorf("problems = %+v, want only the operator's warning", d.Problems)
					}
				}
				h.checkRepairs("import", domain, &seq, false, false)

				// All key records lead to authd, except the one with the stolen key. So mail flows.
				h.DNS.CNAMEs = map[string]string{}
				for _, r := range h.GetDomainAs("app", domain).Records {
					if r.Purpose == api.PurposeDKIM && (theft == "never" || !strings.HasPrefix(r.Name, "mk1.")) {
						h.DNS.CNAMEs[r.Name] = strings.TrimSuffix(r.Value, ".")
					}
				}
				if theft != "never" {
					h.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency",
						`{"tenant":"acme","stop_signing":true,"reason":"stolen"}`)
					h.runFor(time.Hour)
				} else if targets != "" {
					h.paste("")
				}
				h.mustVerify(domain)
				h.runFor(2 * time.Hour)
				h.checkRepairs("switch", domain, &seq, theft != "never", theft != "never")
				if d := h.GetDomainAs("app", domain); theft == "never" && d.Status != api.StatusReady {
					t.Errorf("problems = %+v, want only tips", d.Problems)
				}
			})
		}
	}
}
