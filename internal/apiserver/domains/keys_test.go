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
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		t.Run(string(mode), func(t *testing.T) {
			h := newFixture(t)
			d := h.AddDomain("acme", "send.customer.example", mode)
			old := servertest.SelectorsByStage(d)[api.KeyActive][0]
			next := servertest.SelectorsByStage(d)[api.KeyStandby][0]
			if a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", ""); a.Code != http.StatusConflict || a.Problem.Code != "too_early" {
				t.Fatalf("rotate to an unconfirmed standby = %d %s, want 409 too_early", a.Code, a.Body)
			}
			h.ConfirmStandbys(d.ID)
			body := `{"expected_selector":"` + old + `","reason":"leaver","old_key_action":"retire","compromise_scope":"active_key"}`
			got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate?wait=propagated", body)))
			if got[api.KeyActive][0] != next || got[api.KeyRetired][0] != old {
				t.Errorf("selectors by stage = %v, want %s active and %s retired", got, next, old)
			}
			if actor := h.ProposalActors[len(h.ProposalActors)-1]; actor.Reason != "leaver" {
				t.Errorf("actor = %+v, want reason leaver", actor)
			}
			before := h.EncodedState()
			again := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", body)))
			if again[api.KeyActive][0] != next || string(before) != string(h.EncodedState()) {
				t.Errorf("selectors after repeating the rotation = %v, want %s still active and no change", again, next)
			}
			if a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{}`); a.Code != http.StatusConflict || a.Problem.Code != "too_early" {
				t.Errorf("rotate without a standby = %d %s, want 409 too_early", a.Code, a.Body)
			}
		})
	}
}

func TestRotateWaitsForStandbyConfirmation(t *testing.T) {
	h := newFixture(t)
	h.Configure(func(c *apiserver.Config) { c.StandbyConfirmTimeout = time.Minute })
	d := h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	next := servertest.SelectorsByStage(d)[api.KeyStandby][0]
	h.OnWaitApplied = func() { h.ConfirmStandbys(d.ID) }
	got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")))
	if got[api.KeyActive][0] != next {
		t.Errorf("selectors by stage = %v, want %s active", got, next)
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
	results, _, _ := h.Propose(t.Context(), cluster.Actor{ID: "key-rotator"},
		state.StepKey{Domain: id, Step: keys.Step{Kind: keys.StepPublish, Algorithm: keys.RSA2048}, Material: &materials[0]})
	if results[0].Rejection != nil {
		t.Fatalf("publishing a key was rejected: %v, want success", results[0].Rejection)
	}
	h.ConfirmStandbys(d.ID)
	a := h.Do("POST", "/v1/domains/"+d.ID+"/rotate", `{"expected_selector":"`+servertest.SelectorsByStage(rotated)[api.KeyActive][0]+`"}`)
	if a.Code != http.StatusConflict || a.Problem.Code != "too_early" || a.Problem.RetryAt == nil || a.Problem.RetryAt.Unix() <= h.ClusterTime || a.Header().Get("Retry-After") == "" {
		t.Errorf("early rotation = %d %s, want 409 too_early with a future ready_at and Retry-After", a.Code, a.Body)
	}
}

func TestRotateSwitchesEveryAlgorithm(t *testing.T) {
	h := newFixture(t)
	a := h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"customer.example","mode":"cname","cname_labels":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`)
	d := servertest.Decode[api.Domain](h, a)
	h.ConfirmStandbys(d.ID)
	got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")))
	if strings.Join(got[api.KeyActive], " ") != "k2 k-ed2" || strings.Join(got[api.KeyRetired], " ") != "k1 k-ed1" {
		t.Errorf("selectors by stage = %v, want k2 and k-ed2 active, k1 and k-ed1 retired", got)
	}
}

func TestRevokingOnlySigningKeyRequiresForce(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	active := servertest.SelectorsByStage(d)[api.KeyActive][0]
	path := "/v1/domains/" + d.ID + "/keys/" + active + "/revoke"
	if a := h.Do("POST", path, `{"reason":"leaked"}`); a.Code != http.StatusConflict || a.Problem.Code != "too_early" {
		t.Errorf("revoking the only key that can sign = %d %s, want 409 too_early", a.Code, a.Body)
	}
	got := servertest.SelectorsByStage(servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "POST", path, `{"reason":"leaked","force":true}`)))
	if got[api.KeyRevoked][0] != active {
		t.Errorf("selectors by stage = %v, want %s revoked", got, active)
	}
	if served := h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID+"/records?include_generated=true", ""); !strings.Contains(served.Body.String(), `p=\"`) {
		t.Errorf("served records = %s, want one with an empty p=", served.Body)
	}
	h.MustDo(http.StatusOK, "POST", path, `{"reason":"leaked"}`) // revoking it again is a no-op
}

