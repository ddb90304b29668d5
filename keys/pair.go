package keys

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"strings"
	"sync"

	"github.com/emersion/go-msgauth/dkim"
)

// An Algorithm is a DKIM key type. The values are stored in the log, so they must never change.
type Algorithm uint8

const (
	RSA     Algorithm = 1 // k=rsa (RFC 6376, section 3.3.1; RFC 8301), generated with 2048 bits
	Ed25519 Algorithm = 2 // k=ed25519 (RFC 8463)
)

// ParseAlgorithm parses "rsa" or "ed25519".
func ParseAlgorithm(text string) (Algorithm, error) {
	switch text {
	case "rsa":
		return RSA, nil
	case "ed25519":
		return Ed25519, nil
	}
	return 0, fmt.Errorf("unknown algorithm %.60q, want rsa or ed25519", text)
}

// String returns the algorithm's name in the API.
func (a Algorithm) String() string {
	switch a {
	case RSA:
		return "rsa"
	case Ed25519:
		return "ed25519"
	}
	return fmt.Sprintf("algorithm %d", uint8(a))
}

func (a Algorithm) isValid() bool { return a == RSA || a == Ed25519 }

// A Pair is a private key and its public key. Printing, logging or marshaling a Pair shows only the
// public key. A Pair is safe for concurrent use.
type Pair struct {
	public  PublicKey
	payload string
	// private is a function so that fmt prints only an address, even if the Pair is in an
	// unexported field, where fmt cannot call its methods. A pointer would not suffice, because fmt
	// follows it when the verb does not fit.
	private func() *privateKey
}

type privateKey struct {
	rsa *rsa.PrivateKey
	// rsaSigner returns a copy of rsa that is ready to sign. Preparing it takes longer than restoring
	// the key, and most keys are only passed on to mail servers.
	rsaSigner func() *rsa.PrivateKey
	ed        ed25519.PrivateKey
}

func newPair(public PublicKey, private privateKey) *Pair {
	return &Pair{public: public, payload: public.Payload(), private: func() *privateKey { return &private }}
}

// Generate generates a key pair. An RSA pair takes 35 to 50 ms of CPU time, and an Ed25519 pair
// takes microseconds. Only Ed25519 reads from random: since Go 1.26, crypto/rsa always uses the
// system's source.
func Generate(random io.Reader, a Algorithm) (*Pair, error) {
	switch a {
	case RSA:
		key, err := rsa.GenerateKey(random, newKeyRSABits)
		if err != nil {
			return nil, fmt.Errorf("generating rsa key: %w", err)
		}
		return newRSAPair(key), nil
	case Ed25519:
		var seed [ed25519.SeedSize]byte
		defer clear(seed[:])
		if _, err := io.ReadFull(random, seed[:]); err != nil {
			return nil, fmt.Errorf("generating ed25519 key: %w", err)
		}
		return newEd25519Pair(ed25519.NewKeyFromSeed(seed[:])), nil
	}
	return nil, fmt.Errorf("generating key: %s is unknown", a)
}

func newRSAPair(key *rsa.PrivateKey) *Pair {
	public := PublicKey{Algorithm: RSA, rsa: &key.PublicKey}
	signer := sync.OnceValue(func() *rsa.PrivateKey {
		prepared := *key
		prepared.Precompute()
		return &prepared
	})
	return newPair(public, privateKey{rsa: key, rsaSigner: signer})
}

func newEd25519Pair(key ed25519.PrivateKey) *Pair {
	public := PublicKey{Algorithm: Ed25519, ed: key.Public().(ed25519.PublicKey)}
	return newPair(public, privateKey{ed: key})
}

