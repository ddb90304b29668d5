//go:build lab

package keys

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"math/big"
	"testing"
)

func TestLabPairsLookRealButCannotSign(t *testing.T) {
	source, ok := NewLabSource(7)
	if !ok {
		t.Fatal("this build has no lab source")
	}
	sameSeed, _ := NewLabSource(7)
	otherSeed, _ := NewLabSource(8)
	seen := map[string]bool{}
	genuine := mustGenerate(t, RSA2048)
	for range 1000 {
		p, err := source.TakePair(context.Background(), RSA2048)
		if err != nil {
			t.Fatal(err)
		}
		if seen[p.Payload()] {
			t.Fatal("a pair was given twice")
		}
		seen[p.Payload()] = true
		if len(p.Payload()) != len(genuine.Payload()) || len(p.CompactPrivateKey()) != len(genuine.CompactPrivateKey()) || p.public.rsa.N.BitLen() != newRSABits {
			t.Fatalf("payload of %d bytes, compact form of %d", len(p.Payload()), len(p.CompactPrivateKey()))
		}
		if p.Payload() != p.public.Payload() {
			t.Fatalf("the payload %s is not that of its public key", p.Payload())
		}
		if same, _ := sameSeed.TakePair(context.Background(), RSA2048); same.Payload() != p.Payload() {
			t.Fatal("the same seed gives another pair")
		}
		if o, _ := otherSeed.TakePair(context.Background(), RSA2048); o.Payload() == p.Payload() {
			t.Fatal("another seed gives the same pair")
		}
	}
	p, _ := source.TakePair(context.Background(), RSA2048)
	if err := p.SelfTest(); !errors.Is(err, errLabPair) {
		t.Errorf("check: %v", err)
	}
	if _, err := p.Signer().Sign(nil, nil, nil); !errors.Is(err, errLabPair) {
		t.Errorf("sign: %v", err)
	}
	if _, err := ParsePrivate(string(p.PKCS8())); err == nil {
		t.Error("it is read as a key")
	}
	restored, err := PairFromCompact(p.Payload(), p.CompactPrivateKey())
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(restored.CompactPrivateKey(), p.CompactPrivateKey()) || restored.Payload() != p.Payload() {
		t.Error("restored to another pair")
	}
	if ed, err := source.TakePair(context.Background(), Ed25519); err != nil || ed.SelfTest() != nil {
		t.Error("ed25519 pairs are real")
	}
}

func TestLabSigningSourceYieldsValidPairs(t *testing.T) {
	var primes []*big.Int
	for range 5 {
		p, err := rand.Prime(rand.Reader, newRSABits/2)
		if err != nil {
			t.Fatal(err)
		}
		primes = append(primes, p)
	}
	source, err := NewLabSigningSource(12345, primes)
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for range len(primes) * (len(primes) - 1) / 2 {
		p, err := source.TakePair(context.Background(), RSA2048)
		if err != nil {
			t.Fatal(err)
		}
		if seen[p.Payload()] {
			t.Error("a pair was given twice before all were given once")
		}
		seen[p.Payload()] = true
		restored, err := PairFromCompact(p.Payload(), p.CompactPrivateKey())
		if err != nil {
			t.Fatal(err)
		}
		if err := restored.SelfTest(); err != nil {
			t.Error(err)
		}
	}
	if ed, err := source.TakePair(context.Background(), Ed25519); err != nil || ed.SelfTest() != nil {
		t.Error("ed25519 pairs are real")
	}
	if _, err := NewLabSigningSource(1, primes[:1]); err == nil {
		t.Error("one prime is enough for it")
	}
}

func BenchmarkLabPair(b *testing.B) {
	source, _ := NewLabSource(1)
	for b.Loop() {
		if _, err := source.TakePair(context.Background(), RSA2048); err != nil {
			b.Fatal(err)
		}
	}
}
