package i18n

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// Sentence gives a text a capital letter and a full stop.
func ToSentence(text string) string {
	text = strings.TrimSpace(text)
	if text == "" {
		return ""
	}
	r, size := utf8.DecodeRuneInString(text)
	firstWord, _, _ := strings.Cut(text, " ")
	if !strings.ContainsAny(firstWord, "._-/:") { // a name stays as it is
		text = string(unicode.ToUpper(r)) + text[size:]
	}
	if !strings.ContainsAny(text[len(text)-1:], ".!?:") {
		text += "."
	}
	return text
}
