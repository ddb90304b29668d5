package keystest

import (
	"context"
	"testing"

	"authd/keys"
)

func TestPregeneratedPairsPassSelfTest(t *testing.T) {
	if got := len(embeddedLines()); got != NumPairs {
		t.Fatalf("%d committed pairs, want %d", got, NumPairs)
	}
	for i := range NumPairs {
		if err := Pair(i).SelfTest(); err != nil {
			t.Errorf("pair %d: %v", i, err)
		}
	}
}

func TestSourceYieldsDistinctPairs(t *testing.T) {
	s := NewSource()
	seen := map[string]bool{}
	for i := range NumPairs + 40 {
		// The last 40 pairs combine pregenerated primes.
		if want := max(0, NumPairs-i); s.NumReady() != want {
			t.Fatalf("after %d pairs %d are ready, want %d", i, s.NumReady(), want)
		}
		p, err := s.TakePair(context.Background(), keys.RSA2048)
		if err != nil {
			t.Fatal(err)
		}
		if seen[p.Payload()] {
			t.Fatalf("pair %d was given before", i)
		}
		seen[p.Payload()] = true
		if err := p.SelfTest(); err != nil {
			t.Fatal(err)
		}
	}
	if s.NumReady() != 0 {
		t.Error("a pair is said to be ready, but none is left")
	}
	p, err := s.TakePair(context.Background(), keys.Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	if err := p.SelfTest(); err != nil {
		t.Error(err)
	}
}
