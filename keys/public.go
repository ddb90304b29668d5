package keys

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"
)

// ParsePublic reads a public key as operators have it:
//
//   - the TXT payload of its record, bare or as dig, consoles and zone files show it, in
//     quoted strings and with other text around them;
//   - the p= of a record;
//   - PEM (SubjectPublicKeyInfo or PKCS #1), or the same in base64;
//   - a DNSKEY record of BIND;
//   - a JSON document with one of these.
//
// It refuses what ParseRecord refuses, and a private key, which has no business here.
func ParsePublic(text string) (PublicKey, error) {
	p, err := parsePublic(text, 0)
	if err != nil {
		return PublicKey{}, fmt.Errorf("reading public key: %w", err)
	}
	return p, nil
}

// PublicHalf reads the public key that belongs to a private key in PEM. It takes a hundredth of the time of ParsePrivate, which
// also checks the private half.
func PublicKeyFromPrivatePEM(private string) (PublicKey, error) {
	blocks, err := pemBlocks(private)
	if err != nil {
		return PublicKey{}, err
	}
	blocks = labelled(blocks, "PRIVATE KEY")
	if len(blocks) != 1 {
		return PublicKey{}, fmt.Errorf("%d private keys in PEM, want 1", len(blocks))
	}
	der, err := blocks[0].der()
	if err != nil {
		return PublicKey{}, err
	}
	defer clear(der)
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		key, err = x509.ParsePKCS1PrivateKey(der)
	}
	if err != nil {
		return PublicKey{}, err
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return PublicKey{}, fmt.Errorf("a %T does not sign", key)
	}
	public, err := x509.MarshalPKIXPublicKey(signer.Public())
	if err != nil {
		return PublicKey{}, err
	}
	return publicOf(public)
}

func parsePublic(text string, wraps int) (PublicKey, error) {
	if len(text) > maxText {
		return PublicKey{}, fmt.Errorf("%d bytes, at most %d: that is no key", len(text), maxText)
	}
	text = trimmed(text)
	switch {
	case text == "":
		return PublicKey{}, errors.New("it is empty: want the TXT payload, its p=, or PEM")
	case wraps > maxWraps:
		return PublicKey{}, errors.New("it is wrapped too often: bring the key alone")
	case strings.HasPrefix(text, "{") || strings.HasPrefix(text, "["):
		return publicFromJSON(text, wraps)
	case strings.Contains(text, pemBegin):
		return publicFromPEM(text)
	case strings.HasPrefix(text, bindPrivate):
		return PublicKey{}, errors.New(kindPKCS8.instead())
	case strings.Contains(text, "DNSKEY"):
		return publicFromDNSKEY(text)
	}
	payload, err := recordPayload(text)
	if err != nil {
		return PublicKey{}, err
	}
	if strings.Contains(payload, ";") || strings.Contains(payload, "p=") {
		return ParseRecord(payload)
	}
	return publicFromBase64(payload, wraps)
}

// curly are the quotes that word processors and chats put in the place of others.
var curly = strings.NewReplacer("“", `"`, "”", `"`, "„", `"`)

// recordPayload is the payload of a TXT record that may be shown as DNS tools show it
// (RFC 1035 section 5.1): in strings of up to 255 bytes, each in quotes.
func recordPayload(text string) (string, error) {
	text = curly.Replace(text)
	payload := text
	if strings.Contains(text, `"`) {
		var err error
		if payload, err = quotedStrings(text); err != nil {
			return "", err
		}
	} else if i := strings.Index(text, "v=DKIM1"); i >= 0 {
		payload = text[i:] // behind an owner name, or what a console says before it
	}
	if strings.Count(payload, "v=DKIM1") > 1 {
		return "", errors.New("there are several records: bring them one by one; a selector has one alone (RFC 6376 section 3.6.2.2)")
	}
	return strings.ReplaceAll(payload, `\;`, ";"), nil
}

