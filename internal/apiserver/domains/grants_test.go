package domains_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/zone"
)

func tokenID(t *testing.T, h *servertest.Env, scope string) string {
	t.Helper()
	return servertest.Decode[api.Token](t, h.DoAs(scope, "GET", "/v1/tokens/self", "")).ID
}

func TestListGrants(t *testing.T) {
	h := servertest.New(t)
	h.AddTenantSigners()
	delegated := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	cname := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+delegated.ID+"/records", servertest.RecordPatch("@/TXT", `{"values":["proof"]}`))
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"tracking":{"a":[],"aaaa":[],"cname":"edge.vendor.example"}}`)
	recordName := func(purpose api.RecordPurpose) string {
		return cname.Records[slices.IndexFunc(cname.Records, func(r api.Record) bool { return r.Purpose == purpose })].Name
	}
	for _, tt := range []struct {
		domain api.Domain
		want   []string
	}{
		{delegated, []string{"record send.customer.example", "spf send.customer.example", "spf bounce.send.customer.example", "spf click.send.customer.example"}},
		{cname, []string{"spf " + recordName(api.PurposeBounce), "spf " + recordName(api.PurposeTracking)}},
	} {
		path := "/v1/domains/" + tt.domain.ID + "/send-as-grants"
		grants := servertest.Decode[api.SendAsGrantList](t, h.MustDo(http.StatusOK, "GET", path, "")).Items
		var got []string
		for _, g := range grants {
			got = append(got, g.Kind+" "+g.RecordName)
		}
		want := append(tt.want, "key "+servertest.SelectorsByStage(tt.domain)[api.KeyActive][0]+"._domainkey."+tt.domain.Domain)
		slices.Sort(got)
		if !slices.Equal(got, slices.Sorted(slices.Values(want))) {
			t.Errorf("GET %s = %q, want %q", path, got, want)
		}
		tokenIDs := []string{tokenID(t, h, "admin"), tokenID(t, h, "signer"), tokenID(t, h, "acme's signer")}
		slices.Sort(tokenIDs)
		if !slices.Equal(grants[0].HolderTokenIDs, tokenIDs) {
			t.Errorf("tokens of the key = %q, want %q", grants[0].HolderTokenIDs, tokenIDs)
		}
		if body := h.DoAs("app", "GET", path, "").Body.String(); !strings.Contains(body, "v=DKIM1") || strings.Contains(body, tokenID(t, h, "admin")) {
			t.Errorf("the application got %s, want grants without the platform's token IDs", body)
		}
	}
}

// A sender that keeps its private key gets an extra record, at any selector that authd does not use.
func TestOtherSendersKeyIsExtraRecord(t *testing.T) {
	for rrType, value := range map[string]string{
		"TXT":   strings.TrimPrefix(keystest.Pair(60).Payload(), "v=DKIM1; "),
		"CNAME": "s1.dkim.relay.example.",
	} {
		t.Run(rrType, func(t *testing.T) {
			h := servertest.New(t)
			h.AddDomain("globex", "send.other.example", api.ModeDelegated)
			d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
			path, name := "/v1/domains/"+d.ID, "s1._domainkey."+d.Domain
			publish := func(scope, selector string, want int) {
				t.Helper()
				change := api.RecordChange{Name: selector + "._domainkey", Type: rrType, Values: []string{value}}
				body := servertest.MustJSON(t, api.RecordChangeList{Items: []api.RecordChange{change}})
				if a := h.DoAs(scope, "PATCH", path+"/records", body); a.Code != want {
					t.Fatalf("publish %s as %s = %d %s, want %d", change.Name, scope, a.Code, a.Body, want)
				}
			}
			check := func(after string, want bool) {
				t.Helper()
				id, _ := state.ParseID(d.ID)
				domain, _ := h.State().Domain(id)
				served := slices.ContainsFunc(h.State().ServedRRsets(domain), func(s zone.RRset) bool {
					return s.Owner.Host() == name && strings.Trim(strings.ReplaceAll(s.Values()[0], `" "`, ""), `"`) == value
				})
				grants := servertest.Decode[api.SendAsGrantList](t, h.MustDo(http.StatusOK, "GET", path+"/send-as-grants", ""))
				listed := slices.ContainsFunc(grants.Items, func(g api.SendAsGrant) bool {
					return g.Kind == api.GrantKindRecord && g.RecordName == name && g.RecordType == rrType
				})
				if served != want || listed != want {
					t.Errorf("after %s: served = %t, listed as a grant = %t, want %t", after, served, listed, want)
				}
			}

			own := servertest.SelectorsByStage(d)
			for _, selector := range []string{own[api.KeyActive][0], own[api.KeyStandby][0], "*"} {
				publish("admin", selector, http.StatusUnprocessableEntity)
			}
			publish("app", "s1", http.StatusForbidden)
			publish("admin", "s1", http.StatusOK)
			check("publication", true)
			h.MustDo(http.StatusOK, "POST", path+"/rotate", `{"emergency":true,"reason":"leaked"}`)
			check("an emergency rotation", true)
			h.MustDo(http.StatusOK, "PATCH", path, `{"tenant":"globex"}`)
			check("a transfer", false)
		})
	}
}

