//go:build lab

package keys

import (
	"bytes"
	"context"
	"crypto"
	"testing"
)

func TestFakePairsLookRealButCannotSign(t *testing.T) {
	source := NewFakePairSource(7)
	sameSeed := NewFakePairSource(7)
	otherSeed := NewFakePairSource(8)
	seen := map[string]bool{}
	genuine := mustGenerate(t, RSA)
	for range 1000 {
		p, err := source.TakePair(context.Background(), RSA)
		if err != nil {
			t.Fatal(err)
		}
		if seen[p.Payload()] {
			t.Fatal("TakePair returned the same pair twice, want distinct pairs")
		}
		seen[p.Payload()] = true
		if len(p.Payload()) != len(genuine.Payload()) ||
			len(p.CompactPrivateKey()) != len(genuine.CompactPrivateKey()) || p.public.rsa.N.BitLen() != newKeyRSABits {
			t.Fatalf("lab pair has a payload of %d bytes and a compact key of %d, want the sizes of a real 2048-bit pair", len(p.Payload()), len(p.CompactPrivateKey()))
		}
		if p.Payload() != p.public.Payload() {
			t.Fatalf("Payload() = %s, want the payload of the pair's public key", p.Payload())
		}
		if same, _ := sameSeed.TakePair(context.Background(), RSA); same.Payload() != p.Payload() {
			t.Fatal("the same seed yielded different pairs, want equal ones")
		}
		if o, _ := otherSeed.TakePair(context.Background(), RSA); o.Payload() == p.Payload() {
			t.Fatal("different seeds yielded the same pair, want different ones")
		}
	}
	p, _ := source.TakePair(context.Background(), RSA)
	if err := p.SelfTest(); err == nil {
		t.Error("SelfTest succeeded, want an error")
	}
	if _, err := p.Signer().Sign(nil, make([]byte, crypto.SHA256.Size()), crypto.SHA256); err == nil {
		t.Error("Sign succeeded, want an error")
	}
	if _, err := ParsePrivate(string(p.PKCS8())); err == nil {
		t.Error("ParsePrivate accepted a lab key, want an error")
	}
	restored, err := PairFromCompactKey(p.Payload(), p.CompactPrivateKey())
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(restored.CompactPrivateKey(), p.CompactPrivateKey()) || restored.Payload() != p.Payload() {
		t.Error("PairFromCompactKey returned a different pair, want the original")
	}
	if ed, err := source.TakePair(context.Background(), Ed25519); err != nil || ed.SelfTest() != nil {
		t.Errorf("TakePair(Ed25519) = %v, %v; want a pair that passes SelfTest", ed, err)
	}
}

func BenchmarkGenerateFakePair(b *testing.B) {
	source := NewFakePairSource(1)
	for b.Loop() {
		if _, err := source.TakePair(context.Background(), RSA); err != nil {
			b.Fatal(err)
		}
	}
}
