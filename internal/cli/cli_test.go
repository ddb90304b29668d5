package cli

import (
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
)

// A command whose Run method takes a session fails at run time unless it or a parent embeds
// clientFlags.
func TestSessionCommandsEmbedClientFlags(t *testing.T) {
	parser, err := kong.New(&rootCmd{}, kong.Name("authd"))
	if err != nil {
		t.Fatal(err)
	}
	numCommands := 0
	for _, leaf := range parser.Model.Leaves(false) {
		run := leaf.Target.Addr().MethodByName("Run")
		if !run.IsValid() || run.Type().NumIn() == 0 {
			t.Errorf("%s has no Run method with a parameter", leaf.FullPath())
			continue
		}
		numCommands++
		hasClientFlags := false
		for n := leaf; n != nil; n = n.Parent {
			_, ok := n.Target.Type().FieldByName("clientFlags")
			hasClientFlags = hasClientFlags || ok
		}
		if takesSession := run.Type().In(0) == reflect.TypeFor[*session](); takesSession != hasClientFlags {
			t.Errorf("%s: Run takes %s and embeds clientFlags = %t, want clientFlags if and only if it takes *session",
				leaf.FullPath(), run.Type().In(0), hasClientFlags)
		}
	}
	if numCommands < 40 {
		t.Errorf("found %d commands, want at least 40", numCommands)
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
	var cli rootCmd
	parser, err := kong.New(&cli, kong.Name("authd"), kong.Bind(&cmdenv.Env{Ctx: t.Context()}))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := parser.Parse([]string{"token", "list"}); err != nil {
		t.Fatal(err)
	}
	if got := cli.Token.Addr; got != "unix:/var/lib/authd-dns/api.sock" {
		t.Errorf("default --addr = %s, want unix:/var/lib/authd-dns/api.sock", got)
	}
}

func TestRootHelpFitsOneScreen(t *testing.T) {
	root := NewCommandParser(t.Context()).Model.Node
	const helpWidth = 80
	lines := strings.Split(strings.TrimSuffix(rootHelp, "\n"), "\n")
	if len(lines) > 24 {
		t.Errorf("root help has %d lines, want at most 24", len(lines))
	}
	for _, line := range lines {
		if len(line) > helpWidth {
			t.Errorf("help line %q is longer than %d columns", line, helpWidth)
		}
	}
	for _, c := range root.Children {
		if listed := slices.Contains(strings.Fields(rootHelp), c.Name); listed == c.Hidden {
			t.Errorf("authd %s: listed in help = %t, hidden = %t, want exactly one", c.Name, listed, c.Hidden)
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
		if findCommand(root, command) == nil || findSubcommand(root, word) != nil {
			t.Errorf("synonym %q maps to %q, want a word that is not a command to map to one that is", word, command)
		}
	}
	for typed, want := range map[string]string{
		"explain news@customer.example": "mail check",
		"key rotate":                    "domain rotate",
		"key revoke k1":                 "rotation start-emergency",
		"keys list":                     "domain show",
		"dkim":                          "domain show",
		"domain key import":             "domain import",
		"tenant create acme":            "tenant add",
		"tenant remove acme":            "tenant delete",
		"token delete x":                "token revoke",
		"backup create":                 "backup save",
		"domain link":                   "domain add-link",
	} {
		var out strings.Builder
		code := execute(&cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}, strings.Fields(typed))
		_, suggestion, _ := strings.Cut(out.String(), "did you mean ")
		if code != ExitUsage || !strings.HasPrefix(suggestion, `"authd `+want+`"?`) {
			t.Errorf("authd %s = %d, %q, want %d and only a suggestion of authd %s", typed, code, &out, ExitUsage, want)
		}
	}
}

func TestGroupHelpSectionOrder(t *testing.T) {
	var out strings.Builder
	code := execute(&cmdenv.Env{Ctx: t.Context(), Stdout: &out, Stderr: &out}, []string{"token", "--help"})
	if code != ExitOK {
		t.Errorf("authd token --help: exit status = %d, want %d", code, ExitOK)
	}
	last := 0
	for _, part := range []string{"\n\n    authd token add", "\nCommands:\n", "\nFlags:\n", "\nShared flags: "} {
		pos := strings.Index(out.String(), part)
		if pos <= last {
			t.Errorf("help section %q is missing or out of order:\n%s", part, out.String())
		}
		last = pos
	}
}

func TestEmptyArgumentIsUsageError(t *testing.T) {
	for want, args := range map[string][]string{
		"<domain>":    {"domain", "show", ""},
		"--public-ip": {"join", "127.0.0.1", "x", "--public-ip", ""},
		"<id>":        {"tenant", "show", ""},
		"<file>":      {"record", "import", "p-dns.test", ""},
	} {
		var stderr strings.Builder
		env := &cmdenv.Env{Ctx: t.Context(), Stdout: &stderr, Stderr: &stderr}
		if code := execute(env, args); code != ExitUsage || !strings.Contains(stderr.String(), want+" is empty") {
			t.Errorf("execute(%q) = %d, %q, want %d and that %s is empty", args, code, stderr.String(), ExitUsage, want)
		}
	}
}

func TestHelpOfEveryCommand(t *testing.T) {
	help := func(line string) string {
		var out, stderr strings.Builder
		if status := Run(t.Context(), strings.Fields(line), nil, &out, &stderr); status != ExitOK || stderr.Len() > 0 {
			t.Errorf("authd %s = %d, %q, want success", line, status, &stderr)
		}
		return out.String()
	}
	describes := func(text string, f *kong.Flag) bool {
		return regexp.MustCompile(`(?m)^ {2,6}(-\w, )?--(\[no-\])?` + f.Name + `[= \n]`).MatchString(text)
	}
	if got := help("help"); got != rootHelp {
		t.Errorf("authd help = %q, want the overview", got)
	}
	if got, want := help("domain help add"), help("domain add --help"); got != want {
		t.Errorf("authd domain help add = %q, want %q", got, want)
	}
	sharedHelp := help("help flags")
	root := NewCommandParser(t.Context()).Model.Node
	for _, c := range slices.Concat(root.Children, root.Leaves(true)) {
		text := help("help " + c.Path())
		if !strings.HasPrefix(text, "Usage: "+c.FullPath()) {
			t.Errorf("authd help %s = %q, want its usage", c.Path(), text)
		}
		for _, f := range slices.Concat(c.AllFlags(true)...) {
			isShared := f.Tag.Group == "api"
			if describes(text, f) == isShared {
				t.Errorf("authd help %s describes --%s: %t, want only its own flags", c.Path(), f.Name, isShared)
			}
			if isShared && !(strings.Contains(text, "authd help flags") && strings.Contains(sharedHelp, "--"+f.Name)) {
				t.Errorf("authd help %s does not lead to a description of --%s", c.Path(), f.Name)
			}
		}
	}
	if args := []string{"tenant", "add", "help"}; !slices.Equal(expandHelp(root, args), args) {
		t.Errorf("expandHelp(%q) = %q, want help to stay an argument", args, expandHelp(root, args))
	}
}
