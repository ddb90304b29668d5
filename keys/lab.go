//go:build lab

package keys

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha3"
	"fmt"
	"math/big"
	"sync/atomic"
)

// labPrivateKeySize is the size in bytes of the compact private key of a fake pair for tests. A
// real RSA key is stored as one of its primes, and the fake has the same size.
const labPrivateKeySize = newKeyRSABits / 2 / 8

// NewFakePairSource returns a source of fake RSA pairs for scale tests. The pairs are distinct,
// have the size of real keys and take microseconds to generate, but cannot sign. The same seed
// yields the same sequence. NewFakePairSource exists only with the lab build tag.
func NewFakePairSource(seed uint64) PairSource { return &fakePairSource{seed: seed} }

type fakePairSource struct {
	seed        uint64
	pairCounter atomic.Uint64
}

// TakePair implements [PairSource]. It never blocks.
func (s *fakePairSource) TakePair(_ context.Context, a Algorithm) (*Pair, error) {
	if !a.isValid() {
		return nil, fmt.Errorf("taking lab pair: %s is unknown", a)
	}
	label := fmt.Append(nil, s.seed, s.pairCounter.Add(1))
	if a == Ed25519 {
		return Generate(bytes.NewReader(sha3.SumSHAKE256(label, ed25519.SeedSize)), a)
	}
	compact := sha3.SumSHAKE256(label, labPrivateKeySize)
	compact[0] |= 0x80
	return newFakePair(compact), nil
}

// NumReady implements [PairSource]. The source is never exhausted.
func (s *fakePairSource) NumReady() int { return MaxBufferedPairs }

// newFakePair returns a fake RSA pair for scale tests, whose compact private key is the given one.
// It derives the public key from those bytes, which lets [PairFromCompactKey] recognize the pair as
// fake. The private key has no exponent, so package rsa refuses to sign with it.
func newFakePair(compact []byte) *Pair {
	modulus := sha3.SumSHAKE256(compact, newKeyRSABits/8)
	modulus[0] |= 0xc0
	modulus[len(modulus)-1] |= 1
	return newRSAPair(&rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).SetBytes(modulus), E: minRSAExponent},
		Primes:    []*big.Int{new(big.Int).SetBytes(compact)},
	})
}

func fakePairFromCompact(payload string, compact []byte) (*Pair, bool) {
	p := newFakePair(compact)
	return p, p.payload == payload
}
