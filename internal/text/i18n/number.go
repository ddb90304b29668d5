package i18n

import "strconv"

// FormatNumber formats n with English thousands separators, as in "18,204".
func FormatNumber(n int) string {
	text := strconv.Itoa(n)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// FormatCount formats n followed by an English noun or its plural, as in "1 domain" or "18,204
// domains".
func FormatCount(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return FormatNumber(n) + " " + noun + "s"
}
