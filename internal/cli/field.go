package cli

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"
)

// fieldInputs maps a field of an API request to the other names under which a command may take it
// as a flag or argument. With it, an error about the field can name what the user typed.
var fieldInputs = map[string][]string{
	"add":          {"values"},
	"remove":       {"values"},
	"from":         {"domain", "address"},
	"domains":      {"domain"},
	"nameserver":   {"name"},
	"other_tokens": {"id"},
	"peer_address": {"address"},
	"version":      {"target-version"},
}

// findInput returns the flag or argument of command that supplies a field of an API request, such
// as "<values>" for "items[0].values[2]". It returns "" if there is none.
func findInput(command *kong.Node, field string) string {
	field, _, _ = strings.Cut(field[strings.LastIndexByte(field, '.')+1:], "[")
	for _, name := range append([]string{strings.ReplaceAll(field, "_", "-")}, fieldInputs[field]...) {
		if slices.ContainsFunc(command.Positional, func(arg *kong.Positional) bool { return arg.Name == name }) {
			return "<" + name + ">"
		}
		if slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == name }) {
			return "--" + name
		}
	}
	return ""
}

// fieldNamePattern finds the names of API fields in an error message, with the space before them.
// It matches only names with an underscore, such as peer_address, because others could be ordinary
// words.
var fieldNamePattern = regexp.MustCompile(`(?:^| )[a-z]+(?:_[a-z]+)+\b`)

// nameFlags rewrites the detail of an API error about field. The result names the flags and
// arguments of command in place of the fields of a request, which the user has never seen.
func nameFlags(command *kong.Node, field, detail string) string {
	if rest, ok := strings.CutPrefix(detail, strconv.Quote(field)); ok {
		detail = cmp.Or(findInput(command, field), strconv.Quote(field)) + rest
	}
	return fieldNamePattern.ReplaceAllStringFunc(detail, func(word string) string {
		name := strings.TrimSpace(word)
		return strings.Replace(word, name, cmp.Or(findInput(command, name), name), 1)
	})
}
