package keys

import (
	"crypto/rsa"
	"math/big"
	"testing"
	"time"
)

func TestKeySize(t *testing.T) {
	for bits, isShort := range map[int]bool{256: false, 1024: true, 2047: true, 2048: false, 4096: false} {
		public := PublicKey{Algorithm: Ed25519, ed: make([]byte, 32)}
		if bits != 256 {
			modulus := new(big.Int).SetBit(big.NewInt(1), bits-1, 1)
			public = PublicKey{Algorithm: RSA, rsa: &rsa.PublicKey{N: modulus, E: 65537}}
		}
		k := Key{Payload: public.Payload(), Imported: true}
		if k.Algorithm() != public.Algorithm {
			t.Errorf("key of %d bits: Algorithm() = %v, want %v", bits, k.Algorithm(), public.Algorithm)
		}
		if k.Bits() != bits {
			t.Errorf("key of %d bits: Bits() = %v, want %v", bits, k.Bits(), bits)
		}
		if k.IsShort() != isShort {
			t.Errorf("key of %d bits: IsShort() = %v, want %v", bits, k.IsShort(), isShort)
		}
	}
}

// Bits does not parse a generated key, so it must agree with what Generate really does.
func TestBitsOfGeneratedKey(t *testing.T) {
	pair, err := Generate(nil, RSA)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := (Key{Payload: pair.Payload()}).Bits(), pair.public.rsa.N.BitLen(); got != want {
		t.Errorf("Bits() = %d, want %d", got, want)
	}
	if got := (Key{}).Bits(); got != 0 {
		t.Errorf("Bits() of an empty slot's key = %d, want 0", got)
	}
}

func TestPolicyBounds(t *testing.T) {
	const day = 24 * time.Hour
	both := []Algorithm{Ed25519, RSA}
	for _, tt := range []struct {
		policy Policy
		valid  bool
	}{
		{Policy{23 * day, both}, true},
		{Policy{730 * day, both}, true},
		{Policy{22 * day, both}, false},
		{Policy{731 * day, both}, false},
		{Policy{90*day + time.Hour, both}, false},
		{Policy{90 * day, nil}, false},
		{Policy{90 * day, []Algorithm{9}}, false},
		{Policy{90 * day, []Algorithm{Ed25519, Ed25519}}, false},
	} {
		if err := tt.policy.Check(); (err == nil) != tt.valid {
			t.Errorf("%v.Check() = %v, want valid = %t", tt.policy, err, tt.valid)
		}
	}
}
