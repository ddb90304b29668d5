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
	"authd/internal/connector"
)

// What a message tells an operator to type must exist: each "authd …" in the program's
// texts is a command with the flags that it has, and each flag that is named alone is one
// of every command that can say so.

// grammar is the real command tree.
func authdParser(t *testing.T) *kong.Kong {
	t.Helper()
	return cli.NewCommandParser(t.Context())
}

// hasFlag says whether a command takes a flag, its own or one of those above it.
func hasFlag(n *kong.Node, flag string) bool {
	for ; n != nil; n = n.Parent {
		if slices.ContainsFunc(n.Flags, func(f *kong.Flag) bool { return f.Name == flag || f.Tag.Negatable != "" && "no-"+f.Name == flag }) {
			return true
		}
	}
	return false
}

var (
	flagMentionPattern  = regexp.MustCompile(`(?:^|[^\w-])--([a-z][a-z-]+)`)
	authdCommandPattern = regexp.MustCompile(`\bauthd((?: [a-z][a-z-]*)+)([^\n;|&)"` + "`" + `]*)`)

	connectorCommandPattern = regexp.MustCompile(`\bauthd-connector(?: ([a-z]+))?(?: --[a-z-]+)*`)
	// connectorProse lists the words that follow the program's name in a sentence.
	connectorProseWords = []string{"handles", "instead", "registers"}
)

// advice finds the commands in a text, and what is wrong with them. rest is the text
// without them.
func checkMentionedCommands(k *kong.Kong, text string) (found int, problems []string, rest string) {
	if strings.Contains(text, "%s ") { // %s may stand for the name of the program
		for _, leaf := range k.Model.Leaves(false) {
			command := strings.TrimPrefix(leaf.FullPath(), "authd ")
			text = strings.ReplaceAll(text, "%s "+command+" ", "authd "+command+" ")
		}
	}
	rest = text
	for _, m := range connectorCommandPattern.FindAllStringSubmatch(text, -1) {
		found++
		root := connector.NewCommandParser().Model.Node
		isCommand := func(n *kong.Node) bool { return n.Name == m[1] }
		if m[1] != "" && !slices.ContainsFunc(root.Children, isCommand) && !slices.Contains(connectorProseWords, m[1]) {
			problems = append(problems, m[0]+": there is no such command")
		}
		for _, f := range flagMentionPattern.FindAllStringSubmatch(m[0], -1) {
			if !hasFlag(root, f[1]) {
				problems = append(problems, "authd-connector has no flag --"+f[1])
			}
		}
		rest = strings.Replace(rest, m[0], "", 1)
	}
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
			continue // the program's name in a sentence
		}
		found++
		if cmd.Type == kong.CommandNode && len(cmd.Children) > 0 && len(words) > 0 {
			problems = append(problems, strings.TrimSpace("authd"+m[1])+": there is no such command")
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
		if !s.isProduct() {
			continue
		}
		for _, text := range findStringLiterals(s.file) {
			n, problems, rest := checkMentionedCommands(k, text.value)
			found += n
			for _, problem := range problems {
				t.Errorf("%s: %s", s.fset.Position(text.pos), problem)
			}
			if !slices.Contains([]string{"internal/agent", "internal/cli", "internal/cmdenv", "internal/connector", "internal/dev", "internal/mailvendor", "internal/node", "internal/survey"}, s.pkg) && flagMentionPattern.MatchString(rest) {
				t.Errorf("%s: %q names a flag and no command: who reads it may use another", s.fset.Position(text.pos), text.value)
			}
		}
	}
	if found < 80 {
		t.Errorf("only %d commands found: the test looks for the wrong thing", found)
	}
}

