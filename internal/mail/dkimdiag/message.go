// Package dkimdiag verifies the DKIM signatures of a sent message with go-msgauth. Start with
// [ReadMessage] and [Message.Check]. A [Receiver] has the verdicts of the server that got the message.
//
// It sends no DNS queries: the caller supplies the key records.
//
// Messages are untrusted. The package verifies a message a bounded number of times, and only if its
// header is within the limits of [TooCostlyToVerify], so its work is linear in the message's size.
package dkimdiag

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"mime"
	"net/mail"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/internal/textfile"
)

// A Message is a parsed mail message whose DKIM signatures can be checked. It is not safe for
// concurrent use.
type Message struct {
	From       string // the address in the From field
	Signatures []Signature
	Receiver   Receiver

	headers           []string // whole fields, with continuation lines
	body              []byte
	tooCostlyToVerify bool
	verdicts          map[verification]error // kept because each one hashes the whole body
}

// A verification pairs a signature with the key record against which it was verified.
type verification struct {
	headerIndex int
	record      string
}

// A Signature is a parsed DKIM-Signature field.
type Signature struct {
	Domain    string // in lower case
	Selector  string // in lower case
	IsEd25519 bool
	Time      time.Time // when the signature says that it was made, or zero
	Expires   time.Time // the x= tag, or zero

	headerIndex  int    // in Message.headers
	signedFields string // the h= tag, in lower case
	data         string // the b= tag
}

// KeyName returns the DNS name of the signature's key record.
func (s Signature) KeyName() string { return s.Selector + "._domainkey." + s.Domain }

// HasExpired reports whether the signature has a time limit that is now in the past.
func (s Signature) HasExpired() bool { return !s.Expires.IsZero() && time.Now().After(s.Expires) }

const (
	maxMessageSize = 16 << 20 // in bytes
	// maxSignatures limits the signatures of a message that are considered.
	maxSignatures = 16
	// maxKeyNameLen is the length of the longest domain name.
	maxKeyNameLen = 253
	// maxKeyRecordLen bounds a key record, and with it the cost of RSA. An 8,192-bit key fits.
	maxKeyRecordLen = 2 << 10
)

// ReadMessage reads a message, or only its header section, from in. It rejects a bounce, whose
// sender and signatures are not those of the message in question. It also rejects a header that is
// broken, or that no mail server has handled, because its signatures and results would seem to be
// missing.
func ReadMessage(in io.Reader) (*Message, error) {
	raw, err := io.ReadAll(io.LimitReader(textfile.NewReader(in), maxMessageSize+1))
	switch {
	case err != nil:
		return nil, err
	case len(raw) > maxMessageSize:
		return nil, fmt.Errorf("message is larger than %d MiB: provide only its headers", maxMessageSize>>20)
	}
	raw = trimPreamble(raw)
	head := HeaderSection(raw)
	if bytes.IndexAny(head, " \t") == 0 {
		return nil, errors.New("first line of message is indented: want a header field such as From")
	}
	if line := findStrayLine(string(head)); line != "" {
		return nil, fmt.Errorf("header is broken at %.40q, as when pasting removes indentation: "+
			"ask for the message as a file", line)
	}
	m := &Message{body: raw[len(head):], tooCostlyToVerify: TooCostlyToVerify(raw), verdicts: map[verification]error{}}
	from := mail.Header{}
	wasReceived := false
	for header := range headerFields(string(head)) {
		name, value := cutField(header)
		wasReceived = wasReceived || isAddedInTransit(name)
		// The DKIM library folds only ASCII. Any other letter has several bytes, so the lengths differ.
		isSignature := len(name) == len(signatureFieldName) && strings.EqualFold(name, signatureFieldName)
		switch {
		case indicatesBounce(name, value):
			return nil, errBounce
		case strings.EqualFold(name, "From"):
			from["From"] = append(from["From"], strings.Join(strings.Fields(value), " "))
		case isSignature && len(m.Signatures) < maxSignatures:
			if s, ok := parseSignature(value); ok {
				s.headerIndex = len(m.headers)
				m.Signatures = append(m.Signatures, s)
			}
		}
		if !m.tooCostlyToVerify {
			m.headers = append(m.headers, header)
		}
	}
	if !wasReceived {
		return nil, errNotReceived
	}
	m.Receiver = lastReceiver(string(head))
	m.From, err = FromAddress(from)
	return m, err
}

var errNotReceived = errors.New("text does not begin with the header of a received message, so it may be a mail " +
	"program's summary, an inline forward or the sender's copy: ask for the original as a file, saved by the recipient")

