package archtest

import (
	"fmt"
	"go/build"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A packageSet is a list of import paths, relative to the module if they are authd's own. As on
// the go command line, "x/..." matches x and every package below it.
type packageSet []string

// contains reports whether a pattern in s matches pkg.
func (s packageSet) contains(pkg string) bool {
	return slices.ContainsFunc(s, func(pattern string) bool {
		if tree, ok := strings.CutSuffix(pattern, "/..."); ok {
			return pkg == tree || strings.HasPrefix(pkg, tree+"/")
		}
		return pkg == pattern
	})
}

// importLayers lists the layers of ARCHITECTURE.md from top to bottom. A package belongs to the
// first layer that contains it, and may import packages from that layer and the ones below.
var importLayers = []packageSet{
	{"cmd/..."},
	{"internal/cli"},
	{"internal/dev"},
	{"internal/node", "internal/agent/..."},
	{"internal/apiserver/...", "internal/web/console", "internal/web/setuppage"},
	{"internal/leader"},
	leaderJobPackages,
	{"internal/leader/job"},
	{"internal/..."}, // libraries
	{"cluster/..."},
	{"state/..."},
	{"zone/...", "keys/...", "api/..."},
	helperPackages,
}

// leaderJobPackages hold the leader's jobs that have a package of their own.
var leaderJobPackages = packageSet{"internal/leader/checks", "internal/leader/nameservers", "internal/leader/webhook"}

// helperPackages are the lowest layer, although a higher one has the rest of internal.
var helperPackages = packageSet{"internal/mailauth", "internal/atomicfile", "internal/textfile"}

// clusterInternalPackages are the packages with access to replicated state.
var clusterInternalPackages = packageSet{
	"cluster", "cluster/disk", "cluster/peer", "cluster/keyring",
	"state/...",
	"internal/apiserver/...", "internal/leader/...", "internal/node",
}

// forbiddenImports lists imports that the layers alone would allow. A package may still import
// the packages in its own "from" set.
var forbiddenImports = []struct {
	from, to packageSet
	reason   string
}{
	{packageSet{"zone/..."}, packageSet{"keys/...", "api/...", "internal/atomicfile"}, "zone is self-contained"},
	{packageSet{"keys/..."}, packageSet{"zone/...", "api/..."}, "keys is self-contained"},
	{packageSet{"api/..."}, packageSet{"zone/...", "keys/...", "internal/..."}, "api is self-contained"},
	{packageSet{"state/..."}, packageSet{"internal/atomicfile", "internal/textfile"}, "the state machine does no I/O"},
	{
		packageSet{"internal/apiserver/request"}, packageSet{"internal/apiserver/..."},
		"code that all handlers share must not depend on any of them",
	},
	{
		packageSet{
			"internal/agent/...", "internal/web/console", "internal/web/setuppage", "internal/web/webui",
		},
		clusterInternalPackages, "clients use the HTTP API",
	},
	{packageSet{"internal/web/setuppage"}, packageSet{"internal/web/console"}, "they are separate products"},
	{packageSet{"internal/web/console"}, packageSet{"internal/web/setuppage"}, "they are separate products"},
	{packageSet{"internal/leader/checks"}, leaderJobPackages, "only package leader connects its jobs"},
	{packageSet{"internal/leader/nameservers"}, leaderJobPackages, "only package leader connects its jobs"},
	{packageSet{"internal/leader/webhook"}, leaderJobPackages, "only package leader connects its jobs"},
}

// testSupportPackages contains the packages that only tests may import. They belong to no layer.
var testSupportPackages = packageSet{
	"state/apply/applytest", "internal/apiserver/servertest", "internal/testenv", "internal/agent/agenttest",
	"internal/postfix/postfixtest", "internal/leader/leadertest",
	"internal/web/domainconnect/domainconnecttest", "internal/web/webui/webuitest", "keys/keystest",
}

// nonProductPackages contains the programs and test suites that are not part of the product.
var nonProductPackages = packageSet{"bench/...", "deploy/...", "examples/...", "internal/refgen", "test/..."}

// coreTestsImportingInternal are the only files of the core that may import internal packages. They
// run the leader's jobs on a simulated cluster, which needs unexported parts of package cluster.
var coreTestsImportingInternal = []string{"cluster/export_test.go", "cluster/alerts_test.go", "cluster/remedies_test.go"}

// restrictedImports lists the packages that may import a third-party module, or a part of the
// standard library that needs care. The first matching entry applies.
var restrictedImports = []struct {
	imported  string
	importers packageSet
}{
	{"blitiri.com.ar/go/spf", packageSet{"internal/dnscheck"}},
	{"filippo.io/age/...", packageSet{"internal/node"}},
	{"filippo.io/edwards25519/...", packageSet{"keys"}},
	{"github.com/alecthomas/kong/...", packageSet{"internal/cli"}},
	{"github.com/anishathalye/...", nil},
	{"github.com/cespare/xxhash/...", packageSet{"state/..."}},
	{"github.com/chromedp/...", nil},
	{"github.com/coreos/go-oidc/...", packageSet{"internal/node/sso"}},
	{"github.com/d--j/go-milter/...", packageSet{"internal/agent/signer"}},
	{"github.com/danielgtaylor/huma/...", packageSet{"internal/apiserver/..."}},
	{"github.com/emersion/go-smtp/...", packageSet{"internal/mail/dmarc/inbox"}},
	{"github.com/fxamacker/cbor/...", packageSet{"cluster/...", "state/...", "internal/leader"}},
	{"github.com/hashicorp/...", packageSet{"cluster", "cluster/disk", "cluster/peer"}},
	{"github.com/jotaen/kong-completion", packageSet{"internal/cli"}},
	{"github.com/pelletier/go-toml/...", packageSet{"internal/node", "internal/tomlfile"}},
	{"github.com/prometheus/procfs/...", packageSet{"internal/node"}},
	{"github.com/prometheus/...", packageSet{"internal/apiserver/..."}},
	{"github.com/santhosh-tekuri/...", nil},
	{"go.etcd.io/bbolt/...", packageSet{"cluster/disk", "internal/agent/keystore"}},
	{"math/rand", nil},
	{"math/rand/v2", packageSet{"cluster", "internal/dnscheck/dnsprobe"}},
	{"net/http/...", packageSet{"api", "internal/..."}},
	{"os/exec", packageSet{"internal/cmdenv", "internal/dev", "internal/node", "internal/postfix/postconf", "keys"}},
}

// isProductionCode reports whether the file is compiled into the released program.
func (s *sourceFile) isProductionCode() bool {
	return !s.isTest && !nonProductPackages.contains(s.pkg) && !testSupportPackages.contains(s.pkg)
}

// layerOf returns the index of pkg in importLayers, or -1 if no layer contains it.
func layerOf(pkg string) int {
	if helperPackages.contains(pkg) {
		return len(importLayers) - 1
	}
	return slices.IndexFunc(importLayers, func(layer packageSet) bool { return layer.contains(pkg) })
}

// checkIntraModuleImport returns an error if the product code of pkg may not import authd's package
// imported.
func checkIntraModuleImport(pkg, imported string) error {
	if testSupportPackages.contains(imported) || nonProductPackages.contains(imported) {
		return fmt.Errorf("%s is not part of the product", imported)
	}
	if layerOf(imported) < layerOf(pkg) {
		return fmt.Errorf("%s is in a higher layer", imported)
	}
	for _, rule := range forbiddenImports {
		if rule.from.contains(pkg) && rule.to.contains(imported) && !rule.from.contains(imported) {
			return fmt.Errorf("%s is forbidden: %s", imported, rule.reason)
		}
	}
	return nil
}

// checkExternalImport returns an error if the product code of pkg may not import imported, which
// is in the standard library or in another module.
func checkExternalImport(pkg, imported string) error {
	host, _, _ := strings.Cut(imported, "/")
	if (packageSet{"api/..."}).contains(pkg) && strings.Contains(host, ".") {
		return fmt.Errorf("%s is not in the standard library", imported)
	}
	for _, rule := range restrictedImports {
		if !(packageSet{rule.imported}).contains(imported) {
			continue
		}
		if !rule.importers.contains(pkg) {
			return fmt.Errorf("%s is restricted to %v", imported, rule.importers)
		}
		break
	}
	return nil
}

// checkImport returns an error if s may not import the package with the given full path.
func checkImport(s *sourceFile, module, path string) error {
	own, isOwn := strings.CutPrefix(path, module+"/")
	isExample := strings.HasPrefix(s.pkg, "examples/")
	switch {
	case isExample && isOwn && own != "api":
		return fmt.Errorf("%s is not the public API", own)
	case s.isProductionCode() && isOwn:
		return checkIntraModuleImport(s.pkg, own)
	case s.isProductionCode():
		return checkExternalImport(s.pkg, path)
	}
	// Tests may import upward, except from the core. Package testenv imports nothing of authd.
	isCore := packageSet{"zone/...", "keys/...", "state/...", "cluster/...", "api/..."}.contains(s.pkg)
	if isCore && isOwn && strings.HasPrefix(own, "internal/") && own != "internal/testenv" &&
		!helperPackages.contains(own) && !slices.Contains(coreTestsImportingInternal, s.path()) {
		return fmt.Errorf("%s is outside the core", own)
	}
	return nil
}

func TestImportLayers(t *testing.T) {
	module := modulePath(t)
	for _, s := range parsedSources(t) {
		if s.isProductionCode() && layerOf(s.pkg) < 0 {
			t.Errorf("%s is in no layer; move it to internal/", s.path())
			continue
		}
		for _, path := range s.imports() {
			if err := checkImport(s, module, path); err != nil {
				t.Errorf("%s: import of %v; see ARCHITECTURE.md", s.path(), err)
			}
		}
	}
}

func TestCheckImport(t *testing.T) {
	for _, tt := range []struct {
		pkg, file, imported string
		allowed             bool
	}{
		{"cmd/authd", "main.go", "m/internal/cli", true},
		{"internal/dev", "dev.go", "m/internal/cli", false},
		{"internal/leader", "a.go", "m/internal/apiserver/request", false},
		{"internal/leader", "a.go", "m/internal/dnscheck", true},
		{"internal/leader", "a.go", "m/internal/leader/checks", true},
		{"internal/leader/checks", "a.go", "m/internal/leader/job", true},
		{"internal/leader/checks", "a.go", "m/internal/leader/nameservers", false},
		{"internal/leader/nameservers", "a.go", "m/internal/leader/webhook", false},
		{"internal/leader/webhook", "a.go", "m/internal/leader/checks", false},
		{"internal/leader/job", "a.go", "m/internal/leader/checks", false},
		{"internal/dnscheck", "a.go", "m/internal/leader", false},
		{"internal/dnscheck", "a.go", "m/internal/dnscheck/dnsprobe", true},
		{"internal/web/console", "a.go", "m/state", false},
		{"internal/apiserver/request", "a.go", "m/internal/apiserver/domains", false},
		{"cluster", "a.go", "m/internal/i18n", false},
		{"cluster", "a_test.go", "m/internal/i18n", false},
		{"cluster", "alerts_test.go", "m/internal/leader", true},
		{"state", "a.go", "m/state/apply", true},
		{"state", "a.go", "m/cluster/disk", false},
		{"examples/helpdesk", "a.go", "m/api", true},
		{"examples/helpdesk", "a.go", "m/internal/leader/webhook", false},
		{"zone", "a.go", "m/keys", false},
		{"zone", "a.go", "m/test/testnet", false},
		{"zone", "a.go", "net/http", false},
		{"zone/transfer", "a.go", "m/zone", true},
		{"api", "a.go", "m/zone", false},
		{"api", "a.go", "net/http", true},
		{"api", "a.go", "golang.org/x/net/idna", false},
		{"internal/cli", "a.go", "github.com/hashicorp/raft", false},
	} {
		s := &sourceFile{pkg: tt.pkg, name: tt.file, isTest: strings.HasSuffix(tt.file, "_test.go")}
		if err := checkImport(s, "m", tt.imported); (err == nil) != tt.allowed {
			t.Errorf("checkImport(%s, %q) = %v, want allowed = %t", s.path(), tt.imported, err, tt.allowed)
		}
	}
}

// A test that skips itself is still compiled, and the browser's driver has dozens of packages.
func TestQuickTestsDoNotImportBrowserDriver(t *testing.T) {
	driver, found := packageSet{"github.com/chromedp/..."}, false
	for _, s := range parsedSources(t) {
		if !slices.ContainsFunc(s.imports(), driver.contains) {
			continue
		}
		found = true
		isBuiltWithoutTags, err := build.Default.MatchFile(filepath.Join(repoRoot, s.pkg), s.name)
		if err != nil {
			t.Fatal(err)
		}
		if isBuiltWithoutTags {
			t.Errorf("%s imports chromedp, so it must begin with //go:build integration", s.path())
		}
	}
	if !found {
		t.Errorf("found no import of %v, want at least one", driver)
	}
}

func TestCmdPackagesContainOnlyMain(t *testing.T) {
	for _, s := range parsedSources(t) {
		if strings.HasPrefix(s.pkg, "cmd/") && s.name != "main.go" {
			t.Errorf("%s: want only main.go below cmd/; move the code to internal/", s.path())
		}
	}
}
