package agent

import (
	"io"
	"mime"
	"net/mail"
	"slices"
	"strings"
)

// mailHeader has the header fields that signatures cover.
type mailHeader struct {
	from   []string
	fields strings.Builder
	count  map[string]int // by name, in small letters
	size   int            // of all fields, also of those that no signature covers

	hasStrayBreak bool // in any field
}

const (
	// maxHeader bounds a message's header. Postfix takes up to 100 KB for one field.
	maxMailHeaderBytes = 1 << 20
	// maxCovered bounds the list of fields in a signature. It is one line, and mail servers break lines of more than 998 bytes. Only a
	// message that repeats fields needs so much.
	maxSignedFieldListBytes = 900
	// maxDomain is the longest domain name (RFC 1035 section 2.3.4).
	maxDomainLength = 253
)

// coveredFields are those of RFC 6376 section 5.4.1, and those that receivers want to be signed (RFC 8058 section 4, and Feedback-ID
// for complaints). A signature names each once more than the message has it. So it is invalid if somebody adds another one (section
// 8.15).
//
// The first six are always named. The others only if the message has them: mailing lists add theirs, and Sendmail adds a missing Date and
// Message-ID after the milter.
var signedFields = [...]string{
	"From", "Reply-To", "Subject", "To", "Cc", "Content-Type",

	"Date", "Message-ID", "Sender", "In-Reply-To", "References", "MIME-Version", "Content-Transfer-Encoding", "Feedback-ID",
	"List-ID", "List-Help", "List-Unsubscribe", "List-Unsubscribe-Post", "List-Subscribe", "List-Post", "List-Owner", "List-Archive",
	"Resent-Date", "Resent-From", "Resent-To", "Resent-Cc",
}

// alwaysCovered is how many of them are always named.
const numAlwaysSigned = 6

// unfold makes one line of a field. Relaxed signatures don't see the difference. Nor do they see whether the mail server left out the
// space after the colon, so the agent doesn't ask for it.
var unfolder = strings.NewReplacer("\r", " ", "\n", " ")

func (h *mailHeader) add(name, value string) {
	if h.size += len(name) + len(value); h.size > maxMailHeaderBytes {
		return
	}
	h.hasStrayBreak = h.hasStrayBreak || hasStrayBreak(value)
	name = strings.TrimSpace(name)
	if !slices.ContainsFunc(signedFields[:], func(f string) bool { return strings.EqualFold(f, name) }) {
		return
	}
	value = unfolder.Replace(value)
	h.count[strings.ToLower(name)]++
	h.fields.WriteString(name + ":" + value + "\r\n")
	if strings.EqualFold(name, "From") {
		h.from = append(h.from, value)
	}
}

// covered is the list of fields in a signature.
func (h *mailHeader) signedFieldNames() (names []string) {
	for i, name := range signedFields {
		if n := h.count[strings.ToLower(name)]; n > 0 || i < numAlwaysSigned {
			names = append(names, slices.Repeat([]string{name}, n+1)...)
		}
	}
	return names
}

// addresses reads From: as it is in practice: names in any character set, also unencoded.
var lenientAddressParser = mail.AddressParser{WordDecoder: &mime.WordDecoder{CharsetReader: func(_ string, in io.Reader) (io.Reader, error) { return in, nil }}}

const noAuthorReply = "5.6.0 The message must have one From: field, with an address such as news@customer.example."

// fromField returns the value of the only From: field.
func (h *mailHeader) fromField() (string, *smtpRejection) {
	if h.size > maxMailHeaderBytes {
		return "", &smtpRejection{smtpPermFail, "5.6.0 The header of the message is too long."}
	}
	if len(h.from) != 1 {
		return "", &smtpRejection{smtpPermFail, noAuthorReply}
	}
	return h.from[0], nil
}

// author returns the domain in From:, in the form in which nodes know it. It is lenient, so it is
// only for senders that may use any domain. Tenants get [mailHeader.tenantAuthor].
//
// From: may have several addresses, also as a group (RFC 5322 section 3.6.2, RFC 6854). If they are in one domain, its signature is for
// all of them. If they are in several domains, receivers check each of them (RFC 7489 section 6.6.1), and nobody could say whether the
// sender may use all. So the message is refused, as is a group without an address: it has no author.
func (h *mailHeader) authorDomain() (domain string, rejection *smtpRejection) {
	from, rejection := h.fromField()
	if rejection != nil {
		return "", rejection
	}
	rejection = &smtpRejection{smtpPermFail, noAuthorReply}
	from = strings.ToValidUTF8(from, "?")
	addrs, err := lenientAddressParser.ParseList(from)
	if err != nil {
		addrs, err = parseUnquotedName(from)
	}
	if err != nil || len(addrs) == 0 {
		return "", rejection
	}
	for i, a := range addrs {
		name := normalizeDomain(a.Address[strings.LastIndexByte(a.Address, '@')+1:])
		switch {
		case len(name) > maxDomainLength:
			return "", rejection
		case i > 0 && name != domain:
			return "", &smtpRejection{smtpPermFail, "5.6.0 The addresses in From: must be in the same domain."}
		}
		domain = name
	}
	return domain, nil
}

// unquoted reads a name that lacks quotes, and the address behind it. Many programs write such names: news@acme.example <news@acme.example>,
// or Acme, Inc. <news@acme.example>. Some receivers take an address in the name for the author, so it counts too.
func parseUnquotedName(from string) (addrs []*mail.Address, err error) {
	name, address, _ := strings.Cut(from, "<")
	last, err := mail.ParseAddress("<" + address)
	if err != nil {
		return nil, err
	}
	for _, word := range strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune(" \t\"'(),:;[]\\=?", r) }) {
		if strings.Contains(word, "@") {
			addrs = append(addrs, &mail.Address{Address: word})
		}
	}
	return append(addrs, last), nil
}

// sign prepares the signatures with all keys.
func (h *mailHeader) newMessageSigner(keys []dkimKey) (*messageSigner, *smtpRejection) {
	fieldNames := h.signedFieldNames()
	if len(strings.Join(fieldNames, ":")) > maxSignedFieldListBytes {
		return nil, &smtpRejection{smtpPermFail, "5.6.0 The message repeats header fields that may appear only once."}
	}
	return &messageSigner{keys: keys, fieldNames: fieldNames, header: h.fields.String() + "\r\n"}, nil
}
