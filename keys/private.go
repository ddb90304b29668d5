package keys

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
)

var (
	oidRSA     = asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 1, 1}
	oidEd25519 = asn1.ObjectIdentifier{1, 3, 101, 112} // RFC 8410, section 3
)

// ParsePrivate parses a private key in any of the formats that other tools write or that authd
// delivers to signers:
//
//   - PKCS #1 or PKCS #8 in PEM, possibly with surrounding text or escaped newlines
//   - the same in bare base64, as cloud consoles expect it
//   - an Ed25519 seed in base64, optionally followed by the public key
//   - a K*.private file from BIND
//   - a JSON document that contains one of these
//
// It rejects RSA keys of fewer than 1024 or more than 4096 bits, even or small public exponents,
// inconsistent keys, and other algorithms. If the text is something other than a private key, the
// error names its format.
func ParsePrivate(text string) (*Pair, error) {
	p, err := parsePrivate(text, 0)
	if err != nil {
		return nil, fmt.Errorf("reading private key: %w", err)
	}
	return p, nil
}

// parsePrivate parses a private key from text that was nested in depth layers of JSON or base64.
func parsePrivate(text string, depth int) (*Pair, error) {
	if len(text) > maxKeyTextSize {
		return nil, fmt.Errorf("input has %d bytes, but a key has at most %d", len(text), maxKeyTextSize)
	}
	text = trimKeyText(text)
	switch {
	case text == "":
		return nil, errors.New("input is empty")
	case depth > maxEncodingLayers:
		return nil, errors.New("input is nested too deeply: import only the key")
	case strings.HasPrefix(text, "{") || strings.HasPrefix(text, "["):
		return parsePrivateJSON(text, depth)
	case strings.Contains(text, pemBegin):
		return parsePrivatePEM(text)
	case strings.HasPrefix(text, bindPrivateHeader):
		return parseBINDPrivateKey(text)
	}
	return parsePrivateBase64(text, depth)
}

func parsePrivatePEM(text string) (*Pair, error) {
	blocks, err := findPEMBlocks(text)
	if err != nil {
		return nil, err
	}
	// Ignore other blocks next to a private key, such as its certificate.
	private := blocksWithLabelSuffix(blocks, "PRIVATE KEY")
	if len(private) > 1 {
		return nil, fmt.Errorf("input has %d private keys: import them separately", len(private))
	}
	return parsePrivateBlock(append(private, blocks...)[0])
}

func parsePrivateBlock(b pemBlock) (*Pair, error) {
	format := formatByPEMLabel[b.label]
	if b.isEncrypted() {
		format = formatEncrypted
	}
	if format != formatUnknown {
		return nil, format.mismatchError()
	}
	der, err := b.decodeDER()
	if err != nil {
		return nil, err
	}
	defer clear(der)
	p, err := parsePrivateDER(der)
	if errors.Is(err, errNoPrivateKey) {
		err = fmt.Errorf("the PEM block %q holds no private key: want PRIVATE KEY (PKCS #8) or RSA PRIVATE KEY (PKCS #1)", truncateForError(b.label))
	}
	return p, err
}

// errNoPrivateKey is returned for input in no recognized format.
var errNoPrivateKey = errors.New("no private key found: want PEM (-----BEGIN PRIVATE KEY-----), or a key in base64")

func parsePrivateDER(der []byte) (*Pair, error) {
	switch format := detectDERFormat(der); format {
	case formatPKCS1:
		return parsePKCS1(der)
	case formatPKCS8:
		return parsePKCS8(der)
	case formatUnknown:
		return nil, errNoPrivateKey
	default:
		return nil, format.mismatchError()
	}
}

