package domains_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/keys/keystest"
)

func TestAddDomainWithImportedKey(t *testing.T) {
	h := newFixture(t)
	pem := api.SecretString(keystest.Pair(60).PKCS8())
	for domain, c := range map[string]struct {
		mode           api.DomainMode
		selector, want string
	}{
		"send.customer.example": {api.ModeDelegated, "s2019", "s2019"}, "customer.example": {api.ModeCNAME, "s1", "s1"},
	} {
		body := api.ImportItem{
			Tenant:       "acme",
			Domain:       domain,
			Mode:         c.mode,
			Pool:         "default",
			ExistingKeys: []api.ExistingPrivateKey{{Selector: c.selector, PrivateKey: pem}},
		}
		d := h.MustImport(body)
		if len(d.Keys) != 1 || d.Keys[0].Selector != c.want || !d.Keys[0].Imported {
			t.Errorf("keys of %s = %+v, want one imported key with selector %s", domain, d.Keys, c.want)
		}
	}
	doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/customer.example", ""))
	if len(doc.Data.Selectors) != 1 || doc.Data.PrivateKey != pem {
		t.Errorf("signing document = %+v, want only the imported key", doc)
	}
	for name, body := range map[string]api.ImportItem{
		"only one of two algorithms": {
			Tenant:       "globex",
			Domain:       "x.example",
			Mode:         api.ModeCNAME,
			Pool:         "both",
			ExistingKeys: []api.ExistingPrivateKey{{Selector: "s1", PrivateKey: pem}},
		},
		"a bad selector": {
			Tenant:       "globex",
			Domain:       "x.example",
			Mode:         api.ModeDelegated,
			ExistingKeys: []api.ExistingPrivateKey{{Selector: "S 1", PrivateKey: pem}},
		},
		"two keys of one algorithm": {
			Tenant: "globex",
			Domain: "x.example",
			Mode:   api.ModeCNAME,
			ExistingKeys: []api.ExistingPrivateKey{
				{Selector: "s1", PrivateKey: pem},
				{Selector: "s1", PrivateKey: pem},
			},
		},
	} {
		if a := h.Import(body); a.Problem == nil || !strings.HasPrefix(a.Problem.Field, "existing_keys") {
			t.Errorf("%s: import = %+v, want a rejection of existing_keys", name, a)
		}
	}
}

