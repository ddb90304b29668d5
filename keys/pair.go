package keys

import (
	"bytes"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"strings"

	"github.com/emersion/go-msgauth/dkim"
)

// Algorithm is a DKIM key algorithm. Values are kept in the log: never renumber.
type Algorithm uint8

const (
	RSA2048 Algorithm = 1 // k=rsa (RFC 6376 section 3.3.1, RFC 8301), 2048 bits
	Ed25519 Algorithm = 2 // k=ed25519 (RFC 8463)
)

// ParseAlgorithm reads "rsa2048" or "ed25519".
func ParseAlgorithm(text string) (Algorithm, error) {
	switch text {
	case "rsa2048":
		return RSA2048, nil
	case "ed25519":
		return Ed25519, nil
	}
	return 0, fmt.Errorf("algorithm %q, want rsa2048 or ed25519", truncateForError(text))
}

// String is the name used in the API.
func (a Algorithm) String() string {
	switch a {
	case RSA2048:
		return "rsa2048"
	case Ed25519:
		return "ed25519"
	}
	return fmt.Sprintf("algorithm %d", uint8(a))
}

func (a Algorithm) isValid() bool { return a == RSA2048 || a == Ed25519 }

// Pair is a private key with its public key. It prints as its public key.
// Safe for concurrent use.
type Pair struct {
	public  PublicKey
	payload string
	// reveal hides the private key behind a function, so that even a struct that holds
	// a Pair in an unexported field, where fmt asks no method of ours, prints an address.
	// A pointer would not do: fmt follows it for a verb that does not fit.
	private func() *privateKey
}

type privateKey struct {
	rsa *rsa.PrivateKey
	ed  ed25519.PrivateKey
	lab []byte // compact form of a lab pair, which cannot sign
}

func newPair(public PublicKey, private privateKey) *Pair {
	return &Pair{public: public, payload: public.Payload(), private: func() *privateKey { return &private }}
}

// Generate makes a pair from the random source. An RSA pair costs 35 to 50 ms
// of one core, an Ed25519 pair microseconds. Since Go 1.26 crypto/rsa takes its
// randomness from the system whatever the source.
func Generate(random io.Reader, a Algorithm) (*Pair, error) {
	switch a {
	case RSA2048:
		key, err := rsa.GenerateKey(random, newRSABits)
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
	public := PublicKey{Algorithm: RSA2048, rsa: &key.PublicKey}
	return newPair(public, privateKey{rsa: key})
}

func newEd25519Pair(key ed25519.PrivateKey) *Pair {
	public := PublicKey{Algorithm: Ed25519, ed: key.Public().(ed25519.PublicKey)}
	return newPair(public, privateKey{ed: key})
}

// rsaFromPrime makes the whole key from the public key and one prime.
func rsaFromPrime(public *rsa.PublicKey, prime *big.Int) (*rsa.PrivateKey, error) {
	if prime.Sign() <= 0 || prime.BitLen() >= public.N.BitLen() {
		return nil, errors.New("rsa halves do not match: the prime does not divide the modulus")
	}
	one := big.NewInt(1)
	other, remainder := new(big.Int).QuoRem(public.N, prime, new(big.Int))
	if remainder.Sign() != 0 || prime.Cmp(one) == 0 {
		return nil, errors.New("rsa halves do not match: the prime does not divide the modulus")
	}
	// The exponent of FIPS 186-5 appendix A.1.1: modulo lcm(p-1, q-1).
	p1, q1 := new(big.Int).Sub(prime, one), new(big.Int).Sub(other, one)
	lcm := new(big.Int).Mul(p1, q1)
	lcm.Quo(lcm, new(big.Int).GCD(nil, nil, p1, q1))
	d := new(big.Int).ModInverse(big.NewInt(int64(public.E)), lcm)
	if d == nil {
		return nil, errors.New("rsa public exponent does not fit the primes")
	}
	key := &rsa.PrivateKey{PublicKey: *public, D: d, Primes: []*big.Int{prime, other}}
	key.Precompute()
	if err := key.Validate(); err != nil {
		return nil, fmt.Errorf("rsa halves do not match: %w", err)
	}
	return key, nil
}

// Restore makes the pair again from its payload and compact form. The compact
// form stays the caller's, who should clear it.
func PairFromCompact(payload string, compact []byte) (*Pair, error) {
	if p, ok := labPairFromCompact(payload, compact); ok {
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
			return nil, errors.New("restoring pair: ed25519 halves do not match")
		}
		return newEd25519Pair(key), nil
	}
	key, err := rsaFromPrime(public.rsa, new(big.Int).SetBytes(compact))
	if err != nil {
		return nil, fmt.Errorf("restoring pair: %w", err)
	}
	return newRSAPair(key), nil
}

