package domains_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/keys/keystest"
)

func TestEmergencySwitchesToReadyStandby(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		t.Run(string(mode), func(t *testing.T) {
			h := newFixture(t)
			d := h.AddDomain("acme", "send.customer.example", mode)
			old := servertest.SelectorsByStage(d)[api.KeyActive][0]
			next := servertest.SelectorsByStage(d)[api.KeyStandby][0]
			h.ConfirmStandbys(d.ID)
			body := `{"emergency":true,"old_key_action":"revoke","expected_selector":"` + old + `","reason":"leaked"}`
			r := h.EmergencyRotate(d.ID, body)
			if id, _ := state.ParseID(d.ID); !slices.Contains(h.RequestedDNSChecks, id) {
				t.Error("no DNS check was requested after the emergency rotation")
			}
			e, byStage := r.Emergency, servertest.SelectorsByStage(r.Domain)
			if byStage[api.KeyActive][0] != next || byStage[api.KeyRevoked][0] != old {
				t.Fatalf("selectors by stage = %v, want %s active and %s revoked", byStage, next, old)
			}
			if e.WaitingFor != "" || e.SwitchAt != nil || e.ActiveSelectors[0] != next || e.ReplacedSelectors[0] != old || e.OldKeyAction != api.OldKeyRevokeOnActivation {
				t.Errorf("emergency = %+v, want a completed switch from %s to %s with action revoke", e, old, next)
			}
			if e.ExposureEndsAt == nil || e.ExposureEndsAt.Unix() != h.ClusterTime+keys.TTLLong || !strings.Contains(e.MailAtRisk, "signed with "+old) {
				t.Errorf("exposure ends at %v with mail at risk %q, want one long TTL from now and a mention of %s", e.ExposureEndsAt, e.MailAtRisk, old)
			}
			before := h.EncodedState()
			if again := h.EmergencyRotate(d.ID, body); again.Emergency.ActiveSelectors[0] != next || string(before) != string(h.EncodedState()) {
				t.Errorf("repeated emergency = %+v, want %s still active and no change", again.Emergency, next)
			}
		})
	}
}

func TestEmergencyReportsWaitForStandby(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	first := servertest.SelectorsByStage(d)[api.KeyActive][0]
	second := servertest.SelectorsByStage(d)[api.KeyStandby][0]
	e := h.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`).Emergency
	if e.ActiveSelectors[0] != first || e.ReplacedSelectors[0] != first || e.SwitchAt != nil || e.ExposureEndsAt != nil ||
		!strings.Contains(e.WaitingFor, "confirm") || !strings.Contains(e.MailAtRisk, "no mail fails DKIM until the key switch") {
		t.Fatalf("emergency with an unconfirmed standby = %+v, want it to wait for confirmation", e)
	}
	h.ConfirmStandbys(d.ID)
	// The standby's name was never served before, so the key is ready as soon as it is confirmed.
	e = h.EmergencyRotate(d.ID, `{"emergency":true,"expected_selector":"`+first+`","reason":"leaked"}`).Emergency
	if e.ActiveSelectors[0] != second || e.WaitingFor != "" {
		t.Fatalf("emergency with a confirmed standby = %+v, want %s active", e, second)
	}
	e = h.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`).Emergency
	if !strings.Contains(e.WaitingFor, "not been published yet") || e.SwitchAt != nil {
		t.Fatalf("emergency without a standby = %+v, want it to wait for publication", e)
	}
	h.PublishStandby(d.ID)
	h.ConfirmStandbys(d.ID)
	e = h.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"revoke","expected_selector":"`+second+`","reason":"leaked"}`).Emergency
	if e.SwitchAt == nil || e.SwitchAt.Unix() != h.ClusterTime+keys.UniqueSelectorPublishInterval || e.ExposureEndsAt == nil || e.ExposureEndsAt.Unix() != e.SwitchAt.Unix()+keys.TTLLong {
		t.Fatalf("emergency with a new standby = %+v, want it ready after the publish interval, and the exposure to end one long TTL later", e)
	}
}

func TestEmergencyRevokesRetiredKeyToFreeSlot(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.ConfirmStandbys(d.ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"expected_selector":"k1"}`)
	h.PublishStandby(d.ID)
	h.ConfirmStandbys(d.ID)
	h.ClusterTime += 86400
	r := h.EmergencyRotate(d.ID, `{"emergency":true,"old_key_action":"retire","expected_selector":"k2","reason":"leaked"}`)
	byStage := servertest.SelectorsByStage(r.Domain)
	if byStage[api.KeyActive][0] != "k3" || byStage[api.KeyRetired][0] != "k2" || byStage[api.KeyRevoked][0] != "k1" {
		t.Fatalf("selectors by stage = %v, want k3 active, k2 retired and k1 revoked", byStage)
	}
	if e := r.Emergency; strings.Join(e.RevokedToFreeSelector, " ") != "k1" || !strings.Contains(e.MailAtRisk, "k1") || e.OldKeyAction != api.OldKeyRetire {
		t.Errorf("emergency = %+v, want action retire and k1 reported as revoked for its slot", e)
	}
}

