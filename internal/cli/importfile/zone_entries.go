package importfile

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"authd/internal/textfile"
)

// An entry is a record or a directive of a zone file (RFC 1035, section 5.1). The parser of
// miekg/dns misreads some input without reporting an error, and stops at the first error that it
// does report. So this package splits the file into entries, checks their syntax, and gives the
// parser one entry at a time.
type entry struct {
	line          int      // on which it begins
	words         []string // as written, with any quotation marks
	inheritsOwner bool     // it begins with white space
	isGrouped     bool     // it has parentheses
	comments      string   // with their semicolons
	err           error    // the first mistake that leaves in doubt where it ends, or what its owner is
	wordErr       error    // the first mistake within another word
}

var (
	// tokenPattern matches white space, a comment, a parenthesis, a quoted string, which may lack its
	// end, or another word.
	tokenPattern = regexp.MustCompile(`[ \t]+|;.*|[()]|"(?:\\.?|[^"\\])*"?|(?:\\.?|[^ \t;()"\\])+`)
	// quotedPattern matches a complete quoted string.
	quotedPattern = regexp.MustCompile(`^"(?:\\.|[^"\\])*"$`)
	escapePattern = regexp.MustCompile(`\\(?:\d{1,3}|.?)`)
	// decimalEscapePattern matches an escape that cannot be octal.
	decimalEscapePattern = regexp.MustCompile(`\\[012](?:[89]\d|\d[89])`)
)

// splitEntries divides a zone file into its entries.
func splitEntries(text string) (entries []entry) {
	isDecimal := decimalEscapePattern.MatchString(text)
	var e entry
	depth := 0 // of parentheses
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSuffix(line, "\r")
		if depth == 0 {
			e = entry{line: i + 1, inheritsOwner: strings.IndexAny(line, " \t") == 0}
		}
		if strings.Contains(line, "\r") {
			e.fail(errors.New("carriage return without a line feed: convert the line endings"))
		}
		previous := ""
		for _, token := range tokenPattern.FindAllString(line, -1) {
			switch token[0] {
			case ' ', '\t':
			case ';':
				e.comments += token
			case '(':
				if len(e.words) == 0 && !e.inheritsOwner {
					e.fail(errors.New("parenthesis before the owner name: move it after the name"))
				}
				e.isGrouped = true
				depth++
			case ')':
				if depth == 0 {
					e.fail(errors.New("unmatched parenthesis: remove it, or put the text in quotation marks"))
				}
				depth = max(0, depth-1)
			default:
				if err := checkWord(token, isDecimal); len(e.words) == 0 {
					e.fail(err)
				} else {
					e.wordErr = cmp.Or(e.wordErr, err)
				}
				if token[0] == '"' && previous != "" && strings.IndexAny(previous, "\" \t()") != 0 { // as in alpn="h2"
					e.words[len(e.words)-1] += token
				} else {
					e.words = append(e.words, token)
				}
			}
			previous = token
		}
		if depth == 0 && (len(e.words) > 0 || e.err != nil) {
			entries = append(entries, e)
		}
	}
	if depth > 0 {
		e.err = errors.New("unclosed parenthesis: close it, or put the text in quotation marks")
		entries = append(entries, e)
	}
	return entries
}

// fail records err, unless it is nil or e already has an error.
func (e *entry) fail(err error) { e.err = cmp.Or(e.err, err) }

// checkWord returns an error if a word of a zone file is malformed or ambiguous. The caller sets
// isDecimal if an escape elsewhere in the file proves that the file's \DDD escapes are decimal, and
// not octal.
func checkWord(word string, isDecimal bool) error {
	isQuoted := word[0] == '"'
	switch {
	case isQuoted && !quotedPattern.MatchString(word):
		return errors.New(`unclosed quote: close it on the same line, or write \" within a text`)
	case isQuoted && !utf8.ValidString(word):
		return textfile.ErrNotUTF8
	case isQuoted:
	case word == `\#`:
		return errors.New(`generic data (\#) is not supported: convert it with named-compilezone`)
	case strings.ContainsFunc(word, func(r rune) bool { return r >= utf8.RuneSelf }):
		return errors.New(`non-ASCII character outside quotes: write names in their xn-- form, and put text in "quotes"`)
	case strings.ContainsFunc(word, func(r rune) bool { return r < ' ' }):
		return errors.New("control character outside quotes: remove it")
	}
	for _, escape := range escapePattern.FindAllString(word, -1) {
		if err := checkEscape(escape, isDecimal); err != nil {
			return err
		}
	}
	return nil
}

// checkEscape returns an error unless escape has one meaning.
//
// In RFC 1035, \DDD is decimal, but Route 53 writes it in octal: its \052 is an asterisk, and not the
// digit 4. Name servers use that form only for bytes that cannot be printed, so even a decimal file
// has no reason to write a printable character in a way that could be octal.
func checkEscape(escape string, isDecimal bool) error {
	digits := escape[1:]
	if digits != "" && (digits[0] < '0' || digits[0] > '9') {
		return nil
	}
	decimal, decimalErr := strconv.ParseUint(digits, 10, 8)
	octal, octalErr := strconv.ParseUint(digits, 8, 8)
	isPrintable := decimal > ' ' && decimal <= '~'
	switch {
	case len(digits) != 3, decimalErr != nil && octalErr != nil:
		return errors.New(`invalid escape: write \X, or \000 to \255`)
	case octalErr != nil, decimal == octal, decimal == ' ', isDecimal && decimalErr == nil && !isPrintable:
		return nil
	}
	return fmt.Errorf("%s may be octal, as Route 53 writes %+q, or decimal, as in RFC 1035: "+
		"write the character itself, or add this record with \"authd record add\"", escape, []byte{byte(octal)})
}
