package domains_test

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/pem"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/keys/keystest"
)

// A rawRSAKey is the PKCS #1 structure of a two-prime RSA key, which need not be valid.
type rawRSAKey struct {
	Version                   int
	N, E, D, P, Q, DP, DQ, QI *big.Int
}

func rsaKeyFromPrimes(p, q *big.Int, e int64) rawRSAKey {
	one := big.NewInt(1)
	phi := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	d := new(big.Int).ModInverse(big.NewInt(e), phi)
	if d == nil {
		d = one
	}
	return rawRSAKey{N: new(big.Int).Mul(p, q), E: big.NewInt(e), D: d, P: p, Q: q, DP: one, DQ: one, QI: one}
}

func encodePEM(t *testing.T, blockType string, der []byte, err error) string {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: der}))
}

func (k rawRSAKey) pem(t *testing.T) string {
	t.Helper()
	der, err := asn1.Marshal(k)
	return encodePEM(t, "RSA PRIVATE KEY", der, err)
}

func generateRSAKey(t *testing.T, bits int) *rsa.PrivateKey {
	t.Helper()
	k, err := rsa.GenerateKey(rand.Reader, bits)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// badKeys returns weak keys and inputs that are not private keys, by name. Each value holds the
// input and a fragment of the expected error.
func badKeys(t *testing.T) map[string][2]string {
	t.Helper()
	valid := generateRSAKey(t, 2048)
	other := generateRSAKey(t, 2048)
	p, q := valid.Primes[0], valid.Primes[1]
	intact := rsaKeyFromPrimes(p, q, 65537)
	wrongExponent := intact
	wrongExponent.D = other.D
	wrongModulus := intact
	wrongModulus.N = other.N
	ec, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	ecDER, err := x509.MarshalPKCS8PrivateKey(ec)
	ecPEM := encodePEM(t, "PRIVATE KEY", ecDER, err)
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	edDER, err := x509.MarshalPKCS8PrivateKey(ed)
	edPEM := encodePEM(t, "PRIVATE KEY", edDER, err)
	shortDER := append([]byte(nil), edDER[:len(edDER)-1]...) // shorten the seed by one byte, and adjust the DER lengths
	shortDER[1]--
	shortDER[13]--
	shortDER[15]--
	publicDER, publicErr := x509.MarshalPKIXPublicKey(&valid.PublicKey)
	huge := new(big.Int).Lsh(new(big.Int).Mul(valid.N, other.N), 16384-4096)
	huge.SetBit(huge, 0, 1)
	next := new(big.Int).Add(p, big.NewInt(2))
	for !next.ProbablyPrime(4) {
		next.Add(next, big.NewInt(2))
	}
	composite := new(big.Int)
	for new(big.Int).Mul(composite, p).BitLen() < 2048 {
		// Some products are one bit too short.
		composite.Mul(generateRSAKey(t, 1024).Primes[0], generateRSAKey(t, 1024).Primes[1])
	}
	return map[string][2]string{
		"RSA of 16384 bits": {rawRSAKey{
			N:  huge,
			E:  intact.E,
			D:  intact.D,
			P:  p,
			Q:  q,
			DP: p,
			DQ: p,
			QI: p,
		}.pem(t), "at most 4096"},
		"an encrypted key": {encodePEM(t, "ENCRYPTED PRIVATE KEY", edDER, err), "decrypt"},
		"legacy PEM encryption": {strings.Replace(intact.pem(t), "KEY-----\n",
			"KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n", 1), "decrypt"},
		"a public key":                    {encodePEM(t, "PUBLIC KEY", publicDER, publicErr), "PUBLIC KEY"},
		"primes of another modulus":       {wrongModulus.pem(t), "do not match"},
		"private exponent of another key": {wrongExponent.pem(t), "another key"},
		"e = 1":                           {rsaKeyFromPrimes(p, q, 1).pem(t), "exponent 1"},
		"e = 3":                           {rsaKeyFromPrimes(p, q, 3).pem(t), "exponent 3"},
		"an even e":                       {rsaKeyFromPrimes(p, q, 65538).pem(t), "exponent 65538"},
		"p = q":                           {rsaKeyFromPrimes(p, p, 65537).pem(t), "too close"},
		"adjacent primes":                 {rsaKeyFromPrimes(p, next, 65537).pem(t), "too close"},
		"composite factor":                {rsaKeyFromPrimes(composite, p, 65537).pem(t), "not prime"},
		"a small factor": {rsaKeyFromPrimes(big.NewInt(3), new(big.Int).Mul(p, q), 65537).pem(t),
			"divisible by 3"},
		"EC P-256":             {ecPEM, "RSA or Ed25519"},
		"a short Ed25519 seed": {encodePEM(t, "PRIVATE KEY", shortDER, err), "31"},
		"two keys":             {intact.pem(t) + edPEM, "import them separately"},
		"no key":               {"  \n", "empty"},
		"no PEM":               {"MIIEvQ", "PEM or base64"},
		"truncated key":        {intact.pem(t)[:400], "copy the whole file"},
		"oversized input":      {strings.Repeat("A", 17<<10), ""},
	}
}

// withKey returns the request for a domain of acme that already signs with key, as selector "old".
func withKey(domain string, mode api.DomainMode, key string) api.ImportItem {
	existing := []api.ExistingPrivateKey{{Selector: "old", PrivateKey: api.SecretString(key)}}
	return api.ImportItem{Tenant: "acme", Domain: domain, Mode: mode, ExistingKeys: existing}
}

func TestImportRejectsBadKeys(t *testing.T) {
	h := newFixture(t)
	for name, c := range badKeys(t) {
		p := h.Import(withKey("customer.example", api.ModeCNAME, c[0])).Problem
		if p == nil || p.Field != "existing_keys[0].private_key" || !strings.Contains(p.Detail, c[1]) {
			t.Errorf("import of %s: problem = %+v, want %q about the private key", name, p, c[1])
		} else if len(c[0]) > 100 && strings.Contains(p.Detail, c[0][60:90]) {
			t.Errorf("import of %s quotes the key: %s", name, p.Detail)
		}
	}
}

// Customers of the Postal mail server pasted 1,024-bit keys, and their mail must keep working.
func TestShortKeyShowsItsSize(t *testing.T) {
	h := newFixture(t)
	key, _ := newLegacyKey(t)
	id := h.Import(withKey("send.customer.example", api.ModeDelegated, key)).DomainID
	d := h.GetDomainAs("app", id)
	if k := d.Keys[0]; k.Bits != 1024 || k.Algorithm != "rsa" {
		t.Errorf("key = %+v, want RSA with 1,024 bits", k)
	}
	if !d.HasProblem("key_short") || !d.CanSend {
		t.Errorf("domain = %+v, want it to send despite the problem key_short", d)
	}
	h.rotate(id)
	h.runFor(2 * time.Hour)
	if d := h.GetDomainAs("app", id); d.Keys[1].Bits != 2048 || d.HasProblem("key_short") {
		t.Errorf("after a rotation, domain = %+v, want 2,048 bits and no key_short", d)
	}
}

// importWithKey imports a domain together with the key that currently signs its mail.
func (h *fixture) importWithKey(domain string, mode api.DomainMode) api.Domain {
	h.Helper()
	h.SetDNSVerification(true)
	if r := h.Import(withKey(domain, mode, string(keystest.Pair(61).PKCS8()))); r.Problem != nil {
		h.Fatalf("import did not add the domain: %+v", r.Problem)
	}
	return h.GetDomainAs("admin", domain)
}

// paste replaces the customers' TXT records with the given ones at name.
func (h *fixture) paste(name string, records ...string) {
	h.DNS.TXT = func(asked string) []string { return map[string][]string{name: records}[asked] }
}

// The DNS of a newly imported domain has not been checked, but its mail must not stop.
func TestImportedDomainSendsBeforeItIsChecked(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		h := newFixture(t)
		if d := h.importWithKey("moved.customer.example", mode); !h.CanSend(d) || !d.HasProblem("not_checked_yet") {
			t.Errorf("%s: problems = %+v, want not_checked_yet and none that blocks", mode, d.Problems)
		}
	}
}

