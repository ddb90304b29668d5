package dkimdiag

import (
	"bytes"
	"fmt"
	"io"
	"mime"
	"net/mail"
	"strings"
	"unicode"
	"unicode/utf8"
)

// These limits keep the DKIM library fast. It takes quadratic time to join the lines of a field, to
// skip empty lines, and to find each field that a signature names.
const (
	maxHeaderSize          = 32 << 10 // in bytes
	maxHeaderLines         = 500
	maxColonsInHeader      = 1000    // bounds both the fields and the names in signatures
	maxConsecutiveNewlines = 8 << 10 // CR and LF bytes in a row
)

// TooCostlyToVerify reports whether the DKIM library would take too long to verify the message raw.
func TooCostlyToVerify(raw []byte) bool {
	header := HeaderSection(raw)
	if len(header) > maxHeaderSize || bytes.Count(header, []byte("\n")) > maxHeaderLines ||
		bytes.Count(header, []byte(":")) > maxColonsInHeader {
		return true
	}
	newlines := 0
	for _, c := range raw {
		if c != '\r' && c != '\n' {
			newlines = 0
		} else if newlines++; newlines > maxConsecutiveNewlines {
			return true
		}
	}
	return false
}

// HeaderSection returns a message up to and including its first empty line. It must agree with the
// DKIM library about where the header ends, or a message could evade the limits of
// [TooCostlyToVerify].
func HeaderSection(raw []byte) []byte {
	end := 0
	for line := range bytes.Lines(raw) {
		end += len(line)
		if string(line) == "\n" || string(line) == "\r\n" {
			break
		}
	}
	return raw[:end]
}

// SanitizedErrorText returns the message of an error from the DKIM library, sanitized for display.
func SanitizedErrorText(err error) string { return Sanitize(strings.TrimPrefix(err.Error(), "dkim: ")) }

// These limits of the From field are in bytes.
const (
	maxFromFieldLen = 4 << 10 // net/mail does not promise linear time
	maxAddressLen   = 254     // RFC 5321, section 4.5.3.1.3
)

// FromAddress returns the address in the message's From field, in lower case. It returns an error
// unless there is exactly one such field with exactly one address, because with two fields one
// could be signed and the other displayed.
func FromAddress(header mail.Header) (string, error) {
	var all []string
	for name, values := range header {
		// DKIM verifiers also treat "From :" as a From field.
		if strings.EqualFold(strings.TrimSpace(name), "From") {
			all = append(all, values...)
		}
	}
	if len(all) != 1 {
		return "", fmt.Errorf("message has %d From: headers, want exactly one", len(all))
	}
	if len(all[0]) > maxFromFieldLen {
		return "", fmt.Errorf("invalid From: header: more than %d bytes", maxFromFieldLen)
	}
	anyCharset := func(_ string, in io.Reader) (io.Reader, error) { return in, nil } // only the address matters
	parser := mail.AddressParser{WordDecoder: &mime.WordDecoder{CharsetReader: anyCharset}}
	list, err := parser.ParseList(all[0])
	if err != nil || len(list) != 1 {
		return "", fmt.Errorf("invalid From: header %q: does not have exactly one address", Sanitize(all[0]))
	}
	if len(list[0].Address) > maxAddressLen { // Sanitize would truncate it to another domain
		return "", fmt.Errorf("invalid From: header: address has more than %d bytes", maxAddressLen)
	}
	return strings.ToLower(Sanitize(list[0].Address)), nil
}

// maxSanitizedLen limits the result of [Sanitize], in characters.
const maxSanitizedLen = 255

// Sanitize makes untrusted text safe to display. It collapses white space, removes non-printable
// characters and truncates the result to 255 characters.
func Sanitize(text string) string {
	text = text[:min(len(text), 4*maxSanitizedLen)]
	kept, length := strings.Builder{}, 0
	for _, c := range strings.Join(strings.Fields(text), " ") {
		if c != utf8.RuneError && unicode.IsPrint(c) && length < maxSanitizedLen {
			kept.WriteRune(c)
			length++
		}
	}
	return kept.String()
}

// StripMboxFromLine removes the "From " line that precedes a message in an mbox file, if raw has
// one.
func StripMboxFromLine(raw []byte) []byte {
	if bytes.HasPrefix(raw, []byte("From ")) {
		_, raw, _ = bytes.Cut(raw, []byte("\n"))
	}
	return raw
}