// checkMessage is what Check signs. Its header fields are those that a signer of
// ours would name.
const selfTestMessage = "From: check@authd.example\r\nTo: check@authd.example\r\nSubject: check\r\n" +
	"Date: Thu, 01 Jan 2026 00:00:00 +0000\r\nMessage-ID: <check@authd.example>\r\n\r\nIs this key whole?\r\n"

// Check signs a message with the pair and verifies it against Payload, through
// go-msgauth as a receiver would.
func (p *Pair) SelfTest() error {
	if p.private().lab != nil {
		return fmt.Errorf("checking pair: %w", errLabPair)
	}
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

// Algorithm is the pair's algorithm; imported RSA keys up to 4096 bits are RSA2048.
func (p *Pair) Algorithm() Algorithm { return p.public.Algorithm }

// CheckNew refuses RSA of fewer than 2,048 bits, which is too short for a new key.
func (p *Pair) CheckNewKeySize() error { return p.public.CheckNewKeySize() }

// CheckNew is Pair.CheckNew for a public key.
func (p PublicKey) CheckNewKeySize() error {
	if p.rsa != nil && p.rsa.N.BitLen() < newRSABits {
		return fmt.Errorf("rsa key of %d bits, at least %d wanted: make a new one", p.rsa.N.BitLen(), newRSABits)
	}
	return nil
}

// Payload is the TXT payload that publishes the public key: "v=DKIM1; k=rsa; p=…".
func (p *Pair) Payload() string { return p.payload }

// Compact is the private key in its smallest form: RSA one prime (the rest
// follows from the public key), Ed25519 the seed. Handle like the key itself:
// the caller clears it after use.
func (p *Pair) CompactPrivateKey() []byte {
	switch {
	case p.private().lab != nil:
		return bytes.Clone(p.private().lab)
	case p.private().rsa != nil:
		return p.private().rsa.Primes[0].Bytes()
	}
	return p.private().ed.Seed()
}

// PKCS8 is the private key as PKCS #8 PEM (RFC 5958). Of a lab pair it is an
// RSA-sized block that no parser takes for a key.
func (p *Pair) PKCS8() []byte {
	var der []byte
	switch {
	case p.private().lab != nil:
		return pem.EncodeToMemory(&pem.Block{Type: "LAB KEY", Bytes: p.private().lab})
	case p.private().rsa != nil:
		der, _ = x509.MarshalPKCS8PrivateKey(p.private().rsa)
	default:
		der, _ = x509.MarshalPKCS8PrivateKey(p.private().ed)
	}
	if der == nil {
		panic("keys: a checked pair does not encode")
	}
	defer clear(der)
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
}

// Seed is an Ed25519 pair's 32-byte seed in base64, as rspamd reads it; empty
// for RSA. One in 64 begins with a slash. rspamd would take it for the path of a
// file, and not sign, so this one begins with a line end, which base64 ignores.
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

// Signer signs with the private key, for go-msgauth's dkim.SignOptions. The
// signer of a lab pair answers every call with an error.
func (p *Pair) Signer() crypto.Signer {
	switch {
	case p.private().lab != nil:
		return labSigner{p.public.rsa}
	case p.private().rsa != nil:
		return p.private().rsa
	}
	return p.private().ed
}

// errLab is why a lab pair does not sign.
var errLabPair = errors.New("this is a lab pair, made for scale tests: it cannot sign")

type labSigner struct{ public *rsa.PublicKey }

func (s labSigner) Public() crypto.PublicKey { return s.public }

func (s labSigner) Sign(io.Reader, []byte, crypto.SignerOpts) ([]byte, error) { return nil, errLabPair }

// String is the public key.
func (p Pair) String() string {
	if p.private == nil {
		return "no pair"
	}
	return p.payload
}

// GoString is the public key.
func (p Pair) GoString() string { return fmt.Sprintf("keys.Pair(%q)", p.String()) }

// Format writes the public key, whatever the verb.
func (p Pair) Format(f fmt.State, verb rune) {
	if verb == 'v' && f.Flag('#') {
		_, _ = io.WriteString(f, p.GoString())
		return
	}
	_, _ = io.WriteString(f, p.String())
}

// LogValue is the public key.
func (p Pair) LogValue() slog.Value { return slog.StringValue(p.String()) }

// MarshalText is the public key, so that JSON and CBOR hold nothing more.
func (p Pair) MarshalText() ([]byte, error) { return []byte(p.String()), nil }
