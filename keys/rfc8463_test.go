package keys

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"strings"
	"testing"
)

// These are the example key and its record from RFC 8463, appendices A.1 and A.2.
const (
	rfc8463Seed   = "nWGxne/9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A="
	rfc8463Record = "v=DKIM1; k=ed25519; p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="
)

func TestRFC8463ExampleKey(t *testing.T) {
	seed, err := base64.StdEncoding.DecodeString(rfc8463Seed)
	if err != nil {
		t.Fatal(err)
	}
	p, err := Generate(bytes.NewReader(seed), Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	if p.Payload() != rfc8463Record {
		t.Errorf("Payload() = %q, want %q", p.Payload(), rfc8463Record)
	}
	if p.SeedBase64() != rfc8463Seed {
		t.Errorf("SeedBase64() = %q, want %q", p.SeedBase64(), rfc8463Seed)
	}
	if err := p.SelfTest(); err != nil {
		t.Error(err)
	}
	public, err := ParseRecord(rfc8463Record)
	if err != nil {
		t.Fatal(err)
	}
	if public.Payload() != rfc8463Record || public.Algorithm != Ed25519 || len(public.ed) != 32 {
		t.Errorf("ParseRecord() = %+v, want the example Ed25519 key", public)
	}
}

// A public key must decode to a curve point (RFC 8032, section 5.1.3). Points of small order are
// rejected too, because anyone can forge signatures for them.
func TestRFC8463InvalidPointsAreRejected(t *testing.T) {
	for encoded, want := range map[string]string{
		// These are seven of the eight points of small order.
		"0100000000000000000000000000000000000000000000000000000000000000": "small order",
		"ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f": "small order",
		"0000000000000000000000000000000000000000000000000000000000000000": "small order",
		"0000000000000000000000000000000000000000000000000000000000000080": "small order",
		"26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05": "small order",
		"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a": "small order",
		"c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa": "small order",
		// These are non-canonical encodings of y = 0 and y = 1, as p and p+1.
		"edffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f": "non-canonical",
		"eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f": "non-canonical",
		// No curve point has y = 2.
		"0200000000000000000000000000000000000000000000000000000000000000": "not a point",
	} {
		data, err := hex.DecodeString(encoded)
		if err != nil {
			t.Fatal(err)
		}
		_, err = ParseRecord(RevokedPayload(Ed25519) + base64.StdEncoding.EncodeToString(data))
		if err == nil {
			t.Errorf("ParseRecord(key %s) succeeded, want an error", encoded)
		} else if !strings.Contains(err.Error(), want) {
			t.Errorf("ParseRecord(key %s) = %v, want an error containing %q", encoded, err, want)
		}
	}
}

// rspamd 3.4 treats a key that begins with a slash as a file path.
func TestSeedBase64NeverBeginsWithSlash(t *testing.T) {
	seed := append([]byte{0xfd, 0x04}, make([]byte, 30)...)
	p, err := Generate(bytes.NewReader(seed), Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	text := p.SeedBase64()
	if text[0] == '/' {
		t.Errorf("SeedBase64() = %q, want no leading slash", text)
	}
	if got, err := base64.StdEncoding.DecodeString(text); err != nil || !bytes.Equal(got, seed) {
		t.Errorf("decoding %q = %x, %v; want the seed", text, got, err)
	}
	if again, err := ParsePrivate(text); err != nil || again.Payload() != p.Payload() {
		t.Errorf("ParsePrivate(%q) error = %v, want the original key", text, err)
	}
}
