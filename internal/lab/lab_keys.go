//go:build lab

package lab

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/big"
	"os"
	"sync"

	"authd/keys"
)

// NewKeySource returns the fast, insecure source of key pairs that lab builds use.
func NewKeySource(logger *slog.Logger) keys.PairSource {
	if os.Getenv(signingEnv) != "" {
		logger.Warn("this is a lab build: its keys are insecure")
		return new(primeCombiningSource)
	}
	logger.Warn("this is a lab build: its keys cannot sign")
	// Use a new seed on every start, so that no key pair repeats.
	var seed [8]byte
	_, _ = rand.Read(seed[:]) // it never fails
	return keys.NewFakePairSource(binary.BigEndian.Uint64(seed[:]))
}

// A primeCombiningSource yields working RSA pairs, most of which take about a millisecond, because
// it combines each prime that it generates with all earlier ones. The pairs are distinct, but
// insecure: two public keys with a common prime reveal both private keys.
type primeCombiningSource struct {
	mu     sync.Mutex // guards the fields below
	primes []*big.Int
	i, j   int // the last combination; i < j, except at first
}

// nextPrimes returns two primes that it has not returned together before.
func (s *primeCombiningSource) nextPrimes() (p, q *big.Int, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.i++
	if s.i >= s.j {
		s.i, s.j = 0, s.j+1
	}
	for s.j >= len(s.primes) {
		key, err := rsa.GenerateKey(rand.Reader, 2048)
		if err != nil {
			return nil, nil, err
		}
		s.primes = append(s.primes, key.Primes...)
	}
	return s.primes[s.i], s.primes[s.j], nil
}

// NumReady implements [keys.PairSource]. The source is never exhausted.
func (s *primeCombiningSource) NumReady() int { return keys.MaxBufferedPairs }

// TakePair implements [keys.PairSource].
func (s *primeCombiningSource) TakePair(_ context.Context, a keys.Algorithm) (*keys.Pair, error) {
	if a != keys.RSA {
		return keys.Generate(rand.Reader, a)
	}
	p, q, err := s.nextPrimes()
	if err != nil {
		return nil, fmt.Errorf("taking lab pair: %w", err)
	}
	public, err := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).Mul(p, q), E: 65537})
	if err != nil {
		return nil, fmt.Errorf("taking lab pair: %w", err)
	}
	return keys.PairFromCompactKey(keys.RevokedPayload(a)+base64.StdEncoding.EncodeToString(public), p.Bytes())
}
