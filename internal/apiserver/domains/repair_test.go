package domains_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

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
