package keys

import (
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

// ParsePublic parses a public key in any of these formats:
//
//   - a DKIM key record, either bare or in quoted strings with surrounding text, as shown by dig,
//     consoles and zone files
//   - the value of a record's p= tag
//   - SubjectPublicKeyInfo or PKCS #1, in PEM or bare base64
//   - a DNSKEY record from BIND
//   - a JSON document that contains one of these
//
// It rejects private keys, and every key that [ParseRecord] rejects.
func ParsePublic(text string) (PublicKey, error) {
	p, err := parsePublic(text, 0)
	if err != nil {
		return PublicKey{}, fmt.Errorf("reading public key: %w", err)
	}
	return p, nil
}

func parsePublic(text string, depth int) (PublicKey, error) {
	if len(text) > maxKeyTextSize {
		return PublicKey{}, fmt.Errorf("input has %d bytes, but a key has at most %d", len(text), maxKeyTextSize)
	}
	text = trimKeyText(text)
	switch {
	case text == "":
		return PublicKey{}, errors.New("input is empty: want a TXT record value, its p= tag, or PEM")
	case depth > maxEncodingLayers:
		return PublicKey{}, errors.New("input is nested too deeply: import only the key")
	case strings.HasPrefix(text, "{") || strings.HasPrefix(text, "["):
		return parsePublicJSON(text, depth)
	case strings.Contains(text, pemBegin):
		return parsePublicPEM(text)
	case strings.HasPrefix(text, bindPrivateHeader):
		return PublicKey{}, formatPKCS8.mismatchError()
	case strings.Contains(text, "DNSKEY"):
		return parseDNSKEY(text)
	}
	payload, err := extractTXTPayload(text)
	if err != nil {
		return PublicKey{}, err
	}
	if strings.Contains(payload, ";") || strings.Contains(payload, "p=") {
		return ParseRecord(payload)
	}
	return parsePublicBase64(payload, depth)
}

// curlyQuoteReplacer restores the ASCII quotes that word processors and chat programs replace with
// typographic ones.
var curlyQuoteReplacer = strings.NewReplacer("“", `"`, "”", `"`, "„", `"`)

// extractTXTPayload returns the payload of a TXT record, which may be in presentation format (RFC
// 1035, section 5.1): a sequence of quoted strings of up to 255 bytes.
func extractTXTPayload(text string) (string, error) {
	text = curlyQuoteReplacer.Replace(text)
	payload := text
	if strings.Contains(text, `"`) {
		var err error
		if payload, err = joinQuotedStrings(text); err != nil {
			return "", err
		}
	} else if i := strings.Index(text, "v=DKIM1"); i >= 0 {
		payload = text[i:] // skip an owner name or a console's label
	}
	if strings.Count(payload, "v=DKIM1") > 1 {
		return "", errors.New("input has several records: import them separately; a selector has only one (RFC 6376 section 3.6.2.2)")
	}
	return strings.ReplaceAll(payload, `\;`, ";"), nil
}

// joinQuotedStrings concatenates the quoted strings in text and resolves their escapes. It ignores
// the owner name, parentheses and comments around them.
func joinQuotedStrings(text string) (string, error) {
	var out strings.Builder
	inQuotes, inComment := false, false
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch {
		case inComment:
			inComment = c != '\n'
		case !inQuotes:
			inQuotes, inComment = c == '"', c == ';'
		case c == '"':
			inQuotes = false
		case c == '\\' && i+3 < len(text) && isDecimal(text[i+1:i+4]):
			n, _ := strconv.Atoi(text[i+1 : i+4])
			out.WriteByte(byte(n)) // values above 255 are invalid and wrap around
			i += 3
		case c == '\\' && i+1 < len(text):
			i++
			out.WriteByte(text[i])
		default:
			out.WriteByte(c)
		}
	}
	if inQuotes {
		return "", errors.New("unterminated quote: copy the whole record")
	}
	return out.String(), nil
}

func isDecimal(text string) bool { return strings.Trim(text, "0123456789") == "" }

func parsePublicBase64(text string, depth int) (PublicKey, error) {
	if format := detectUnsupportedTextFormat(text); format != formatUnknown {
		return PublicKey{}, format.mismatchError()
	}
	data, ok := decodeBase64Lenient(keyTextUnescaper.Replace(text))
	switch {
	case !ok:
		return PublicKey{}, errors.New("input is not a TXT record value, base64 or PEM")
	case len(data) == ed25519.PublicKeySize:
		return parseEd25519PublicKey(data)
	case strings.Contains(string(data), pemBegin):
		return parsePublic(string(data), depth+1)
	}
	return parsePublicDER(data)
}

func parsePublicDER(der []byte) (PublicKey, error) {
	switch format := detectDERFormat(der); format {
	case formatPublicPKCS1, formatSPKI, formatUnknown:
		return parsePKIXOrPKCS1(der)
	default:
		return PublicKey{}, format.mismatchError()
	}
}

func parsePublicPEM(text string) (PublicKey, error) {
	blocks, err := findPEMBlocks(text)
	if err != nil {
		return PublicKey{}, err
	}
	public := blocksWithLabelSuffix(blocks, "PUBLIC KEY")
	switch {
	case len(blocksWithLabelSuffix(blocks, "PRIVATE KEY")) > 0:
		return PublicKey{}, formatPKCS8.mismatchError()
	case len(public) > 1:
		return PublicKey{}, fmt.Errorf("input has %d public keys: import them separately", len(public))
	case len(public) == 0 && formatByPEMLabel[blocks[0].label] != formatUnknown:
		return PublicKey{}, formatByPEMLabel[blocks[0].label].mismatchError()
	case len(public) == 0:
		return PublicKey{}, fmt.Errorf("the PEM block is %q, want PUBLIC KEY", truncateForError(blocks[0].label))
	}
	der, err := public[0].decodeDER()
	if err != nil {
		return PublicKey{}, err
	}
	return parsePublicDER(der)
}

func parsePublicJSON(text string, depth int) (PublicKey, error) {
	paths, values, err := findJSONStrings(text, func(member, value string) bool {
		return strings.Contains(member, "pub") || strings.Contains(value, "PUBLIC KEY-----") || strings.Contains(value, "p=")
	})
	if err != nil {
		return PublicKey{}, err
	}
	return parseSingleKey(paths, values, func(value string) (PublicKey, error) { return parsePublic(value, depth+1) })
}

func parsePKIXOrPKCS1(der []byte) (PublicKey, error) {
	key, err := x509.ParsePKIXPublicKey(der)
	if err != nil {
		if pkcs1, pkcs1Err := x509.ParsePKCS1PublicKey(der); pkcs1Err == nil {
			key = pkcs1
		}
	}
	switch key := key.(type) {
	case *rsa.PublicKey:
		if err := checkRSAPublic(key.N, big.NewInt(int64(key.E))); err != nil {
			return PublicKey{}, err
		}
		return PublicKey{Algorithm: RSA2048, rsa: key}, nil
	case ed25519.PublicKey:
		return parseEd25519PublicKey(key)
	case *ecdsa.PublicKey:
		return PublicKey{}, formatEC.mismatchError()
	}
	return PublicKey{}, errors.New("input is not a public key that DKIM supports: want RSA or Ed25519")
}
