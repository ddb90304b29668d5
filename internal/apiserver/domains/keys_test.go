package domains_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/keys/keystest"
)

func TestRotateWithFromSelectorIsIdempotent(t *testing.T) {
	for _, mode := range []string{"delegated", "cname"} {
		t.Run(mode, func(t *testing.T) {
			h := newFixture(t)
			d := h.AddDomain("acme", "send.customer.example", mode)
			old, next := servertest.SelectorsByStage(d)["active"][0], servertest.SelectorsByStage(d)["standby"][0]
			if a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", ""); a.Code != http.StatusConflict || a.Problem.Code != "too_early" {
				t.Fatalf("a standby that nobody confirmed: %d %s", a.Code, a.Body)
			}
			h.ConfirmStandbys(d.ID)
			body := `{"from":"` + old + `","reason":"leaver","old":"retire","compromised":"key"}`
			got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate?wait=served", body)))
			if got["active"][0] != next || got["retired"][0] != old {
				t.Errorf("%v", got)
			}
			if actor := h.Actors[len(h.Actors)-1]; actor.Reason != "leaver" {
				t.Errorf("%+v", actor)
			}
			before := h.Snapshot()
			again := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body)))
			if again["active"][0] != next || string(before) != string(h.Snapshot()) {
				t.Errorf("the second time: %v", again)
			}
			if a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{}`); a.Code != http.StatusConflict || a.Problem.Code != "too_early" {
				t.Errorf("no standby: %d %s", a.Code, a.Body)
			}
		})
	}
}

func TestRotateWaitsForStandbyConfirmation(t *testing.T) {
	h := newFixture(t)
	h.Configure(func(c *apiserver.Config) { c.ConfirmTimeout = time.Minute })
	d := h.AddDomain("acme", "send.customer.example", "delegated")
	next := servertest.SelectorsByStage(d)["standby"][0]
	h.OnWaitApplied = func() { h.ConfirmStandbys(d.ID) }
	got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")))
	if got["active"][0] != next {
		t.Errorf("%v", got)
	}
}

func TestEarlyRotateReportsReadyTime(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.ConfirmStandbys(d.ID)
	rotated := servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", ""))
	id, _ := state.ParseID(d.ID)
	materials, err := h.GenerateNextKeys(t.Context(), fairqueue.Flow{Bucket: "test"}, id, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		t.Fatal(err)
	}
	results, _, _ := h.Propose(t.Context(), cluster.Actor{ID: "rotator"},
		state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}, Material: &materials[0]})
	if results[0].Rejection != nil {
		t.Fatal(results[0].Rejection)
	}
	h.ConfirmStandbys(d.ID)
	a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"from":"`+servertest.SelectorsByStage(rotated)["active"][0]+`"}`)
	if a.Code != http.StatusConflict || a.Problem.Code != "too_early" || a.Problem.ReadyAt == nil || a.Problem.ReadyAt.Unix() <= h.ClusterTime || a.Header().Get("Retry-After") == "" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

func TestRotateSwitchesEveryAlgorithm(t *testing.T) {
	h := newFixture(t)
	a := h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"customer.example","mode":"cname","names":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`)
	d := servertest.Decode[api.Domain](h, a)
	h.ConfirmStandbys(d.ID)
	got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")))
	if strings.Join(got["active"], " ") != "k2 k-ed2" || strings.Join(got["retired"], " ") != "k1 k-ed1" {
		t.Errorf("%v", got)
	}
}

func TestRevokingOnlySigningKeyRequiresForce(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	active := servertest.SelectorsByStage(d)["active"][0]
	path := "/v1/domains/" + d.ID + "/keys/" + active + "/revoke"
	if a := h.Do("POST", path, `{"reason":"leaked"}`); a.Code != http.StatusConflict || a.Problem.Code != "too_early" {
		t.Errorf("the only key that can sign: %d %s", a.Code, a.Body)
	}
	got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", path, `{"reason":"leaked","force":true}`)))
	if got["revoked"][0] != active {
		t.Errorf("%v", got)
	}
	if served := h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/records?served=true", ""); !strings.Contains(served.Body.String(), `p=\"`) {
		t.Errorf("no empty p=: %s", served.Body)
	}
	h.MustDo(http.StatusOK, "POST", path, `{"reason":"leaked"}`) // revoking it again is a no-op
}

