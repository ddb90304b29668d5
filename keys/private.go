package keys

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rsa"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"strings"

	"authd/internal/textfile"
)

var (
	oidRSA     = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 1, 1}
	oidEd25519 = asn1.ObjectIdentifier{1, 3, 101, 112} // RFC 8410, section 3
)

// maxKeyTextSize limits the size of a key file in bytes. A 4096-bit key in PEM needs 3.3 KiB.
const maxKeyTextSize = 16 << 10

// errKeyFormat names the formats that [ParsePrivate] accepts.
var errKeyFormat = errors.New("want an RSA or Ed25519 private key in PEM or base64 (PKCS #1, PKCS #8, " +
	"or an Ed25519 seed)")

// ParsePrivate parses a private key in one of these formats:
//
//   - PKCS #1 or PKCS #8 in PEM, possibly with surrounding text
//   - the same in bare base64
//   - an Ed25519 seed in base64, optionally followed by the public key
//
// It rejects RSA keys of fewer than 1024 or more than 4096 bits, even or small public exponents,
// inconsistent keys, and other algorithms. Its errors never quote the key.
func ParsePrivate(text string) (*Pair, error) {
	p, err := parsePrivate(text)
	if err != nil {
		return nil, fmt.Errorf("reading private key: %w", err)
	}
	return p, nil
}

func parsePrivate(text string) (*Pair, error) {
	if len(text) > maxKeyTextSize {
		return nil, fmt.Errorf("input has %d bytes, but a key has at most %d", len(text), maxKeyTextSize)
	}
	text = string(textfile.TrimLines([]byte(text)))
	if strings.Contains(text, pemBegin) {
		return parsePrivatePEM(text)
	}
	data, err := base64.StdEncoding.DecodeString(text)
	defer clear(data)
	switch {
	case err != nil:
		return nil, fmt.Errorf("unknown format: %w", errKeyFormat)
	case len(data) == 0:
		return nil, fmt.Errorf("input is empty: %w", errKeyFormat)
	case len(data) == ed25519.SeedSize:
		return newEd25519Pair(ed25519.NewKeyFromSeed(data)), nil
	case len(data) == ed25519.PrivateKeySize:
		return parseLibsodiumKey(data)
	}
	return parsePrivateDER(data)
}

const pemBegin = "-----BEGIN "

// parsePrivatePEM parses the only private key in text, which must contain pemBegin. It ignores other
// blocks, such as the key's certificate.
func parsePrivatePEM(text string) (*Pair, error) {
	var all, private []*pem.Block
	for b, rest := pem.Decode([]byte(text)); b != nil; b, rest = pem.Decode(rest) {
		defer clear(b.Bytes)
		all = append(all, b)
		if strings.HasSuffix(b.Type, "PRIVATE KEY") {
			private = append(private, b)
		}
	}
	if len(all) != strings.Count(text, pemBegin) { // pem.Decode skips damaged blocks
		return nil, fmt.Errorf("a PEM block is damaged, so copy the whole file unchanged: %w", errKeyFormat)
	}
	if len(private) > 1 {
		return nil, fmt.Errorf("input has %d private keys: import them separately", len(private))
	}
	switch b := append(private, all...)[0]; {
	case b.Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(b.Headers["Proc-Type"], "ENCRYPTED"):
		return nil, errors.New("the key is encrypted: decrypt it first, " +
			"for example with openssl pkey -in FILE -out DECRYPTED")
	case b.Type == "PRIVATE KEY" || b.Type == "RSA PRIVATE KEY":
		return parsePrivateDER(b.Bytes)
	default:
		return nil, fmt.Errorf("input is a PEM block of type %.60q: %w", b.Type, errKeyFormat)
	}
}

// parsePrivateDER parses PKCS #8 or PKCS #1.
func parsePrivateDER(der []byte) (*Pair, error) {
	if _, err := asn1.Unmarshal(der, new(pkcs8Key)); err == nil {
		return parsePKCS8(der)
	}
	if _, err := asn1.Unmarshal(der, new(pkcs1Key)); err == nil {
		return parsePKCS1(der)
	}
	return nil, fmt.Errorf("input is valid base64, but not a key: %w", errKeyFormat)
}

// parseLibsodiumKey parses an Ed25519 seed followed by its public key, the libsodium format that
// rspamadm writes.
func parseLibsodiumKey(data []byte) (*Pair, error) {
	key := ed25519.NewKeyFromSeed(data[:ed25519.SeedSize])
	if !bytes.Equal(key, data) {
		return nil, errors.New("ed25519 private and public keys do not match: " +
			"the second 32 bytes are not the public key of the first")
	}
	return newEd25519Pair(key), nil
}

// unsupportedAlgorithmNames describes, by OID, key algorithms that DKIM does not support.
var unsupportedAlgorithmNames = map[string]string{
	"1.2.840.10045.2.1":     "an EC key",
	"1.2.840.10040.4.1":     "a DSA key",
	"1.2.840.113549.1.1.10": "a key restricted to RSASSA-PSS",
	"1.3.101.110":           "an X25519 key", "1.3.101.111": "an X448 key", "1.3.101.113": "an Ed448 key",
}

