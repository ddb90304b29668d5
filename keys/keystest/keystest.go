// Package keystest provides working key pairs for tests, without the 50 ms that generating an RSA
// pair takes. The private keys are published in this repository, so only tests may import the
// package; test/archtest enforces that.
//
// See [keys.PairSource] for the contract of [NewSource].
package keystest

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	_ "embed"
	"encoding/base64"
	"fmt"
	"math/big"
	"os"
	"strings"
	"sync"

	"authd/keys"
)

//go:embed testdata/test-keys-rsa2048.txt
var embeddedPairs string

// NumPairs is the number of pregenerated RSA pairs.
const NumPairs = 64

// Pair returns the pregenerated RSA pair with index i, from 0 to NumPairs-1.
func Pair(i int) *keys.Pair {
	p, err := parsePair(embeddedPairLines()[i])
	if err != nil {
		panic(fmt.Sprintf("keystest: pair %d: %v", i, err))
	}
	return p
}

// NewSource returns a source that yields each pregenerated RSA pair once, then 2,016 pairs that
// combine their primes, and then newly generated pairs. Ed25519 pairs are always generated. The
// source is safe for concurrent use.
func NewSource() keys.PairSource { return &pairSource{unusedEmbeddedPairs: embeddedPairLines()} }

type pairSource struct {
	mu                  sync.Mutex // guards the fields below
	unusedEmbeddedPairs []string
	numMixedPrimePairs  int // number of RSA pairs requested after unusedEmbeddedPairs ran out
}

// TakePair implements [keys.PairSource].
func (s *pairSource) TakePair(ctx context.Context, a keys.Algorithm) (*keys.Pair, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if a != keys.RSA {
		return generateTestedPair(a)
	}
	if p, ok := s.takeEmbedded(); ok {
		return p, nil
	}
	s.mu.Lock()
	n := s.numMixedPrimePairs
	s.numMixedPrimePairs++
	s.mu.Unlock()
	for j := 1; j < NumPairs; j++ {
		if n < j {
			return pairFromMixedPrimes(n, j)
		}
		n -= j
	}
	return generateTestedPair(a)
}

// pairFromMixedPrimes builds a pair from one prime each of the pregenerated pairs i and j. That is
// much faster than finding new primes.
func pairFromMixedPrimes(i, j int) (*keys.Pair, error) {
	p := embeddedPrime(i)
	public, err := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).Mul(p, embeddedPrime(j)), E: 65537})
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompactKey("v=DKIM1; k=rsa; p="+base64.StdEncoding.EncodeToString(public), p.Bytes())
}

// embeddedPrime returns the prime that is stored for the pregenerated pair i.
func embeddedPrime(i int) *big.Int {
	_, private, _ := strings.Cut(embeddedPairLines()[i], " ")
	compact, err := base64.StdEncoding.DecodeString(private)
	if err != nil {
		panic(fmt.Sprintf("keystest: pair %d: %v", i, err))
	}
	return new(big.Int).SetBytes(compact)
}

func generateTestedPair(a keys.Algorithm) (*keys.Pair, error) {
	p, err := keys.Generate(rand.Reader, a)
	if err != nil {
		return nil, err
	}
	if err := p.SelfTest(); err != nil {
		return nil, err
	}
	return p, nil
}

func (s *pairSource) takeEmbedded() (*keys.Pair, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.unusedEmbeddedPairs) == 0 {
		return nil, false
	}
	p, err := parsePair(s.unusedEmbeddedPairs[0])
	s.unusedEmbeddedPairs = s.unusedEmbeddedPairs[1:]
	return p, err == nil
}

// NumReady implements [keys.PairSource].
func (s *pairSource) NumReady() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.unusedEmbeddedPairs)
}

func embeddedPairLines() []string {
	var lines []string
	scanner := bufio.NewScanner(strings.NewReader(embeddedPairs))
	for scanner.Scan() {
		if line := scanner.Text(); line != "" && !strings.HasPrefix(line, "#") {
			lines = append(lines, line)
		}
	}
	return lines
}

// parsePair parses a line of embeddedPairs, which holds the p= value and the compact private key in
// base64.
func parsePair(line string) (*keys.Pair, error) {
	public, private, _ := strings.Cut(line, " ")
	compact, err := base64.StdEncoding.DecodeString(private)
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompactKey(keys.RevokedPayload(keys.RSA)+public, compact)
}

// WriteKEKFile writes a file with a random key-encryption key of version 1.
func WriteKEKFile(path string) error {
	var key [32]byte
	rand.Read(key[:])
	return os.WriteFile(path, []byte("1 "+base64.StdEncoding.EncodeToString(key[:])+"\n"), 0o600)
}

// NewKEKs returns a store that holds key as version 1.
func NewKEKs(key [32]byte) keys.KEKStore {
	store, err := keys.ParseKEKs([]byte("1 " + base64.StdEncoding.EncodeToString(key[:])))
	if err != nil {
		panic("keystest: " + err.Error())
	}
	return store
}
