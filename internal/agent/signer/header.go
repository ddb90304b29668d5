package signer

import (
	"fmt"
	"io"
	"mime"
	"net/mail"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"authd/internal/agent/keystore"
)

// A mailHeader collects the header fields of a message that its signatures cover, and those that
// show where it came from.
type mailHeader struct {
	fromValues       []string
	receivedValues   []string // the latest hop first
	signedFieldsText []byte
	fieldCountByName map[string]int // number of fields, by lower-case name
	size             int            // total bytes of the signed fields and the Received fields

	hasStrayLineBreak bool // some field contains a bare CR or LF

	folded     []foldedField  // signed fields whose lines were too long
	unsignable *smtpRejection // set if a field cannot be repaired
}

// A foldedField is a header field that was too long for one line, with the value into which the
// agent has inserted line breaks.
type foldedField struct {
	index       int // among the fields of this name, from 1
	name, value string
}

const (
	// maxMailHeaderBytes limits the fields that the agent keeps in memory until a message ends: the
	// signed ones and Received. To: needs about half of it for 1,000 recipients with names.
	maxMailHeaderBytes = 100_000
	// The DKIM library makes several copies of those fields for each key, so maxMilterConns messages of
	// that size would need more than a gigabyte. Only maxLargeHeaders messages at a time may therefore have
	// more than largeHeaderBytes, which ordinary mail never has. By default, Postfix has no more clients.
	largeHeaderBytes = 10_000
	maxLargeHeaders  = 100
	// maxSignedFieldBytes limits a signed field. Postfix shows a milter only the first 60,000 bytes.
	maxSignedFieldBytes = 50_000
	// maxSignedFieldListBytes limits a signature's h= tag. The tag is one line, and mail servers
	// break lines of more than 998 bytes. Only a message with repeated fields can exceed the limit.
	maxSignedFieldListBytes = 900
	// maxFromFieldBytes limits From:, because net/mail does not promise linear time.
	maxFromFieldBytes = 4 << 10
	// maxOuterSpaceBytes limits the Unicode white space at the ends of a signed field. The DKIM
	// library skips it again for each name in the h= tag.
	maxOuterSpaceBytes = 256
	// maxDomainLength is the length of the longest domain name (RFC 1035, section 2.3.4).
	maxDomainLength = 253
)

// signedFields lists the header fields to sign: those of RFC 6376, section 5.4.1, and those that
// receivers require for unsubscribing (RFC 8058, section 4) and for complaints (Feedback-ID, and
// RFC 9477, section 3.1.4). A signature lists each field once more than it occurs, so that adding
// another instance invalidates it (RFC 6376, section 8.15).
//
// The first [numAlwaysSignedFields] fields are always listed. The others are listed only if
// present, because mailing lists add their own, and Sendmail adds a missing Date and Message-ID
// after the milter has run.
var signedFields = [...]string{
	"From", "Reply-To", "Subject", "To", "Cc", "Content-Type",

	"Date", "Message-ID", "Sender", "In-Reply-To", "References", "MIME-Version", "Content-Transfer-Encoding",
	"Feedback-ID", "List-ID", "List-Help", "List-Unsubscribe", "List-Unsubscribe-Post", "List-Subscribe",
	"List-Post", "List-Owner", "List-Archive",
	"Resent-Date", "Resent-From", "Resent-To", "Resent-Cc", "CFBL-Address", "CFBL-Feedback-ID",
}

// numAlwaysSignedFields is the number of leading [signedFields] that a signature lists even if they
// are absent.
const numAlwaysSignedFields = 6

// headerUnfolder joins the lines of a folded header field. That does not affect a signature,
// because DKIM's relaxed canonicalization ignores folding. It also ignores the space after a
// field's colon, so the agent need not ask the mail server to pass that space on.
var headerUnfolder = strings.NewReplacer("\r", " ", "\n", " ")

func (h *mailHeader) add(name, value string) {
	size := len(name) + len(value)
	h.hasStrayLineBreak = h.hasStrayLineBreak || hasStrayLineBreak(value)
	name = strings.TrimSpace(name)
	if len(name) >= maxLineBytes { // a break before the colon would end the header there
		h.unsignable = rejectContent("The name of a header field does not fit into a line of %d bytes.", maxLineBytes)
	}
	isReceived := strings.EqualFold(name, "Received")
	isSigned := slices.ContainsFunc(signedFields[:], func(f string) bool { return strings.EqualFold(f, name) })
	if !isReceived && !isSigned {
		return
	}
	if h.size += size; h.size > maxMailHeaderBytes {
		return
	}
	if isReceived {
		h.receivedValues = append(h.receivedValues, value)
		return
	}
	h.fieldCountByName[strings.ToLower(name)]++
	if len(value) <= maxSignedFieldBytes && hasLongLine(name, value) {
		value = foldField(name, value)
		h.folded = append(h.folded, foldedField{h.fieldCountByName[strings.ToLower(name)], name, value})
		if hasLongLine(name, value) {
			h.unsignable = rejectContent("%s: has a line of more than %d bytes without a space at which to fold it, "+
				"so its DKIM signature would break.", name, maxLineBytes)
		}
	}
	if len(value) > maxSignedFieldBytes {
		h.unsignable = rejectContent("%s: is longer than %d bytes, so it cannot be signed.", name, maxSignedFieldBytes)
	}
	value = strings.Trim(headerUnfolder.Replace(value), " \t")
	if len(value)-len(strings.TrimSpace(value)) > maxOuterSpaceBytes {
		h.unsignable = rejectContent("%s: begins or ends with more than %d bytes of white space.",
			name, maxOuterSpaceBytes)
	}
	// RFC 6376, section 3.4.2, strips only spaces and tabs, but dkimpy strips these too.
	if value != strings.Trim(value, "\f\v") {
		h.unsignable = rejectContent("%s: begins or ends with a form feed or vertical tab, "+
			"so some receivers could not verify its DKIM signature.", name)
	}
	h.signedFieldsText = fmt.Appendf(h.signedFieldsText, "%s:%s\r\n", name, value)
	if strings.EqualFold(name, "From") {
		h.fromValues = append(h.fromValues, value)
	}
}