func TestCommandsInDocsExist(t *testing.T) {
	k := authdParser(t)
	if _, problems, _ := checkMentionedCommands(k, "`authd zone shows p-dns.test`, authd token create --token x; authd-connector test; authd-connector check --once"); len(problems) != 4 {
		t.Fatalf("the test overlooks wrong commands: %q", problems)
	}
	paths, err := filepath.Glob("../../docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	total := 0
	for _, path := range append(paths, "../../README.md", "../../CHANGELOG.md", "../../ARCHITECTURE.md", "../../deploy/authd.toml", "../../deploy/agent.toml", "../../deploy/connector.toml", "../../deploy/authd-dns-backup.service") {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		found, problems, _ := checkMentionedCommands(k, strings.ReplaceAll(string(text), "\\\n", " ")) // a command over two lines
		for _, problem := range problems {
			t.Errorf("%s: %s", path, problem)
		}
		total += found
	}
	if total < 300 {
		t.Errorf("only %d commands found: the test looks for the wrong thing", total)
	}
}

// literal is a text in the source, with those that are added to it.
type stringLiteral struct {
	pos   token.Pos
	value string
}

func findStringLiterals(n ast.Node) (all []stringLiteral) {
	ast.Inspect(n, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field:
			if n.Tag != nil {
				ast.Inspect(n.Type, func(ast.Node) bool { return true })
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

// joined is the text of literals that are added up.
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

// nothing stands for packages whose types do not matter here.
type emptyImporter struct{}

func (emptyImporter) Import(path string) (*types.Package, error) {
	p := types.NewPackage(path, filepath.Base(path))
	p.MarkComplete()
	return p, nil
}

// callGraph is which functions of the command line use which, and the texts in each.
type callGraph struct {
	uses     map[types.Object][]types.Object
	literals map[types.Object][]stringLiteral
	fset     *token.FileSet
}

func buildCommandCallGraph(t *testing.T) callGraph {
	t.Helper()
	g := callGraph{map[types.Object][]types.Object{}, map[types.Object][]stringLiteral{}, token.NewFileSet()}
	for _, dir := range []string{"../cli", "../../internal/node", "../../internal/dev"} {
		names, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		var files []*ast.File
		for _, name := range names {
			base := filepath.Base(name)
			if strings.HasSuffix(base, "_test.go") || strings.HasSuffix(base, "_other.go") || strings.HasPrefix(base, "lab") && base != "lab_off.go" {
				continue // another build has it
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

// add takes the files of one package.
func (g callGraph) addPackage(files []*ast.File) {
	info := types.Info{Defs: map[*ast.Ident]types.Object{}, Uses: map[*ast.Ident]types.Object{}}
	check := types.Config{Importer: emptyImporter{}, Error: func(error) {}} // foreign names are unknown
	_, _ = check.Check("main", g.fset, files, &info)
	for _, f := range files {
		for _, d := range f.Decls {
			funcDecl, ok := d.(*ast.FuncDecl)
			if !ok {
				continue
			}
			caller := info.Defs[funcDecl.Name]
			g.literals[caller] = findStringLiterals(funcDecl)
			ast.Inspect(funcDecl, func(n ast.Node) bool {
				if name, ok := n.(*ast.Ident); ok {
					if used, ok := info.Uses[name].(*types.Func); ok {
						g.uses[caller] = append(g.uses[caller], used)
					}
				}
				return true
			})
		}
	}
}

// reach gives every function that one may call.
func (g callGraph) reachableFrom(from types.Object) map[types.Object]bool {
	seen, stack := map[types.Object]bool{}, []types.Object{from}
	for len(stack) > 0 {
		fn := stack[len(stack)-1]
		stack = stack[:len(stack)-1]
		if !seen[fn] {
			seen[fn] = true
			stack = append(stack, g.uses[fn]...)
		}
	}
	return seen
}

// unsaid are flags of messages that a command cannot come to: dev and start ask their own nodes at
// addresses that they made, and cacert is curl's.
var unreachableFlagMentions = map[string][]string{"authd dev": {"addr", "ca", "cacert"}, "authd start": {"addr", "ca"}}

func TestFlagsInMessagesBelongToCommand(t *testing.T) {
	k, g := authdParser(t), buildCommandCallGraph(t)
	runMethods := map[string]types.Object{} // by the command's type
	for f := range g.literals {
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
		name, _, _ := strings.Cut(leaf.Target.Type().Name(), "[") // of a generic type
		run := runMethods[name]
		for field := range leaf.Target.Type().Fields() {
			if run == nil && field.Anonymous { // a shortcut embeds its command
				run = runMethods[field.Type.Name()]
			}
		}
		if run == nil {
			t.Errorf("%s: no method Run found", leaf.FullPath())
			continue
		}
		for f := range g.reachableFrom(run) {
			for _, text := range g.literals[f] {
				if strings.HasPrefix(text.value, "--") && !strings.Contains(text.value, " ") {
					continue // an argument for a process that it starts
				}
				_, _, rest := checkMentionedCommands(k, text.value)
				for _, m := range flagMentionPattern.FindAllStringSubmatch(rest, -1) {
					if checked++; !hasFlag(leaf, m[1]) && !slices.Contains(unreachableFlagMentions[leaf.FullPath()], m[1]) {
						t.Errorf("%s: %q may be said by %s, which has no --%s", g.fset.Position(text.pos), text.value, leaf.FullPath(), m[1])
					}
				}
			}
		}
	}
	if checked < 30 {
		t.Errorf("only %d flags found: the test looks for the wrong thing", checked)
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
					t.Errorf("the help of %s names --%s, which it has not: %q", n.FullPath(), m[1], text)
				}
			}
		}
		return next(nil)
	})
	if err != nil || numTexts < 200 {
		t.Errorf("%d texts checked, error %v", numTexts, err)
	}
}