// unsupportedAlgorithm returns the error for a key whose algorithm, given as an OID, DKIM does not
// support.
func unsupportedAlgorithm(algorithm string) error {
	name, ok := unsupportedAlgorithmNames[algorithm]
	if !ok {
		name = fmt.Sprintf("a key of algorithm %.60s", algorithm)
	}
	return errors.New("input is " + name + ", which DKIM does not support: generate an RSA or Ed25519 key")
}

// pkcs8Key is the OneAsymmetricKey structure of RFC 5958, section 2. PublicKey may be present if
// Version is 1.
type pkcs8Key struct {
	Version   int
	Algorithm struct {
		OID        asn1.ObjectIdentifier
		Parameters asn1.RawValue `asn1:"optional"`
	}
	PrivateKey []byte
	Attributes asn1.RawValue `asn1:"optional,tag:0"`
	PublicKey  asn1.RawValue `asn1:"optional,tag:1"`
}

func parsePKCS8(der []byte) (*Pair, error) {
	var key pkcs8Key
	if err := unmarshalExactDER(der, &key); err != nil {
		return nil, fmt.Errorf("PKCS #8: %w", err)
	}
	defer clear(key.PrivateKey)
	switch {
	case key.Algorithm.OID.Equal(oidRSA):
		return parsePKCS1(key.PrivateKey)
	case key.Algorithm.OID.Equal(oidEd25519):
		return parseEd25519Seed(key.PrivateKey)
	}
	return nil, unsupportedAlgorithm(key.Algorithm.OID.String())
}

// parseEd25519Seed parses a CurvePrivateKey (RFC 8410, section 7).
func parseEd25519Seed(der []byte) (*Pair, error) {
	var seed []byte
	if err := unmarshalExactDER(der, &seed); err != nil {
		return nil, fmt.Errorf("ed25519 key: %w", err)
	}
	defer clear(seed)
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("ed25519 seed of %d bytes, want %d", len(seed), ed25519.SeedSize)
	}
	return newEd25519Pair(ed25519.NewKeyFromSeed(seed)), nil
}

// pkcs1Key is the RSAPrivateKey structure of RFC 8017, appendix A.1.2. Package crypto/x509 can
// parse it too, but its errors do not tell the user how to fix the problem.
type pkcs1Key struct {
	Version             int
	N, E, D, P, Q       *big.Int
	DP, DQ, Coefficient *big.Int
	OtherPrimeInfos     asn1.RawValue `asn1:"optional"`
}

func parsePKCS1(der []byte) (*Pair, error) {
	var key pkcs1Key
	if err := unmarshalExactDER(der, &key); err != nil {
		return nil, fmt.Errorf("PKCS #1: %w", err)
	}
	if key.Version != 0 || len(key.OtherPrimeInfos.FullBytes) > 0 {
		return nil, errors.New("rsa key has more than two primes: generate a two-prime key")
	}
	return rsaFromNumbers(key.N, key.E, key.D, key.P, key.Q)
}

// rsaFromNumbers validates the components of an RSA private key and returns them as a pair.
func rsaFromNumbers(n, e, d, p, q *big.Int) (*Pair, error) {
	if err := checkRSAPublic(n, e); err != nil {
		return nil, err
	}
	if err := checkRSAPrivate(n, p, q); err != nil {
		return nil, err
	}
	pair, err := testedRSAPair(&rsa.PublicKey{N: n, E: int(e.Int64())}, d, p)
	if err != nil && !(p.ProbablyPrime(0) && q.ProbablyPrime(0)) {
		return nil, errors.New("rsa prime is not prime")
	}
	return pair, err
}

// testedRSAPair returns the pair with the private exponent d and the prime p, if it passes
// [Pair.SelfTest]. It does not test separately that the factors are prime, because a signature that
// verifies already amounts to a Fermat test of both. A stronger test would stop only users who
// weaken their own key on purpose, and would take most of the time of an import.
func testedRSAPair(public *rsa.PublicKey, d, p *big.Int) (*Pair, error) {
	private, err := rsaFromPrime(public, p)
	if err != nil {
		return nil, err
	}
	private.Precompute()
	if err := private.Validate(); err != nil {
		return nil, fmt.Errorf("rsa private and public keys do not match: %w", err)
	}
	// Any private exponent that inverts e is acceptable. Any other belongs to a different key.
	for _, prime := range private.Primes {
		order := new(big.Int).Sub(prime, big.NewInt(1))
		product := new(big.Int).Mul(d, big.NewInt(int64(public.E)))
		if product.Mod(product, order).Cmp(big.NewInt(1)) != 0 {
			return nil, errors.New("rsa private and public keys do not match: " +
				"the private exponent belongs to another key")
		}
	}
	pair := newRSAPair(private)
	if err := pair.SelfTest(); err != nil {
		return nil, err
	}
	return pair, nil
}

func unmarshalExactDER(der []byte, v any) error {
	rest, err := asn1.Unmarshal(der, v)
	if err != nil {
		return err
	}
	if len(rest) > 0 {
		return fmt.Errorf("%d trailing bytes", len(rest))
	}
	return nil
}
