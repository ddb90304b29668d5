package cli

import (
	"fmt"
	"io"
	"strings"

	"github.com/alecthomas/kong"
)

// Groups of commands, in the order in which `authd --help` has them.
var (
	detailedHelpGroups = []string{"first", "daily"}                   // a line for each command
	compactHelpGroups  = []string{"customers", "platform", "service"} // names alone
)

const helpWidth = 80 // columns

// otherWords are words that people may type for what authd calls otherwise, each with the command that they look for.
var commandSynonyms = map[string]string{
	"audit": "log", "events": "log", "history": "log", "explain": "check", "verify": "check", "probe": "check", "test": "check",
	"nameserver": "server", "ns": "server", "secondary": "server", "dns": "record", "records": "record", "snapshot": "backup", "restore": "backup",
	"delete": "domain", "remove": "domain", "import": "domain", "customer": "tenant", "account": "tenant", "report": "show", "link": "show",
	"config": "settings", "appearance": "settings", "domain-connect": "settings", "vault": "agent", "milter": "agent",
}

// meant says which command somebody looks for who typed an unknown word; empty: nobody knows.
func suggestCommand(message string) string {
	words := strings.Fields(strings.TrimPrefix(message, "unexpected argument "))
	if len(words) == 0 || !strings.HasPrefix(message, "unexpected argument ") {
		return ""
	}
	if command, ok := commandSynonyms[strings.Trim(words[0], ",\"")]; ok {
		return "did you mean \"authd " + command + "\"?"
	}
	return ""
}

// printHelp prints all commands on one screen, or the help of the command that was named.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	if c := ctx.Selected(); c != nil {
		if strings.HasPrefix(c.Detail, " ") { // kong takes the spaces off the first line, and examples need them
			c.Detail = "Examples:\n\n" + c.Detail
		}
		return kong.DefaultHelpPrinter(options, ctx)
	}
	_, err := io.WriteString(ctx.Stdout, formatRootHelp(ctx.Model.Node))
	return err
}

func formatRootHelp(root *kong.Node) string {
	var b strings.Builder
	b.WriteString("authd answers DNS for platforms that send mail for their customers.\n\n")
	for _, key := range detailedHelpGroups {
		for _, c := range commandsInGroup(root, key) {
			fmt.Fprintf(&b, "  %-8s %s\n", c.Name, strings.TrimSuffix(c.Help, "."))
		}
		b.WriteString("\n")
	}
	b.WriteString("More, with \"authd COMMAND --help\":\n")
	for _, key := range compactHelpGroups {
		line := fmt.Sprintf("  %-9s", key)
		for _, c := range commandsInGroup(root, key) {
			if len(line)+len("  "+c.Name) > helpWidth {
				b.WriteString(line + "\n")
				line = strings.Repeat(" ", len("  customers"))
			}
			line += "  " + c.Name
		}
		b.WriteString(line + "\n")
	}
	b.WriteString("\nOn a node, root needs no token. Elsewhere, set AUTHD_ADDR and AUTHD_TOKEN.\n")
	return b.String()
}

func commandsInGroup(root *kong.Node, key string) (list []*kong.Node) {
	for _, c := range root.Children {
		if c.Group != nil && c.Group.Key == key && !c.Hidden {
			list = append(list, c)
		}
	}
	return list
}
