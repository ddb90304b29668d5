package keys

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"strings"
	"testing"
)

// These tests check the requirements of RFC 6376 and its errata for key records.

// validPublicKeyData returns the p= value of a new RSA key.
func validPublicKeyData(t *testing.T) string {
	t.Helper()
	return strings.TrimPrefix(mustGenerate(t, RSA).Payload(), "v=DKIM1; k=rsa; p=")
}

// Section 3.6.1 requires v= to be the first tag, makes k= optional with the default "rsa", and
// requires unrecognized tags to be ignored. Section 3.2 allows white space around tags and forbids
// duplicates.
func TestRFC6376KeyRecordTags(t *testing.T) {
	p := validPublicKeyData(t)
	canonical := "v=DKIM1; k=rsa; p=" + p
	for _, text := range []string{
		canonical,
		canonical + ";",
		"v=DKIM1;k=rsa;p=" + p,
		"p=" + p,
		"k=rsa; p=" + p,
		"v = DKIM1 ; p = " + p,
		"v=DKIM1; p=" + p[:100] + " \r\n\t" + p[100:],
		"v=DKIM1; n=made in spring; t=y:s; h=sha1:sha256; s=*; x-more=1; p=" + p,
		"v=DKIM1; s=tlsrpt:email; p=" + p,
	} {
		got, err := ParseRecord(text)
		if err != nil {
			t.Errorf("ParseRecord(%.60q) = %v, want nil", text, err)
			continue
		}
		if got.Payload() != canonical {
			t.Errorf("ParseRecord(%.60q).Payload() = %.60q, want %.60q", text, got.Payload(), canonical)
		}
	}
	for text, want := range map[string]string{
		"":                                    "no p= tag",
		"v=DKIM1; k=rsa":                      "no p= tag",
		"k=rsa; v=DKIM1; p=" + p:              "v= must be the first tag",
		"v=DKIM2; p=" + p:                     "want DKIM1",
		"v=DKIM1; p=" + p + "; p=" + p:        "duplicate tag p=",
		"v=DKIM1; k=dsa; p=" + p:              "k=dsa",
		"v=DKIM1; h=sha1; p=" + p:             "does not allow sha256",
		"v=DKIM1; s=tlsrpt; p=" + p:           "not for email",
		"v=DKIM1; p":                          "not tag=value",
		"v=DKIM1; p=%%%":                      "not base64",
		"v=DKIM1; p=" + p[:101]:               "not base64",
		"v=DKIM1; p=" + p[:100]:               "not an RSA public key",
		"v=DKIM1; k=ed25519; p=" + p:          "want 32",
		canonical + strings.Repeat(" ", 2048): "limit of 2048",
	} {
		_, err := ParseRecord(text)
		if err == nil {
			t.Errorf("ParseRecord(%.60q) succeeded, want an error", text)
		} else if !strings.Contains(err.Error(), want) {
			t.Errorf("ParseRecord(%.60q) = %v, want an error containing %q", text, err, want)
		}
	}
}

// Section 3.6.1: "p= Public-key data ... An empty value means that this public
// key has been revoked."
func TestRFC6376EmptyPublicKeyIsRevoked(t *testing.T) {
	for _, text := range []string{RevokedPayload(RSA), RevokedPayload(Ed25519), "p=", "v=DKIM1; p= ;"} {
		if _, err := ParseRecord(text); !errors.Is(err, errRevokedPayload) {
			t.Errorf("ParseRecord(%q) = %v, want errRevokedPayload", text, err)
		}
	}
	if got, want := RevokedPayload(RSA), "v=DKIM1; k=rsa; p="; got != want {
		t.Errorf("RevokedPayload(RSA) = %q, want %q", got, want)
	}
	if got, want := RevokedPayload(Ed25519), "v=DKIM1; k=ed25519; p="; got != want {
		t.Errorf("RevokedPayload(Ed25519) = %q, want %q", got, want)
	}
}

// Section 3.6.1 specifies an RSAPublicKey, and erratum 3017 corrects that to a
// SubjectPublicKeyInfo. Both exist in practice, so both are parsed, but only the latter is written.
func TestRFC6376Erratum3017BothPublicKeyForms(t *testing.T) {
	p := mustGenerate(t, RSA)
	pkcs1 := base64.StdEncoding.EncodeToString(x509.MarshalPKCS1PublicKey(p.public.rsa))
	got, err := ParseRecord("v=DKIM1; p=" + pkcs1)
	if err != nil {
		t.Fatal(err)
	}
	if got.Payload() != p.Payload() {
		t.Errorf("Payload() of a PKCS #1 record = %.60q, want %.60q", got.Payload(), p.Payload())
	}
}

// Section 3.3.3 requires RSA keys of at least 1024 bits, and RFC 8301, section 3.2, recommends
// 2048. New keys must have 2048 bits, but customers may have older, shorter ones.
func TestRFC6376KeySizes(t *testing.T) {
	for bits, ok := range map[int]bool{1024: false, 2048: true} {
		key, err := rsa.GenerateKey(rand.Reader, bits)
		if err != nil {
			t.Fatal(err)
		}
		public := PublicKey{Algorithm: RSA, rsa: &key.PublicKey}
		if _, err := ParseRecord(public.Payload()); err != nil {
			t.Errorf("ParseRecord(%d-bit key) = %v, want nil", bits, err)
		}
		if k := (Key{Payload: public.Payload(), Imported: true}); k.IsShort() == ok {
			t.Errorf("IsShort() of a %d-bit key = %t, want %t", bits, ok, !ok)
		}
	}
}

// Section 3.1: selector = sub-domain *( "." sub-domain ).
func TestRFC6376Selectors(t *testing.T) {
	for selector, ok := range map[string]bool{
		"s1": true, "2611-abc234": true, "march.2005": true, "feb2009.myesp": true,
		"2022.03": true, "a-b.c--d": true, "under_score": true, strings.Repeat("a", 63): true,
		"": false, "S1": false, "a..b": false, ".a": false, "a.": false, "a b": false, "ü": false, "*": false,
		"-": false, "-x": false, "x-": false, "a.-x": false, "a-.x": false, "_x": false, "x_": false,
		strings.Repeat("a", 64): false,
	} {
		if err := CheckSelector(selector); (err == nil) != ok {
			t.Errorf("CheckSelector(%q) = %v, want valid = %t", selector, err, ok)
		}
	}
}
