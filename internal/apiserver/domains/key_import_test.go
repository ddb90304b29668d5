package domains_test

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"math/big"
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
		"RSA of 1024 bits":                {rsaKeyFromPrimes(generateRSAKey(t, 1024).Primes[0], generateRSAKey(t, 1024).Primes[1], 65537).pem(t), "1024 bits"},
		"RSA of 1536 bits":                {rsaKeyFromPrimes(generateRSAKey(t, 1536).Primes[0], generateRSAKey(t, 1536).Primes[1], 65537).pem(t), "1536 bits"},
		"RSA of 16384 bits":               {rawRSAKey{N: huge, E: intact.E, D: intact.D, P: p, Q: q, DP: p, DQ: p, QI: p}.pem(t), "at most 4096"},
		"an encrypted key":                {encodePEM(t, "ENCRYPTED PRIVATE KEY", edDER, err), "decrypt"},
		"legacy PEM encryption":           {strings.Replace(intact.pem(t), "KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n", 1), "decrypt"},
		"a public key":                    {encodePEM(t, "PUBLIC KEY", publicDER, publicErr), "PUBLIC KEY"},
		"primes of another modulus":       {wrongModulus.pem(t), "do not match"},
		"private exponent of another key": {wrongExponent.pem(t), "another key"},
		"e = 1":                           {rsaKeyFromPrimes(p, q, 1).pem(t), "exponent 1"},
		"e = 3":                           {rsaKeyFromPrimes(p, q, 3).pem(t), "exponent 3"},
		"an even e":                       {rsaKeyFromPrimes(p, q, 65538).pem(t), "exponent 65538"},
		"p = q":                           {rsaKeyFromPrimes(p, p, 65537).pem(t), "too close"},
		"adjacent primes":                 {rsaKeyFromPrimes(p, next, 65537).pem(t), "too close"},
		"composite factor":                {rsaKeyFromPrimes(composite, p, 65537).pem(t), "not prime"},
		"a small factor":                  {rsaKeyFromPrimes(big.NewInt(3), new(big.Int).Mul(p, q), 65537).pem(t), "divisible by 3"},
		"EC P-256":                        {ecPEM, "RSA or Ed25519"},
		"a short Ed25519 seed":            {encodePEM(t, "PRIVATE KEY", shortDER, err), "31"},
		"two keys":                        {intact.pem(t) + edPEM, "import them separately"},
		"no key":                          {"  \n", "empty"},
		"no PEM":                          {"MIIEvQ", "PEM or base64"},
		"truncated key":                   {intact.pem(t)[:400], "copy the whole file"},
		"oversized input":                 {strings.Repeat("A", 17<<10), ""},
	}
}

func TestImportKeyRejectsBadKeys(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	otherDomain := h.AddDomain("globex", "send.other.example", api.ModeDelegated)
	before := h.EncodedState()
	for name, c := range badKeys(t) {
		a := h.Do("POST", "/v1/domains/"+d.ID+"/keys", servertest.MustJSON(t, map[string]string{"private_key": c[0]}))
		if a.Code != http.StatusUnprocessableEntity || a.Problem.Field != "private_key" || !strings.Contains(a.Problem.Detail, c[1]) {
			t.Errorf("%s: import = %d %s, want 422 for field private_key with %q", name, a.Code, a.Body, c[1])
		}
		if len(c[0]) > 100 && strings.Contains(a.Body.String(), c[0][60:90]) {
			t.Errorf("%s: response quotes the key: %s", name, a.Body)
		}
	}
	unused := string(keystest.Pair(keystest.NumPairs - 1).PKCS8())
	activeKey := func(d api.Domain) string {
		return string(servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+d.Domain, "")).Data.PrivateKey)
	}
	for name, c := range map[string]struct {
		body  map[string]string
		code  int
		field string
	}{
		"invalid selector":          {map[string]string{"private_key": unused, "selector": "No"}, 422, "selector"},
		"key of the same domain":    {map[string]string{"private_key": activeKey(d), "selector": "s"}, 409, "key"},
		"key of another tenant":     {map[string]string{"private_key": activeKey(otherDomain), "selector": "s"}, 409, "keys"},
		"a selector that is in use": {map[string]string{"private_key": unused, "selector": d.Keys[0].Selector}, 422, "key"},
		"algorithm not in the pool": {map[string]string{"private_key": base64.StdEncoding.EncodeToString([]byte("an Ed25519 seed with 32 bytes..."))}, 422, "key"},
	} {
		a := h.Do("POST", "/v1/domains/"+d.ID+"/keys", servertest.MustJSON(t, c.body))
		if a.Code != c.code || a.Problem.Field != c.field {
			t.Errorf("%s: import = %d %s, want %d for field %s", name, a.Code, a.Body, c.code, c.field)
		}
	}
	if string(before) != string(h.EncodedState()) {
		t.Error("a rejected import changed the state")
	}
	if a := h.DoAs("read", "POST", "/v1/domains/"+d.ID+"/keys", `{}`); a.Code != http.StatusForbidden {
		t.Errorf("import with scope read = %d, want 403", a.Code)
	}
}