func TestAddDomainWithImportedKey(t *testing.T) {
	h := newFixture(t)
	pem := api.SecretString(keystest.Pair(60).PKCS8())
	for domain, c := range map[string]struct {
		mode           api.DomainMode
		selector, want string
	}{
		"send.customer.example": {api.ModeDelegated, "s2019", "s2019"}, "customer.example": {api.ModeCNAME, "", "k1-sd44"},
	} {
		body := servertest.MustJSON(t, api.NewDomain{Tenant: "acme", Domain: domain, Mode: c.mode, Pool: "default", ExistingKeys: []api.ExistingPrivateKey{{Selector: c.selector, PrivateKey: pem}}})
		d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
		if len(d.Keys) != 1 || d.Keys[0].Selector != c.want || !d.Keys[0].Imported {
			t.Errorf("keys of %s = %+v, want one imported key with selector %s", domain, d.Keys, c.want)
		}
	}
	doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/customer.example", ""))
	if len(doc.Data.Selectors) != 1 || doc.Data.PrivateKey != pem {
		t.Errorf("signing document = %+v, want only the imported key", doc)
	}
	h.AddDelegatedDomain("acme", "send.other.example")
	generated := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/send.other.example", ""))
	if a := h.DoAs("app", "POST", "/v1/domains", servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: api.ModeCNAME, ExistingKeys: []api.ExistingPrivateKey{{PrivateKey: pem}}})); a.Code != http.StatusForbidden {
		t.Errorf("application importing another tenant's key = %d %s, want 403", a.Code, a.Body)
	}
	for name, body := range map[string]string{
		"key generated by authd":     servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: api.ModeCNAME, ExistingKeys: []api.ExistingPrivateKey{{Selector: "", PrivateKey: generated.Data.PrivateKey}}}),
		"only one of two algorithms": servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: api.ModeCNAME, Pool: "both", ExistingKeys: []api.ExistingPrivateKey{{Selector: "", PrivateKey: pem}}}),
		"a wrong slot":               servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: api.ModeCNAME, ExistingKeys: []api.ExistingPrivateKey{{Selector: "k2", PrivateKey: pem}}}),
		"a bad selector":             servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: api.ModeDelegated, ExistingKeys: []api.ExistingPrivateKey{{Selector: "S 1", PrivateKey: pem}}}),
		"two keys of one algorithm":  servertest.MustJSON(t, api.NewDomain{Tenant: "globex", Domain: "x.example", Mode: api.ModeCNAME, ExistingKeys: []api.ExistingPrivateKey{{Selector: "", PrivateKey: pem}, {Selector: "", PrivateKey: pem}}}),
	} {
		if a := h.Do("POST", "/v1/domains", body); a.Code/100 != 4 || !strings.HasPrefix(a.Problem.Field, "existing_keys") {
			t.Errorf("%s: adding the domain = %d %s, want 4xx for field keys", name, a.Code, a.Body)
		}
	}
}

func TestKeyGenerationTimeoutChangesNothing(t *testing.T) {
	h := newFixture(t)
	h.KeySourceBlocked = true
	before := h.EncodedState()
	ctx, cancel := servertest.ExpiredContext()
	defer cancel()
	a := h.DoContext(ctx, "POST", "/v1/domains", `{"tenant":"acme","domain":"send.customer.example","mode":"delegated"}`)
	if a.Code != http.StatusServiceUnavailable || a.Problem.Code != "keys_unavailable" || a.Header().Get("Retry-After") == "" {
		t.Errorf("adding a domain without available keys = %d %s, want 503 keys_unavailable with Retry-After", a.Code, a.Body)
	}
	if string(before) != string(h.EncodedState()) {
		t.Error("the failed request changed the state")
	}
}

