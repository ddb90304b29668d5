// Package english formats numbers, plurals and excerpts in the text that operators read. It is below
// api because every layer uses it, and is not part of the HTTP API.
package english

import (
	"strconv"
	"strings"
)

// Number formats n with thousands separators, as in "18,204".
func Number(n int) string {
	text := strconv.Itoa(n)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// Count formats n followed by noun or its plural, as in "1 domain" or "18,204 domains". The noun
// must form its plural by adding "s".
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return Number(n) + " " + noun + "s"
}

// Truncate shortens text to at most maxLen bytes and an ellipsis, without splitting a character.
func Truncate(text string, maxLen int) string {
	if len(text) <= maxLen {
		return text
	}
	return strings.ToValidUTF8(text[:maxLen], "") + "…"
}