// A customer pasted a key before the platform used authd. The domain, the snippet and the setup
// page must all ask for CNAMEs at other selectors.
func TestImportedPastedKeyDomainRequiresCNAMEs(t *testing.T) {
	h := newFixture(t)
	d := h.importWithKey("customer.example", api.ModeCNAME)
	h.paste("old._domainkey.customer.example", keystest.Pair(61).Payload())
	h.mustVerify(d.Name)
	d = h.GetDomainAs("app", d.ID)
	if !h.CanSend(d) || d.Status != api.StatusNeedsOperator {
		t.Fatalf("problems = %+v, want the operator's, and none that blocks", d.Problems)
	}
	page := servertest.Decode[api.Setup](h, h.RequestSetup(h.AddSetupLink(d.Name))).Domain
	if page.Status != api.StatusNeedsCustomer || page.Problems[0].Severity != api.SeverityWarning {
		t.Errorf("the setup page has the status %s and the problems %+v, want the customer's", page.Status, page.Problems)
	}
	target := strings.TrimSuffix(d.Records[0].Value, ".")
	for name, text := range map[string]string{
		"the problems":    servertest.MustJSON(t, d.Problems),
		"the snippet":     h.Snippet(d.ID, "text"),
		"the page's data": h.RequestSetup(h.AddSetupLink(d.Name)).Body.String(),
	} {
		if !strings.Contains(text, target) {
			t.Errorf("%s: missing %s in %s", name, target, text)
		}
	}
	h.SetCustomerRecords(d, "")
	h.mustVerify(d.Name)
	if d := h.GetDomainAs("app", d.ID); d.Status != api.StatusReady {
		t.Errorf("problems with all CNAMEs = %+v, want none", d.Problems)
	}
}

