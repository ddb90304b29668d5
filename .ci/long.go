// Long prints the arguments for "go test" that choose the long tests among those in the given files: "go run .ci/long.go -- FILE...".
// All others do the same with and without -short, so it is enough that "make test" has run them.
//
// A test is long if it asks testing.Short, or uses a package that does: directly, or through functions in its directory. Only
// names are compared, so a few quick tests count as long.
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

// asking are testing.Short, and what calls it for a test.
var asking = []string{"testing.Short", "zonetest", "rapid.Check", "rapid.MakeCheck"}

type name struct{ dir, name string }

func main() {
	flag.Parse()
	users := map[name][]string{} // the functions and variables in which a name occurs
	var long []name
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
					used := name{dir, types.ExprString(node.(ast.Expr))}
					users[used] = append(users[used], user.Name)
				}
			}
		}
		for _, a := range asking {
			long = append(long, name{dir, a})
		}
	}
	tests, dirs := map[string]bool{}, map[string]bool{}
	for i := 0; i < len(long); i++ {
		n := long[i]
		if strings.HasPrefix(n.name, "Test") || strings.HasPrefix(n.name, "Fuzz") {
			tests[n.name], dirs[n.dir] = true, true
		}
		for _, user := range users[n] {
			long = append(long, name{n.dir, user})
		}
		delete(users, n)
	}
	if len(tests) == 0 {
		log.Fatal("these files have no long test")
	}
	fmt.Printf("%s -run ^(%s)$\n", strings.Join(slices.Sorted(maps.Keys(dirs)), " "), strings.Join(slices.Sorted(maps.Keys(tests)), "|"))
}

// declarations are the functions, methods and variables of a file.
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
