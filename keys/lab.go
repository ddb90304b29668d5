//go:build lab

package keys

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"math/big"
	"sync"
	"sync/atomic"
)

// labPrivateKeySize is the size in bytes of a lab pair's compact private key, which equals that of
// a real prime.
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
	var label [17]byte
	label[0] = byte(a)
	binary.BigEndian.PutUint64(label[1:], s.seed)
	binary.BigEndian.PutUint64(label[9:], s.pairCounter.Add(1))
	if a == Ed25519 {
		seed := sha256.Sum256(label[:])
		return Generate(bytes.NewReader(seed[:]), Ed25519)
	}
	compact := make([]byte, labPrivateKeySize)
	fillPseudorandom(compact, label[:])
	return newFakePair(compact), nil
}

// NumReady implements [PairSource]. The source is never exhausted.
func (s *fakePairSource) NumReady() int { return MaxBufferedPairs }

// NewPrimeCombiningSource returns a source of working RSA pairs, most of which take about a
// millisecond, because it combines each prime that it generates with all earlier ones. The pairs are
// distinct, but insecure: two public keys with a common prime reveal both private keys.
func NewPrimeCombiningSource() PairSource { return new(primeCombiningSource) }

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
		key, err := rsa.GenerateKey(rand.Reader, newKeyRSABits)
		if err != nil {
			return nil, nil, err
		}
		s.primes = append(s.primes, key.Primes...)
	}
	return s.primes[s.i], s.primes[s.j], nil
}

// NumReady implements [PairSource]. The source is never exhausted.
func (s *primeCombiningSource) NumReady() int { return MaxBufferedPairs }

// TakePair implements [PairSource].
func (s *primeCombiningSource) TakePair(_ context.Context, a Algorithm) (*Pair, error) {
	if a != RSA {
		return Generate(rand.Reader, a)
	}
	p, q, err := s.nextPrimes()
	if err != nil {
		return nil, fmt.Errorf("taking lab pair: %w", err)
	}
	key, err := rsaFromPrime(&rsa.PublicKey{N: new(big.Int).Mul(p, q), E: minRSAExponent}, p)
	if err != nil {
		return nil, fmt.Errorf("taking lab pair: %w", err)
	}
	return newRSAPair(key), nil
}

// newFakePair derives a fake public key from compact, which lets [PairFromCompactKey] recognize a
// lab pair.
//
// Taking a buffered real pair costs nothing, so this function must be cheap too. It therefore
// assembles the DER by hand.
func newFakePair(compact []byte) *Pair {
	const offset = len(spkiPrefix)
	var spki [offset + newKeyRSABits/8 + len(spkiSuffix)]byte
	copy(spki[:], spkiPrefix)
	modulus := spki[offset : offset+newKeyRSABits/8]
	fillPseudorandom(modulus, compact)
	modulus[0] |= 0xc0
	modulus[len(modulus)-1] |= 1
	copy(spki[offset+len(modulus):], spkiSuffix)
	public := PublicKey{Algorithm: RSA, rsa: &rsa.PublicKey{N: new(big.Int).SetBytes(modulus), E: minRSAExponent}}
	payload := payloadPrefix(RSA) + base64.StdEncoding.EncodeToString(spki[:])
	return &Pair{
		public:  public,
		payload: payload,
		private: func() *privateKey { return &privateKey{fakeCompact: compact} },
	}
}

// These bytes precede and follow the modulus in the SubjectPublicKeyInfo of a 2048-bit key with
// exponent 65537 (RFC 8017, appendix A.1.1).
const (
	spkiPrefix = "\x30\x82\x01\x22\x30\x0d\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00" +
		"\x03\x82\x01\x0f\x00\x30\x82\x01\x0a\x02\x82\x01\x01\x00"
	spkiSuffix = "\x02\x03\x01\x00\x01"
)

func fakePairFromCompact(payload string, compact []byte) (*Pair, bool) {
	if len(compact) != labPrivateKeySize {
		return nil, false
	}
	p := newFakePair(bytes.Clone(compact))
	return p, p.payload == payload
}

// fillPseudorandom fills out with pseudorandom bytes derived from seed. The length of out must be a
// multiple of eight.
func fillPseudorandom(out, seed []byte) {
	sum := sha256.Sum256(seed)
	state := binary.LittleEndian.Uint64(sum[:])
	for ; len(out) > 0; out = out[8:] { // SplitMix64
		state += 0x9e3779b97f4a7c15
		z := (state ^ state>>30) * 0xbf58476d1ce4e5b9
		z = (z ^ z>>27) * 0x94d049bb133111eb
		binary.LittleEndian.PutUint64(out, z^z>>31)
	}
}