func TestRevokeCompromisedToken(t *testing.T) {
	for _, revokedBefore := range []bool{false, true} {
		h := servertest.New(t)
		h.AddTenantSigners()
		delegated := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
		h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+delegated.ID+"/records", servertest.RecordPatch("x/TXT", `{"values":["kept"]}`))
		h.SetDNSVerification(true)
		pasted := h.AddDomain("acme", "pasted.example", api.ModeCNAME)
		h.ObserveDKIMRecords("pasted.example", state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: 1})
		id := tokenID(t, h, "acme's signer")
		if revokedBefore {
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+id, "")
		}

		reply := servertest.Decode[api.RevokeCompromisedTokenResult](t, h.MustDo(http.StatusAccepted, "POST", "/v1/tokens/"+id+"/revoke-compromised", ""))
		if code := h.DoAs("acme's signer", "GET", "/v1/tokens/self", "").Code; code != http.StatusUnauthorized {
			t.Errorf("the token gets status %d, want 401", code)
		}
		if !slices.ContainsFunc(reply.RemainingGrants, func(r api.RemainingSendAsGrant) bool {
			return r.Responsible == "customer" && r.RecordName == pasted.Records[0].Name
		}) {
			t.Errorf("remaining = %+v, want the pasted key %s", reply.RemainingGrants, pasted.Records[0].Name)
		}
		h.AdvanceRotations()
		if r := h.GetRotation(reply.Rotation.ID); r.CompromisedTokenID != id || r.GrantsRevoked != 2 || r.State == api.RotationDone {
			t.Errorf("rotation = %+v, want 2 ended grants of %s, and not done while a key is pasted", r, id)
		}
		if !h.HasRRset("/v1/domains/"+delegated.ID+"/records", "x/TXT") {
			t.Error("a record that the token could not publish was deleted")
		}
	}
}

func TestRevokeCompromisedTokenEdgeCases(t *testing.T) {
	h := servertest.New(t)
	compromise := func(id string) servertest.Response { return h.Do("POST", "/v1/tokens/"+id+"/revoke-compromised", "") }
	if a := compromise("0000000000000000"); a.Code != http.StatusNotFound {
		t.Errorf("unknown token: status %d, want 404", a.Code)
	}
	if reply := servertest.Decode[api.RevokeCompromisedTokenResult](t, compromise(tokenID(t, h, "metrics"))); reply.Rotation != nil {
		t.Errorf("metrics token: rotation = %+v, want none", reply.Rotation)
	}
	// An admin can report its own token, even if there are no domains.
	if reply := servertest.Decode[api.RevokeCompromisedTokenResult](t, compromise(tokenID(t, h, "admin"))); reply.Rotation == nil || len(reply.RemainingGrants) == 0 {
		t.Errorf("own token: reply = %+v, want a rotation and advice", reply)
	}
	h.MustDo(http.StatusUnauthorized, "GET", "/v1/tokens/self", "")
}

// An ordinary revocation ends no grants, so the revoked token must stay on the list.
func TestGrantsListFormerTokens(t *testing.T) {
	h := servertest.New(t)
	h.AddTenantSigners()
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+tokenID(t, h, "acme's signer"), "")
	h.AdvanceTime(time.Minute)
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	signer := tokenID(t, h, "signer")
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+signer, "")
	key := servertest.Decode[api.SendAsGrantList](t, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/send-as-grants", "")).Items[0]
	if !slices.Equal(key.FormerHolderTokenIDs, []string{signer}) || !strings.Contains(key.DescribeHolder(), "formerly token "+signer) {
		t.Errorf("former tokens = %q (%s), want only %s", key.FormerHolderTokenIDs, key.DescribeHolder(), signer)
	}
}

func TestTransferReportsPastedKey(t *testing.T) {
	h := servertest.New(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "pasted.example", api.ModeCNAME)
	h.ObserveDKIMRecords("pasted.example", state.ObservedRecord{Status: state.StatusFound, ProvesOwnership: true, TXTKeyID: 1})
	transferred := servertest.Decode[api.Domain](t, h.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"tenant":"globex"}`))
	if transferred.Compromised == nil || transferred.Compromised.Responsible != api.ResponsibleCustomer {
		t.Errorf("compromised = %+v, want a compromised key that only the customer can end", transferred.Compromised)
	}
}
