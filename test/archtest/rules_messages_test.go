package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"authd/internal/cli"
)

// These tests check that the commands and flags that messages suggest exist. Every "authd …" in a
// string must be a command with valid flags. A flag that is mentioned on its own must belong to
// every command that can print the message.

// authdParser returns the parser of the authd command line.
func authdParser(t *testing.T) *kong.Kong {
	t.Helper()
	return cli.NewCommandParser(t.Context())
}

// hasFlag reports whether command n or one of its parents has the named flag.
func hasFlag(n *kong.Node, flag string) bool {
	for ; n != nil; n = n.Parent {
		if slices.ContainsFunc(n.Flags, func(f *kong.Flag) bool {
			return f.Name == flag ||
				f.Tag.Negatable != "" && "no-"+f.Name == flag
		}) {
			return true
		}
	}
	return false
}

var (
	flagMentionPattern  = regexp.MustCompile(`(?:^|[^\w-])--([a-z][a-z-]+)`)
	authdCommandPattern = regexp.MustCompile(`\bauthd((?: [a-z][a-z-]*)+)([^\n;|&)"` + "`" + `]*)`)
)

// checkMentionedCommands validates the authd command lines in text. It returns
// their number, a description of each problem, and the text with those command lines removed.
func checkMentionedCommands(k *kong.Kong, text string) (found int, problems []string, rest string) {
	if strings.Contains(text, "%s ") { // %s may stand for the program's name
		for _, leaf := range k.Model.Leaves(false) {
			command := strings.TrimPrefix(leaf.FullPath(), "authd ")
			text = strings.ReplaceAll(text, "%s "+command+" ", "authd "+command+" ")
		}
	}
	rest = text
	for _, m := range authdCommandPattern.FindAllStringSubmatch(text, -1) {
		cmd, words := k.Model.Node, strings.Fields(m[1])
		for len(words) > 0 {
			next := slices.IndexFunc(cmd.Children, func(c *kong.Node) bool { return c.Name == words[0] })
			if next < 0 {
				break
			}
			cmd, words = cmd.Children[next], words[1:]
		}
		if cmd == k.Model.Node {
			continue // the program's name in prose
		}
		found++
		if cmd.Type == kong.CommandNode && len(cmd.Children) > 0 && len(words) > 0 {
			problems = append(problems, strings.TrimSpace("authd"+m[1])+": no such command")
		}
		for _, f := range flagMentionPattern.FindAllStringSubmatch(m[0], -1) {
			if !hasFlag(cmd, f[1]) {
				problems = append(problems, cmd.FullPath()+" has no flag --"+f[1])
			}
		}
		rest = strings.Replace(rest, m[0], "", 1)
	}
	return found, problems, rest
}

func TestCommandsInMessagesExist(t *testing.T) {
	k, found := authdParser(t), 0
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() {
			continue
		}
		for _, text := range findStringLiterals(s.file) {
			n, problems, rest := checkMentionedCommands(k, text.value)
			found += n
			for _, problem := range problems {
				t.Errorf("%s: %s", s.fset.Position(text.pos), problem)
			}
			if !slices.Contains([]string{"internal/agent", "internal/cli", "internal/cmdenv",
				"internal/dev", "internal/node", "internal/postfix", "internal/postfix/postconf"}, s.pkg) && flagMentionPattern.MatchString(rest) {
				t.Errorf("%s: %q mentions a flag without its command, but the reader may be using another command or the API", s.fset.Position(text.pos), text.value)
			}
		}
	}
	if found < 80 {
		t.Errorf("found %d commands in messages, want at least 80", found)
	}
}

// operatorMessages lists the declarations whose messages no operation for applications returns.
var operatorMessages = []string{
	"CheckCNAMEExclusive", "checkCanHideNodes", "checkReportHost", "RemoveZone", "setStorageVersion",
	"removePool", "checkDMARCPolicy", "revokeCompromisedToken", "impliedCreatedSince", "describeOtherAccess",
	"addExposure", "describeStillSigning", "addExposedDomain", "selectByKey", "AllHoldersCommand", "findRotation",
	"laggingServers",

	// Its table has a column of commands. TestAppCanFollowEveryRemedy checks the other columns.
	"internal/apiserver/domains/problems.go",
}

