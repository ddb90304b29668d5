package cli

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"authd/internal/cli/importfile"
	"authd/textfile"
)

var (
	// Only $TTL and $ORIGIN are supported. The parser cannot turn off $GENERATE, which ignores $TTL
	// and can expand without bound before it yields a record.
	zoneFileDirectivePattern  = regexp.MustCompile(`(?m)^[()]*\$\w{0,20}`)
	supportedDirectivePattern = regexp.MustCompile(`(?i)^\$(TTL|ORIGIN)[ \t]`)

	// zoneFileEscapePattern matches \X and \DDD (RFC 1035, section 5.1).
	zoneFileEscapePattern = regexp.MustCompile(`^\\([^0-9\r\n]|[01][0-9][0-9]|2[0-4][0-9]|25[0-5])`)

	// genericRDataPattern matches the start of record data in the form of RFC 3597, section 5.
	genericRDataPattern = regexp.MustCompile(`^\\#[\s(;]`)
)

// normalizeZoneFile prepares text for [dns.ZoneParser], which misreads some input without an error.
// It rejects such input, except for parentheses and the line breaks inside them, which the parser
// does not take for separators: there it adds a space. Line numbers stay the same. It also returns
// the number of the line on which each record ends.
func normalizeZoneFile(text []byte) (out []byte, ends []int, err error) {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	text = append(text, '\n')
	fail := func(offset int, problem string) ([]byte, []int, error) {
		return nil, nil, fmt.Errorf("line %d: %s", 1+bytes.Count(text[:offset], []byte("\n")), problem)
	}
	for _, loc := range zoneFileDirectivePattern.FindAllIndex(text, -1) {
		if !supportedDirectivePattern.Match(text[loc[0]:]) {
			return fail(loc[0], fmt.Sprintf("%q is not supported: expand it with named-compilezone",
				importfile.Truncate(string(text[loc[0]:loc[1]]))))
		}
	}
	var (
		inQuote, inComment, escape bool
		depth, openedAt            int  // nesting depth, and offset of the last "("
		quotedAt                   int  // offset of the last opening quote
		first                      byte // first byte of the current entry, or 0
		line                       int  // number of the last complete line
	)
	for i, c := range text {
		out = append(out, c)
		if first == 0 && !inComment && !strings.ContainsRune(" \t\n;()", rune(c)) {
			first = c
		}
		switch {
		case c == '\r':
			return fail(i, "carriage return without a line feed: convert the line endings")
		case c == '\n' && inQuote:
			return fail(i, "unclosed quote")
		case c == '\n':
			inComment = false
			line++
			if depth > 0 {
				out = append(out, ' ')
				break
			}
			if first != 0 && first != '$' {
				ends = append(ends, line)
			}
			first = 0
		case inComment:
		case escape:
			escape = false
		case c == '\\' && !zoneFileEscapePattern.Match(text[i:]):
			return fail(i, `invalid escape: write \X, or \000 to \255`)
		case c == '\\' && !inQuote && genericRDataPattern.Match(text[i:]):
			return fail(i, `generic data (\#) is not supported: convert it with named-compilezone`)
		case c == '\\':
			escape = true
		case c == '"' && !inQuote:
			inQuote, quotedAt = true, i
		case c == '"' && !utf8.Valid(text[quotedAt:i]):
			return fail(i, textfile.ErrNotUTF8.Error())
		case c == '"':
			inQuote = false
		case inQuote:
		case c >= 0x80:
			return fail(i,
				`non-ASCII character outside quotes: write names in their xn-- form, and other bytes as \DDD`)
		case c < ' ' && c != '\t':
			return fail(i, fmt.Sprintf("control character %q outside quotes: remove it", c))
		case c == ';':
			inComment = true
		case c == '(' && depth == 0 && (i == 0 || text[i-1] == '\n'):
			return fail(i, "parenthesis before the owner name: move it after the name")
		case c == '(':
			out = append(out, ' ')
			depth++
			openedAt = i
		case c == ')' && depth == 0:
			return fail(i, "unmatched parenthesis")
		case c == ')':
			out = append(out, ' ')
			depth--
		}
	}
	if depth > 0 {
		return fail(openedAt, "unclosed parenthesis")
	}
	return out, ends, nil
}
