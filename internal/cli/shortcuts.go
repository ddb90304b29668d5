package cli

import (
	"fmt"
	"strings"
)

// The shortcuts are top-level forms of the most frequent commands. Each embeds the command
// that it stands for, and adds the client flags that the command otherwise inherits from
// its noun.

// domainAddShortcutCmd implements "authd add".
type domainAddShortcutCmd struct {
	clientFlags
	domainAddCmd
}

func (c domainAddShortcutCmd) Help() string {
	return shortcutHelp("domain", "add", c.domainAddCmd.Help())
}

// domainListShortcutCmd implements "authd list".
type domainListShortcutCmd struct {
	clientFlags
	domainListCmd
}

func (c domainListShortcutCmd) Help() string {
	return shortcutHelp("domain", "list", c.domainListCmd.Help())
}

// domainShowShortcutCmd implements "authd show".
type domainShowShortcutCmd struct {
	clientFlags
	domainShowCmd
}

func (c domainShowShortcutCmd) Help() string {
	return shortcutHelp("domain", "show", c.domainShowCmd.Help())
}

// clusterStatusShortcutCmd implements "authd status".
type clusterStatusShortcutCmd struct {
	clientFlags
	clusterStatusCmd
}

func (c clusterStatusShortcutCmd) Help() string {
	return shortcutHelp("cluster", "status", c.clusterStatusCmd.Help())
}

// shortcutHelp returns the help for "authd VERB", given the help for "authd NOUN VERB".
func shortcutHelp(noun, verb, help string) string {
	long := "authd " + noun + " " + verb
	return fmt.Sprintf("Short for %q.\n\n%s", long, strings.ReplaceAll(help, long, "authd "+verb))
}
