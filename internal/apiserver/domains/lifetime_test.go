package domains_test

import (
	"cmp"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
)

const day = 24 * time.Hour

// signUpShop adds shop.example as the application does, with further fields of the request.
func (h *fixture) signUpShop(fields string) api.Domain {
	h.Helper()
	resp := h.DoAs("app", "POST", "/v1/domains", `{"from":"shop.example",`+fields+`}`)
	if resp.Code != http.StatusCreated {
		h.Fatalf("POST /v1/domains with %s = %d %s, want 201", fields, resp.Code, resp.Body)
	}
	return servertest.Decode[api.Domain](h, resp)
}

// verifiesWith enters the records of copied in the customer's DNS, and reports whether they verify d.
func (h *fixture) verifiesWith(d, copied api.Domain) bool {
	h.Helper()
	h.SetCustomerRecords(copied, "")
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
	return h.GetDomainAs("app", d.ID).State == api.DomainVerified
}

func TestCopiedRecordsLast90Days(t *testing.T) {
	for _, choice := range []string{`"mode":"cname"`, `"mode":"delegated"`, `"tracking_domain":"go.shop.example"`} {
		for restarts := range 3 {
			t.Run(fmt.Sprint(choice, "/", restarts), func(t *testing.T) {
				h := newFixture(t)
				h.SetDNSVerification(true)
				copied := h.signUpShop(`"tenant":"acme",` + choice)
				d := copied
				for range restarts {
					h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
					h.AdvanceTime(15 * day)
					h.RunKeyJobs()
					d = h.signUpShop(`"tenant":"acme",` + choice)
				}
				h.AdvanceTime(90*day - time.Minute)
				h.RunKeyJobs()
				if !h.verifiesWith(d, copied) {
					t.Errorf("the records of the first day do not verify the domain: %+v", copied.Records)
				}
			})
		}
	}
}

