package cli

import (
	"fmt"
	"io"
	"strings"

	"github.com/alecthomas/kong"
)

// These are the command groups, in the order in which "authd --help" prints them.
var (
	detailedHelpGroups = []string{"first", "daily"}                   // one line per command
	compactHelpGroups  = []string{"customers", "platform", "service"} // command names only
)

const helpWidth = 80 // in columns

// commandSynonyms maps words that users may try as a command to the command that they probably
// want.
var commandSynonyms = map[string]string{
	"start": "init", "bootstrap": "init",
	"log": "audit list", "events": "audit list", "history": "audit list",
	"check": "mail check", "explain": "mail check", "test": "mail check", "verify": "domain verify",
	"server": "nameserver", "ns": "nameserver", "secondary": "nameserver",
	"dns": "record", "records": "record",
	"snapshot": "backup", "restore": "backup",
	"delete": "domain delete", "remove": "domain delete", "import": "domain import",
	"customer": "tenant", "account": "tenant",
	"report": "show", "link": "show",
	"config": "settings", "branding": "settings", "domain-connect": "settings",
	"vault": "agent", "milter": "agent",
}

// suggestCommand returns a "did you mean" hint if message is a parse error about a word in
// commandSynonyms. Otherwise it returns "".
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

// printHelp prints the help of the selected command, or a one-screen overview if no command is
// selected.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	if c := ctx.Selected(); c != nil {
		if strings.HasPrefix(c.Detail, " ") {
			// Kong trims leading space from the first line, so add a heading to keep the examples
			// indented.
			c.Detail = "Examples:\n\n" + c.Detail
		}
		return kong.DefaultHelpPrinter(options, ctx)
	}
	_, err := io.WriteString(ctx.Stdout, formatRootHelp(ctx.Model.Node))
	return err
}

func formatRootHelp(root *kong.Node) string {
	var b strings.Builder
	b.WriteString("authd is a DNS server for platforms that send mail for their customers.\n\n")
	for _, key := range detailedHelpGroups {
		for _, c := range commandsInGroup(root, key) {
			fmt.Fprintf(&b, "  %-8s %s\n", c.Name, strings.TrimSuffix(c.Help, "."))
		}
		b.WriteString("\n")
	}
	b.WriteString("Other commands (see \"authd COMMAND --help\"):\n")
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
