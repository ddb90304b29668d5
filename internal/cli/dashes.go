package cli

import (
	"regexp"
	"strings"

	"github.com/alecthomas/kong"
)

// flagLike is what is read as a flag where a value could stand too, so that a mistyped
// flag never becomes a value.
var flagPattern = regexp.MustCompile(`^(-[a-zA-Z]|--[a-z][a-z0-9-]*(=(?s:.*))?)$`)

// sortArguments rewrites a command line, because the parser takes everything that begins with a
// dash for a flag. It puts the command first, then its flags as --flag=value, then "--" and the
// values. If the words name no command, it changes nothing, and the parser says what is wrong.
func reorderArgs(root *kong.Node, args []string) []string {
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
			if node = findSubcommand(node, arg); node == nil {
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

// flagNamed is the flag of a command that an argument is the name of; nil where it is none.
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

// isFlag says whether an argument is a flag of a command, perhaps with its value.
func isFlag(node *kong.Node, arg string) bool {
	name, _, _ := strings.Cut(arg, "=")
	return arg == "--" || findFlag(node, name) != nil
}
