package keys

import (
	"encoding/asn1"
	"errors"
	"strings"
)

// A keyFormat is the detected format of input that was supplied as a key.
type keyFormat int

const (
	formatUnknown keyFormat = iota
	formatPKCS1             // an RSA private key (RFC 8017, appendix A.1.2)
	formatPKCS8             // a private key (RFC 5958)
	formatPublicPKCS1
	formatSPKI // a public key (RFC 5280, section 4.1)
	formatEncrypted
	formatCertificate
	formatCSR
	formatEC
	formatDSA
	formatSSH
	formatPGP
	formatPKCS12
)

// formatByPEMLabel lists the PEM labels that identify a format on their own. For other labels the
// content decides, because some tools confuse PKCS #1 and PKCS #8.
var formatByPEMLabel = map[string]keyFormat{
	"ENCRYPTED PRIVATE KEY": formatEncrypted,
	"CERTIFICATE":           formatCertificate, "X509 CERTIFICATE": formatCertificate, "TRUSTED CERTIFICATE": formatCertificate,
	"CERTIFICATE REQUEST": formatCSR, "NEW CERTIFICATE REQUEST": formatCSR,
	"EC PRIVATE KEY": formatEC, "EC PARAMETERS": formatEC, "DSA PRIVATE KEY": formatDSA, "DSA PARAMETERS": formatDSA,
	"OPENSSH PRIVATE KEY":  formatSSH,
	"PGP PUBLIC KEY BLOCK": formatPGP, "PGP PRIVATE KEY BLOCK": formatPGP, "PGP MESSAGE": formatPGP,
}

// mismatchError returns the error for input of format f where another format was expected.
// The text names the format and the remedy.
func (f keyFormat) mismatchError() error {
	switch f {
	case formatPKCS1, formatPKCS8:
		return errors.New("input is a private key: import it as a private key, or provide only its public key")
	case formatPublicPKCS1, formatSPKI:
		return errors.New("input is a public key: import the matching private key or, if another system signs with it, import it as a public key")
	case formatEncrypted:
		return errors.New("the key is encrypted: decrypt it first, for example with openssl pkey -in FILE -out DECRYPTED")
	case formatCertificate:
		return errors.New("input is a certificate, which DKIM does not use: import a key (openssl x509 -pubkey -noout -in FILE prints a certificate's public key)")
	case formatCSR:
		return errors.New("input is a certificate request: import the private key that it was created with")
	case formatEC:
		return errors.New("input is an EC key, which DKIM does not support: generate an RSA or Ed25519 key")
	case formatDSA:
		return errors.New("input is a DSA key, which DKIM does not support: generate an RSA or Ed25519 key")
	case formatSSH:
		return errors.New("input is an SSH key: generate a separate key for DKIM, for example with openssl genpkey -algorithm ed25519")
	case formatPGP:
		return errors.New("input is an OpenPGP key or message: generate a key for DKIM, for example with openssl genpkey -algorithm ed25519")
	case formatPKCS12:
		return errors.New("input is a PKCS #12 file: extract the key first, for example with openssl pkcs12 -nocerts -nodes -in FILE")
	}
	return errors.New("unknown key format")
}

// detectDERFormat identifies a DER structure by the tags of its first elements.
func detectDERFormat(der []byte) keyFormat {
	const integer, bitString, octetString, sequence = asn1.TagInteger, asn1.TagBitString, asn1.TagOctetString, asn1.TagSequence
	var outer asn1.RawValue
	if _, err := asn1.Unmarshal(der, &outer); err != nil || outer.Tag != sequence {
		return formatUnknown
	}
	var tags []int
	var first asn1.RawValue
	for rest := outer.Bytes; len(rest) > 0 && len(tags) < 4; {
		var v asn1.RawValue
		var err error
		if rest, err = asn1.Unmarshal(rest, &v); err != nil {
			return formatUnknown
		}
		if len(tags) == 0 {
			first = v
		}
		tags = append(tags, v.Tag)
	}
	startsWith := func(want ...int) bool {
		for i, tag := range want {
			if i >= len(tags) || tags[i] != tag {
				return false
			}
		}
		return true
	}
	hasVersion := len(first.Bytes) == 1
	switch {
	case startsWith(integer, sequence, octetString) && hasVersion:
		return formatPKCS8
	case startsWith(integer, sequence) && hasVersion:
		return formatPKCS12
	case startsWith(integer, octetString) && hasVersion:
		return formatEC
	case startsWith(integer, integer, integer, integer):
		return formatPKCS1
	case startsWith(integer, integer) && len(tags) == 2:
		return formatPublicPKCS1
	case startsWith(sequence, bitString):
		return formatSPKI
	case startsWith(sequence, octetString) && len(tags) == 2:
		return formatEncrypted
	case startsWith(sequence, sequence, bitString):
		return detectCertificateOrCSR(first.Bytes)
	}
	return formatUnknown
}

// detectCertificateOrCSR distinguishes the two formats by the version field, which is explicitly
// tagged in a certificate (RFC 5280, section 4.1) but not in a certificate signing request (RFC
// 2986, section 4.1).
func detectCertificateOrCSR(tbs []byte) keyFormat {
	var version asn1.RawValue
	if _, err := asn1.Unmarshal(tbs, &version); err == nil && version.Class == asn1.ClassUniversal && len(version.Bytes) == 1 {
		return formatCSR
	}
	return formatCertificate
}

// unsupportedAlgorithmNames describes, by OID, key algorithms that DKIM does not support.
var unsupportedAlgorithmNames = map[string]string{
	"1.2.840.10045.2.1": "an EC key", "1.2.840.10040.4.1": "a DSA key", "1.2.840.113549.1.1.10": "a key restricted to RSASSA-PSS",
	"1.3.101.110": "an X25519 key", "1.3.101.111": "an X448 key", "1.3.101.113": "an Ed448 key",
}

// unsupportedAlgorithm returns the error for a key whose algorithm, given as an OID, DKIM does not
// support.
func unsupportedAlgorithm(algorithm string) error {
	name, ok := unsupportedAlgorithmNames[algorithm]
	if !ok {
		name = "a key of algorithm " + truncateForError(algorithm)
	}
	return errors.New("input is " + name + ", which DKIM does not support: generate an RSA or Ed25519 key")
}

// unsupportedFormatPrefixes lists the prefixes that identify key formats of other protocols.
var unsupportedFormatPrefixes = []struct {
	prefix string
	format keyFormat
}{
	{"ssh-", formatSSH}, {"ecdsa-sha2-", formatSSH}, {"PuTTY-User-Key-File", formatSSH}, {"---- BEGIN SSH2", formatSSH}, {"openssh-key-v1", formatSSH},
}

// detectUnsupportedTextFormat identifies an unsupported key format by its prefix, or returns
// formatUnknown.
func detectUnsupportedTextFormat(text string) keyFormat {
	for _, s := range unsupportedFormatPrefixes {
		if strings.HasPrefix(text, s.prefix) {
			return s.format
		}
	}
	return formatUnknown
}
