package cli

import (
	"fmt"
	"strings"
)

// The shortcuts are top-level forms of the most frequent domain commands. Each embeds the command
// that it stands for, and adds the client flags that the command otherwise inherits from
// [domainCmd].

// addCmd implements "authd add".
type addCmd struct {
	clientFlags
	domainAddCmd
}

func (c addCmd) Help() string { return shortcutHelp("add", c.domainAddCmd.Help()) }

// listCmd implements "authd list".
type listCmd struct {
	clientFlags
	domainListCmd
}

func (c listCmd) Help() string { return shortcutHelp("list", c.domainListCmd.Help()) }

// showCmd implements "authd show".
type showCmd struct {
	clientFlags
	domainShowCmd
}

func (c showCmd) Help() string { return shortcutHelp("show", c.domainShowCmd.Help()) }

// shortcutHelp returns the help for "authd VERB", given the help for "authd domain VERB".
func shortcutHelp(verb, help string) string {
	long := "authd domain " + verb
	return fmt.Sprintf("Short for %q.\n\n%s", long, strings.ReplaceAll(help, long, "authd "+verb))
}