// parsePrivateBase64 parses a key in bare base64, as used by cloud consoles and rspamd. A DNS
// record may follow the key, as in the output of rspamadm dkim_keygen.
func parsePrivateBase64(text string, depth int) (*Pair, error) {
	if format := detectUnsupportedTextFormat(text); format != formatUnknown {
		return nil, format.mismatchError()
	}
	lines := slices.DeleteFunc(strings.Split(text, "\n"), func(l string) bool { return strings.HasPrefix(l, ";") }) // drop comments
	key, hasRecord := strings.Join(lines, "\n"), false
	for _, marker := range []string{"_domainkey", "DKIM1", "DNSKEY", "p="} {
		if i := strings.Index(key, marker); i >= 0 {
			key = key[:strings.LastIndexByte(key[:i], '\n')+1]
			hasRecord = true
		}
	}
	if hasRecord && strings.TrimSpace(key) == "" {
		return nil, errors.New("input is a DNS record, which contains only the public key: import the matching private key; if another system signs with it, import it as a public key")
	}
	data, ok := decodeBase64Lenient(keyTextUnescaper.Replace(key))
	if !ok {
		return nil, errNoPrivateKey
	}
	defer clear(data)
	switch {
	case len(data) == ed25519.SeedSize:
		return newEd25519Pair(ed25519.NewKeyFromSeed(data)), nil
	case len(data) == ed25519.PrivateKeySize:
		return parseLibsodiumKey(data)
	case strings.Contains(string(data), pemBegin):
		return parsePrivate(string(data), depth+1)
	case detectUnsupportedTextFormat(string(data)) != formatUnknown:
		return nil, detectUnsupportedTextFormat(string(data)).mismatchError()
	}
	p, err := parsePrivateDER(data)
	if errors.Is(err, errNoPrivateKey) {
		err = fmt.Errorf("input is %d base64-encoded bytes, but not a key: an Ed25519 seed has %d bytes, or %d with the public key, and an RSA key is PKCS #1 or PKCS #8", len(data), ed25519.SeedSize, ed25519.PrivateKeySize)
	}
	return p, err
}

// parseLibsodiumKey parses an Ed25519 seed followed by its public key, the libsodium format that
// rspamadm writes.
func parseLibsodiumKey(data []byte) (*Pair, error) {
	key := ed25519.NewKeyFromSeed(data[:ed25519.SeedSize])
	if !bytes.Equal(key, data) {
		return nil, errors.New("ed25519 private and public keys do not match: the second 32 bytes are not the public key of the first")
	}
	return newEd25519Pair(key), nil
}

// parsePrivateJSON parses the only private key in a JSON document, such as authd's reply to a
// signer, a Vault secret or an export.
func parsePrivateJSON(text string, depth int) (*Pair, error) {
	paths, values, err := findJSONStrings(text, func(member, value string) bool {
		if strings.Contains(value, "PRIVATE KEY-----") {
			return true
		}
		hasKeyName := member == "key" || strings.HasSuffix(member, ".key") || strings.Contains(member, "priv") || strings.Contains(member, "seed")
		return hasKeyName && !strings.Contains(member, "pub")
	})
	if err != nil {
		return nil, err
	}
	return parseSingleKey(paths, values, func(value string) (*Pair, error) { return parsePrivate(value, depth+1) })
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
	private, err := rsaFromPrime(&rsa.PublicKey{N: n, E: int(e.Int64())}, p)
	if err != nil {
		return nil, err
	}
	// Any private exponent that inverts e is acceptable. Any other belongs to a different key.
	for _, prime := range private.Primes {
		order := new(big.Int).Sub(prime, big.NewInt(1))
		product := new(big.Int).Mul(d, e)
		if product.Mod(product, order).Cmp(big.NewInt(1)) != 0 {
			return nil, errors.New("rsa private and public keys do not match: the private exponent belongs to another key")
		}
	}
	// The key was rebuilt from one prime, as in [PairFromCompactKey], so both encode to the same
	// bytes. Check that it can be encoded.
	if _, err := x509.MarshalPKCS8PrivateKey(private); err != nil {
		return nil, fmt.Errorf("rsa key: %w", err)
	}
	return newRSAPair(private), nil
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
