package archtest

import (
	"go/ast"
	"maps"
	"regexp"
	"testing"
)

// allowedRenames lists the functions that may rename or link, with the reason for each.
var allowedRenames = map[string]string{
	"internal/atomicfile.Write":                  "it is the one atomic write",
	"cluster/disk.MoveStore":                     "it sets existing data aside",
	"cluster/disk.quarantine":                    "it sets a damaged snapshot aside",
	"cluster/disk.removeOld":                     "it hides a snapshot while deleting it",
	"internal/agent/keystore.setCurrentAside":    "it sets the old keys aside, which are valid under either name",
	"internal/apiserver/listen.listenUnixSocket": "a socket does not outlive its process",
	"internal/node.appendLines":                  "it sets a full query log aside",
	"internal/node.renewSecretFile":              "it sets the old file aside, and then writes atomically",
	"internal/node.replaceKeepingOriginal":       "it sets the old file aside, and then writes atomically",
}

// A file that is renamed into place can vanish in a power cut, unless its directory is synced too.
func TestOnlyAtomicfileRenamesIntoPlace(t *testing.T) {
	renames := regexp.MustCompile(`^(Rename|Link)(at2?)?$`)
	unused := maps.Clone(allowedRenames)
	for _, s := range parsedSources(t) {
		if !s.isProductionCode() || s.pkg == "state" { // it does no I/O, but renames hosts
			continue
		}
		for _, decl := range s.file.Decls {
			name := s.pkg
			if f, ok := decl.(*ast.FuncDecl); ok {
				name += "." + f.Name.Name
			}
			ast.Inspect(decl, func(n ast.Node) bool {
				call, ok := n.(*ast.CallExpr)
				if !ok {
					return true
				}
				if callee, ok := call.Fun.(*ast.SelectorExpr); ok && renames.MatchString(callee.Sel.Name) {
					delete(unused, name)
					if allowedRenames[name] == "" {
						t.Errorf("%s: %s calls %s, want atomicfile.Write", s.fset.Position(n.Pos()), name, callee.Sel)
					}
				}
				return true
			})
		}
	}
	for name := range unused {
		t.Errorf("%s is in allowedRenames, but renames nothing", name)
	}
}
