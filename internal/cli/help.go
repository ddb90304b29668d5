package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// rootHelp is the output of "authd --help". It fits on one screen.
const rootHelp = `authd is a DNS server for platforms that send mail for their customers.

  dev          Run a local demo cluster
  init         Create a cluster with this machine as its first node
  join         Join this machine to an existing cluster

  domain add   Add a customer's domain and print its setup link
  domain list  List domains and their problems
  domain show  Show a domain's records, keys and problems
  mail check   Find out why mail from an address fails
  status       Show cluster health, open issues and how to resolve them

Most commands are "authd NOUN VERB". For details, run "authd help NOUN [VERB]".
  customers  tenant  domain  rotation  record  pool
  platform   zone  nameserver  settings  token  webhook  audit
  machines   node  kek  backup  agent
  other      serve  export  version  completion

If a key was stolen, see "authd rotation start-emergency --help".
On a node, root needs no token. Elsewhere, set AUTHD_ADDR and AUTHD_TOKEN.
`

// commandSynonyms maps words that users may try as a command to the command that they probably
// want.
var commandSynonyms = map[string]string{
	"start":          "init",
	"bootstrap":      "init",
	"log":            "audit list",
	"events":         "audit list",
	"history":        "audit list",
	"check":          "mail check",
	"explain":        "mail check",
	"test":           "mail check",
	"verify":         "domain verify",
	"server":         "nameserver",
	"ns":             "nameserver",
	"secondary":      "nameserver",
	"dns":            "record",
	"records":        "record",
	"snapshot":       "backup",
	"restore":        "init",
	"delete":         "domain delete",
	"remove":         "domain delete",
	"import":         "domain import",
	"customer":       "tenant",
	"account":        "tenant",
	"add":            "domain add",
	"list":           "domain list",
	"show":           "domain show",
	"rotate":         "domain rotate",
	"report":         "domain show",
	"link":           "domain add-link",
	"config":         "settings",
	"branding":       "settings",
	"domain-connect": "settings",
	"vault":          "agent",
	"milter":         "agent",
}

// verbSynonyms maps verbs that users know from other programs to those of authd, in order of
// preference.
var verbSynonyms = map[string][]string{
	"create": {"add", "save", "start"},
	"new":    {"add"},
	"ls":     {"list"},
	"get":    {"show", "list"},
	"update": {"set"},
	"edit":   {"set"},
	"remove": {"delete", "revoke"},
	"rm":     {"delete", "revoke"},
	"delete": {"revoke"},
	"check":  {"verify"},
	"verify": {"check"},
}

// keyCommands maps what users may want to do with a key to the command that does it. To revoke a
// key they need an emergency, because an ordinary rotation leaves the old key in DNS.
var keyCommands = map[string]string{
	"rotate": "domain rotate",
	"import": "domain import",
	"revoke": "rotation start-emergency",
}

// suggestCommand returns the command that the user probably wants, or "" if err is not about a
// known synonym.
func suggestCommand(err *kong.ParseError, args []string) string {
	word, _, _ := strings.Cut(strings.TrimPrefix(err.Error(), "unexpected argument "), ",")
	if len(args) > 0 && args[0] == "domain" {
		args = args[1:] // as in "authd domain key rotate"
	}
	if (word == "key" || word == "keys" || word == "dkim") && len(args) > 0 && args[0] == word {
		if len(args) > 1 && keyCommands[args[1]] != "" {
			return keyCommands[args[1]]
		}
		return "domain show"
	}
	if err.Context == nil || err.Context.Selected() == nil {
		return commandSynonyms[word]
	}
	noun := err.Context.Selected()
	for _, verb := range verbSynonyms[word] {
		if findSubcommand(noun, verb) != nil {
			return noun.Name + " " + verb
		}
	}
	if command := commandSynonyms[word]; strings.HasPrefix(command, noun.Name+" ") {
		return command
	}
	return ""
}

// parseErrorHint returns advice for an error message of the parser, or "" if there is none.
func parseErrorHint(message string) string {
	switch {
	case strings.Contains(message, "unknown flag --token,"):
		return "Other users on this machine can read command-line arguments. " +
			"Use --token-file with a private file, or set AUTHD_TOKEN."
	case strings.Contains(message, "unknown flag"):
		return "If this is a value and not a flag, put -- before the command's arguments."
	}
	return ""
}

// expandHelp rewrites "help domain add" and "domain help add" as "domain add --help". After a
// complete command, "help" is an ordinary argument.
func expandHelp(node *kong.Node, args []string) []string {
	for i, arg := range args {
		if arg == "help" {
			return slices.Concat(args[:i], args[i+1:], []string{"--help"})
		}
		if node = findSubcommand(node, arg); node == nil || node.Leaf() {
			break
		}
	}
	return args
}

// printHelp prints the help of the selected command, or a one-screen overview if no command is
// selected. A command's help lists only the names of the shared [clientFlags], because their
// descriptions would make the command's own flags hard to find.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	ctx.Stdout = cmdenv.RawWriter(ctx.Stdout) // kong asks it for the terminal's width
	c := ctx.Selected()
	switch {
	case len(ctx.Model.Children) == 0: // "authd help flags"
		options.NoAppSummary = true
		ctx.Model.HelpFlag.Hidden = true
		return kong.DefaultHelpPrinter(options, ctx)
	case c == nil:
		_, err := io.WriteString(ctx.Stdout, rootHelp)
		return err
	case strings.HasPrefix(c.Detail, " "):
		// Kong trims leading space from the first line, so add a heading to keep the examples
		// indented.
		c.Detail = "Examples:\n\n" + c.Detail
	}
	var shared []string
	for _, f := range slices.Concat(c.AllFlags(true)...) {
		if f.Tag.Group == "api" {
			f.Hidden = true
			shared = append(shared, "--"+f.Name)
		}
	}
	if err := kong.DefaultHelpPrinter(options, ctx); err != nil || len(shared) == 0 {
		return err
	}
	_, err := fmt.Fprintf(ctx.Stdout, "\nShared flags: %s.\nTo read about them, run: authd help flags\n",
		strings.Join(shared, ", "))
	return err
}
