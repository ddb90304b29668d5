// Package keystest gives real key pairs to tests that sign, without the 50 ms
// that each RSA pair costs. The private keys are public, in this repository:
// only tests may import this package, and internal/archtest enforces that.
//
// Read keys for what a Source promises.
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
	"strings"
	"sync"

	"authd/keys"
)

//go:embed testdata/test-keys-rsa2048.txt
var embeddedPairs string

// Count is how many committed RSA pairs there are.
const NumPairs = 64

// Pair is a committed RSA pair, 0 to Count-1.
func Pair(i int) *keys.Pair {
	p, err := parsePair(embeddedLines()[i])
	if err != nil {
		panic(fmt.Sprintf("keystest: pair %d: %v", i, err))
	}
	return p
}

// Source gives every committed RSA pair once, then 2,016 pairs of two of their primes, and then
// pairs made afresh. Ed25519 pairs are always made afresh. Safe for concurrent use.
func NewSource() keys.PairSource { return &pairSource{unused: embeddedLines()} }

type pairSource struct {
	mu       sync.Mutex // guards what follows; taken by all methods
	unused   []string
	numMixed int // how many pairs were made of committed primes
}

// Take implements keys.Source.
func (s *pairSource) TakePair(ctx context.Context, a keys.Algorithm) (*keys.Pair, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if a != keys.RSA2048 {
		return generateTestedPair(a)
	}
	if p, ok := s.takeEmbedded(); ok {
		return p, nil
	}
	s.mu.Lock()
	n := s.numMixed
	s.numMixed++
	s.mu.Unlock()
	for j := 1; j < NumPairs; j++ {
		if n < j {
			return pairFromMixedPrimes(n, j)
		}
		n -= j
	}
	return generateTestedPair(a)
}

// mix makes a pair of one prime each of two committed ones. That is much faster than finding new primes.
func pairFromMixedPrimes(i, j int) (*keys.Pair, error) {
	p := embeddedPrime(i)
	public, err := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).Mul(p, embeddedPrime(j)), E: 65537})
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompact("v=DKIM1; k=rsa; p="+base64.StdEncoding.EncodeToString(public), p.Bytes())
}

// prime is the one in the compact form of a committed pair.
func embeddedPrime(i int) *big.Int {
	_, private, _ := strings.Cut(embeddedLines()[i], " ")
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
	if len(s.unused) == 0 {
		return nil, false
	}
	p, err := parsePair(s.unused[0])
	s.unused = s.unused[1:]
	return p, err == nil
}

// Ready implements keys.Source.
func (s *pairSource) NumReady() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.unused)
}

func embeddedLines() []string {
	var lines []string
	scanner := bufio.NewScanner(strings.NewReader(embeddedPairs))
	for scanner.Scan() {
		if line := scanner.Text(); line != "" && !strings.HasPrefix(line, "#") {
			lines = append(lines, line)
		}
	}
	return lines
}

// parse reads one line: the p= of the payload and the compact private key.
func parsePair(line string) (*keys.Pair, error) {
	public, private, _ := strings.Cut(line, " ")
	compact, err := base64.StdEncoding.DecodeString(private)
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompact(keys.RevokedPayload(keys.RSA2048)+public, compact)
}
