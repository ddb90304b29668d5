package keystest

import (
	"context"
	"testing"

	"authd/keys"
)

func TestPregeneratedPairsPassSelfTest(t *testing.T) {
	if got := len(embeddedPairLines()); got != NumPairs {
		t.Fatalf("found %d pregenerated pairs, want %d", got, NumPairs)
	}
	for i := range NumPairs {
		if err := Pair(i).SelfTest(); err != nil {
			t.Errorf("Pair(%d).SelfTest() = %v, want nil", i, err)
		}
	}
}

func TestSourceYieldsDistinctPairs(t *testing.T) {
	s := NewSource()
	seen := map[string]bool{}
	for i := range NumPairs + 40 {
		// The last 40 pairs combine pregenerated primes.
		if want := max(0, NumPairs-i); s.NumReady() != want {
			t.Fatalf("after %d pairs, NumReady() = %d, want %d", i, s.NumReady(), want)
		}
		p, err := s.TakePair(context.Background(), keys.RSA)
		if err != nil {
			t.Fatal(err)
		}
		if seen[p.Payload()] {
			t.Fatalf("pair %d is a duplicate, want distinct pairs", i)
		}
		seen[p.Payload()] = true
		if err := p.SelfTest(); err != nil {
			t.Fatal(err)
		}
	}
	if s.NumReady() != 0 {
		t.Errorf("NumReady() = %d after all pregenerated pairs were taken, want 0", s.NumReady())
	}
	p, err := s.TakePair(context.Background(), keys.Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	if err := p.SelfTest(); err != nil {
		t.Error(err)
	}
}