// rsaFromPrime reconstructs an RSA private key from the public key and one prime.
func rsaFromPrime(public *rsa.PublicKey, prime *big.Int) (*rsa.PrivateKey, error) {
	if prime.Sign() <= 0 || prime.BitLen() >= public.N.BitLen() {
		return nil, errors.New("rsa private and public keys do not match: the prime does not divide the modulus")
	}
	one := big.NewInt(1)
	other, remainder := new(big.Int).QuoRem(public.N, prime, new(big.Int))
	if remainder.Sign() != 0 || prime.Cmp(one) == 0 {
		return nil, errors.New("rsa private and public keys do not match: the prime does not divide the modulus")
	}
	// Compute the private exponent modulo lcm(p-1, q-1), as in FIPS 186-5, appendix A.1.1.
	p1 := new(big.Int).Sub(prime, one)
	q1 := new(big.Int).Sub(other, one)
	lcm := new(big.Int).Mul(p1, q1)
	lcm.Quo(lcm, new(big.Int).GCD(nil, nil, p1, q1))
	d := new(big.Int).ModInverse(big.NewInt(int64(public.E)), lcm)
	if d == nil {
		return nil, errors.New("rsa public exponent has no inverse for these primes")
	}
	key := &rsa.PrivateKey{PublicKey: *public, D: d, Primes: []*big.Int{prime, other}}
	// Otherwise Precompute derives Qinv by an exponentiation, which takes longer than all the rest.
	key.Precomputed.Dp = new(big.Int).Mod(d, p1)
	key.Precomputed.Dq = new(big.Int).Mod(d, q1)
	key.Precomputed.Qinv = new(big.Int).ModInverse(other, prime)
	if key.Precomputed.Qinv == nil {
		return nil, errors.New("rsa primes have a common factor")
	}
	return key, nil
}

// PairFromCompactKey reconstructs a pair from the results of [Pair.Payload] and
// [Pair.CompactPrivateKey]. It does not retain compact, which the caller should clear.
func PairFromCompactKey(payload string, compact []byte) (*Pair, error) {
	if p, ok := fakePairFromCompact(payload, compact); ok {
		return p, nil
	}
	public, err := ParseRecord(payload)
	if err != nil {
		return nil, fmt.Errorf("restoring pair: %w", err)
	}
	if public.Algorithm == Ed25519 {
		if len(compact) != ed25519.SeedSize {
			return nil, fmt.Errorf("restoring pair: ed25519 seed of %d bytes, want %d", len(compact), ed25519.SeedSize)
		}
		key := ed25519.NewKeyFromSeed(compact)
		if !public.ed.Equal(key.Public()) {
			return nil, errors.New("restoring pair: ed25519 private and public keys do not match")
		}
		return newEd25519Pair(key), nil
	}
	key, err := rsaFromPrime(public.rsa, new(big.Int).SetBytes(compact))
	if err != nil {
		return nil, fmt.Errorf("restoring pair: %w", err)
	}
	return newRSAPair(key), nil
}

// selfTestMessage is the message that [Pair.SelfTest] signs. It has the header fields that authd's
// agents would sign.
const selfTestMessage = "From: check@authd.example\r\nTo: check@authd.example\r\nSubject: check\r\n" +
	"Date: Thu, 01 Jan 2026 00:00:00 +0000\r\nMessage-ID: <check@authd.example>\r\n\r\nIs this key whole?\r\n"

// SelfTest signs a message with the pair, and verifies the DKIM signature against [Pair.Payload] as
// a receiving mail server would.
func (p *Pair) SelfTest() error {
	var signed bytes.Buffer
	err := dkim.Sign(&signed, strings.NewReader(selfTestMessage), &dkim.SignOptions{
		Domain:   "authd.example",
		Selector: "check",
		Signer:   p.Signer(),
		Hash:     crypto.SHA256,
	})
	if err != nil {
		return fmt.Errorf("checking pair: signing: %w", err)
	}
	results, err := dkim.VerifyWithOptions(&signed, &dkim.VerifyOptions{
		LookupTXT: func(string) ([]string, error) { return []string{p.payload}, nil },
	})
	if err != nil {
		return fmt.Errorf("checking pair: verifying: %w", err)
	}
	if len(results) != 1 {
		return fmt.Errorf("checking pair: verifying: %d signatures found, want 1", len(results))
	}
	if results[0].Err != nil {
		return fmt.Errorf("checking pair: verifying: %w", results[0].Err)
	}
	return nil
}