// An imported key becomes the standby. After a rotation, signers receive that same key.
func TestImportedKeySignsAfterRotation(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		t.Run(string(mode), func(t *testing.T) {
			h := newFixture(t)
			d := h.AddDomain("acme", "send.customer.example", mode)
			pair := keystest.Pair(keystest.NumPairs - 1)
			a := h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+d.ID+"/keys",
				servertest.MustJSON(t, map[string]string{"private_key": string(pair.PKCS8()), "reason": "moving in"}))
			got := h.GetDomainWithKeys(servertest.Decode[api.Domain](h, a))
			var key api.Key
			for _, k := range got.Keys {
				if k.PublicKey == pair.Payload() {
					key = k
				}
			}
			if key.Stage != api.KeyStandby || !key.Imported || key.CanActivateAt != nil {
				t.Fatalf("imported key = %+v, want an imported standby without a ready time", key)
			}
			h.ConfirmStandbys(d.ID)
			h.ClusterTime += keys.TTLShort + keys.TTLOverrunMargin
			h.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
			doc := servertest.Decode[api.VaultSigningReply](h, h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+got.Domain, ""))
			if doc.Data.PrivateKey != api.SecretString(pair.PKCS8()) || doc.Data.Selector != key.Selector {
				t.Errorf("signers get the key with selector %s, want the imported key with selector %s", doc.Data.Selector, key.Selector)
			}
		})
	}
}

// The first attempt is sealed for a key ID that a concurrent command takes.
func TestImportKeyRetriesWhenKeyIDIsTaken(t *testing.T) {
	h := newFixture(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	pair := keystest.Pair(keystest.NumPairs - 1)
	id, _ := state.ParseID(d.ID)
	domain, _ := h.State().Domain(id)
	h.CommandBeforeNextProposal = state.ImportKey{Domain: id, Material: keys.Material{Algorithm: keys.RSA2048, Selector: "between", Payload: keystest.Pair(keystest.NumPairs - 2).Payload(), SealedPrivateKey: []byte("sealed"), SealedForKeyID: domain.Ring().NextID, Imported: true}}
	h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+d.ID+"/keys", servertest.MustJSON(t, map[string]string{"private_key": string(pair.PKCS8())}))
	current, _ := h.State().Domain(id)
	if len(current.Ring().Keys) != len(domain.Ring().Keys)+2 {
		t.Errorf("domain has %d keys, want %d", len(current.Ring().Keys), len(domain.Ring().Keys)+2)
	}
}

// A key that was delivered to a signer can be imported into another domain.
func TestDeliveredKeysCanBeImported(t *testing.T) {
	for _, pool := range []string{"default", "ed"} {
		h := newFixture(t)
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/ed", `{"dkim":{"algorithms":["ed25519"]}}`)
		add := func(name string) api.Domain {
			return h.GetDomainWithKeys(servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"`+name+`","mode":"delegated","pool":"`+pool+`"}`)))
		}
		from := add("from.customer.example")
		v1 := h.MustDo(http.StatusOK, "GET", "/v1/dkim/"+from.Domain, "")
		doc := servertest.Decode[api.VaultSigningReply](h, v1).Data
		to := add("to.customer.example")
		a := h.MustDo(http.StatusCreated, "POST", "/v1/domains/"+to.ID+"/keys", servertest.MustJSON(t, map[string]string{"private_key": string(doc.Selectors[0].PrivateKey)}))
		if got := h.GetDomainWithKeys(servertest.Decode[api.Domain](h, a)); !slices.ContainsFunc(got.Keys, func(k api.Key) bool { return k.Imported && k.PublicKey == from.Keys[0].PublicKey }) {
			t.Errorf("pool %s: the imported key differs from the delivered one", pool)
		}
	}
}
