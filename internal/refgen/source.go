package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"strconv"
	"strings"
)

// A source is a parsed Go file.
type source struct {
	path string
	text []byte
	file *ast.File
}

func parseFile(repo fs.FS, path string) (source, error) {
	text, err := fs.ReadFile(repo, path)
	if err != nil {
		return source{}, err
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.ParseComments|parser.SkipObjectResolution)
	return source{path, text, file}, err
}

// parseTree parses the Go files in and below dir. It omits tests, their data, and packages such as
// servertest that support them.
func parseTree(repo fs.FS, dir string) ([]source, error) {
	var sources []source
	err := fs.WalkDir(repo, dir, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == "testdata" || strings.HasSuffix(path, "test")):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		s, err := parseFile(repo, path)
		sources = append(sources, s)
		return err
	})
	return sources, err
}

// stringLiterals returns the values of the string literals in n. A concatenation counts as one.
func stringLiterals(n ast.Node) (values []string) {
	ast.Inspect(n, func(n ast.Node) bool {
		value, ok := evalStringConcat(n)
		if ok {
			values = append(values, value)
		}
		return !ok
	})
	return values
}

// evalStringConcat returns the value of n, and reports whether n is a string literal or a
// concatenation of string literals.
func evalStringConcat(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.BasicLit:
		text, err := strconv.Unquote(n.Value)
		return text, err == nil && n.Kind == token.STRING
	case *ast.BinaryExpr:
		left, leftOK := evalStringConcat(n.X)
		right, rightOK := evalStringConcat(n.Y)
		return left + right, leftOK && rightOK && n.Op == token.ADD
	}
	return "", false
}
