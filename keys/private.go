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
	oidEd25519 = asn1.ObjectIdentifier{1, 3, 101, 112} // RFC 8410 section 3
)

// ParsePrivate reads a private key as other tools write it, and as this one gives it to
// signers:
//
//   - PEM, PKCS #1 or PKCS #8, with other text around it or its line ends escaped;
//   - the same in base64 without header and footer, as cloud consoles want it;
//   - an Ed25519 seed in base64, alone or followed by the public key;
//   - a K….private file of BIND;
//   - a JSON document with one of these.
//
// It refuses RSA below 1024 or above 4096 bits, an even or small public exponent, halves
// that do not match, and any other algorithm. The error says what the text is instead.
func ParsePrivate(text string) (*Pair, error) {
	p, err := parsePrivate(text, 0)
	if err != nil {
		return nil, fmt.Errorf("reading private key: %w", err)
	}
	return p, nil
}

// parsePrivate reads a text that stood in as many others as wraps says.
func parsePrivate(text string, wraps int) (*Pair, error) {
	if len(text) > maxText {
		return nil, fmt.Errorf("%d bytes, at most %d: that is no key", len(text), maxText)
	}
	text = trimmed(text)
	switch {
	case text == "":
		return nil, errors.New("it is empty")
	case wraps > maxWraps:
		return nil, errors.New("it is wrapped too often: bring the key alone")
	case strings.HasPrefix(text, "{") || strings.HasPrefix(text, "["):
		return privateFromJSON(text, wraps)
	case strings.Contains(text, pemBegin):
		return privateFromPEM(text)
	case strings.HasPrefix(text, bindPrivate):
		return privateFromBIND(text)
	}
	return privateFromBase64(text, wraps)
}

func privateFromPEM(text string) (*Pair, error) {
	blocks, err := pemBlocks(text)
	if err != nil {
		return nil, err
	}
	// What stands beside a private key, as its certificate, is passed over.
	private := labelled(blocks, "PRIVATE KEY")
	if len(private) > 1 {
		return nil, fmt.Errorf("there are %d private keys: bring them one by one", len(private))
	}
	return privateFromBlock(append(private, blocks...)[0])
}

func privateFromBlock(b pemBlock) (*Pair, error) {
	found := labels[b.label]
	if b.encrypted() {
		found = kindEncrypted
	}
	if found != kindUnknown {
		return nil, errors.New(found.instead())
	}
	der, err := b.der()
	if err != nil {
		return nil, err
	}
	defer clear(der)
	p, err := privateFromDER(der)
	if errors.Is(err, errNoKey) {
		err = fmt.Errorf("the PEM block %q holds no private key: want PRIVATE KEY (PKCS #8) or RSA PRIVATE KEY (PKCS #1)", clip(b.label))
	}
	return p, err
}

// errNoKey is for what no structure is known of.
var errNoKey = errors.New("there is no private key in it: want PEM (-----BEGIN PRIVATE KEY-----), or a key in base64")

func privateFromDER(der []byte) (*Pair, error) {
	switch found := kindOfDER(der); found {
	case kindPKCS1:
		return parsePKCS1(der)
	case kindPKCS8:
		return parsePKCS8(der)
	case kindUnknown:
		return nil, errNoKey
	default:
		return nil, errors.New(found.instead())
	}
}

// privateFromBase64 reads what consoles and rspamd have: base64 alone. A DNS record may
// follow, as rspamadm dkim_keygen prints it.
func privateFromBase64(text string, wraps int) (*Pair, error) {
	if found := kindOfText(text); found != kindUnknown {
		return nil, errors.New(found.instead())
	}
	lines := slices.DeleteFunc(strings.Split(text, "\n"), func(l string) bool { return strings.HasPrefix(l, ";") }) // comments
	key, record := strings.Join(lines, "\n"), false
	for _, sign := range []string{"_domainkey", "DKIM1", "DNSKEY", "p="} {
		if i := strings.Index(key, sign); i >= 0 {
			key, record = key[:strings.LastIndexByte(key[:i], '\n')+1], true
		}
	}
	if record && strings.TrimSpace(key) == "" {
		return nil, errors.New("it is a DNS record, which has the public key: bring the private key that it belongs to; if that signs elsewhere, bring this as a public key")
	}
	data, ok := fromBase64(escapes.Replace(key))
	if !ok {
		return nil, errNoKey
	}
	defer clear(data)
	switch {
	case len(data) == ed25519.SeedSize:
		return newEd25519(ed25519.NewKeyFromSeed(data)), nil
	case len(data) == ed25519.PrivateKeySize:
		return privateFromSeedAndPublic(data)
	case strings.Contains(string(data), pemBegin):
		return parsePrivate(string(data), wraps+1)
	case kindOfText(string(data)) != kindUnknown:
		return nil, errors.New(kindOfText(string(data)).instead())
	}
	p, err := privateFromDER(data)
	if errors.Is(err, errNoKey) {
		err = fmt.Errorf("it is base64 of %d bytes, and no key: an Ed25519 seed has %d, with the public key %d, and an RSA key is PKCS #1 or PKCS #8", len(data), ed25519.SeedSize, ed25519.PrivateKeySize)
	}
	return p, err
}

