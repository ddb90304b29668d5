package cli

import (
	"slices"
	"testing"
)

// standaloneCommands are the top-level commands that are not nouns.
var standaloneCommands = []string{"completion", "dev", "export", "init", "join", "serve", "status", "version"}

// synonymsByCommonVerb lists the words that no command may use in place of a common verb.
var synonymsByCommonVerb = map[string][]string{
	"add":    {"create", "new", "make", "register", "put"},
	"list":   {"ls", "all", "search", "find"},
	"show":   {"get", "describe", "view", "info", "inspect", "print"},
	"set":    {"update", "edit", "change", "modify", "configure", "patch"},
	"delete": {"remove", "rm", "del", "drop", "forget", "destroy"},
}

func TestCommandsAreNounVerb(t *testing.T) {
	root := NewCommandParser(t.Context()).Model.Node
	for _, top := range root.Children {
		isNoun := !top.Hidden && !slices.Contains(standaloneCommands, top.Name)
		if isNoun == top.Leaf() {
			t.Errorf("%s: has verbs = %t, want %t", top.FullPath(), !top.Leaf(), isNoun)
		}
		if top.DefaultCmd != nil {
			t.Errorf("%s has a default verb, want none", top.FullPath())
		}
		for _, verb := range top.Children {
			if !verb.Leaf() {
				t.Errorf("%s has subcommands, want only NOUN VERB", verb.FullPath())
			}
		}
	}
}

func TestCommandsUseCommonVerbs(t *testing.T) {
	for _, leaf := range NewCommandParser(t.Context()).Model.Leaves(true) {
		if len(leaf.Aliases) > 0 {
			t.Errorf("%s has the aliases %q, want one name", leaf.FullPath(), leaf.Aliases)
		}
		for verb, synonyms := range synonymsByCommonVerb {
			if slices.Contains(synonyms, leaf.Name) {
				t.Errorf("%s: want the verb %q", leaf.FullPath(), verb)
			}
		}
		// A set command never adds an object. The cluster's settings always exist.
		if leaf.Name == "set" && leaf.Parent.Name != "settings" && findSubcommand(leaf.Parent, "add") == nil {
			t.Errorf("%s has set, but no add", leaf.Parent.FullPath())
		}
	}
}
