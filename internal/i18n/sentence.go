package i18n

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// ToSentence capitalizes text and ends it with a period, unless it already ends in punctuation.
func ToSentence(text string) string {
	text = strings.TrimSpace(text)
	if text == "" {
		return ""
	}
	r, size := utf8.DecodeRuneInString(text)
	firstWord, _, _ := strings.Cut(text, " ")
	if !strings.ContainsAny(firstWord, "._-/:") { // do not capitalize a domain name or identifier
		text = string(unicode.ToUpper(r)) + text[size:]
	}
	if !strings.ContainsAny(text[len(text)-1:], ".!?:") {
		text += "."
	}
	return text
}