// Anyone can copy a key record, so a copy proves no ownership.
func TestPastedKeyWithoutProofIsNotVerified(t *testing.T) {
	h := newFixture(t)
	h.SetDNSVerification(true)
	d := h.AddDomain("acme", "customer.example", api.ModeCNAME)
	h.paste(d.Records[0].Name, "v=DKIM1; k=rsa; p=")
	h.mustVerify(d.Name)
	if d := h.GetDomainAs("app", d.ID); d.State != api.DomainPending || d.Status != api.StatusNeedsCustomer {
		t.Errorf("domain is %s and %s, want pending and needs_customer", d.State, d.Status)
	}
}

// Receivers pick one of several records at random, and cannot parse a quotation mark.
func TestPastedKeyThatBreaksLaterIsNotFound(t *testing.T) {
	key := keystest.Pair(61).Payload()
	for _, broken := range [][]string{{key, "v=DKIM1; p="}, {`"` + key}} {
		h := newFixture(t)
		d := h.importWithKey("customer.example", api.ModeCNAME)
		for i, records := range [][]string{{key}, broken} {
			h.paste("old._domainkey.customer.example", records...)
			h.mustVerify(d.Name)
			if got, want := h.CanSend(d), i == 0; got != want {
				t.Errorf("with the records %.30q: CanSend = %t, want %t", records, got, want)
			}
		}
	}
}

// An import reports each key that an existing domain does not get, unless the domain had that key.
func TestImportReportsDroppedKey(t *testing.T) {
	const name = "send.customer.example"
	key, otherKey := string(keystest.Pair(61).PKCS8()), string(keystest.Pair(62).PKCS8())
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		item := func(key, selector string) api.ImportItem {
			item := withKey(name, mode, key)
			item.ExistingKeys[0].Selector = selector
			return item
		}
		for _, tt := range []struct {
			name        string
			prepare     func(h *fixture)
			wantDropped bool
		}{
			{"added and verified", func(h *fixture) { h.AddDomain("acme", name, mode) }, true},
			{"added and pending", func(h *fixture) {
				h.SetDNSVerification(true)
				h.AddDomain("acme", name, mode)
			}, true},
			{"imported without a key", func(h *fixture) {
				h.SetDNSVerification(true)
				h.Import(api.ImportItem{Tenant: "acme", Domain: name, Mode: mode})
			}, true},
			{"imported with another key", func(h *fixture) { h.Import(item(otherKey, "old")) }, true},
			{"imported with another selector", func(h *fixture) { h.Import(item(key, "older")) }, true},
			{"imported", func(h *fixture) { h.importWithKey(name, mode) }, false},
			{"imported with capitals", func(h *fixture) { h.Import(item(key, "OLD")) }, false},
			{"imported and rotated", func(h *fixture) {
				id := h.Import(item(key, "old")).DomainID
				h.rotate(id)
				h.runFor(2 * time.Hour)
				signsWithImported := func(k api.Key) bool { return k.Imported && k.Stage == "active" }
				if slices.ContainsFunc(h.GetDomainAs("app", id).Keys, signsWithImported) {
					t.Fatalf("%s: the imported key still signs after a rotation", mode)
				}
			}, false},
		} {
			h := newFixture(t)
			tt.prepare(h)
			r := h.Import(item(key, "Old"))
			if _, isDropped := r.DifferingFields["existing_keys"]; r.Status != "exists" || isDropped != tt.wantDropped {
				t.Errorf("%s, %s: import = %+v, want exists, and existing_keys to differ: %t", mode, tt.name, r, tt.wantDropped)
			}
		}
	}
}

func TestImportConvertsSelectorsToLowerCase(t *testing.T) {
	h := newFixture(t)
	item := withKey("customer.example", api.ModeCNAME, string(keystest.Pair(61).PKCS8()))
	item.DKIMSelectors = []string{"Relay-A", "Relay-B"}
	item.ExistingKeys[0].Selector = "RELAY-a"
	r := h.Import(item)
	if r.Problem != nil {
		t.Fatalf("import of selectors with capitals: %+v", r.Problem)
	}
	d := h.GetDomainAs("app", r.DomainID)
	if d.Keys[0].Selector != "relay-a" || d.Records[1].Name != "relay-b._domainkey.customer.example" {
		t.Errorf("keys = %+v and records = %+v, want the selectors relay-a and relay-b", d.Keys, d.Records)
	}
}
