package domains_test

import (
	"bytes"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state/accounts"
	"authd/cluster/state/health"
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

func TestEmergencyByKey(t *testing.T) {
	h := newFixture(t)
	h.importWithKey("send.a.example", api.ModeDelegated)
	h.importWithKey("send.b.example", api.ModeDelegated)
	for members, want := range map[string]int{
		`"domains":["send.a.example"]`:                   http.StatusUnprocessableEntity,
		`"all":true,"selector":"old"`:                    http.StatusUnprocessableEntity,
		`"domains":["send.a.example"],"selector":"none"`: http.StatusNotFound,
	} {
		h.MustDo(want, "POST", "/v1/rotations/emergency", `{"reason":"leaked","all_holders":true,`+members+`}`)
	}
	r := h.startEmergency(`"domains":["send.a.example"],"selector":"old","all_holders":true`)
	if !r.AllHolders || r.TotalDomains != 2 {
		t.Errorf("rotation = %+v, want both domains", r)
	}
	h.wantRemaining(r.Exposure)
}

// The oracle is the stage of each domain's keys, as the API lists them.
func TestEmergencyCountsOnlyGoodKeys(t *testing.T) {
	for _, members := range []string{``, `,"all_keys":true`, `,"all_keys":true,"stop_signing":true`} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.AddDomain("acme", "pending.example", api.ModeCNAME)
		names := []string{"good.example", "partial.example", "broken.example"}
		for _, name := range names {
			h.ObserveRecords(h.AddDomain("acme", name, api.ModeCNAME), health.Good)
		}
		h.runFor(3 * time.Hour)
		h.ObserveRecords(h.GetDomainAs("admin", "partial.example"), health.Partial)
		h.ObserveRecords(h.GetDomainAs("admin", "broken.example"), health.Bad)
		r := h.startEmergency(`"all":true` + members)
		for _, wait := range []time.Duration{time.Second, 20 * time.Minute, 3 * time.Hour} {
			h.runFor(wait)
			r = h.GetRotation(r.ID)
			numGood := 0
			for _, name := range names {
				keys := h.GetDetails(name).Keys
				active := slices.IndexFunc(keys, func(k api.KeyDetails) bool { return k.Stage == api.KeyActive })
				if active >= 0 && !keys[active].Leaked {
					numGood++
				}
				i := slices.IndexFunc(r.Exposure.Stopped, func(d api.StoppedDomain) bool { return d.Domain == name })
				if (i >= 0) != (active < 0) {
					t.Errorf("emergency%s: stopped = %+v, but %s has the keys %+v", members, r.Exposure.Stopped, name, keys)
				} else if i >= 0 && (r.Exposure.Stopped[i].ResumesAt == nil) != (name == "broken.example") {
					t.Errorf("emergency%s: %s resumes at %v", members, name, r.Exposure.Stopped[i].ResumesAt)
				}
			}
			if r.DoneDomains != numGood {
				t.Errorf("emergency%s: %d domains have switched, want %d", members, r.DoneDomains, numGood)
			}
		}
		if r.DoneDomains != 2 || r.PostponedDomains != 2 || r.FinishedAt == nil {
			t.Errorf("emergency%s = %+v, want it finished with 2 done and 2 postponed", members, r)
		}
	}
}

func TestPastedKeyDoesNotHideEndForOthers(t *testing.T) {
	const record = "old._domainkey.a.example"
	h := newFixture(t)
	h.addWithStandby("acme", "b.example", api.ModeCNAME)
	h.importWithKey("a.example", api.ModeCNAME)
	h.paste(record, keystest.Pair(61).Payload())
	start := h.Now
	r := h.startEmergency(`"all":true`)
	for _, wait := range []time.Duration{time.Second, 20 * time.Minute, 24 * time.Hour} {
		h.runFor(wait)
		e := h.GetRotation(r.ID).Exposure
		h.wantRemaining(e, "customer "+record)
		if e.EndsAt == nil || e.EndsAt.Sub(start) > 150*time.Minute || !strings.Contains(e.Message, "customer deletes") {
			t.Errorf("after %v: exposure = %+v, want an end within 150 minutes, and the exception", h.Now.Sub(start), e)
		}
	}
}

