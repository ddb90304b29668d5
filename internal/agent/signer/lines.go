package signer

import (
	"bytes"
	"fmt"
	"strings"
)

// Line lengths in bytes, without the line ending (RFC 5322, section 2.1.1). When a mail server
// delivers a line longer than maxLineBytes, it inserts a break, which invalidates the signature.
const (
	maxLineBytes    = 998
	foldedLineBytes = 78
)

// maxBlankLines limits the number of consecutive blank lines in a body. DKIM signs blank lines only
// if text follows them, so the library holds them in memory until then, once for each key. Without
// a limit, a message could exhaust the memory.
const maxBlankLines = 10_000

// hasLongLine reports whether a line of a header field is longer than maxLineBytes.
func hasLongLine(name, value string) bool {
	prefix := len(name) + len(": ")
	for line := range strings.Lines(value) {
		if prefix+len(strings.TrimRight(line, "\r\n")) > maxLineBytes {
			return true
		}
		prefix = 0
	}
	return false
}

// separateListItems returns list with a space after each comma that ends an item. A comma is text
// if it is in quotes, angle brackets, a comment or an encoded word.
func separateListItems(list string) string {
	var out strings.Builder
	lastParen := strings.LastIndexByte(list, ')')
	var closer byte // ends the quotes, brackets or comment at i; 0 outside them
	for i := 0; i < len(list); {
		size := 1
		switch c := list[i]; {
		case closer == '"' && c == '\\':
			size = min(2, len(list)-i)
		case closer != 0:
			if c == closer {
				closer = 0
			}
		case c == '"':
			closer = '"'
		case c == '<':
			closer = '>'
		case c == '(' && i < lastParen:
			closer = ')'
		case c == '=':
			size = max(1, encodedWordLen(list[i:]))
		}
		out.WriteString(list[i : i+size])
		if closer == 0 && list[i] == ',' {
			out.WriteByte(' ')
		}
		i += size
	}
	return out.String()
}

// encodedWordLen returns the length of the encoded word (RFC 2047) at the start of text, or 0 if
// there is none. It stops at the fourth question mark, so a caller that tries every position of a
// crafted text still takes only linear time.
func encodedWordLen(text string) int {
	if !strings.HasPrefix(text, "=?") {
		return 0
	}
	end := len("=?")
	for range 3 { // the character set, the encoding and the text
		i := strings.IndexAny(text[end:], "? \t\r\n\f")
		if i < 0 || text[end+i] != '?' {
			return 0
		}
		end += i + 1
	}
	if !strings.HasPrefix(text[end:], "=") {
		return 0
	}
	return end + 1
}

// foldField returns value with line breaks between its words (RFC 5322, section 2.2.3). The result
// still has a long line if a single word is too long.
func foldField(name, value string) string {
	// These lists allow white space between their items, but do not require it.
	switch strings.ToLower(name) {
	case "references", "in-reply-to":
		value = strings.ReplaceAll(value, "<", " <")
	case "to", "cc", "reply-to", "resent-to", "resent-cc", "list-unsubscribe":
		value = separateListItems(value)
	}
	words := strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(" \t\r\n", r) })
	if len(words) == 0 {
		return " " // an empty value would make the mail server delete the field
	}
	var folded strings.Builder
	column := len(name) + len(":")
	for _, word := range words {
		if column+len(" ")+len(word) > foldedLineBytes {
			folded.WriteString("\n")
			column = 0
		}
		folded.WriteString(" " + word)
		column += len(" ") + len(word)
	}
	return strings.TrimPrefix(folded.String(), " ")
}

// A bodyChecker finds the reasons why a body cannot be signed. The zero value is at the start of
// a body.
type bodyChecker struct {
	numLines     int  // complete lines so far
	lineBytes    int  // length of the current line
	afterCR      bool // the current line ends in a CR, which only an LF may follow
	lastTextLine int  // the number of the last line that is not blank, from 1
}

// check reads the next chunk of the body, and returns the reason to reject the message, or nil.
func (c *bodyChecker) check(chunk []byte) *smtpRejection {
	for line := range bytes.Lines(chunk) {
		if line[0] > ' ' || len(bytes.TrimLeft(line, " \t\r\n")) > 0 { // the first test is faster
			c.lastTextLine = c.numLines + 1
		}
		line, isComplete := bytes.CutSuffix(line, []byte("\n"))
		text, endsInCR := bytes.CutSuffix(line, []byte("\r"))
		if (c.afterCR && len(line) > 0) || bytes.IndexByte(text, '\r') >= 0 {
			return rejectContent("Line %d of the body contains a bare CR. End each line with CRLF.", c.numLines+1)
		}
		c.afterCR = endsInCR && !isComplete
		c.lineBytes += len(text)
		if c.lineBytes > maxLineBytes {
			return rejectContent("Line %d of the body is longer than %d bytes, so its DKIM signature would break. "+
				"Encode the text as quoted-printable or base64.", c.numLines+1, maxLineBytes)
		}
		if isComplete {
			c.numLines++
			c.lineBytes = 0
		}
		if c.numLines-c.lastTextLine > maxBlankLines {
			return rejectContent("The message has too many blank lines: more than %d in a row.", maxBlankLines)
		}
	}
	return nil
}

// rejectContent returns a permanent rejection of a malformed message (RFC 3463, section 3.7).
func rejectContent(format string, args ...any) *smtpRejection {
	return &smtpRejection{"5.6.0 " + fmt.Sprintf(format, args...)}
}
