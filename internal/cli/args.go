package cli

import (
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// flagPattern matches arguments that are treated as flags even where a value is allowed, so that a
// mistyped flag is never accepted as a value.
var flagPattern = regexp.MustCompile(`^(-[a-zA-Z]|--[a-z][a-z0-9-]*(=(?s:.*))?)$`)

// escapeDashPrefixedValues rewrites a command line so that values may begin with a dash, which kong
// would otherwise parse as a flag. The result has the command and its flags first, as --flag=value,
// followed by "--" and the positional values. If args does not name a command,
// escapeDashPrefixedValues returns it unchanged and leaves the error to the parser.
func escapeDashPrefixedValues(root *kong.Node, args []string) []string {
	node := root
	var head, values []string
	for i := 0; i < len(args); i++ {
		arg := args[i]
		if arg == "--" {
			values = append(values, args[i+1:]...)
			break
		}
		flag := findFlag(node, arg)
		switch {
		case flag != nil && !flag.IsBool() && i+1 < len(args) && !isFlag(node, args[i+1]):
			i++
			head = append(head, "--"+flag.Name+"="+args[i])
		case flag != nil || flagPattern.MatchString(arg):
			head = append(head, arg)
		case node.Leaf():
			values = append(values, arg)
		default:
			node = findSubcommand(node, arg)
			if node == nil {
				return args
			}
			head = append(head, arg)
		}
	}
	switch {
	case !node.Leaf():
		return args
	case len(values) == 0:
		return head
	}
	return append(append(head, "--"), values...)
}

func findSubcommand(node *kong.Node, name string) *kong.Node {
	for _, child := range node.Children {
		if child.Name == name {
			return child
		}
	}
	return nil
}

// findCommand returns the command with the given path, such as "domain add", or nil.
func findCommand(n *kong.Node, path string) *kong.Node {
	for name := range strings.FieldsSeq(path) {
		if n = findSubcommand(n, name); n == nil {
			return nil
		}
	}
	return n
}

// findFlag returns the flag of node whose long or short form is arg, or nil if there is none.
func findFlag(node *kong.Node, arg string) *kong.Flag {
	for _, group := range node.AllFlags(false) {
		for _, f := range group {
			isShortForm := f.Short != 0 && arg == "-"+string(f.Short)
			if arg == "--"+f.Name || isShortForm {
				return f
			}
		}
	}
	return nil
}

// isFlag reports whether arg is "--" or a flag of node, with or without "=value".
func isFlag(node *kong.Node, arg string) bool {
	name, _, _ := strings.Cut(arg, "=")
	return arg == "--" || findFlag(node, name) != nil
}

// checkFlagCombinations rejects a flag that would have no effect with the rest of the command line.
// Flags declare their constraints in struct tags:
//
//	with:"records"  requires that flag or argument
//	with:"follow,"  is allowed with --follow, but does not require it
//	alone:""        excludes all flags that do not list this one in their with tag
func checkFlagCombinations(parsed *kong.Context) error {
	var flags []*kong.Flag
	given := map[string]bool{"": true}
	alone := ""
	for _, p := range parsed.Path {
		switch f := p.Flag; {
		case p.Positional != nil:
			given[p.Positional.Name] = true
		case f != nil && f.Tag.Group != "api":
			given[f.Name] = true
			flags = append(flags, f)
			if f.Tag.Has("alone") {
				alone = f.Name
			}
		}
	}
	for _, f := range flags {
		with := strings.Split(f.Tag.Get("with"), ",")
		switch {
		case alone != "" && f.Name != alone && !slices.Contains(with, alone):
			return cmdenv.Usagef("--%s has no effect with --%s", f.Name, alone)
		case !slices.ContainsFunc(with, func(name string) bool { return given[name] }):
			return cmdenv.Usagef("--%s requires --%s", f.Name, strings.Join(with, " or --"))
		}
	}
	return nil
}

// checkNoEmptyArgs rejects an empty flag or argument, which usually comes from an unset shell
// variable. The command would treat it as omitted, so --tenant "" would widen a filter or a token
// to all tenants. There are exceptions: some flags of the "set" commands may be empty to clear a
// field, and a list of arguments may hold a record's empty value.
func checkNoEmptyArgs(parsed *kong.Context) error {
	canClear := func(f *kong.Flag) bool {
		return parsed.Selected().Name == "set" && (f.Target.Kind() != reflect.String || f.Name == "reason")
	}
	for _, p := range parsed.Path {
		if arg := p.Positional; arg != nil && isEmpty(arg.Target) {
			return cmdenv.Usagef("the argument <%s> is empty", arg.Name)
		}
		if p.Flag != nil && !canClear(p.Flag) && len(p.Flag.Envs) == 0 && isEmpty(p.Flag.Target) {
			return cmdenv.Usagef("--%s is empty: specify a value, or omit the flag", p.Flag.Name)
		}
	}
	return nil
}

// checkFlagValues rejects flag values that the command would silently ignore. If a flag with one
// value is repeated, the command sees only the last value. And it takes the number 0 for an omitted
// flag, so numbers must be positive, and a flag for which 0 has a meaning must be a pointer.
//
// The shared [clientFlags] are exempt, so that the user can override those in a shell alias.
func checkFlagValues(parsed *kong.Context) error {
	seen := map[*kong.Flag]bool{}
	for _, p := range parsed.Path {
		f := p.Flag
		if f == nil || f.Tag.Group == "api" {
			continue
		}
		switch v := f.Target; {
		case seen[f] && v.Kind() != reflect.Slice && v.Kind() != reflect.Bool:
			return cmdenv.Usagef("--%s takes only one value: specify it once", f.Name)
		case v.CanInt() && v.Int() <= 0, v.CanUint() && v.Uint() == 0:
			return cmdenv.Usagef("--%s must be positive, but is %v", f.Name, v)
		}
		seen[f] = true
	}
	return nil
}

func isEmpty(v reflect.Value) bool {
	if v.Kind() == reflect.Struct { // such as an IP address
		return v.IsZero()
	}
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