// signedFieldNames returns the field names for a signature's h= tag.
func (h *mailHeader) signedFieldNames() (names []string) {
	for i, name := range signedFields {
		if n := h.fieldCountByName[strings.ToLower(name)]; n > 0 || i < numAlwaysSignedFields {
			names = append(names, slices.Repeat([]string{name}, n+1)...)
		}
	}
	return names
}

// lenientAddressParser parses From: fields as they occur in practice, with display names in any
// character set.
var lenientAddressParser = mail.AddressParser{WordDecoder: &mime.WordDecoder{
	CharsetReader: func(_ string, in io.Reader) (io.Reader, error) { return in, nil },
}}

const badFromFieldReply = "5.6.0 The message must have one From: field, with an address such as " +
	"news@customer.example. " + quoteNameAdvice

// quoteNameAdvice ends the SMTP reply that rejects a From: field, if the cause may be a display
// name without quotes. For example, a mail server may read "Acme, Inc. <news@acme.example>" as two
// addresses, and add its own domain to Acme, before the milter sees the field.
const quoteNameAdvice = `Quote a name that has punctuation: "Acme, Inc." <news@customer.example>`

// fromField returns the value of the only From: field.
func (h *mailHeader) fromField() (string, *smtpRejection) {
	if h.size > maxMailHeaderBytes {
		return "", rejectContent("The message header is too long: Received:, To:, Cc: and the other signed fields "+
			"may have %d bytes together.", maxMailHeaderBytes)
	}
	if len(h.fromValues) != 1 {
		return "", &smtpRejection{badFromFieldReply}
	}
	if len(h.fromValues[0]) > maxFromFieldBytes {
		return "", rejectContent("From: is longer than %d bytes.", maxFromFieldBytes)
	}
	return h.fromValues[0], nil
}

// authorDomain returns the normalized domain in From:. It is lenient, so it is only for senders
// that may use any domain. For tenants, use [mailHeader.tenantAuthor].
//
// From: may contain several addresses, possibly as a group (RFC 5322, section 3.6.2, and RFC 6854).
// If they share a domain, its signature covers them all. Otherwise receivers check each domain (RFC
// 7489, section 6.6.1), and the agent cannot tell whether the sender may use them all, so the
// message is rejected. An empty group is also rejected, because it has no author.
func (h *mailHeader) authorDomain() (domain string, rejection *smtpRejection) {
	from, rejection := h.fromField()
	if rejection != nil {
		return "", rejection
	}
	rejection = &smtpRejection{badFromFieldReply}
	from = strings.ToValidUTF8(from, "?")
	addrs, err := lenientAddressParser.ParseList(from)
	if err != nil {
		addrs, err = parseFromWithUnquotedName(from)
	}
	if err != nil || len(addrs) == 0 {
		return "", rejection
	}
	for i, a := range addrs {
		written, ok := addressDomain(a.Address)
		name := keystore.NormalizeDomain(written)
		switch {
		case !ok || len(name) > maxDomainLength:
			return "", rejection
		case i > 0 && name != domain:
			return "", rejectContent("The addresses in From: must be in the same domain. %s", quoteNameAdvice)
		}
		domain = name
	}
	return domain, nil
}

// addressDomain returns the domain of address as it is written. It reports false if that is too
// long for a domain name, because converting it to ASCII would take quadratic time.
func addressDomain(address string) (domain string, ok bool) {
	domain = address[strings.LastIndexByte(address, '@')+1:]
	if utf8.RuneCountInString(strings.TrimSuffix(domain, ".")) > maxDomainLength {
		return "", false
	}
	return domain, true
}

// parseFromWithUnquotedName parses a From: value whose display name lacks the required quotes. Many
// programs write values such as "news@acme.example <news@acme.example>" or "Acme, Inc.
// <news@acme.example>". The result includes any address in the name, because some receivers take
// that for the author.
func parseFromWithUnquotedName(from string) (addrs []*mail.Address, err error) {
	name, address, _ := strings.Cut(from, "<")
	last, err := mail.ParseAddress("<" + address)
	if err != nil {
		return nil, err
	}
	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t\"'(),:;[]\\=?", r) }
	for _, word := range strings.FieldsFunc(name, isSeparator) {
		if strings.Contains(word, "@") {
			addrs = append(addrs, &mail.Address{Address: word})
		}
	}
	return append(addrs, last), nil
}

// newMessageSigner returns a signer that signs the message with each of keys, or the reason to
// reject the message. The signatures expire after lifetime, unless that is zero.
func (h *mailHeader) newMessageSigner(
	keys []keystore.ParsedKey, lifetime time.Duration,
) (*messageSigner, *smtpRejection) {
	if h.unsignable != nil {
		return nil, h.unsignable
	}
	fieldNames := h.signedFieldNames()
	if len(strings.Join(fieldNames, ":")) > maxSignedFieldListBytes {
		return nil, rejectContent("The message repeats header fields that may appear only once.")
	}
	s := &messageSigner{keys: keys, fieldNames: fieldNames, pendingHeader: append(h.signedFieldsText, "\r\n"...)}
	h.signedFieldsText, h.receivedValues = nil, nil // the body may take long to arrive
	if lifetime > 0 {
		s.expiration = time.Now().Add(lifetime)
	}
	return s, nil
}
