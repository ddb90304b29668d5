package cli

import (
	"regexp"
	"strings"

	"github.com/alecthomas/kong"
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

// findFlag returns the flag of node whose long or short form is arg, or nil if there is none.
func findFlag(node *kong.Node, arg string) *kong.Flag {
	for _, group := range node.AllFlags(false) {
		for _, f := range group {
			if arg == "--"+f.Name || f.Short != 0 && arg == "-"+string(f.Short) {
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
