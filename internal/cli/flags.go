package cli

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// checkFlagCombinations rejects a flag that would have no effect with the rest of the command line.
// Flags declare their constraints in struct tags:
//
//	with:"setup-link,records"   requires one of these flags or arguments
//	with:"setup-link,"          is allowed with --setup-link, but does not require it
//	alone:""              excludes all flags that do not list this one in their with tag
func checkFlagCombinations(parsed *kong.Context) error {
	type argument struct {
		name, label string
		tag         *kong.Tag
	}
	var given []argument
	aloneIndex := -1
	for _, p := range parsed.Path {
		switch {
		case p.Positional != nil:
			given = append(given, argument{p.Positional.Name, "the " + p.Positional.Name, p.Positional.Tag})
		case p.Flag != nil && (p.Flag.Group == nil || p.Flag.Group.Key != "api"):
			if p.Flag.Tag.Has("alone") {
				aloneIndex = len(given)
			}
			given = append(given, argument{p.Flag.Name, "--" + p.Flag.Name, p.Flag.Tag})
		}
	}
	for i, entry := range given {
		with := strings.Split(entry.tag.Get("with"), ",")
		switch {
		case aloneIndex >= 0 && i != aloneIndex && !slices.Contains(with, given[aloneIndex].name) && (entry.tag.Has("with") || !entry.tag.Arg):
			return cmdenv.Usagef("%s has no effect with %s", entry.label, given[aloneIndex].label)
		case !slices.Contains(with, "") && !slices.ContainsFunc(given, func(other argument) bool { return slices.Contains(with, other.name) }):
			return cmdenv.Usagef("%s requires --%s", entry.label, strings.Join(with, " or --"))
		}
	}
	return nil
}

// checkNoEmptyArgs rejects an empty value, which usually comes from an unset shell variable. It
// would count as omitted, and so widen a filter or a token to all tenants. A flag of a set command
// may be empty to clear a field, and a list of arguments may hold a record's empty value.
func checkNoEmptyArgs(parsed *kong.Context) error {
	command := parsed.Selected()
	checkFlags := command.Name != "set" && command.Parent.Type == kong.CommandNode
	for _, p := range parsed.Path {
		if arg := p.Positional; arg != nil && isEmpty(arg.Target) {
			return cmdenv.Usagef("the argument <%s> is empty", arg.Name)
		}
		if checkFlags && p.Flag != nil && len(p.Flag.Envs) == 0 && isEmpty(p.Flag.Target) {
			return cmdenv.Usagef("--%s is empty: specify a value, or omit the flag", p.Flag.Name)
		}
	}
	return nil
}

func isEmpty(v reflect.Value) bool {
	return (v.Kind() == reflect.String || v.Kind() == reflect.Slice) && v.Len() == 0
}

// kongEnumErrorPattern matches kong's error for a value that is not in a flag's enum. The list of
// values ends with "" if the flag is optional.
var kongEnumErrorPattern = regexp.MustCompile(`^(\S+) must be one of "(.*?)"(?:,"")? but got (".*")$`)

// simplifyEnumError rewrites kong's error for an invalid enum value as `--flag must be a or b, not
// "c"`. It returns other messages unchanged.
func simplifyEnumError(message string) string {
	m := kongEnumErrorPattern.FindStringSubmatch(message)
	if m == nil {
		return message
	}
	values := strings.Split(m[2], `","`)
	choice := values[len(values)-1]
	if len(values) > 1 {
		choice = strings.Join(values[:len(values)-1], ", ") + " or " + choice
	}
	return m[1] + " must be " + choice + ", not " + m[3]
}
