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

// Bounds of what the DKIM library can check quickly. It joins the lines of a header one by one, and copies empty lines again and again. And it
// looks for each header that a signature names among all that there are.
const (
	maxHeaderSize          = 32 << 10 // bytes
	maxHeaderLines         = 500      // in all headers
	maxHeaderColons        = 1000     // in all headers: each has one, and so has each name in a signature
	maxConsecutiveNewlines = 8 << 10  // bytes in a row
)

// TooCostly says whether the DKIM library would take long for a message.
func TooCostlyToVerify(raw []byte) bool {
	if header := HeaderSection(raw); len(header) > maxHeaderSize || bytes.Count(header, []byte("\n")) > maxHeaderLines || bytes.Count(header, []byte(":")) > maxHeaderColons {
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

// Head returns a message up to and including its first empty line. It must agree with the DKIM
// library about where the header ends, or a message could evade the limits of [TooCostly].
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

// Reason is why the DKIM library refuses something, for people.
func ErrorText(err error) string { return Sanitize(strings.TrimPrefix(err.Error(), "dkim: ")) }

// Limits of the From field, in bytes.
const (
	maxFromFieldLen = 4 << 10 // net/mail does not promise linear time
	maxAddressLen   = 254     // RFC 5321, section 4.5.3.1.3
)

// From is the address in the only From: header. With two of them, one could be signed, and the other be read.
func FromAddress(header mail.Header) (string, error) {
	var all []string
	for name, values := range header {
		// "From :" is one too, for those who check signatures.
		if strings.EqualFold(strings.TrimSpace(name), "From") {
			all = append(all, values...)
		}
	}
	if len(all) != 1 {
		return "", fmt.Errorf("the message has %d From: headers, and must have one", len(all))
	}
	if len(all[0]) > maxFromFieldLen {
		return "", fmt.Errorf("the From: header has more than %d bytes", maxFromFieldLen)
	}
	anyCharset := func(_ string, in io.Reader) (io.Reader, error) { return in, nil } // only the address counts
	parser := mail.AddressParser{WordDecoder: &mime.WordDecoder{CharsetReader: anyCharset}}
	list, err := parser.ParseList(all[0])
	if err != nil || len(list) != 1 {
		return "", fmt.Errorf("the From: header %q does not have exactly one address", Sanitize(all[0]))
	}
	if len(list[0].Address) > maxAddressLen { // Clean would truncate it to another domain
		return "", fmt.Errorf("the address in the From: header has more than %d bytes", maxAddressLen)
	}
	return strings.ToLower(Sanitize(list[0].Address)), nil
}

// maxShown bounds a text from a stranger, in characters.
const maxSanitizedLen = 255

// Clean is a text from a stranger that can be shown to people: without line ends and control characters, and not too long.
func Sanitize(text string) string {
	if len(text) > 4*maxSanitizedLen {
		text = text[:4*maxSanitizedLen]
	}
	kept, length := strings.Builder{}, 0
	for _, c := range strings.Join(strings.Fields(text), " ") {
		if c != utf8.RuneError && unicode.IsPrint(c) && length < maxSanitizedLen {
			kept.WriteRune(c)
			length++
		}
	}
	return kept.String()
}

// WithoutMark is a message without the line with which mailboxes on disk begin it.
func StripMboxFromLine(raw []byte) []byte {
	if bytes.HasPrefix(raw, []byte("From ")) {
		_, raw, _ = bytes.Cut(raw, []byte("\n"))
	}
	return raw
}
