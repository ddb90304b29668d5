package zone

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// parseTXT converts the value of a TXT record to RDATA. The value is either quoted strings, as in a
// zone file, or unquoted text of any length. Users paste values from web pages, shells and exports,
// so it makes these corrections, and no others:
//
//   - It trims surrounding white space, and treats surrounding typographic or single quotes as
//     quoting.
//   - In unquoted text, it reads \; and \" as ; and ", which is how some exports write them.
//   - It reads one" "two as "one" "two", because some control panels hide the outer quotes.
//
// To use these characters literally, quote the text and write \\ for a backslash.
func parseTXT(value string) ([]byte, error) {
	text := strings.TrimSpace(strings.Trim(value, "\ufeff"))
	first, size := utf8.DecodeRuneInString(text)
	last, _ := utf8.DecodeLastRuneInString(text)
	if len(text) > size && strings.ContainsRune("'‘‚", first) && strings.ContainsRune("'’‘", last) {
		text = strings.TrimSpace(text[size : len(text)-utf8.RuneLen(last)])
	}
	if strings.ContainsRune("“„”", first) && strings.ContainsRune("”“", last) {
		text = straightenQuotes(text)
	}
	if innerQuotesPattern.MatchString(text) {
		text = `"` + strings.TrimPrefix(text, `"`)
		if !strings.HasSuffix(text, `"`) {
			text += `"`
		}
	}
	if !strings.HasPrefix(text, `"`) {
		text = strings.NewReplacer(`\;`, `;`, `\"`, `"`, `\\`, `\\`).Replace(text)
	}
	switch {
	case strings.HasPrefix(text, `"`):
		return parseQuotedStrings(text)
	case text == "":
		return nil, fmt.Errorf(`empty value: use "" for an empty string`)
	case len(text) > maxRRsetSize/2:
		return nil, fmt.Errorf("%d bytes exceeds the limit of %d", len(text), maxRRsetSize/2)
	case strings.ContainsAny(text, "\r\n"):
		return nil, fmt.Errorf("the value contains a line break: use one line per value and one value per record")
	case strings.Contains(text, `\`):
		return nil, fmt.Errorf(`backslash in unquoted text: delete it, or quote the text and escape it as \\`)
	}
	return encodeTXT(text), nil
}

// innerQuotesPattern matches the closing and opening quotes between two strings of a TXT value.
var innerQuotesPattern = regexp.MustCompile(`[^\\]"[ \t]+"`)

// parseQuotedStrings converts a sequence of quoted strings to TXT RDATA.
func parseQuotedStrings(text string) ([]byte, error) {
	if err := checkSingleRecord(text); err != nil {
		return nil, err
	}
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case !quoted && c != ' ' && c != '\t':
			return nil, fmt.Errorf(`text outside the quotes: put one " at each end, and escape inner quotes as \"`)
		case c == '\\':
			i++
		}
	}
	return parseRDATAWithMiekg(TypeTXT, text)
}

// straightenQuotes replaces typographic double quotes with ASCII ones.
func straightenQuotes(text string) string {
	return strings.NewReplacer("“", `"`, "”", `"`, "„", `"`).Replace(text)
}
