package domains_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/zone/dnsdata"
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
	for _, tt := range []struct{ members, active, stolen string }{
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
			if got := !strings.Contains(published, k.PublicKey); got != strings.Contains(tt.stolen, k.Selector) {
				t.Errorf("emergency%s: %s is revoked = %t, want only %s", tt.members, k.Selector, got, tt.stolen)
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

// The cluster stops for hours between replacing a stolen key and revoking it.
func TestEmergencyOutlastsDelayedRevocation(t *testing.T) {
	for name, resume := range map[string]func(*fixture){
		"lost quorum":    func(*fixture) {},
		"all nodes down": func(h *fixture) { h.jumpToPresent() },
		"restore":        func(h *fixture) { h.Rebuild(h.T, h.State()) },
	} {
		t.Run(name, func(t *testing.T) {
			h := newFixture(t)
			h.addWithStandby("acme", "b.example", api.ModeCNAME)
			h.startEmergency(`"domains":["b.example"]`)
			d := h.addWithStandby("acme", "a.example", api.ModeCNAME)
			h.runFor(2 * time.Hour)
			h.runFor(2 * time.Hour)
			stolen := h.GetDetails(d.ID).Keys[0].PublicKey
			id := h.startEmergency(`"domains":["a.example"]`).ID
			h.RunKeyJobs()
			h.AdvanceTime(3 * time.Hour)
			resume(h)
			h.Tokens["admin"] = h.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin}) // a restore ends them

			check := func(want bool) {
				t.Helper()
				r := h.GetRotation(id)
				list := servertest.Decode[api.RotationList](h, h.Do("GET", "/v1/rotations", "")).Items
				if r.Revoking != want || list[0].Revoking != want || r.Exposure.EndsAt.After(h.Now) != want {
					t.Fatalf("at %v: revoking = %t, in the list %t, exposure ends at %v; want revoking = %t",
						h.Now, r.Revoking, list[0].Revoking, r.Exposure.EndsAt, want)
				}
				if list[1].Revoking {
					t.Fatal("the earlier emergency is revoking again")
				}
			}
			for cachedUntil := h.Now.Add(time.Hour); h.Now.Before(cachedUntil); h.runFor(4 * time.Minute) {
				check(true)
				if strings.Contains(servertest.MustJSON(t, h.GetDetails(d.ID).Keys), stolen) {
					cachedUntil = h.Now.Add(time.Hour)
				}
			}
			h.runFor(15 * time.Minute)
			check(false)
		})
	}
}

