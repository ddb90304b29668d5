package cli

import (
	"fmt"
	"strings"
)

// The shortcuts are top-level forms of the most frequent domain commands. Each embeds the command
// that it stands for, and adds the client flags that the command otherwise inherits from
// [domainCmd].

// domainAddShortcutCmd implements "authd add".
type domainAddShortcutCmd struct {
	clientFlags
	domainAddCmd
}

func (c domainAddShortcutCmd) Help() string { return shortcutHelp("add", c.domainAddCmd.Help()) }

// domainListShortcutCmd implements "authd list".
type domainListShortcutCmd struct {
	clientFlags
	domainListCmd
}

func (c domainListShortcutCmd) Help() string { return shortcutHelp("list", c.domainListCmd.Help()) }

// domainShowShortcutCmd implements "authd show".
type domainShowShortcutCmd struct {
	clientFlags
	domainShowCmd
}

func (c domainShowShortcutCmd) Help() string { return shortcutHelp("show", c.domainShowCmd.Help()) }

// shortcutHelp returns the help for "authd VERB", given the help for "authd domain VERB".
func shortcutHelp(verb, help string) string {
	long := "authd domain " + verb
	return fmt.Sprintf("Short for %q.\n\n%s", long, strings.ReplaceAll(help, long, "authd "+verb))
}