// The document must have the members that Vault clients require, with the right types.
func TestSigningDocumentMatchesVaultFormat(t *testing.T) {
	h := newFixture(t)
	a := h.AddDomainWithSelectors(api.NewDomain{Tenant: "acme", FromAddress: "customer.example", Pool: "both"},
		"k1", "k2", "k3", "k-ed1", "k-ed2", "k-ed3")
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+a.ID+"/from-domains", `{"from_domains":["news.customer.example"]}`)
	d := h.GetDetails(a.ID)
	for _, name := range []string{"customer.example", "CUSTOMER.example.", "news.customer.example"} {
		reply := h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+name, "")
		var raw map[string]json.RawMessage
		if err := json.Unmarshal(reply.Body.Bytes(), &raw); err != nil {
			t.Fatal(err)
		}
		for member, want := range map[string]string{
			"lease_id":       `""`,
			"renewable":      "false",
			"lease_duration": "0",
			"wrap_info":      "null",
			"warnings":       "null",
			"auth":           "null",
		} {
			if string(raw[member]) != want {
				t.Errorf("%s: member %s = %s, want %s", name, member, raw[member], want)
			}
		}
		doc := servertest.Decode[api.VaultSigningReply](h, reply)
		if len(doc.RequestID) != 36 {
			t.Fatalf("document = %+v, want a request ID of 36 characters", doc)
		}
		if len(doc.Data.Selectors) != 2 || doc.Data.Domain != "customer.example" {
			t.Fatalf("document = %+v, want 2 keys of customer.example", doc)
		}
		rsa := doc.Data.Selectors[0]
		ed := doc.Data.Selectors[1]
		if rsa.Selector != "k1" || rsa.Algorithm != "rsa" || rsa.Bits != 2048 {
			t.Errorf("first key = %+v, want k1, a 2048-bit RSA key", rsa)
		}
		if !strings.HasPrefix(string(rsa.PrivateKey), "-----BEGIN PRIVATE KEY-----") {
			t.Errorf("first key = %+v, want it in PEM", rsa)
		}
		if rsa.Domain != "customer.example" {
			t.Errorf("first key = %+v, want the domain customer.example", rsa)
		}
		if ed.Selector != "k-ed1" || ed.Algorithm != "ed25519" {
			t.Errorf("second key = %+v, want k-ed1, an Ed25519 key", ed)
		}
		if len(strings.TrimSpace(string(ed.PrivateKey))) != 44 || strings.Contains(string(ed.PrivateKey), "BEGIN") {
			t.Errorf("second key = %+v, want a seed in base64", ed)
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
		if doc.Data.Selectors == nil || len(doc.Data.Selectors) != 0 {
			t.Errorf("document for %s = %+v, want an empty list of keys", domain, doc.Data)
		}
		if doc.Data.PrivateKey != "" {
			t.Errorf("document for %s = %+v, want no private key", domain, doc.Data)
		}
		if doc.Data.NoKeyReason == "" {
			t.Errorf("document for %s = %+v, want a reason", domain, doc.Data)
		}
	}
	checkRejected := func(domain string) {
		t.Helper()
		a := h.DoAs("signer", "GET", "/v1/dkim/"+domain, "")
		if a.Code != http.StatusNotFound || !strings.HasPrefix(a.Body.String(), `{"errors":["`+
			api.CodeNoSigningDomain+`: `) || a.Header().Get("Content-Type") != "application/json" {
			t.Errorf("key fetch for %s = %d %s, want 404 in Vault's error format", domain, a.Code, a.Body)
		}
	}
	h.SetDNSVerification(true)
	h.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	h.AddDomain("acme", "xn--bcher-kva.example", api.ModeCNAME)
	for _, domain := range []string{"send.customer.example", "customer.example",
		"bücher.example", "b%C3%BCcher.example", "xn--bcher-kva.example", "news.bücher.example"} {
		checkDeferred(domain + "?tenant=acme")
		checkRejected(domain)
	}
	h.SetDNSVerification(false)
	deleting := h.AddDomain("acme", "left.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+deleting.ID, "")
	checkDeferred("left.example")
	h.AddDomain("globex", "suspended.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	for _, domain := range []string{
		"suspended.example", "nobody.example",
		"müller.example", "m%C3%BCller.example", "xn--mller-kva.example",
		"not_a_name", "a..b", "*.example", strings.Repeat("a.", 200),
	} {
		checkRejected(domain)
	}

	// A node that is behind may not know a new domain yet.
	for _, c := range []cluster.Condition{{NoLeader: true}, {CatchingUp: true}} {
		h.NodeCondition = c
		a := h.DoAs("signer", "GET", "/v1/dkim/nobody.example", "")
		if a.Code != http.StatusServiceUnavailable || a.Header().Get("Retry-After") == "" {
			t.Errorf("key fetch with %+v = %d %s, want 503 with Retry-After", c, a.Code, a.Body)
		}
		checkDeferred("send.customer.example?tenant=acme")
	}
}

func TestVaultTokenHeaderIsAccepted(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	r := servertest.NewRequest("GET", "/v1/dkim//customer.example", "")
	r.Header.Set("X-Vault-Token", h.Tokens["signer"])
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
	if len(a.Data.Selectors) != 1 || len(b.Data.Selectors) != 1 {
		t.Errorf("tenants got %d and %d keys, want one each", len(a.Data.Selectors), len(b.Data.Selectors))
	}
	if a.Data.PrivateKey == b.Data.PrivateKey {
		t.Error("both tenants got the same private key")
	}
	if b.Data.Selector != other.Keys[0].Selector || a.Data.Selector == b.Data.Selector {
		t.Errorf("tenants got selectors %s and %s, want %s only for the second",
			a.Data.Selector, b.Data.Selector, other.Keys[0].Selector)
	}
	unscoped := servertest.Decode[api.VaultSigningReply](h, h.DoAs("signer", "GET", "/v1/dkim/customer.example", ""))
	if unscoped.Data.PrivateKey != a.Data.PrivateKey {
		t.Error("a signer without a tenant did not get the oldest domain's key")
	}
}

func TestKeyDecryptionFailureIsLogged(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.FailKeyOpensAndSnapshots = true
	a := h.Do("GET", "/v1/dkim/customer.example", "")
	if a.Code != http.StatusServiceUnavailable ||
		!strings.Contains(h.LogBuffer.String(), "cannot decrypt signing key") {
		t.Errorf("key fetch = %d %s, want 503 and a logged error; log:\n%s", a.Code, a.Body, h.LogBuffer)
	}
}