func TestAddDomainWithImportedKey(t *testing.T) {
	h := newFixture(t)
	pem := api.SecretString(keystest.Pair(60).PKCS8())
	for domain, c := range map[string]struct{ mode, selector, want string }{
		"send.customer.example": {"delegated", "s2019", "s2019"}, "customer.example": {"cname", "", "k1-sd44"},
	} {
		body := servertest.MustJSON(t, api.NewDomain{Tenant: "acme", Domain: domain, Mode: c.mode, Pool: "default", Keys: []api.NewKey{{Selector: c.selector, PrivateKey: pem}}})
		d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
		if len(d.Keys) != 1 || d.Keys[0].Selector != c.want || !d.Keys[0].Imported {
			t.Errorf("%+v", d.Keys)
		}
	}
	doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/customer.example", ""))
	if len(doc.Data.Selectors) != 1 || doc.Data.Key != pem {
		t.Errorf("%+v", doc)
	}
	h.AddDelegatedDomain("acme", "send.other.example")
	generated := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.other.example", ""))
	if a := h.As("tenant:globex", "POST", "/v1/domains", servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: "cname", Keys: []api.NewKey{{PrivateKey: pem}}})); a.Code != http.StatusForbidden {
		t.Errorf("another tenant's: %d %s", a.Code, a.Body)
	}
	for name, body := range map[string]string{
		"one of authd's": servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: "cname", Keys: []api.NewKey{{Selector: "", PrivateKey: generated.Data.Key}}}),
		"half of them":   servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: "cname", Pool: "both", Keys: []api.NewKey{{Selector: "", PrivateKey: pem}}}),
		"a wrong slot":   servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: "cname", Keys: []api.NewKey{{Selector: "k2", PrivateKey: pem}}}),
		"a bad selector": servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: "delegated", Keys: []api.NewKey{{Selector: "S 1", PrivateKey: pem}}}),
		"two of a kind":  servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: "cname", Keys: []api.NewKey{{Selector: "", PrivateKey: pem}, {Selector: "", PrivateKey: pem}}}),
	} {
		if a := h.Do("POST", "/v1/domains", body); a.Code/100 != 4 || !strings.HasPrefix(a.Problem.Field, "keys") {
			t.Errorf("%s: %d %s", name, a.Code, a.Body)
		}
	}
}