// Algorithm returns the pair's algorithm. It is [RSA] for imported RSA keys of any size.
func (p *Pair) Algorithm() Algorithm { return p.public.Algorithm }

// Payload returns the text of the TXT record that publishes the public key, such as "v=DKIM1;
// k=rsa; p=…".
func (p *Pair) Payload() string { return p.payload }

// CompactPrivateKey returns the smallest encoding of the private key: one prime for RSA, from which
// the public key yields the rest, or the seed for Ed25519. The result is secret, and the caller
// should clear it after use.
func (p *Pair) CompactPrivateKey() []byte {
	if key := p.private().rsa; key != nil {
		return key.Primes[0].Bytes()
	}
	return p.private().ed.Seed()
}

// PKCS8 returns the private key in PEM-encoded PKCS #8 (RFC 5958). For a fake pair from a scale
// test, it returns a PEM block that no parser accepts as a key.
func (p *Pair) PKCS8() []byte {
	if key := p.private().rsa; key != nil && key.D == nil {
		return pem.EncodeToMemory(&pem.Block{Type: "LAB KEY", Bytes: p.CompactPrivateKey()})
	}
	der, err := p.private().marshalPKCS8()
	if err != nil {
		panic("keys: cannot marshal a valid private key")
	}
	defer clear(der)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// marshalPKCS8 is like [x509.MarshalPKCS8PrivateKey], but does not prepare an RSA key for signing.
func (k *privateKey) marshalPKCS8() ([]byte, error) {
	if k.rsa == nil {
		return x509.MarshalPKCS8PrivateKey(k.ed)
	}
	inner, err := asn1.Marshal(pkcs1Key{
		N: k.rsa.N, E: big.NewInt(int64(k.rsa.E)), D: k.rsa.D, P: k.rsa.Primes[0], Q: k.rsa.Primes[1],
		DP: k.rsa.Precomputed.Dp, DQ: k.rsa.Precomputed.Dq, Coefficient: k.rsa.Precomputed.Qinv,
	})
	if err != nil {
		return nil, err
	}
	defer clear(inner)
	outer := pkcs8Key{PrivateKey: inner}
	outer.Algorithm.OID, outer.Algorithm.Parameters = oidRSA, asn1.NullRawValue
	return asn1.Marshal(outer)
}

// SeedBase64 returns the 32-byte seed of an Ed25519 pair in base64, the format that rspamd reads.
// It returns "" for an RSA pair.
//
// One encoded seed in 64 begins with a slash, which rspamd would mistake for a file path. Such a
// seed is prefixed with a newline, which base64 decoders ignore.
func (p *Pair) SeedBase64() string {
	if p.private().ed == nil {
		return ""
	}
	seed := p.private().ed.Seed()
	defer clear(seed)
	text := base64.StdEncoding.EncodeToString(seed)
	if text[0] == '/' {
		text = "\n" + text
	}
	return text
}

// Signer returns the private key as a [crypto.Signer]. For a fake pair from a scale test, every
// call to Sign fails.
func (p *Pair) Signer() crypto.Signer {
	if p.private().rsa != nil {
		return p.private().rsaSigner()
	}
	return p.private().ed
}

// String returns the public key's TXT payload.
func (p Pair) String() string {
	if p.private == nil {
		return "no pair"
	}
	return p.payload
}

// Format implements [fmt.Formatter]. It writes only the public key, for every verb.
func (p Pair) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, p.String()) }

// MarshalText returns only the public key, so that encoders never see the private key.
func (p Pair) MarshalText() ([]byte, error) { return []byte(p.String()), nil }
