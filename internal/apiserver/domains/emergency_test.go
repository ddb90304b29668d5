package domains_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

// startEmergency starts an emergency with the given JSON members and a reason.
func (h *fixture) startEmergency(members string) api.Rotation {
	h.Helper()
	resp := h.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"reason":"leaked",`+members+`}`)
	return servertest.Decode[api.Rotation](h, resp)
}

func (h *fixture) wantRemaining(e *api.Exposure, want ...string) {
	h.Helper()
	var got []string
	for _, r := range e.Remaining {
		got = append(got, string(r.Responsible)+" "+r.Record)
	}
	if !slices.Equal(got, want) {
		h.Errorf("remaining keys = %q, want %q", got, want)
	}
}

func TestEmergencyMarksChosenKeys(t *testing.T) {
	for _, tt := range []struct{ members, active, leaked string }{
		{``, "k3", "k1 k2"},
		{`,"selector":"k2"`, "k3", "k2"},
		{`,"selector":"k1"`, "k2", "k1"},
		{`,"all_keys":true`, "k2", "k1 k2 k3"},
		{`,"all_keys":true,"stop_signing":true`, "", "k1 k2 k3"},
	} {
		h := newFixture(t)
		d := h.addWithStandby("acme", "a.example", api.ModeCNAME)
		h.rotate(d.ID)
		h.runFor(2 * time.Hour)
		before := h.GetDetails(d.ID).Keys
		e := h.startEmergency(`"domains":["a.example"]` + tt.members).Exposure
		if e.EndsAt == nil || e.EndsAt.Sub(h.Now) > 150*time.Minute {
			t.Fatalf("emergency%s: exposure = %+v, want an end within 150 minutes", tt.members, e)
		}
		if got := strings.Join(h.SelectorsByStage(d.ID)[api.KeyActive], " "); got != tt.active {
			t.Errorf("emergency%s: %q is active, want %q", tt.members, got, tt.active)
		}
		for h.Now.Add(time.Hour).Before(*e.EndsAt) {
			h.runFor(time.Minute)
		}
		published := servertest.MustJSON(t, h.GetDetails(d.ID).Keys)
		for _, k := range before {
			if got := !strings.Contains(published, k.PublicKey); got != strings.Contains(tt.leaked, k.Selector) {
				t.Errorf("emergency%s: %s is revoked = %t, want only %s", tt.members, k.Selector, got, tt.leaked)
			}
		}
	}
}

func TestEmergenciesNamePastedKey(t *testing.T) {
	const record = "old._domainkey.a.example"
	revoke := func(h *fixture, id string) *api.Exposure {
		resp := h.MustDo(http.StatusAccepted, "POST", "/v1/tokens/"+id+"/revoke-compromised", "")
		if code := h.DoAs("signer", "GET", "/v1/tokens/self", "").Code; code != http.StatusUnauthorized {
			h.Errorf("the token gets status %d, want 401", code)
		}
		return servertest.Decode[api.RevokeCompromisedTokenResult](h, resp).Rotation.Exposure
	}
	for name, start := range map[string]func(*fixture) *api.Exposure{
		"one domain": func(h *fixture) *api.Exposure { return h.startEmergency(`"domains":["a.example"]`).Exposure },
		"all":        func(h *fixture) *api.Exposure { return h.startEmergency(`"all":true`).Exposure },
		"token":      func(h *fixture) *api.Exposure { return revoke(h, tokenID(h.T, h.Env, "signer")) },
		"revoked token": func(h *fixture) *api.Exposure {
			id := tokenID(h.T, h.Env, "signer")
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+id, "")
			return revoke(h, id)
		},
		"transfer": func(h *fixture) *api.Exposure {
			resp := h.MustDo(http.StatusOK, "POST", "/v1/domains/a.example/transfer", `{"tenant":"globex"}`)
			return new(servertest.Decode[api.TransferResult](h, resp).Exposure)
		},
	} {
		for _, isChecked := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				h := newFixture(t)
				h.importWithKey("a.example", api.ModeCNAME)
				h.paste(record, keystest.Pair(61).Payload())
				if isChecked {
					h.mustVerify("a.example")
				}
				e := start(h)
				h.wantRemaining(e, "customer "+record)
				if e.EndsAt != nil || !strings.Contains(e.Message, "customer deletes") {
					t.Errorf("exposure = %+v, want no end until the customer acts", e)
				}
			})
		}
	}
}

// Domains may share an imported key. If it is stolen, all of them need a new one.
func TestEmergencyNamesSharedKey(t *testing.T) {
	h := newFixture(t)
	h.importWithKey("send.a.example", api.ModeDelegated)
	h.importWithKey("send.b.example", api.ModeDelegated)
	resp := h.MustDo(http.StatusOK, "POST", "/v1/domains/send.a.example/transfer", `{"tenant":"globex"}`)
	transfer := servertest.Decode[api.TransferResult](h, resp)
	h.wantRemaining(&transfer.Exposure, "operator old._domainkey.send.b.example")
	h.wantRemaining(h.startEmergency(`"domains":["a.example"]`).Exposure) // covers both
}

func TestExposureHasNoEndWithStaleNodes(t *testing.T) {
	h := newFixture(t)
	h.addWithStandby("acme", "a.example", api.ModeCNAME)
	r := h.startEmergency(`"all":true`)
	if r.Exposure.EndsAt == nil {
		t.Fatal("ends_at = null in a healthy cluster, want a time")
	}
	check := func(want string) {
		t.Helper()
		if e := h.GetRotation(r.ID).Exposure; e.EndsAt != nil || !strings.Contains(e.Message, want) {
			t.Errorf("exposure = %+v, want no end because of %s", e, want)
		}
	}
	h.Members[0].Issues = []cluster.Issue{{Kind: api.IssueNodeDiverged, Subject: "the duplicate of node-3"}}
	check("the duplicate of node-3")
	h.Members[0].Issues = nil
	h.Members = append(h.Members, cluster.MemberStatus{Member: cluster.Member{ID: "node-2"}, ServingDNS: true})
	check("node-2")
}