// isAddedInTransit reports whether name is that of a field that mail servers add. A mail program's
// summary has no such field, and a copy in the sender's Sent folder normally has none either.
func isAddedInTransit(name string) bool {
	return strings.EqualFold(name, "Received") || strings.EqualFold(name, "Authentication-Results") ||
		strings.EqualFold(name, signatureFieldName)
}

// findStrayLine returns the first line of a header that neither begins nor continues a field, or "".
// A ticket may have text above and below the header, and a line such as "Phone: 555" looks like a
// field. So a line counts only if a well-known field follows it, or if it has the "=" of a tag.
func findStrayLine(head string) string {
	hasField, stray := false, ""
	for header := range headerFields(head) {
		// RFC 5322 allows "=" and ";" in a name, but "h=From:To" is the rest of a signature.
		name, value := cutField(header)
		isField := strings.Contains(header, ":") && name != "" && !strings.ContainsAny(name, " \t=;")
		switch {
		case isField && stray != "" && wellKnownFieldPattern.MatchString(name):
			return stray
		case isField:
			hasField = hasField || strings.TrimSpace(value) != "" // "Headers:" is only a heading
		case hasField && stray == "" && !strings.HasPrefix(header, ">From "): // an mbox's quoted separator
			stray = strings.TrimSpace(header)
		}
	}
	isTag := func(word string) bool {
		return strings.Contains(strings.TrimLeft(word, "="), "=") && !strings.Contains(word, "://")
	}
	if slices.ContainsFunc(strings.Fields(stray), isTag) {
		return stray
	}
	return ""
}

// wellKnownFieldPattern matches the names of the fields that mail programs and servers commonly write.
var wellKnownFieldPattern = regexp.MustCompile(`(?i)^(from|sender|to|cc|subject|date|references|received|precedence|` +
	`(x|arc|authentication|auto|content|dkim|list|mime|received|resent|return|thread)-.+|.+-(to|id))$`)

var errBounce = errors.New("this is a bounce, not the message that was sent: its text gives the receiver's reason. " +
	"To check the original, save the attached message or headers, and pass that file")

// indicatesBounce reports whether a header field marks a delivery status notification (RFC 3464)
// or one of the older forms of bounce.
func indicatesBounce(name, value string) bool {
	value = strings.ToLower(Sanitize(value))
	switch strings.ToLower(name) {
	case "content-type":
		mediaType, params, _ := mime.ParseMediaType(value)
		return mediaType == "multipart/report" && strings.HasSuffix(params["report-type"], "delivery-status")
	case "from":
		return strings.HasPrefix(value, "mailer-daemon") || strings.Contains(value, "<mailer-daemon@")
	}
	return strings.EqualFold(name, "X-Failed-Recipients")
}

// trimPreamble removes the text that saving or pasting puts before a message.
func trimPreamble(raw []byte) []byte {
	return StripMboxFromLine(bytes.TrimLeft(raw, "\r\n"))
}

const signatureFieldName = "DKIM-Signature"

// headerFields yields each field of a header with its continuation lines, without the final "\n".
func headerFields(head string) iter.Seq[string] {
	return func(yield func(string) bool) {
		start, end := 0, 0
		for line := range strings.Lines(head) {
			end += len(line)
			if line == "\n" || line == "\r\n" {
				return
			}
			if end < len(head) && (head[end] == ' ' || head[end] == '\t') {
				continue
			}
			if !yield(strings.TrimSuffix(head[start:end], "\n")) {
				return
			}
			start = end
		}
	}
}

// cutField splits a header field into its name and its value.
func cutField(header string) (name, value string) {
	name, value, _ = strings.Cut(header, ":")
	return strings.Trim(name, " \t"), value
}

// parseSignature parses the value of a DKIM-Signature field (RFC 6376, section 3.2). It reports
// whether the signature names a key that can be looked up.
func parseSignature(value string) (s Signature, ok bool) {
	tags := map[string]string{}
	for tag := range strings.SplitSeq(value, ";") {
		name, value, _ := strings.Cut(tag, "=")
		tags[strings.TrimSpace(name)] = strings.Join(strings.Fields(value), "")
	}
	key := tags["s"] + "._domainkey." + tags["d"]
	invalid := func(c rune) bool { return c <= ' ' || c > '~' || c == ',' }
	if tags["s"] == "" || tags["d"] == "" || len(key) > maxKeyNameLen || strings.ContainsFunc(key, invalid) {
		return s, false
	}
	s.Domain = strings.ToLower(tags["d"])
	s.Selector = strings.ToLower(tags["s"])
	s.IsEd25519 = strings.EqualFold(tags["a"], "ed25519-sha256")
	if seconds, err := strconv.ParseUint(tags["t"], 10, 40); err == nil { // RFC 6376, section 3.5
		s.Time = time.Unix(int64(seconds), 0)
	}
	if seconds, err := strconv.ParseUint(tags["x"], 10, 40); err == nil {
		s.Expires = time.Unix(int64(seconds), 0)
	}
	s.signedFields = strings.ToLower(tags["h"])
	s.data = tags["b"]
	return s, true
}