// An application has no shell, so the code that serves it must not suggest a command.
func TestAppMessagesNameNoCommand(t *testing.T) {
	k, unused := authdParser(t), slices.Clone(operatorMessages)
	serveApps := packageSet{"state/...", "zone", "zone/dnsdata", "internal/dnscheck/...", "internal/apiserver/domains",
		"internal/apiserver/request", "internal/apiserver/setup"}
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() || !serveApps.contains(s.pkg) && s.path() != "internal/apiserver/platform/tenants.go" {
			continue
		}
		for _, d := range s.file.Decls {
			name := s.path()
			if f, ok := d.(*ast.FuncDecl); ok {
				name = f.Name.Name
			}
			for _, text := range findStringLiterals(d) {
				if n, _, _ := checkMentionedCommands(k, text.value); n == 0 {
					continue
				}
				unused = slices.DeleteFunc(unused, func(other string) bool { return other == name })
				if !slices.Contains(operatorMessages, name) {
					t.Errorf("%s: %s suggests a command; name a request, or add it to operatorMessages",
						s.fset.Position(text.pos), name)
				}
			}
		}
	}
	if len(unused) > 0 {
		t.Errorf("%v suggest no command; remove them from operatorMessages", unused)
	}
}

func TestCommandsInDocsExist(t *testing.T) {
	k := authdParser(t)
	if _, problems, _ := checkMentionedCommands(k,
		"`authd zone shows p-dns.test`, authd token add --token x"); len(problems) != 2 {
		t.Fatalf("checkMentionedCommands(2 invalid commands) reported %q, want 2 problems", problems)
	}
	paths := handWrittenDocs(t)
	total := 0
	for _, path := range append(paths, "../../README.md", "../../CHANGELOG.md", "../../ARCHITECTURE.md", "../../SECURITY.md",
		"../../deploy/authd.toml", "../../deploy/agent.toml", "../../deploy/authd-dns-backup.service") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		found, problems, _ := checkMentionedCommands(k, strings.ReplaceAll(string(text), "\\\n", " ")) // join continuation lines
		for _, problem := range problems {
			t.Errorf("%s: %s", path, problem)
		}
		total += found
	}
	if total < 200 {
		t.Errorf("found %d commands in documents, want at least 200", total)
	}
}

// A stringLiteral is a string literal in the source, or a concatenation of literals.
type stringLiteral struct {
	pos   token.Pos
	value string
}

func findStringLiterals(n ast.Node) (all []stringLiteral) {
	ast.Inspect(n, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field:
			if n.Tag != nil {
				return false
			}
		case *ast.BinaryExpr:
			if text, ok := evalStringConcat(n); ok {
				all = append(all, stringLiteral{n.Pos(), text})
				return false
			}
		case *ast.BasicLit:
			if text, ok := evalStringConcat(n); ok {
				all = append(all, stringLiteral{n.Pos(), text})
			}
		}
		return true
	})
	return all
}

// evalStringConcat returns the value of e, and reports whether e is a string literal or a
// concatenation of string literals.
func evalStringConcat(e ast.Expr) (string, bool) {
	switch e := e.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(e.Value)
		return text, err == nil && e.Kind == token.STRING
	case *ast.BinaryExpr:
		left, leftOK := evalStringConcat(e.X)
		right, rightOK := evalStringConcat(e.Y)
		return left + right, leftOK && rightOK && e.Op == token.ADD
	}
	return "", false
}

// An emptyImporter is a [types.Importer] that returns an empty package for every path. It is used
// where only a package's own declarations matter.
type emptyImporter struct{}

func (emptyImporter) Import(path string) (*types.Package, error) {
	p := types.NewPackage(path, filepath.Base(path))
	p.MarkComplete()
	return p, nil
}

// A callGraph records, for each function of the command-line packages, the functions that it refers
// to and its string literals.
type callGraph struct {
	referencesByFunc map[types.Object][]types.Object
	literalsByFunc   map[types.Object][]stringLiteral
	fset             *token.FileSet
}

func buildCommandCallGraph(t *testing.T) callGraph {
	t.Helper()
	g := callGraph{map[types.Object][]types.Object{}, map[types.Object][]stringLiteral{}, token.NewFileSet()}
	for _, dir := range []string{"../../internal/cli", "../../internal/node", "../../internal/dev"} {
		names, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		var files []*ast.File
		for _, name := range names {
			base := filepath.Base(name)
			if strings.HasSuffix(base, "_test.go") || strings.HasSuffix(base, "_other.go") ||
				strings.HasPrefix(base, "lab") && base != "lab_off.go" {
				continue // not part of the default Linux build
			}
			f, err := parser.ParseFile(g.fset, name, nil, 0)
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, f)
		}
		g.addPackage(files)
	}
	return g
}