func TestRevokeCompromisedTokenWithDescendants(t *testing.T) {
	for _, fate := range []string{"valid", "revoked", "forgotten"} {
		h := newFixture(t)
		d := h.addWithStandby("acme", "a.example", api.ModeCNAME)
		ids := map[string]string{}
		add := func(parent, name, role string) {
			resp := h.DoAs(parent, "POST", "/v1/tokens", `{"role":"`+role+`","note":"`+name+`"}`)
			created := servertest.Decode[api.CreatedToken](t, resp)
			h.Tokens[name], ids[name] = string(created.Secret), created.Details.ID
		}
		add("admin", "stolen", "admin")
		add("stolen", "ours", "signer")
		h.runFor(time.Hour)
		theft := h.Now.UTC().Format(time.RFC3339)
		add("admin", "unrelated", "signer")
		add("stolen", "between", "admin")
		add("between", "hidden", "signer")
		h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+ids["between"], "")
		if fate != "valid" {
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+ids["stolen"], "")
		}
		for i := 0; fate == "forgotten" && i < accounts.MaxRememberedRevokedTokens; i++ {
			token := accounts.AccessToken{ID: "churn", Hash: [32]byte{1}, Role: accounts.RoleMetrics}
			h.MustApply(accounts.AddAccessToken{Token: token})
			h.MustApply(accounts.RevokeAccessToken{ID: token.ID})
		}
		for _, query := range []string{"", "?created_since=" + theft} {
			resp := h.MustDo(http.StatusAccepted, "POST", "/v1/tokens/"+ids["stolen"]+"/revoke-compromised"+query, "")
			got := map[string]bool{}
			for _, token := range servertest.Decode[api.RevokeCompromisedTokenResult](t, resp).Descendants {
				got[token.Note] = token.Revoked
			}
			want := map[string]bool{"ours": false, "hidden": query != ""}
			if !maps.Equal(got, want) {
				t.Errorf("%s token, query %q: descendants are revoked = %v, want %v", fate, query, got, want)
			}
			want["stolen"], want["unrelated"] = true, false
			for name, isRevoked := range want {
				if code := h.DoAs(name, "GET", "/v1/tokens/self", "").Code; (code != http.StatusOK) != isRevoked {
					t.Errorf("%s token, query %q: %s gets status %d", fate, query, name, code)
				}
			}
		}
		h.runFor(time.Minute)
		if got := h.SelectorsByStage(d.ID)[api.KeyActive]; !slices.Equal(got, []string{"k2"}) {
			t.Errorf("%s token: %v is active, want k2", fate, got)
		}
	}
}

// The domains that an emergency has marked must not hide the last one, however many they are.
func TestEmergencyNamesLastDomainWithSharedKey(t *testing.T) {
	h := newFixture(t)
	var domains []api.Domain
	for i := range 70 {
		domains = append(domains, h.importWithKey(fmt.Sprintf("send.customer-%d.example", i), api.ModeDelegated))
	}
	slices.SortFunc(domains, func(a, b api.Domain) int {
		return bytes.Compare(h.StoredDomain(a.ID).ID[:], h.StoredDomain(b.ID).ID[:])
	})
	var ids []string
	for _, d := range domains[:69] {
		ids = append(ids, d.ID)
	}
	e := h.startEmergency(`"domains":` + servertest.MustJSON(t, ids)).Exposure
	h.wantRemaining(e, "operator old._domainkey."+domains[69].Name)
}

// A domain leaves the selection when it revokes the shared key, while caches still have it.
func TestPastedKeyDoesNotHideEndOfSharedKey(t *testing.T) {
	for _, members := range []string{`"all":true`, `"domains":["a.example"],"selector":"old","all_holders":true`} {
		h := newFixture(t)
		h.importWithKey("a.example", api.ModeCNAME)
		h.paste("old._domainkey.a.example", keystest.Pair(61).Payload())
		h.importWithKey("send.b.example", api.ModeDelegated)
		h.ObserveAllRecords("send.b.example", "acme")
		h.runFor(3 * time.Hour)
		r := h.startEmergency(members)
		for _, wait := range []time.Duration{time.Second, 20 * time.Minute} {
			h.runFor(wait)
			if e := h.GetRotation(r.ID).Exposure; e.EndsAt == nil || !e.EndsAt.After(h.Now) {
				t.Errorf("emergency %s, after %v: exposure = %+v, want an end for send.b.example", members, wait, e)
			}
		}
	}
}