// The document must have the members that Vault clients require, with the right types.
func TestSigningDocumentMatchesVaultFormat(t *testing.T) {
	h := newFixture(t)
	a := h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"customer.example","mode":"cname","cname_labels":{"dkim":["k1","k2","k3","k-ed1","k-ed2","k-ed3"]},"pool":"both"}`)
	d := h.GetDomainWithKeys(servertest.Decode[api.Domain](h, a))
	for _, name := range []string{"customer.example", "CUSTOMER.example.", "news.customer.example"} {
		reply := h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+name, "")
		var raw map[string]json.RawMessage
		if err := json.Unmarshal(reply.Body.Bytes(), &raw); err != nil {
			t.Fatal(err)
		}
		for member, want := range map[string]string{"lease_id": `""`, "renewable": "false", "lease_duration": "0", "wrap_info": "null", "warnings": "null", "auth": "null"} {
			if string(raw[member]) != want {
				t.Errorf("%s: member %s = %s, want %s", name, member, raw[member], want)
			}
		}
		doc := servertest.Decode[api.VaultSigningReply](h, reply)
		if len(doc.RequestID) != 36 || len(doc.Data.Selectors) != 2 || doc.Data.Domain != "customer.example" {
			t.Fatalf("document = %+v, want a 36-character request ID and 2 keys of customer.example", doc)
		}
		rsa := doc.Data.Selectors[0]
		ed := doc.Data.Selectors[1]
		if rsa.Selector != "k1" || rsa.Algorithm != "rsa" || rsa.Bits != 2048 || !strings.HasPrefix(string(rsa.PrivateKey), "-----BEGIN PRIVATE KEY-----") || rsa.Domain != "customer.example" {
			t.Errorf("first key = %+v, want k1 as a 2048-bit RSA key in PEM", rsa)
		}
		if ed.Selector != "k-ed1" || ed.Algorithm != "ed25519" || len(strings.TrimSpace(string(ed.PrivateKey))) != 44 || strings.Contains(string(ed.PrivateKey), "BEGIN") {
			t.Errorf("second key = %+v, want k-ed1 as an Ed25519 seed in base64", ed)
		}
		if doc.Data.Selector != "k1" || doc.Data.PrivateKey != rsa.PrivateKey {
			t.Errorf("document data = %+v, want the first key repeated at the top level", doc.Data)
		}
		pair, err := keys.ParsePrivate(string(rsa.PrivateKey))
		if err != nil || pair.Payload() != d.Keys[0].PublicKey || !strings.HasSuffix(pair.Payload(), rsa.PublicKey) {
			t.Errorf("delivered key does not match the published one (parse error: %v)", err)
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
		if doc.Data.Selectors == nil || len(doc.Data.Selectors) != 0 || doc.Data.PrivateKey != "" || doc.Data.NoKeyReason == "" {
			t.Errorf("document for %s = %+v, want an empty key list and a reason", domain, doc.Data)
		}
	}
	checkRejected := func(domain string) {
		t.Helper()
		a := h.DoAs("signer", "GET", "/v1/dkim/"+domain, "")
		if a.Code != http.StatusNotFound || !strings.HasPrefix(a.Body.String(), `{"errors":["`+api.CodeNoSigningDomain+`: `) || a.Header().Get("Content-Type") != "application/json" {
			t.Errorf("key fetch for %s = %d %s, want 404 in Vault's error format", domain, a.Code, a.Body)
		}
	}
	h.SetDNSVerification(true)
	h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.AddDomain("acme", "xn--bcher-kva.example", api.ModeCNAME)
	for _, domain := range []string{"send.customer.example", "customer.example", "bücher.example", "b%C3%BCcher.example", "xn--bcher-kva.example", "news.bücher.example"} {
		checkDeferred(domain)
	}
	h.SetDNSVerification(false)
	deleting := h.AddDomain("acme", "left.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleting.ID, "")
	h.AddDomain("globex", "suspended.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	for _, domain := range []string{
		"left.example", "suspended.example", "nobody.example", "müller.example", "m%C3%BCller.example", "xn--mller-kva.example",
		"not_a_name", "a..b", "*.example", strings.Repeat("a.", 200),
	} {
		checkRejected(domain)
	}

	// A node that is behind may not know a new domain yet.
	for _, issue := range []cluster.Issue{{Code: "no_leader", Message: "no leader"}, {Code: "catching_up", Message: "behind"}} {
		h.NodeIssues = []cluster.Issue{issue}
		if a := h.DoAs("signer", "GET", "/v1/dkim/nobody.example", ""); a.Code != http.StatusServiceUnavailable || a.Header().Get("Retry-After") == "" {
			t.Errorf("key fetch during issue %s = %d %s, want 503 with Retry-After", issue.Code, a.Code, a.Body)
		}
		checkDeferred("send.customer.example")
	}
}

func TestVaultTokenHeaderIsAccepted(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	r := servertest.NewRequest("GET", "/v1/dkim//customer.example", "")
	r.Header.Set("X-Vault-Token", h.TokensByScope["signer"])
	if a := h.Send(r); a.Code != http.StatusOK {
		t.Errorf("key fetch with X-Vault-Token = %d %s, want 200", a.Code, a.Body)
	}
}

// If two tenants have domains with the same name, each gets its own keys.
func TestTenantGetsItsOwnKeys(t *testing.T) {
	h := newFixture(t)
	h.AddTenantSigners()
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	other := h.AddDomain("globex", "customer.example", api.ModeCNAME)
	a := servertest.Decode[api.VaultSigningReply](h, h.DoAs("acme's signer", "GET", "/v1/dkim/customer.example", ""))
	b := servertest.Decode[api.VaultSigningReply](h, h.DoAs("globex's signer", "GET", "/v1/dkim/customer.example", ""))
	if len(a.Data.Selectors) != 1 || len(b.Data.Selectors) != 1 || a.Data.PrivateKey == b.Data.PrivateKey || b.Data.Selector != other.Keys[0].Selector || a.Data.Selector == b.Data.Selector {
		t.Errorf("tenants got selectors %s and %s, want one different key each", a.Data.Selector, b.Data.Selector)
	}
	if unscoped := servertest.Decode[api.VaultSigningReply](h, h.DoAs("signer", "GET", "/v1/dkim/customer.example", "")); unscoped.Data.PrivateKey != a.Data.PrivateKey {
		t.Error("a signer without a tenant did not get the oldest domain's key")
	}
}

func TestKeyDecryptionFailureIsLogged(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.FailKeyOpensAndSnapshots = true
	a := h.Do("GET", "/v1/dkim/customer.example", "")
	if a.Code != http.StatusServiceUnavailable || !strings.Contains(h.LogBuffer.String(), "cannot decrypt signing key") {
		t.Errorf("key fetch = %d %s, want 503 and a logged error; log:\n%s", a.Code, a.Body, h.LogBuffer)
	}
}