// privateFromSeedAndPublic reads the form of libsodium, which rspamadm writes.
func privateFromSeedAndPublic(data []byte) (*Pair, error) {
	key := ed25519.NewKeyFromSeed(data[:ed25519.SeedSize])
	if !bytes.Equal(key, data) {
		return nil, errors.New("ed25519 halves do not match: the second 32 bytes are not the public key of the first")
	}
	return newEd25519(key), nil
}

// privateFromJSON finds the one private key of a document: of ours for signers, of
// Vault, or an export.
func privateFromJSON(text string, wraps int) (*Pair, error) {
	paths, values, err := jsonTexts(text, func(member, value string) bool {
		if strings.Contains(value, "PRIVATE KEY-----") {
			return true
		}
		named := member == "key" || strings.HasSuffix(member, ".key") || strings.Contains(member, "priv") || strings.Contains(member, "seed")
		return named && !strings.Contains(member, "pub")
	})
	if err != nil {
		return nil, err
	}
	return onlyKey(paths, values, func(value string) (*Pair, error) { return parsePrivate(value, wraps+1) })
}

// pkcs8Key is RFC 5958 section 2, of which version 1 adds the public key.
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
	if err := unmarshalAll(der, &key); err != nil {
		return nil, fmt.Errorf("PKCS #8: %w", err)
	}
	defer clear(key.PrivateKey)
	switch {
	case key.Algorithm.OID.Equal(oidRSA):
		return parsePKCS1(key.PrivateKey)
	case key.Algorithm.OID.Equal(oidEd25519):
		return parseSeed(key.PrivateKey)
	}
	return nil, notOfDKIM(key.Algorithm.OID.String())
}

// parseSeed reads CurvePrivateKey (RFC 8410 section 7).
func parseSeed(der []byte) (*Pair, error) {
	var seed []byte
	if err := unmarshalAll(der, &seed); err != nil {
		return nil, fmt.Errorf("ed25519 key: %w", err)
	}
	defer clear(seed)
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("ed25519 seed of %d bytes, want %d", len(seed), ed25519.SeedSize)
	}
	return newEd25519(ed25519.NewKeyFromSeed(seed)), nil
}

// pkcs1Key is RFC 8017 appendix A.1.2. crypto/x509 would read it too, but
// refuses what is wrong with words that do not say what to do.
type pkcs1Key struct {
	Version             int
	N, E, D, P, Q       *big.Int
	DP, DQ, Coefficient *big.Int
	OtherPrimeInfos     asn1.RawValue `asn1:"optional"`
}

func parsePKCS1(der []byte) (*Pair, error) {
	var key pkcs1Key
	if err := unmarshalAll(der, &key); err != nil {
		return nil, fmt.Errorf("PKCS #1: %w", err)
	}
	if key.Version != 0 || len(key.OtherPrimeInfos.FullBytes) > 0 {
		return nil, errors.New("rsa key of more than two primes: make one of two")
	}
	return rsaFromNumbers(key.N, key.E, key.D, key.P, key.Q)
}

// rsaFromNumbers makes a pair of what a file says of an RSA key.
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
	// The exponent in the file may be any that does the same work; one that
	// does not belongs to another key.
	for _, prime := range private.Primes {
		order := new(big.Int).Sub(prime, big.NewInt(1))
		product := new(big.Int).Mul(d, e)
		if product.Mod(product, order).Cmp(big.NewInt(1)) != 0 {
			return nil, errors.New("rsa halves do not match: the private exponent belongs to another key")
		}
	}
	// As Restore will make it, so that both give the same bytes.
	if _, err := x509.MarshalPKCS8PrivateKey(private); err != nil {
		return nil, fmt.Errorf("rsa key: %w", err)
	}
	return newRSA(private), nil
}

func unmarshalAll(der []byte, into any) error {
	rest, err := asn1.Unmarshal(der, into)
	if err != nil {
		return err
	}
	if len(rest) > 0 {
		return fmt.Errorf("%d bytes too many", len(rest))
	}
	return nil
}
