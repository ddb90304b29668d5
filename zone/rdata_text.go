package zone

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// parseTXT reads the value of a TXT record: quoted strings as in a zone file, or bare
// text of any length. People paste text from pages, shells and exports. These are read
// as they were meant, and nothing else is:
//
//   - Blanks and line ends around the value are dropped, quotes of a word processor or
//     a shell around it are quotes.
//   - \; and \" in bare text are ; and ", as in the exports that write them so.
//   - one" "two is "one" "two": a panel hides the outer quotes of a text in several strings.
//
// Whoever means them puts the text into quotes, where \\ is a \.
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
		return nil, fmt.Errorf(`empty: write "" for an empty text`)
	case len(text) > maxRRsetSize/2:
		return nil, fmt.Errorf("%d octets, at most %d", len(text), maxRRsetSize/2)
	case strings.ContainsAny(text, "\r\n"):
		return nil, fmt.Errorf("a line end inside: write the text in one line, and each record as a value of its own")
	case strings.Contains(text, `\`):
		return nil, fmt.Errorf(`a \ in text without quotes: leave it out, or write the text in quotes and \\ for the character`)
	}
	return encodeTXT(text), nil
}

// innerQuotes are those between two strings of a text.
var innerQuotesPattern = regexp.MustCompile(`[^\\]"[ \t]+"`)

// parseStrings reads quoted strings.
func parseQuotedStrings(text string) ([]byte, error) {
	if data, ok := parsePlainTXT(text); ok {
		return data, checkStoredRDATA(TypeTXT, data)
	}
	if err := checkSingleRecord(text); err != nil {
		return nil, err
	}
	quoted := false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case !quoted && c != ' ' && c != '\t':
			return nil, fmt.Errorf(`text outside the quotes: write one " at each end, and \" for one inside`)
		case c == '\\':
			i++
		}
	}
	return parseRDATAWithMiekg(TypeTXT, text)
}

// straightQuotes replaces the double quotes that word processors make.
func straightenQuotes(text string) string {
	return strings.NewReplacer("“", `"`, "”", `"`, "„", `"`).Replace(text)
}
