package domains_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/zone/dnsdata"
)

func tokenID(t *testing.T, h *servertest.Env, role string) string {
	t.Helper()
	return servertest.Decode[api.Token](t, h.DoAs(role, "GET", "/v1/tokens/self", "")).ID
}

// A sender that keeps its private key gets an extra record, at any selector that authd does not use.
func TestOtherSendersKeyIsExtraRecord(t *testing.T) {
	for rrType, value := range map[string]string{
		"TXT":   strings.TrimPrefix(keystest.Pair(60).Payload(), "v=DKIM1; "),
		"CNAME": "s1.dkim.relay.example.",
	} {
		t.Run(rrType, func(t *testing.T) {
			h := newFixture(t)
			d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
			name := "s1._domainkey." + d.Name
			publish := func(role, selector string, want int) {
				t.Helper()
				change := api.RecordChange{Name: selector + "._domainkey", Type: rrType, Values: []string{value}}
				body := servertest.MustJSON(t, api.RecordChangeList{Items: []api.RecordChange{change}})
				if a := h.DoAs(role, "PATCH", "/v1/records/"+d.ID, body); a.Code != want {
					t.Fatalf("publish %s as %s = %d %s, want %d", change.Name, role, a.Code, a.Body, want)
				}
			}
			check := func(after string, want bool) {
				t.Helper()
				id, _ := state.ParseID(d.ID)
				domain, _ := h.State().Domain(id)
				served := slices.ContainsFunc(h.State().ServedRRsets(domain), func(s dnsdata.RRset) bool {
					return s.Owner.Host() == name &&
						strings.Trim(strings.ReplaceAll(s.Values()[0], `" "`, ""), `"`) == value
				})
				records := h.MustDo(http.StatusOK, "GET", "/v1/records/"+d.ID, "")
				listed := strings.Contains(records.Body.String(), "s1._domainkey")
				if served != want || listed != want {
					t.Errorf("after %s: served = %t, listed = %t, want %t", after, served, listed, want)
				}
			}

			h.RunKeyJobs()
			own := h.SelectorsByStage(d.ID)
			for _, selector := range []string{own[api.KeyActive][0], own[api.KeyStandby][0], "*"} {
				publish("admin", selector, http.StatusUnprocessableEntity)
			}
			publish("app", "s1", http.StatusForbidden)
			publish("admin", "s1", http.StatusOK)
			check("publication", true)
			h.wantRemaining(h.startEmergency(`"all":true`).Exposure, "operator "+name)
			h.RunKeyJobs()
			check("an emergency rotation", true)
			deletion := servertest.RecordDeletion("s1._domainkey/" + rrType)
			h.MustDo(http.StatusOK, "PATCH", "/v1/records/"+d.ID, deletion)
			check("its deletion", false)
		})
	}
}

func TestRevokeCompromisedTokenEdgeCases(t *testing.T) {
	h := servertest.New(t)
	compromise := func(id string) servertest.Response {
		return h.Do("POST", "/v1/tokens/"+id+"/revoke-compromised", "")
	}
	if a := compromise("0000000000000000"); a.Code != http.StatusNotFound {
		t.Errorf("unknown token: status %d, want 404", a.Code)
	}
	reply := servertest.Decode[api.RevokeCompromisedTokenResult](t, compromise(tokenID(t, h, "metrics")))
	if reply.Rotation != nil {
		t.Errorf("metrics token: rotation = %+v, want none", reply.Rotation)
	}
	// An admin can report its own token, even if there are no domains.
	path := "/v1/tokens/" + tokenID(t, h, "admin") + "/revoke-compromised?created_since=2020-01-01T00:00:00Z"
	reply = servertest.Decode[api.RevokeCompromisedTokenResult](t, h.Do("POST", path, ""))
	if reply.Rotation == nil || reply.Review == "" {
		t.Errorf("own token: reply = %+v, want a rotation and advice", reply)
	}
	h.MustDo(http.StatusUnauthorized, "GET", "/v1/tokens/self", "")
}
