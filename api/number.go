package api

import "strconv"

// formatNumber formats n with English thousands separators, as in "18,204".
func formatNumber(n int) string {
	text := strconv.Itoa(n)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// formatCount formats n followed by noun or its plural, as in "1 domain" or "18,204 domains".
func formatCount(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return formatNumber(n) + " " + noun + "s"
}
