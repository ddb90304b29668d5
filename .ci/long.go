// Long prints the arguments for "go test" that select the long tests in the given files. All other
// tests behave the same with and without -short, so "make test" has already covered them.
//
//	go run .ci/long.go [-uses NAME] -- FILE...
//
// A test is long if it calls testing.Short or uses a package that does, either directly or through
// other functions in its directory. Only names are compared, so a few quick tests count as long.
// With -uses, it selects the tests that use the named package or function instead.
package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"maps"
	"path/filepath"
	"slices"
	"strings"
)

// shortCallers lists testing.Short and the functions and packages that call it for a test.
var shortCallers = []string{"testenv.Integration", "testenv.MarkSlow", "testnet", "rapid.Check", "rapid.MakeCheck"}

// A symbol is an identifier or selector expression used in one directory.
type symbol struct{ dir, name string }

func main() {
	uses := flag.String("uses", "", "select the tests that use this package or function")
	flag.Parse()
	roots := shortCallers
	if *uses != "" {
		roots = []string{*uses}
	}
	users := map[symbol][]string{} // the functions and variables that use each symbol
	var long []symbol
	for _, path := range flag.Args() {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			log.Fatal(err)
		}
		dir := "./" + filepath.Dir(path)
		for user, declared := range declarations(file) {
			for node := range ast.Preorder(declared) {
				switch node.(type) {
				case *ast.Ident, *ast.SelectorExpr:
					used := symbol{dir, types.ExprString(node.(ast.Expr))}
					users[used] = append(users[used], user.Name)
				}
			}
		}
		for _, a := range roots {
			long = append(long, symbol{dir, a})
		}
	}
	tests, dirs := map[string]bool{}, map[string]bool{}
	for i := 0; i < len(long); i++ {
		n := long[i]
		if strings.HasPrefix(n.name, "Test") || strings.HasPrefix(n.name, "Fuzz") {
			tests[n.name], dirs[n.dir] = true, true
		}
		for _, user := range users[n] {
			long = append(long, symbol{n.dir, user})
		}
		delete(users, n)
	}
	if len(tests) == 0 {
		log.Fatal("no long tests in the given files")
	}
	fmt.Printf("%s -run ^(%s)$\n", strings.Join(slices.Sorted(maps.Keys(dirs)), " "), strings.Join(slices.Sorted(maps.Keys(tests)), "|"))
}

// declarations returns the functions, methods and variables declared in file.
func declarations(file *ast.File) map[*ast.Ident]ast.Node {
	all := map[*ast.Ident]ast.Node{}
	ast.Inspect(file, func(node ast.Node) bool {
		switch d := node.(type) {
		case *ast.FuncDecl:
			all[d.Name] = d
		case *ast.ValueSpec:
			for _, name := range d.Names {
				all[name] = d
			}
		default:
			return true
		}
		return false
	})
	return all
}