// quotedStrings joins what stands in quotes. Between them are an owner name, brackets
// and comments.
func quotedStrings(text string) (string, error) {
	var out strings.Builder
	inside, comment := false, false
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch {
		case comment:
			comment = c != '\n'
		case !inside:
			inside, comment = c == '"', c == ';'
		case c == '"':
			inside = false
		case c == '\\' && i+3 < len(text) && isDecimal(text[i+1:i+4]):
			n, _ := strconv.Atoi(text[i+1 : i+4])
			out.WriteByte(byte(n)) // above 255 it is nonsense, which no record survives
			i += 3
		case c == '\\' && i+1 < len(text):
			i++
			out.WriteByte(text[i])
		default:
			out.WriteByte(c)
		}
	}
	if inside {
		return "", errors.New("a quote is not closed: copy the whole record")
	}
	return out.String(), nil
}

func isDecimal(text string) bool { return strings.Trim(text, "0123456789") == "" }

func publicFromBase64(text string, wraps int) (PublicKey, error) {
	if found := kindOfText(text); found != kindUnknown {
		return PublicKey{}, errors.New(found.instead())
	}
	data, ok := fromBase64(escapes.Replace(text))
	switch {
	case !ok:
		return PublicKey{}, errors.New("neither a TXT payload, nor base64, nor PEM")
	case len(data) == ed25519.PublicKeySize:
		return publicEd25519(data)
	case strings.Contains(string(data), pemBegin):
		return parsePublic(string(data), wraps+1)
	}
	return publicFromDER(data)
}

func publicFromDER(der []byte) (PublicKey, error) {
	switch found := kindOfDER(der); found {
	case kindPublicPKCS1, kindSPKI, kindUnknown:
		return publicOf(der)
	default:
		return PublicKey{}, errors.New(found.instead())
	}
}

func publicFromPEM(text string) (PublicKey, error) {
	blocks, err := pemBlocks(text)
	if err != nil {
		return PublicKey{}, err
	}
	public := labelled(blocks, "PUBLIC KEY")
	switch {
	case len(labelled(blocks, "PRIVATE KEY")) > 0:
		return PublicKey{}, errors.New(kindPKCS8.instead())
	case len(public) > 1:
		return PublicKey{}, fmt.Errorf("there are %d public keys: bring them one by one", len(public))
	case len(public) == 0 && labels[blocks[0].label] != kindUnknown:
		return PublicKey{}, errors.New(labels[blocks[0].label].instead())
	case len(public) == 0:
		return PublicKey{}, fmt.Errorf("the PEM block is %q, want PUBLIC KEY", clip(blocks[0].label))
	}
	der, err := public[0].der()
	if err != nil {
		return PublicKey{}, err
	}
	return publicFromDER(der)
}

func publicFromJSON(text string, wraps int) (PublicKey, error) {
	paths, values, err := jsonTexts(text, func(member, value string) bool {
		return strings.Contains(member, "pub") || strings.Contains(value, "PUBLIC KEY-----") || strings.Contains(value, "p=")
	})
	if err != nil {
		return PublicKey{}, err
	}
	return onlyKey(paths, values, func(value string) (PublicKey, error) { return parsePublic(value, wraps+1) })
}

func publicOf(der []byte) (PublicKey, error) {
	key, err := x509.ParsePKIXPublicKey(der)
	if err != nil {
		if plain, plainErr := x509.ParsePKCS1PublicKey(der); plainErr == nil {
			key = plain
		}
	}
	switch key := key.(type) {
	case *rsa.PublicKey:
		if err := checkRSAPublic(key.N, big.NewInt(int64(key.E))); err != nil {
			return PublicKey{}, err
		}
		return PublicKey{Algorithm: RSA2048, rsa: key}, nil
	case ed25519.PublicKey:
		return publicEd25519(key)
	case *ecdsa.PublicKey:
		return PublicKey{}, errors.New(kindEC.instead())
	}
	return PublicKey{}, errors.New("it is no public key that DKIM has: want RSA or Ed25519")
}
