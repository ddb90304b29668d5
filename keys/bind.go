package keys

import (
	"crypto/rsa"
	"errors"
	"fmt"
	"math/big"
	"strconv"
	"strings"
)

// bindPrivateHeader begins a K*.private file written by BIND's dnssec-keygen.
const bindPrivateHeader = "Private-key-format:"

// dnssecRSAAlgorithms is the set of DNSSEC algorithm numbers that use RSA (RFC 8624, section 3.1).
var dnssecRSAAlgorithms = map[string]bool{"1": true, "5": true, "7": true, "8": true, "10": true}

const dnssecEd25519Algorithm = "15"

// parseBINDPrivateKey parses a BIND private key file, which consists of "Name: value" lines with
// numbers in base64.
func parseBINDPrivateKey(text string) (*Pair, error) {
	fields := map[string]string{}
	for line := range strings.SplitSeq(text, "\n") {
		name, value, _ := strings.Cut(line, ":")
		fields[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	algorithm, _, _ := strings.Cut(fields["Algorithm"], " ")
	if algorithm == dnssecEd25519Algorithm {
		return parsePrivateBase64(fields["PrivateKey"], maxEncodingLayers)
	}
	if !dnssecRSAAlgorithms[algorithm] {
		return nil, unsupportedDNSSECAlgorithm(algorithm)
	}
	var numbers [5]*big.Int
	for i, name := range []string{"Modulus", "PublicExponent", "PrivateExponent", "Prime1", "Prime2"} {
		data, ok := decodeBase64Lenient(fields[name])
		if !ok {
			return nil, fmt.Errorf("the %s: line is missing or damaged: copy the whole file", name)
		}
		numbers[i] = new(big.Int).SetBytes(data)
	}
	return rsaFromNumbers(numbers[0], numbers[1], numbers[2], numbers[3], numbers[4])
}

func unsupportedDNSSECAlgorithm(algorithm string) error {
	return fmt.Errorf("DKIM does not support DNSSEC algorithm %s: generate an RSASHA256 or ED25519 key", strconv.Quote(truncateForError(algorithm)))
}

// parseDNSKEY parses the public key in a DNSKEY record, whose fields are flags, protocol, algorithm
// and key (RFC 4034, section 2.2).
func parseDNSKEY(text string) (PublicKey, error) {
	_, data, _ := strings.Cut(text, "DNSKEY")
	data, _, _ = strings.Cut(data, ";")
	fields := strings.Fields(strings.NewReplacer("(", " ", ")", " ").Replace(data))
	if len(fields) < 4 {
		return PublicKey{}, errors.New("truncated DNSKEY record")
	}
	key, ok := decodeBase64Lenient(strings.Join(fields[3:], ""))
	if !ok {
		return PublicKey{}, errors.New("invalid DNSKEY record: key is not base64")
	}
	if fields[2] == dnssecEd25519Algorithm {
		return parseEd25519PublicKey(key)
	}
	if !dnssecRSAAlgorithms[fields[2]] {
		return PublicKey{}, unsupportedDNSSECAlgorithm(fields[2])
	}
	// The exponent's length takes one byte, or two bytes after a zero (RFC 3110, section 2).
	length, rest := int(key[0]), key[1:]
	if length == 0 && len(rest) >= 2 {
		length = int(rest[0])<<8 | int(rest[1])
		rest = rest[2:]
	}
	if length == 0 || length >= len(rest) {
		return PublicKey{}, errors.New("invalid DNSKEY record: missing modulus")
	}
	e := new(big.Int).SetBytes(rest[:length])
	n := new(big.Int).SetBytes(rest[length:])
	if err := checkRSAPublic(n, e); err != nil {
		return PublicKey{}, err
	}
	return PublicKey{Algorithm: RSA2048, rsa: &rsa.PublicKey{N: n, E: int(e.Int64())}}, nil
}