// addPackage adds the functions of one package to the graph.
func (g callGraph) addPackage(files []*ast.File) {
	info := types.Info{Defs: map[*ast.Ident]types.Object{}, Uses: map[*ast.Ident]types.Object{}}
	check := types.Config{Importer: emptyImporter{}, Error: func(error) {}} // ignore errors about imported names
	_, _ = check.Check("main", g.fset, files, &info)
	for _, f := range files {
		for _, d := range f.Decls {
			funcDecl, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			caller := info.Defs[funcDecl.Name]
			g.literalsByFunc[caller] = findStringLiterals(funcDecl)
			ast.Inspect(funcDecl, func(n ast.Node) bool {
				if name, ok := n.(*ast.Ident); ok {
					if used, ok := info.Uses[name].(*types.Func); ok {
						g.referencesByFunc[caller] = append(g.referencesByFunc[caller], used)
					}
				}
				return true
			})
		}
	}
}

// reachableFrom returns the set of functions that from may call, directly or indirectly, including
// itself.
func (g callGraph) reachableFrom(from types.Object) map[types.Object]bool {
	seen := map[types.Object]bool{}
	stack := []types.Object{from}
	for len(stack) > 0 {
		fn := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		if !seen[fn] {
			seen[fn] = true
			stack = append(stack, g.referencesByFunc[fn]...)
		}
	}
	return seen
}

// exemptFlagMentionsByCommand lists, by command, flags in messages that the call graph reaches but
// that need no check. These commands choose the addresses of their own nodes, join never asks for
// confirmation, and --cacert is a flag of curl.
var exemptFlagMentionsByCommand = map[string][]string{
	"authd dev":  {"addr", "ca-file", "cacert"},
	"authd init": {"addr", "ca-file"},
	"authd join": {"addr", "ca-file", "yes"},
}

func TestFlagsInMessagesBelongToCommand(t *testing.T) {
	k, g := authdParser(t), buildCommandCallGraph(t)
	runMethods := map[string]types.Object{} // by name of the command's type
	for f := range g.literalsByFunc {
		if f.Name() != "Run" || f.Type().(*types.Signature).Recv() == nil {
			continue
		}
		receiver := f.Type().(*types.Signature).Recv().Type()
		if p, ok := receiver.(*types.Pointer); ok {
			receiver = p.Elem()
		}
		runMethods[receiver.(*types.Named).Obj().Name()] = f
	}
	checked := 0
	for _, leaf := range k.Model.Leaves(false) {
		name, _, _ := strings.Cut(leaf.Target.Type().Name(), "[") // drop type arguments
		run := runMethods[name]
		for field := range leaf.Target.Type().Fields() {
			if run == nil && field.Anonymous { // the method is promoted
				run = runMethods[field.Type.Name()]
			}
		}
		if run == nil {
			t.Errorf("%s: found no Run method", leaf.FullPath())
			continue
		}
		for f := range g.reachableFrom(run) {
			for _, text := range g.literalsByFunc[f] {
				if strings.HasPrefix(text.value, "--") && !strings.Contains(text.value, " ") {
					continue // an argument for a child process
				}
				_, _, rest := checkMentionedCommands(k, text.value)
				for _, m := range flagMentionPattern.FindAllStringSubmatch(rest, -1) {
					checked++
					if !hasFlag(leaf, m[1]) && !slices.Contains(exemptFlagMentionsByCommand[leaf.FullPath()], m[1]) {
						t.Errorf("%s: %q can be printed by %s, which has no flag --%s",
							g.fset.Position(text.pos), text.value, leaf.FullPath(), m[1])
					}
				}
			}
		}
	}
	if checked < 30 {
		t.Errorf("found %d flags in messages, want at least 30", checked)
	}
}

func TestFlagsInHelpBelongToCommand(t *testing.T) {
	k, numTexts := authdParser(t), 0
	err := kong.Visit(k.Model, func(node kong.Visitable, next kong.Next) error {
		n, ok := node.(*kong.Node)
		if !ok {
			return next(nil)
		}
		helpTexts := []string{n.Help, n.Detail}
		for _, f := range n.Flags {
			helpTexts = append(helpTexts, f.Help)
		}
		for _, p := range n.Positional {
			helpTexts = append(helpTexts, p.Help)
		}
		for _, text := range helpTexts {
			_, _, rest := checkMentionedCommands(k, text)
			numTexts++
			for _, m := range flagMentionPattern.FindAllStringSubmatch(rest, -1) {
				if !hasFlag(n, m[1]) {
					t.Errorf("help of %s mentions unknown flag --%s: %q", n.FullPath(), m[1], text)
				}
			}
		}
		return next(nil)
	})
	if err != nil || numTexts < 200 {
		t.Errorf("checked %d help texts with error %v, want at least 200 and no error", numTexts, err)
	}
}
