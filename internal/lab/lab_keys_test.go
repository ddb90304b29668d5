//go:build lab

package lab

import (
	"context"
	"testing"

	"authd/keys"
)

func TestPrimeCombiningSourceYieldsValidPairs(t *testing.T) {
	// The nodes of a cluster must not share a pair either.
	sources := []keys.PairSource{new(primeCombiningSource), new(primeCombiningSource)}
	seen := map[string]bool{}
	for i := range 30 {
		p, err := sources[i%2].TakePair(context.Background(), keys.RSA)
		if err != nil {
			t.Fatal(err)
		}
		if seen[p.Payload()] {
			t.Error("TakePair repeated a pair, want distinct pairs")
		}
		seen[p.Payload()] = true
		restored, err := keys.PairFromCompactKey(p.Payload(), p.CompactPrivateKey())
		if err != nil {
			t.Fatal(err)
		}
		if err := restored.SelfTest(); err != nil {
			t.Error(err)
		}
	}
	if ed, err := sources[0].TakePair(context.Background(), keys.Ed25519); err != nil || ed.SelfTest() != nil {
		t.Errorf("TakePair(Ed25519) = %v, %v; want a pair that passes SelfTest", ed, err)
	}
}
