package postfix

import (
	"regexp"
	"slices"
	"strings"
)

// splitList returns the items of one of Postfix's lists. Commas and white space separate items,
// except within braces: "a, {b, c} d" has three items.
func splitList(list string) (items []string) {
	depth, start := 0, 0
	for i, r := range list {
		switch {
		case r == '{':
			depth++
		case r == '}':
			depth--
		case depth == 0 && strings.ContainsRune(", \t", r):
			items = append(items, list[start:i])
			start = i + 1
		}
	}
	items = append(items, list[start:])
	return slices.DeleteFunc(items, func(item string) bool { return item == "" })
}

// paddingPattern matches punctuation within braces, together with the white space around it, which
// Postfix ignores.
var paddingPattern = regexp.MustCompile(`\s*([{},=])\s*`)

// joinList returns a list without any white space that Postfix would ignore. "postconf -P" refuses
// a value that has white space.
func joinList(items []string) string {
	return paddingPattern.ReplaceAllString(strings.Join(items, ","), "$1")
}

// listHas reports whether list has the given items in a row.
func listHas(list string, items ...string) bool {
	return strings.Contains(","+joinList(splitList(list))+",", ","+joinList(items)+",")
}