// What the customer chose on the setup page is not in the application's request, and neither are the
// platform's changes.
func TestStartingOverKeepsRecordsAfterOtherChanges(t *testing.T) {
	for _, fields := range []string{`"tenant":"acme"`, `"tenant":"acme","tracking_domain":"go.shop.example"`} {
		for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
			h := newFixture(t)
			h.SetDNSVerification(true)
			id := h.signUpShop(fields).ID
			h.MustApply(state.ChangeMode{Domain: h.StoredDomain(id).ID, Mode: mode})
			copied := h.GetDomainAs("app", id)
			h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+id, "")
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`)
			h.MustApply(platform.PutNameServer{Label: "ns3", Addresses: []netip.Addr{netip.MustParseAddr("203.0.113.53")}})
			if !h.verifiesWith(h.signUpShop(fields), copied) {
				t.Errorf("after starting over with %s, these records are void: %+v", fields, copied.Records)
			}
		}
	}
}

func TestStartingOverKeepsRecordsAfterEdits(t *testing.T) {
	for _, tt := range []struct{ mode, method, path, body string }{
		{"cname", "PUT", "domains/ID/from-domains", `{"from_domains":["a.shop.example"]}`},
		{"cname", "PUT", "domains/ID/from-domains", `{"from_domains":["shop.example","a.shop.example"]}`},
		{"delegated", "PUT", "domains/ID/from-domains", `{"from_domains":["send.shop.example"]}`},
		{"cname", "PATCH", "domains/ID", `{"dmarc_policy":"v=DMARC1; p=none"}`},
		{"delegated", "PATCH", "domains/ID", `{"signing_scope":"send.shop.example"}`},
		{"delegated", "PATCH", "records/ID", servertest.RecordPatch("www/A", `{"values":["192.0.2.80"]}`)},
	} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		fields := `"tenant":"acme","mode":"` + tt.mode + `"`
		copied := h.signUpShop(fields)
		h.MustDo(http.StatusOK, tt.method, "/v1/"+strings.Replace(tt.path, "ID", copied.ID, 1), tt.body)
		h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+copied.ID, "")
		d := h.signUpShop(fields)
		if got := h.StoredDomain(d.ID).FromNames; len(got) != 1 || got[0].Host() != "shop.example" {
			t.Errorf("after %s and starting over, From names = %v, want only shop.example", tt.body, got)
		}
		if !h.verifiesWith(d, copied) {
			t.Errorf("after %s and starting over, the copied records are void", tt.body)
		}
	}
}

// Starting over must neither ignore a field of the request, nor bring back an earlier pool or host.
func TestStartingOverReplacesDifferentClaim(t *testing.T) {
	const cname, delegated = `"tenant":"acme"`, `"tenant":"acme","mode":"delegated"`
	for name, tt := range map[string]struct{ first, change, second string }{
		"tenant":      {first: cname, second: `"tenant":"globex"`},
		"mode":        {first: cname, second: delegated},
		"new host":    {first: cname, second: cname + `,"tracking_domain":"go.shop.example"`},
		"former host": {first: cname + `,"return_path_domain":"em.shop.example"`, second: cname},
		"pool":        {first: delegated, change: `PATCH domains/ID {"pool":"both"}`},
	} {
		t.Run(name, func(t *testing.T) {
			h := newFixture(t)
			h.SetDNSVerification(true)
			old := h.signUpShop(tt.first)
			if tt.change != "" {
				call := strings.SplitN(strings.Replace(tt.change, "ID", old.ID, 1), " ", 3)
				h.MustDo(http.StatusOK, call[0], "/v1/"+call[1], call[2])
			}
			h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+old.ID, "")
			if d := h.signUpShop(cmp.Or(tt.second, tt.first)); d.ID == old.ID {
				t.Errorf("starting over restored %s, want a new domain", old.ID)
			}
		})
	}
}

func TestStartingOverDuringPurgeAddsNewClaim(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	old := h.signUpShop(`"tenant":"acme"`)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+old.ID, "")
	h.AdvanceTime(30 * day)
	h.CommandBeforeNextProposal = state.AdvanceDomain{ID: h.StoredDomain(old.ID).ID}
	if d := h.signUpShop(`"tenant":"acme"`); h.verifiesWith(d, old) {
		t.Errorf("the records of the purged claim %s verify %s, want them void", old.ID, d.ID)
	}
}

func TestClaimLasts30DaysDespiteWrongClockOrOutage(t *testing.T) {
	for _, tt := range []struct{ skew, outage time.Duration }{
		{skew: -400 * day}, {skew: -80 * day}, {skew: day}, {skew: 400 * day}, {outage: 80 * day}, {outage: 400 * day},
	} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.AdvanceTime(tt.outage)
		now := h.Now
		h.SetTime(now.Add(tt.skew))
		if got := h.signUpShop(`"tenant":"acme"`).DeleteAt.Sub(now); got < 30*day || got > 90*day {
			t.Errorf("skew %v, outage %v: the claim lasts %v, want 30 to 90 days", tt.skew, tt.outage, got)
		}
	}
}

// Readers can unsubscribe for 60 days after a plain deletion.
func TestLinksOutliveCustomer(t *testing.T) {
	for _, mode := range []string{"cname", "delegated"} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		d := h.signUpShop(`"tenant":"acme","mode":"` + mode + `"`)
		h.ObserveAllRecords(d.Name, "acme")
		h.RunKeyJobs()
		host, _ := h.StoredDomain(d.ID).WorkingHostFor(state.PurposeTracking)
		h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
		h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID, "")
		for n := range 60 {
			if resp := h.DoAs("tls_proxy", "GET", "/v1/tls/certificate-allowed?domain="+host, ""); resp.Code != http.StatusOK {
				t.Fatalf("day %d: certificate for %s = %d %s, want 200", n, host, resp.Code, resp.Body)
			}
			if got := h.GetSender("app", "acme", "shop.example").Action; got != api.ActionReject {
				t.Fatalf("day %d: action for %s = %s, want reject", n, d.Name, got)
			}
			h.AdvanceTime(day)
			h.RunKeyJobs()
		}
	}
}

// Before storage version 6, only the handler keeps an application from purging any domain.
func TestApplicationFinishesErasure(t *testing.T) {
	for version, want := range map[uint16][3]int{
		5:                       {http.StatusForbidden, http.StatusForbidden, http.StatusForbidden},
		state.MaxStorageVersion: {http.StatusConflict, http.StatusConflict, http.StatusNoContent},
	} {
		env := servertest.NewAt(t, version)
		path := "/v1/domains/" + env.AddDomain("acme", "shop.example", api.ModeCNAME).ID
		env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"suspended":true}`)
		for i, days := range []time.Duration{0, 21, 2} {
			if days > 0 {
				env.MustDo(http.StatusOK, "DELETE", path, "")
			}
			env.AdvanceTime(days * day)
			env.RunKeyJobs()
			if got := env.DoAs("app", "POST", path+"/purge?reason=erasure", ""); got.Code != want[i] {
				t.Fatalf("version %d, purge %d = %d %s, want %d", version, i, got.Code, got.Body, want[i])
			}
		}
		if got := env.DoAs("app", "DELETE", "/v1/tenants/acme", ""); (got.Code == http.StatusNoContent) != (version > 5) {
			t.Errorf("version %d: deleting the tenant = %d %s, want success only after a purge", version, got.Code, got.Body)
		}
	}
}