// jumpToPresent records the time since the last write as a jump, which the key clock omits.
func (h *fixture) jumpToPresent() {
	now := h.ClusterTime
	h.ClusterTime = h.State().Time()
	h.MustApply(state.AdvanceTime{To: now})
	h.ClusterTime = now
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
func TestEmergencyCountsAndNamesDomains(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	for _, name := range []string{"pasted.example", "deleted.example", "broken.example"} {
		h.ObserveRecords(h.AddDomain("acme", name, api.ModeCNAME), health.Good)
	}
	h.runFor(3 * time.Hour)
	d := h.StoredDomain(h.GetDomainAs("admin", "pasted.example").ID)
	h.SetCustomerRecords(h.GetDomainAs("admin", "pasted.example"), "")
	record := d.SigningKeys()[0].Selector + "._domainkey.pasted.example"
	delete(h.DNS.CNAMEs, record)
	h.paste(record, d.SigningKeys()[0].Key.Payload)
	h.mustVerify("pasted.example")
	h.ObserveRecords(h.GetDomainAs("admin", "broken.example"), health.Bad)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/deleted.example", "")
	r := h.startEmergency(`"all":true`)
	h.runFor(time.Hour)
	r = h.GetRotation(r.ID)
	h.wantRemaining(r.Exposure, "customer "+record)
	if r.FinishedAt != nil || r.DoneDomains != 1 || strings.Contains(r.Exposure.Message, "imported") {
		t.Errorf("emergency = %+v with %+v, want it running, 1 domain done, and no imported key", r, r.Exposure)
	}
	if r.PostponedDomains != 2 || len(r.Postponed) != 1 || r.Postponed[0].Name != "deleted.example" ||
		len(r.Exposure.Stopped) != 1 || r.Exposure.Stopped[0].Domain != "broken.example" {
		t.Errorf("emergency = %+v with %+v, want 2 domains postponed, and each named once", r, r.Exposure)
	}
}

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
		if r.DoneDomains != 2 || r.PostponedDomains != 1 || r.SkippedDomains != 1 || r.FinishedAt == nil {
			t.Errorf("emergency%s = %+v, want it finished with 2 done, 1 postponed and 1 skipped", members, r)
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

// addToken lets the token named parent add one. It stores that in h.Tokens, and returns its ID.
func (h *fixture) addToken(parent, name, members string) string {
	h.Helper()
	resp := h.DoAs(parent, "POST", "/v1/tokens", "{"+members+"}")
	if resp.Code != http.StatusCreated {
		h.Fatalf("add token %s = %d %s, want 201", name, resp.Code, resp.Body)
	}
	created := servertest.Decode[api.CreatedToken](h, resp)
	h.Tokens[name] = string(created.Secret)
	return created.Details.ID
}

func (h *fixture) isTokenValid(name string) bool {
	return h.DoAs(name, "GET", "/v1/tokens/self", "").Code == http.StatusOK
}

// The thief hides behind a second admin token, and fetches keys with tokens that are gone by the
// time of the report. Afterward, no token of the thief may work, and no fetched key may be published.
func TestStolenAdminTokenLeavesThiefNothing(t *testing.T) {
	const signer = `"role":"signer","enforces_from":true`
	for _, fate := range []string{"valid", "revoked", "forgotten", "restored"} {
		h := newFixture(t)
		d := h.addWithStandby("acme", "a.example", api.ModeCNAME)
		stolen := h.addToken("admin", "stolen", `"role":"admin"`)
		h.addToken("stolen", "ours", signer)
		h.runFor(time.Hour)
		since := "?created_since=" + h.Now.UTC().Format(time.RFC3339)
		between := h.addToken("stolen", "between", `"role":"admin"`)
		h.addToken("between", "hidden", signer)
		h.addToken("between", "expired", signer+`,"ttl":"3h"`)
		if fate == "revoked" || fate == "forgotten" {
			h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+stolen, "")
		}
		h.MustDo(http.StatusNoContent, "DELETE", "/v1/tokens/"+between, "")
		var fetched []string
		for _, name := range []string{"expired", "hidden"} {
			h.rotate(d.ID)
			selector := h.GetSigningKeys(name, "/v1/dkim/a.example").Selectors[0].Selector
			slot, _ := h.StoredDomain(d.ID).SlotBySelector(selector)
			fetched = append(fetched, slot.Key.Payload)
			h.runFor(4 * time.Hour)
		}
		for i := 0; fate == "forgotten" && i < accounts.MaxRememberedRevokedTokens; i++ {
			token := accounts.AccessToken{ID: "churn", Hash: [32]byte{1}, Role: accounts.RoleMetrics}
			h.MustApply(accounts.AddAccessToken{Token: token})
			h.MustApply(accounts.RevokeAccessToken{ID: token.ID})
		}
		if fate == "restored" { // The restore ends the stolen token, but not those that the thief added.
			h.Rebuild(t, h.State())
			hash := sha256.Sum256([]byte(h.Tokens["admin"]))
			token := accounts.AccessToken{ID: "new", Hash: hash, Role: accounts.RoleAdmin}
			h.MustApply(accounts.AddAccessToken{Token: token})
		}

		path, before := "/v1/tokens/"+stolen+"/revoke-compromised", h.State().Index()
		for _, query := range []string{"", "?created_since=" + h.Now.Add(time.Hour).UTC().Format(time.RFC3339)} {
			resp := h.Do("POST", path+query, "")
			hasRemedy := fate == "forgotten" || strings.Contains(resp.Problem.Detail, "time of the theft")
			if resp.Code/100 != 4 || !hasRemedy || h.State().Index() != before {
				t.Errorf("%s token, query %q: got %d %s, want a refusal", fate, query, resp.Code, resp.Body)
			}
		}
		if fate == "forgotten" {
			resp := h.MustDo(http.StatusNotFound, "POST", path+since, "")
			if !strings.Contains(resp.Problem.Detail, "add one with its role") {
				t.Errorf("forgotten token: detail = %q, want the remedy", resp.Problem.Detail)
			}
			path = "/v1/tokens/" + h.addToken("admin", "stand-in", `"role":"admin"`) + "/revoke-compromised"
		}
		h.MustDo(http.StatusAccepted, "POST", path+since, "")
		for name, want := range map[string]bool{"admin": true, "ours": true, "stolen": false, "hidden": false} {
			if got := h.isTokenValid(name); got != want {
				t.Errorf("%s token: %s is valid = %t, want %t", fate, name, got, want)
			}
		}
		for range 15 {
			h.runFor(10 * time.Minute)
		}
		for _, k := range h.GetDetails(d.ID).Keys {
			if slices.Contains(fetched, k.PublicKey) {
				t.Errorf("%s token: the fetched key %s is still published", fate, k.Selector)
			}
		}
	}
}

// A racingReplica calls race once, before it passes on a proposal.
type racingReplica struct {
	apiserver.LocalNode
	race func()
}

func (r *racingReplica) Propose(
	ctx context.Context, who cluster.Actor, commands ...state.Command,
) ([]state.Result, uint64, error) {
	if race := r.race; race != nil {
		r.race = nil
		race()
	}
	return r.LocalNode.Propose(ctx, who, commands...)
}

// The leader may order a thief's new token between the checks of a report and its commands.
func TestTheftEndsTokenCreatedDuringRequest(t *testing.T) {
	for _, hasTime := range []bool{false, true} {
		localNode := &racingReplica{}
		h := newFixture(t)
		h.Env = h.Clone(t, keystest.NewSource(), func(c *apiserver.Config) {
			localNode.LocalNode = c.LocalNode
			c.LocalNode = localNode
		})
		h.AdvanceTime(time.Minute)
		path := "/v1/tokens/" + h.addToken("admin", "stolen", `"role":"admin"`) + "/revoke-compromised"
		if hasTime {
			path += "?created_since=" + h.Now.UTC().Format(time.RFC3339)
		}
		localNode.race = func() { h.addToken("stolen", "late", `"role":"signer"`) }
		h.MustDo(http.StatusAccepted, "POST", path, "")
		if h.Tokens["late"] == "" || h.isTokenValid("late") || !h.isTokenValid("signer") {
			t.Errorf("POST %s: the late token is valid = %t, and an older one = %t, want only the older one",
				path, h.isTokenValid("late"), h.isTokenValid("signer"))
		}
	}
}

// Each domain that a stolen token reached switches once, and no other does. A tenant's token cannot
// get the imported key of its own domain.
func TestTheftOfSeveralTokens(t *testing.T) {
	for _, tt := range []struct {
		limits   []string // the tenant of each token
		switches string   // empty if the request must be refused
	}{
		{[]string{"", ""}, "acme globex imported"},
		{[]string{"acme", "acme"}, "acme"},
		{[]string{"globex"}, "globex"},
		{[]string{"acme", "globex", ""}, "acme globex imported"},
		{[]string{"acme", "globex", "acme"}, ""},
	} {
		h := newFixture(t)
		domains := map[string]api.Domain{
			"acme":     h.addWithStandby("acme", "a.example", api.ModeCNAME),
			"globex":   h.addWithStandby("globex", "b.example", api.ModeCNAME),
			"imported": h.importWithKey("send.c.example", api.ModeDelegated),
		}
		h.ObserveAllRecords("send.c.example", "acme")
		h.runFor(3 * time.Hour)
		before := map[string]map[api.KeyStage][]string{}
		for name, d := range domains {
			before[name] = h.SelectorsByStage(d.ID)
		}
		var ids []string
		for _, tenant := range tt.limits {
			members := strings.TrimSuffix(`"role":"signer","tenant":"`+tenant+`"`, `,"tenant":""`)
			ids = append(ids, h.addToken("admin", "stolen", members))
		}
		resp := h.Do("POST", "/v1/tokens/"+ids[0]+"/revoke-compromised?other_tokens="+strings.Join(ids, ","), "")
		isRefused := strings.Contains(resp.Body.String(), "one request for each tenant")
		if want := tt.switches == ""; isRefused != want || h.isTokenValid("stolen") != want {
			t.Errorf("tokens for %q: got %d %s, want a refusal: %t", tt.limits, resp.Code, resp.Body, want)
		}
		h.runFor(3 * time.Hour)
		for name, d := range domains {
			want := before[name][api.KeyActive]
			if strings.Contains(tt.switches, name) {
				want = before[name][api.KeyStandby][:1]
			}
			if got := h.SelectorsByStage(d.ID)[api.KeyActive]; !slices.Equal(got, want) {
				t.Errorf("tokens for %q: %v signs for %s, want %v", tt.limits, got, name, want)
			}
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

// The response to a wide emergency comes before the leader has visited the domains.
func TestWideEmergencyForeseesStoppedMail(t *testing.T) {
	for _, members := range []string{`"all":true`, `"all":true,"all_keys":true`, `"all":true,"stop_signing":true`} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		good := h.AddDomain("acme", "good.example", api.ModeCNAME)
		h.ObserveRecords(good, health.Good)
		d := h.AddDomain("acme", "one-cname.example", api.ModeCNAME)
		h.ObserveRecords(d, health.Good) // a sign-up needs two records
		h.SetCustomerRecords(d, "")
		delete(h.DNS.CNAMEs, d.Records[1].Name)
		delete(h.DNS.CNAMEs, d.Records[2].Name)
		h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "")
		h.runFor(3 * time.Hour)
		r := h.startEmergency(members)
		h.runFor(time.Minute)
		if h.CanSend(d) || !h.CanSend(good) {
			t.Fatalf("%s: CanSend = %t with one CNAME and %t with all, want false, true",
				members, h.CanSend(d), h.CanSend(good))
		}
		for _, e := range []*api.Exposure{r.Exposure, h.GetRotation(r.ID).Exposure} {
			isListed := len(e.Stopped) == 1 && e.Stopped[0].Domain == d.Name
			if text := strings.Join(e.StillSigning, " "); !isListed || strings.Contains(text, d.Name) {
				t.Errorf("%s: stopped = %+v, still signing = %q, want only %s stopped", members, e.Stopped, text, d.Name)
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

// Any set of admin tokens may be stolen, including the caller's own. Either one write revokes them and
// all that the thief may have created, or the request changes nothing. The test tries each token.
func TestOneTheftIsOneWrite(t *testing.T) {
	h := newFixture(t)
	const numTokens, caller = 5, 2 // by the order of creation
	for set := 1; set < 1<<numTokens; set++ {
		for since := range numTokens + 1 { // the last means that the request gives no time
			var stolen []string
			query, mayHaveCreated := "", false
			for i := range numTokens {
				h.AdvanceTime(time.Second)
				id := h.addToken("admin", fmt.Sprint(i), `"role":"admin"`)
				if set>>i&1 == 1 {
					stolen = append(stolen, id)
				} else if len(stolen) > 0 && i != caller {
					mayHaveCreated = true
				}
				if i == since {
					query = "&created_since=" + h.Now.UTC().Format(time.RFC3339)
				}
			}
			wantCode, wantWrites := http.StatusAccepted, uint64(1)
			if query == "" && mayHaveCreated {
				wantCode, wantWrites = http.StatusUnprocessableEntity, 0
			}
			path := "/v1/tokens/" + stolen[0] + "/revoke-compromised?other_tokens=" + strings.Join(stolen, ",") + query
			before := h.State().Index()
			resp := h.DoAs(fmt.Sprint(caller), "POST", path, "")
			if n := h.State().Index() - before; resp.Code != wantCode || n != wantWrites {
				t.Fatalf("POST %s = %d %s in %d writes, want %d in %d",
					path, resp.Code, resp.Body, n, wantCode, wantWrites)
			}
			for i := range numTokens {
				want := wantWrites == 1 && (set>>i&1 == 1 || i >= since && i != caller)
				if got := !h.isTokenValid(fmt.Sprint(i)); got != want {
					t.Errorf("stolen %05b, since %d: token %d is revoked = %t, want %t", set, since, i, got, want)
				}
			}
			h.FinishSweeps()
		}
	}
}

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

// A mail server's token reads every pool's keys, so a narrow emergency does not end its theft.
func TestNarrowEmergencyNamesCommandForTokens(t *testing.T) {
	env := servertest.New(t)
	env.AddDelegatedDomain("acme", "send.a.example")
	for selection, want := range map[string]bool{`"pool":"default"`: true, `"tenant":"acme"`: true, `"all":true`: false} {
		resp := env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"reason":"test",`+selection+`}`)
		message := servertest.Decode[api.Rotation](env, resp).Exposure.Message
		if got := strings.Contains(message, "authd token revoke-compromised"); got != want {
			t.Errorf("the emergency for %s says %q, want the command for tokens: %t", selection, message, want)
		}
	}
}
