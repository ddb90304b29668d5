package cli

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// checkFlags refuses each flag that would do nothing beside the rest of the command line. Flags say so in their tags:
//
//	with:"link,records"   does something only beside one of these flags or arguments
//	alone:""              beside this one, only those do something that have it in with
func checkFlags(parsed *kong.Context) error {
	type one struct {
		name, help string
		tag        *kong.Tag
	}
	var typed []one
	alone := -1
	for _, p := range parsed.Path {
		switch {
		case p.Positional != nil:
			typed = append(typed, one{p.Positional.Name, "the " + p.Positional.Name, p.Positional.Tag})
		case p.Flag != nil && (p.Flag.Group == nil || p.Flag.Group.Key != "api"):
			if p.Flag.Tag.Has("alone") {
				alone = len(typed)
			}
			typed = append(typed, one{p.Flag.Name, "--" + p.Flag.Name, p.Flag.Tag})
		}
	}
	for i, t := range typed {
		with := strings.Split(t.tag.Get("with"), ",")
		switch {
		case alone >= 0 && i != alone && !slices.Contains(with, typed[alone].name) && (t.tag.Has("with") || !t.tag.Arg):
			return cmdenv.Usagef("%s has no effect with %s", t.help, typed[alone].help)
		case !slices.Contains(with, "") && !slices.ContainsFunc(typed, func(other one) bool { return slices.Contains(with, other.name) }):
			return cmdenv.Usagef("%s is for --%s", t.help, strings.Join(with, " or --"))
		}
	}
	return nil
}

// checkArgs rejects an empty argument, which usually comes from an unset shell variable. The API
// would get a different path, and an optional argument would count as omitted. Lists are exempt,
// because a record's value may be empty.
func checkArgs(parsed *kong.Context) error {
	for _, p := range parsed.Path {
		arg := p.Positional
		if arg != nil && arg.Target.Kind() == reflect.String && arg.Target.Len() == 0 {
			return cmdenv.Usagef("the argument <%s> is empty", arg.Name)
		}
	}
	return nil
}

// wrongChoice is how kong refuses a value that is not in a flag's list. The list ends with "" if the flag may be left out.
var wrongChoice = regexp.MustCompile(`^(\S+) must be one of "(.*?)"(?:,"")? but got (".*")$`)

// plainChoice rewrites that refusal. It leaves all other messages as they are.
func plainChoice(message string) string {
	m := wrongChoice.FindStringSubmatch(message)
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
