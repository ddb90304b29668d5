package cli

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// A command whose Run method takes a session fails at run time unless it or a parent embeds
// clientFlags.
func TestSessionCommandsEmbedClientFlags(t *testing.T) {
	parser, err := kong.New(&commands{}, kong.Name("authd"))
	if err != nil {
		t.Fatal(err)
	}
	numCommands := 0
	for _, leaf := range parser.Model.Leaves(false) {
		run := leaf.Target.Addr().MethodByName("Run")
		if !run.IsValid() || run.Type().NumIn() != 1 {
			t.Errorf("%s: no Run with one parameter", leaf.FullPath())
			continue
		}
		numCommands++
		hasClientFlags := false
		for n := leaf; n != nil; n = n.Parent {
			_, ok := n.Target.Type().FieldByName("clientFlags")
			hasClientFlags = hasClientFlags || ok
		}
		if takesSession := run.Type().In(0) == reflect.TypeFor[*session](); takesSession != hasClientFlags {
			t.Errorf("%s: runs with a %s, and has client flags: %t", leaf.FullPath(), run.Type().In(0), hasClientFlags)
		}
	}
	if numCommands < 40 {
		t.Errorf("only %d commands found: the test looks for the wrong thing", numCommands)
	}
}

// A node does not listen on the API port on loopback, so any local user could. If that were the
// default address, such a user would receive other users' tokens.
func TestDefaultAddressIsUnixSocket(t *testing.T) {
	t.Setenv("AUTHD_TOKEN", "authd_x")
	if old, set := os.LookupEnv("AUTHD_ADDR"); set {
		t.Setenv("AUTHD_ADDR", old) // restores the variable after the test
		os.Unsetenv("AUTHD_ADDR")
	}
	var cli commands
	parser, err := kong.New(&cli, kong.Name("authd"), kong.Bind(&cmdenv.Env{Ctx: t.Context()}))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := parser.Parse([]string{"token", "list"}); err != nil {
		t.Fatal(err)
	}
	if got := cli.Token.Addr; got != "unix:/var/lib/authd-dns/api.sock" {
		t.Errorf("asked is %s", got)
	}
}

func TestRootHelpFitsOneScreen(t *testing.T) {
	root := NewCommandParser(t.Context()).Model.Node
	screen := formatRootHelp(root)
	lines := strings.Split(strings.TrimSuffix(screen, "\n"), "\n")
	if len(lines) > 24 {
		t.Errorf("%d lines, and a terminal has 24", len(lines))
	}
	for _, line := range lines {
		if len(line) > helpWidth {
			t.Errorf("%q is longer than %d columns", line, helpWidth)
		}
	}
	for _, c := range root.Children {
		if listed := slices.Contains(strings.Fields(screen), c.Name); listed == c.Hidden {
			t.Errorf("authd %s: named is %t, hidden is %t; its group must be one of %q and %q", c.Name, listed, c.Hidden, detailedHelpGroups, compactHelpGroups)
		}
	}
}

// A list of flags is not enough to learn a command, so its help must show an example.
func TestEveryCommandHelpHasExample(t *testing.T) {
	root := NewCommandParser(t.Context()).Model.Node
	var visit func(c *kong.Node)
	visit = func(c *kong.Node) {
		if !c.Hidden && !strings.Contains(c.Detail, c.FullPath()) && c != root {
			t.Errorf("%s --help has no example: %q", c.FullPath(), c.Detail)
		}
		for _, child := range c.Children {
			visit(child)
		}
	}
	visit(root)
}

func TestSynonymsSuggestExistingCommands(t *testing.T) {
	root := NewCommandParser(t.Context()).Model.Node
	for word, command := range commandSynonyms {
		if findSubcommand(root, command) == nil || findSubcommand(root, word) != nil {
			t.Errorf("authd %s does not exist, or authd %s does", command, word)
		}
	}
	var out strings.Builder
	if code := execute(&cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}, []string{"explain", "news@customer.example"}); code != ExitUsage || !strings.Contains(out.String(), `did you mean "authd check"?`) {
		t.Errorf("code %d: %s", code, &out)
	}
}

func TestGroupHelpSectionOrder(t *testing.T) {
	var out strings.Builder
	if code := execute(&cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}, []string{"signer", "--help"}); code != ExitOK {
		t.Errorf("exit status %d", code)
	}
	last := 0
	for _, part := range []string{"Examples:\n\n    authd signer list\n    authd signer forget", "\nCommands:\n", "\nFlags:\n", "\nAPI:\n"} {
		pos := strings.Index(out.String(), part)
		if pos <= last {
			t.Errorf("%q is missing, or too early:\n%s", part, out.String())
		}
		last = pos
	}
}

func TestEmptyArgumentIsUsageError(t *testing.T) {
	for want, args := range map[string][]string{
		"<domain>": {"domain", "show", ""},
		"<id>":     {"tenant", "show", ""},
		"<file>":   {"record", "import", "p-dns.test", ""},
	} {
		var stderr strings.Builder
		env := &cmdenv.Env{Ctx: t.Context(), Stdout: &stderr, Stderr: &stderr}
		if code := execute(env, args); code != ExitUsage || !strings.Contains(stderr.String(), want+" is empty") {
			t.Errorf("execute(%q) = %d, %q, want %d and that %s is empty", args, code, stderr.String(), ExitUsage, want)
		}
	}
}