func TestKeyGenerationTimeoutChangesNothing(t *testing.T) {
	h := newFixture(t)
	h.KeySourceBlocked = true
	before := h.Snapshot()
	ctx, cancel := servertest.ExpiredContext()
	defer cancel()
	a := h.DoContext(ctx, "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"delegated"}`)
	if a.Code != http.StatusServiceUnavailable || a.Problem.Code != "no_keys" || a.Header().Get("Retry-After") == "" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if string(before) != string(h.Snapshot()) {
		t.Error("something changed")
	}
}

// The document must have the members that Vault clients require, with the right types.
func TestSigningDocumentMatchesVaultFormat(t *testing.T) {
	h := newFixture(t)
	a := h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"customer.example","mode":"cname","names":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`)
	d := h.GetDomainWithKeys(servertest.Decode[api.Domain](h, a))
	for _, name := range []string{"customer.example", "CUSTOMER.example.", "news.customer.example"} {
		reply := h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+name, "")
		var raw map[string]json.RawMessage
		if err := json.Unmarshal(reply.Body.Bytes(), &raw); err != nil {
			t.Fatal(err)
		}
		for member, want := range map[string]string{"lease_id": `""`, "renewable": "false", "lease_duration": "0", "wrap_info": "null", "warnings": "null", "auth": "null"} {
			if string(raw[member]) != want {
				t.Errorf("%s: %s is %s", name, member, raw[member])
			}
		}
		doc := servertest.Decode[api.VaultSigningReply](h, reply)
		if len(doc.RequestID) != 36 || len(doc.Data.Selectors) != 2 || doc.Data.Domain != "customer.example" {
			t.Fatalf("%+v", doc)
		}
		rsa, ed := doc.Data.Selectors[0], doc.Data.Selectors[1]
		if rsa.Selector != "k1" || rsa.Algorithm != "rsa" || rsa.Bits != 2048 || !strings.HasPrefix(string(rsa.Key), "-----BEGIN PRIVATE KEY-----") || rsa.Domain != "customer.example" {
			t.Errorf("%+v", rsa)
		}
		if ed.Selector != "k-ed1" || ed.Algorithm != "ed25519" || len(strings.TrimSpace(string(ed.Key))) != 44 || strings.Contains(string(ed.Key), "BEGIN") {
			t.Errorf("%+v", ed)
		}
		if doc.Data.Selector != "k1" || doc.Data.Key != rsa.Key {
			t.Errorf("the first key is not at the top: %+v", doc.Data)
		}
		pair, err := keys.ParsePrivate(string(rsa.Key))
		if err != nil || pair.Payload() != d.Keys[0].PublicKey || !strings.HasSuffix(pair.Payload(), rsa.PublicKey) {
			t.Errorf("the key is not the one in DNS: %v", err)
		}
	}
}

// A mail server defers a message if the customer's records may still appear, and rejects it if no
// domain may sign it.
func TestKeyFetchDistinguishesPendingFromUnknown(t *testing.T) {
	h := newFixture(t)
	checkDeferred := func(domain string) {
		t.Helper()
		doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+domain, ""))
		if doc.Data.Selectors == nil || len(doc.Data.Selectors) != 0 || doc.Data.Key != "" || doc.Data.Reason == "" {
			t.Errorf("%s: %+v", domain, doc.Data)
		}
	}
	checkRejected := func(domain string) {
		t.Helper()
		a := h.As("signer", "GET", "/v1/dkim/"+domain, "")
		if a.Code != http.StatusNotFound || !strings.HasPrefix(a.Body.String(), `{"errors":["`+api.CodeNoSigner+`: `) || a.Header().Get("Content-Type") != "application/json" {
			t.Errorf("%s: %d %s", domain, a.Code, a.Body)
		}
	}
	h.SetVerification(true)
	h.AddDomain("acme", "send.customer.example", "delegated")
	h.AddDomain("acme", "xn--bcher-kva.example", "cname")
	for _, domain := range []string{"send.customer.example", "customer.example", "bücher.example", "b%C3%BCcher.example", "xn--bcher-kva.example", "news.bücher.example"} {
		checkDeferred(domain)
	}
	h.SetVerification(false)
	deleting := h.AddDomain("acme", "left.example", "cname")
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleting.ID, "")
	h.AddDomain("globex", "suspended.example", "cname")
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	for _, domain := range []string{
		"left.example", "suspended.example", "nobody.example", "müller.example", "m%C3%BCller.example", "xn--mller-kva.example",
		"not_a_name", "a..b", "*.example", strings.Repeat("a.", 200),
	} {
		checkRejected(domain)
	}

	// A node that is behind may not know a new domain yet.
	for _, issue := range []cluster.Issue{{Code: "leader", Message: "no leader"}, {Code: "state", Message: "behind"}} {
		h.NodeIssues = []cluster.Issue{issue}
		if a := h.As("signer", "GET", "/v1/dkim/nobody.example", ""); a.Code != http.StatusServiceUnavailable || a.Header().Get("Retry-After") == "" {
			t.Errorf("%s: %d %s", issue.Code, a.Code, a.Body)
		}
		checkDeferred("send.customer.example")
	}
}

func TestVaultTokenHeaderIsAccepted(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", "cname")
	r := servertest.NewRequest("GET", "/v1/dkim//customer.example", "")
	r.Header.Set("X-Vault-Token", h.Tokens["signer"])
	if a := h.Send(r); a.Code != http.StatusOK {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// If two tenants have domains with the same name, each gets its own keys.
func TestTenantGetsItsOwnKeys(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", "cname")
	other := h.AddDomain("globex", "customer.example", "cname")
	a := servertest.Decode[api.VaultSigningReply](h, h.As("tenant:acme", "GET", "/v1/dkim/customer.example", ""))
	b := servertest.Decode[api.VaultSigningReply](h, h.As("tenant:globex", "GET", "/v1/dkim/customer.example", ""))
	if len(a.Data.Selectors) != 1 || len(b.Data.Selectors) != 1 || a.Data.Key == b.Data.Key || b.Data.Selector != other.Keys[0].Selector || a.Data.Selector == b.Data.Selector {
		t.Errorf("%+v\n%+v", a.Data.Selector, b.Data.Selector)
	}
	if unscoped := servertest.Decode[api.VaultSigningReply](h, h.As("signer", "GET", "/v1/dkim/customer.example", "")); unscoped.Data.Key != a.Data.Key {
		t.Error("a signer does not get the oldest domain's key")
	}
}

func TestKeyDecryptionFailureIsLogged(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", "cname")
	h.FailReads = true
	a := h.Do("GET", "/v1/dkim/customer.example", "")
	if a.Code != http.StatusInternalServerError || !strings.Contains(h.LogBuffer.String(), "opening a signing key") {
		t.Errorf("%d %s\n%s", a.Code, a.Body, h.LogBuffer)
	}
}