// A domain that joins the selection later must not hide a stopped one that has left it.
func TestFinishedEmergencyListsStoppedDomainThatLeft(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	h.ObserveRecords(h.AddDomain("acme", "broken.example", api.ModeCNAME), health.Good)
	h.runFor(3 * time.Hour)
	h.ObserveRecords(h.GetDomainAs("admin", "broken.example"), health.Bad)
	r := h.startEmergency(`"pool":"default"`)
	h.runFor(time.Hour)
	h.MustDo(http.StatusOK, "PATCH", "/v1/domains/broken.example", `{"pool":"both"}`)
	h.AddDomain("acme", "new.example", api.ModeCNAME)
	r = h.GetRotation(r.ID)
	if want := []api.StoppedDomain{{Domain: "broken.example"}}; !slices.Equal(r.Exposure.Stopped, want) {
		t.Errorf("stopped = %+v, want %+v", r.Exposure.Stopped, want)
	}
}

// Any set of tokens may be stolen, including the caller's own and its ancestors. The test keeps its
// own family tree, and tries each token afterwards.
func TestOneTheftIsOneWrite(t *testing.T) {
	h := newFixture(t)
	parents := []int{-1, 0, 1, 1, -1} // by the order of creation
	const caller = 2
	for set := 1; set < 1<<len(parents); set++ {
		for since := 1; since <= len(parents); since++ {
			var ids, stolen []string
			var isDescendant, isRevoked []bool
			query := ""
			want := map[string]bool{}
			for i, parent := range parents {
				h.AdvanceTime(time.Second)
				h.Tokens["-1"] = h.Tokens["admin"]
				resp := h.DoAs(fmt.Sprint(parent), "POST", "/v1/tokens", `{"role":"admin"}`)
				created := servertest.Decode[api.CreatedToken](t, resp)
				h.Tokens[fmt.Sprint(i)] = string(created.Secret)
				ids = append(ids, created.Details.ID)
				isDescendant = append(isDescendant, parent >= 0 && (set>>parent&1 == 1 || isDescendant[parent]))
				isRevoked = append(isRevoked, set>>i&1 == 1 || isDescendant[i] && i >= since)
				if set>>i&1 == 1 {
					stolen = append(stolen, ids[i])
				}
				if isDescendant[i] {
					want[ids[i]] = isRevoked[i]
				}
				if i == since {
					query = "&created_since=" + h.Now.UTC().Format(time.RFC3339)
				}
			}
			path := "/v1/tokens/" + stolen[0] + "/revoke-compromised?other_tokens=" + strings.Join(stolen, ",") + query
			for numWrites, path := range []string{path + "&dry_run=true", path} {
				before := h.State().Index()
				resp := h.DoAs(fmt.Sprint(caller), "POST", path, "")
				got := map[string]bool{}
				for _, token := range servertest.Decode[api.RevokeCompromisedTokenResult](t, resp).Descendants {
					got[token.ID] = token.Revoked
				}
				n := int(h.State().Index() - before)
				if resp.Code != http.StatusAccepted || n != numWrites || !maps.Equal(got, want) {
					t.Fatalf("POST %s = %s in %d writes, want the descendants %v in %d",
						path, resp.Body, n, want, numWrites)
				}
			}
			for i, want := range isRevoked {
				if got := h.DoAs(fmt.Sprint(i), "GET", "/v1/tokens/self", "").Code != http.StatusOK; got != want {
					t.Errorf("stolen %05b, since %d: token %d is revoked = %t, want %t", set, since, i, got, want)
				}
			}
			h.FinishSweeps()
		}
	}
}
