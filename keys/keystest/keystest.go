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
var committed string

// Count is how many committed RSA pairs there are.
const NumPairs = 64

// Pair is a committed RSA pair, 0 to Count-1.
func Pair(i int) *keys.Pair {
	p, err := parse(lines()[i])
	if err != nil {
		panic(fmt.Sprintf("keystest: pair %d: %v", i, err))
	}
	return p
}

// Source gives every committed RSA pair once, then 2,016 pairs of two of their primes, and then
// pairs made afresh. Ed25519 pairs are always made afresh. Safe for concurrent use.
func NewSource() keys.PairSource { return &source{left: lines()} }

type source struct {
	mu    sync.Mutex // guards what follows; taken by all methods
	left  []string
	mixed int // how many pairs were made of committed primes
}

// Take implements keys.Source.
func (s *source) TakePair(ctx context.Context, a keys.Algorithm) (*keys.Pair, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if a != keys.RSA2048 {
		return fresh(a)
	}
	if p, ok := s.takeCommitted(); ok {
		return p, nil
	}
	s.mu.Lock()
	n := s.mixed
	s.mixed++
	s.mu.Unlock()
	for j := 1; j < NumPairs; j++ {
		if n < j {
			return mix(n, j)
		}
		n -= j
	}
	return fresh(a)
}

// mix makes a pair of one prime each of two committed ones. That is much faster than finding new primes.
func mix(i, j int) (*keys.Pair, error) {
	p := prime(i)
	public, err := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).Mul(p, prime(j)), E: 65537})
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompact("v=DKIM1; k=rsa; p="+base64.StdEncoding.EncodeToString(public), p.Bytes())
}

// prime is the one in the compact form of a committed pair.
func prime(i int) *big.Int {
	_, private, _ := strings.Cut(lines()[i], " ")
	compact, err := base64.StdEncoding.DecodeString(private)
	if err != nil {
		panic(fmt.Sprintf("keystest: pair %d: %v", i, err))
	}
	return new(big.Int).SetBytes(compact)
}

func fresh(a keys.Algorithm) (*keys.Pair, error) {
	p, err := keys.Generate(rand.Reader, a)
	if err != nil {
		return nil, err
	}
	if err := p.SelfTest(); err != nil {
		return nil, err
	}
	return p, nil
}

func (s *source) takeCommitted() (*keys.Pair, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.left) == 0 {
		return nil, false
	}
	p, err := parse(s.left[0])
	s.left = s.left[1:]
	return p, err == nil
}

// Ready implements keys.Source.
func (s *source) NumReady() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.left)
}

func lines() []string {
	var found []string
	in := bufio.NewScanner(strings.NewReader(committed))
	for in.Scan() {
		if line := in.Text(); line != "" && !strings.HasPrefix(line, "#") {
			found = append(found, line)
		}
	}
	return found
}

// parse reads one line: the p= of the payload and the compact private key.
func parse(line string) (*keys.Pair, error) {
	public, private, _ := strings.Cut(line, " ")
	compact, err := base64.StdEncoding.DecodeString(private)
	if err != nil {
		return nil, err
	}
	return keys.PairFromCompact(keys.RevokedPayload(keys.RSA2048)+public, compact)
}