// Check verifies the message's signatures against records, which maps the keys' DNS names to their
// TXT records. One valid signature is enough. If there is none, failed reports whether any could be
// checked, and explanation says what is wrong with the first. However often it is called, it
// verifies a signature only once with each record.
func (m *Message) Check(records map[string]string) (valid bool, explanation string, failed bool) {
	if m.tooCostlyToVerify {
		return false, "The signatures were not verified because the message has too many headers, " +
			"very long headers, or thousands of empty lines.", false
	}
	explanation = "No signature in the message could be verified."
	hasBody := len(bytes.TrimSpace(m.body)) > 0
	for _, s := range m.Signatures {
		record, ok := records[s.KeyName()]
		if !ok || len(record) > maxKeyRecordLen {
			continue
		}
		v := verification{s.headerIndex, record}
		if _, ok := m.verdicts[v]; !ok {
			m.verdicts[v] = m.verify(s, record)
		}
		switch err := m.verdicts[v]; {
		case err == nil:
			return true, "The signature with the key " + s.Selector +
				" is valid: the message has not changed since it was signed.", false
		case failed:
		case !hasBody && strings.Contains(err.Error(), bodyMismatch):
			explanation = "The signature was not verified because only the message headers were provided."
		default:
			explanation = "The signature with the key " + s.Selector + " is not valid: " + describeFailure(err) + "."
			failed = true
		}
	}
	return false, explanation, failed
}

// The DKIM library tells these failures apart only by their text.
const (
	bodyMismatch   = "body hash did not verify"
	headerMismatch = "signature did not verify"
)

// describeFailure puts an error of the DKIM library in plain words. It keeps the library's term,
// which receivers use too.
func describeFailure(err error) string {
	text := SanitizedErrorText(err)
	switch {
	case text == bodyMismatch:
		return "the body has changed since it was signed (" + bodyMismatch + ")"
	case strings.HasPrefix(text, headerMismatch):
		return "the header has changed since it was signed, or another key signed it (" + headerMismatch + ")"
	}
	return text
}

// IsTooCostly reports whether [Message.Check] refuses to verify the message.
func (m *Message) IsTooCostly() bool { return m.tooCostlyToVerify }

// HasField reports whether the message has a header field with the given name. It reports false for
// a message that is too costly to verify.
func (m *Message) HasField(name string) bool {
	_, ok := m.topField(name)
	return ok
}

// topField returns the value of the first field with the given name, which was added last.
func (m *Message) topField(name string) (value string, ok bool) {
	for _, header := range m.headers {
		if found, value := cutField(header); strings.EqualFold(found, name) {
			return value, true
		}
	}
	return "", false
}

// ReturnPathDomain returns the domain of MAIL FROM in lower case, as the receiver recorded it. It
// returns "" if there is no such record, or if MAIL FROM was empty.
func (m *Message) ReturnPathDomain() string {
	value, _ := m.topField("Return-Path")
	_, rest, _ := strings.CutLast(value, "@")
	domain, _, _ := strings.Cut(rest, ">")
	return strings.ToLower(Sanitize(domain))
}

// OmitsField reports whether the message has the named field, and a signature by a key in records
// does not cover it.
func (m *Message) OmitsField(records map[string]string, name string) bool {
	return m.HasField(name) && slices.ContainsFunc(m.Signatures, func(s Signature) bool {
		_, ok := records[s.KeyName()]
		return ok && !strings.Contains(":"+s.signedFields+":", ":"+strings.ToLower(name)+":")
	})
}

// verify checks one signature as receivers do. It copies the signature to the top, so that the
// library can skip all others. That does not change the result, because signed fields are
// selected from the bottom (RFC 6376, section 5.4.2).
func (m *Message) verify(s Signature, record string) error {
	headers := slices.Concat(m.headers[s.headerIndex:s.headerIndex+1], m.headers)
	message := io.MultiReader(strings.NewReader(strings.Join(headers, "\n")+"\n\n"), bytes.NewReader(m.body))
	results, err := dkim.VerifyWithOptions(message, &dkim.VerifyOptions{
		LookupTXT:        func(string) ([]string, error) { return []string{record}, nil },
		MaxVerifications: 1,
	})
	if len(results) == 0 {
		return cmp.Or(err, errors.New("signature not found"))
	}
	return results[0].Err
}