func TestEmergencyRotatesEveryAlgorithm(t *testing.T) {
	h := newFixture(t)
	a := h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"customer.example","mode":"cname","cname_labels":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`)
	d := servertest.Decode[api.Domain](h, a)
	h.ConfirmStandbys(d.ID)
	e := h.EmergencyRotate(d.ID, `{"emergency":true,"reason":"leaked","old_key_action":"revoke"}`).Emergency
	if strings.Join(e.ActiveSelectors, " ") != "k2 k-ed2" || strings.Join(e.ReplacedSelectors, " ") != "k1 k-ed1" {
		t.Errorf("emergency = %+v, want k2 and k-ed2 to replace k1 and k-ed1", e)
	}
}

func TestRepeatedEmergencyReportsSameKeys(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	old := servertest.SelectorsByStage(d)[api.KeyActive][0]
	next := servertest.SelectorsByStage(d)[api.KeyStandby][0]
	h.ConfirmStandbys(d.ID)
	for range 2 {
		r := servertest.NewRequest("POST", "/v1/domains/"+d.ID+"/rotate", `{"emergency":true,"reason":"leaked","old_key_action":"revoke"}`)
		r.Header.Set("Authorization", "Bearer "+h.TokensByScope["admin"])
		r.Header.Set(state.IdempotencyKeyHeader, "e-1")
		a := h.Send(r)
		if a.Code != http.StatusOK {
			t.Fatalf("emergency rotation = %d %s, want 200", a.Code, a.Body)
		}
		if e := servertest.Decode[api.RotateResponse](h, a).Emergency; e.WaitingFor != "" || e.ActiveSelectors[0] != next || len(e.ReplacedSelectors) != 1 || e.ReplacedSelectors[0] != old {
			t.Errorf("emergency = %+v, want a completed switch from %s to %s", e, old, next)
		}
	}
}

func TestEmergencyCoversSuspendedAndDeletedDomains(t *testing.T) {
	h := newFixture(t)
	d := h.AddDomain("globex", "suspended.example", api.ModeCNAME)
	h.ConfirmStandbys(d.ID)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	if e := h.EmergencyRotate(d.ID, `{"emergency":true,"reason":"leaked"}`).Emergency; e.ActiveSelectors[0] != "k2" && e.ActiveSelectors[0] != "t2-k2" {
		t.Errorf("emergency for a suspended tenant = %+v, want the second key active", e)
	}
	deleting := h.AddDomain("acme", "left.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleting.ID, "")
	removed := h.EmergencyRotate(deleting.ID, `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`)
	if e := removed.Emergency; len(servertest.SelectorsByStage(removed.Domain)[api.KeyRetired]) > 0 || len(e.ReplacedSelectors) != 1 || e.WaitingFor != "" || e.ExposureEndsAt == nil {
		t.Errorf("emergency in a removed domain = %+v with keys %+v, want the old key revoked", e, removed.Keys)
	}
	fresh := h.AddDomain("acme", "fresh.example", api.ModeCNAME)
	a := h.Do("POST", "/v1/domains/"+fresh.ID+"/rotate", `{"emergency":true,"expected_selector":"k2","reason":"leaked"}`)
	if a.Code/100 != 4 || a.Problem.Field != "expected_selector" || !strings.Contains(a.Problem.Detail, "has not signed mail") {
		t.Errorf("emergency from a standby key = %d %s, want 4xx for field from", a.Code, a.Body)
	}
}

// A tenant's domains may share a key. If it is stolen, all of them need a new one.
func TestEmergencyWarnsAboutSharedKey(t *testing.T) {
	h := newFixture(t)
	for _, domain := range []string{"one.example", "two.example", "three.example"} {
		pair := keystest.Pair(61)
		if domain == "three.example" {
			pair = keystest.Pair(62)
		}
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", servertest.MustJSON(t, api.NewDomain{Tenant: "acme", Domain: "mail." + domain, Mode: api.ModeDelegated,
			ExistingKeys: []api.ExistingPrivateKey{{Selector: "old", PrivateKey: api.SecretString(pair.PKCS8())}}}))
	}
	body := `{"emergency":true,"old_key_action":"revoke","reason":"leaked"}`
	warnings := func(domain string) []string {
		return h.MustDo(http.StatusOK, "POST", "/v1/domains/"+domain+"/rotate", body).Header().Values(api.WarningHeader)
	}
	if got := warnings("mail.one.example"); len(got) != 1 || !strings.Contains(got[0], "authd rotate mail.two.example --emergency") {
		t.Errorf("warnings = %q, want one that names mail.two.example", got)
	}
	if got := warnings("mail.three.example"); len(got) != 0 {
		t.Errorf("warnings for an unshared key = %q, want none", got)
	}
}

// The key from before the last rotation still verifies, and may have been stolen too.
func TestEmergencyListsOlderRetiredKeys(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	first := servertest.SelectorsByStage(d)[api.KeyActive][0]
	h.ConfirmStandbys(d.ID)
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", `{"expected_selector":"`+first+`"}`)
	if e := h.EmergencyRotate(d.ID, `{"emergency":true,"reason":"leaked"}`).Emergency; len(e.OlderUnrevokedSelectors) != 1 || e.OlderUnrevokedSelectors[0] != first {
		t.Errorf("emergency = %+v, want %s as the only older key", e, first)
	}
	h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/keys/"+first+"/revoke", `{"reason":"leaked"}`)
	if e := h.EmergencyRotate(d.ID, `{"emergency":true,"reason":"leaked"}`).Emergency; len(e.OlderUnrevokedSelectors) != 0 {
		t.Errorf("emergency after revoking the older key = %+v, want no older keys", e)
	}
}
