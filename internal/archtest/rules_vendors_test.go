package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"

	"authd/internal/mailvendor"
)

// filesAllowedToNameVendors lists the files that may refer to any mail vendor, in addition to each
// vendor's own file. Two of them list all vendors, one has the DNS records that their customers
// need, and one has the records that connectors may publish.
var filesAllowedToNameVendors = []string{"internal/connector/vendor.go", "internal/mailvendor/mailvendor.go", "internal/dnscheck/spf.go", "cluster/state/vendor_records.go"}

// Code for a mail vendor must stay in one file, so that adding a vendor is easy. Prose may mention
// vendors as examples.
func TestEachMailVendorHasOneFile(t *testing.T) {
	all := parsedSources(t)
	for _, vendor := range mailvendor.Names() {
		vendorFile := "internal/connector/" + vendor + ".go"
		if !slices.ContainsFunc(all, func(s *sourceFile) bool { return s.path() == vendorFile }) {
			t.Errorf("vendor file %s does not exist", vendorFile)
		}
		for _, s := range all {
			if s.isTest || testSupportPackages.contains(s.pkg) || s.path() == vendorFile || slices.Contains(filesAllowedToNameVendors, s.path()) {
				continue
			}
			for _, n := range findVendorReferences(s.file, vendor) {
				t.Errorf("%s refers to mail vendor %s; move that code to %s", s.fset.Position(n.Pos()), vendor, vendorFile)
			}
		}
	}
}

// findVendorReferences returns the identifiers and string literals in f that refer to vendor. It
// ignores strings that contain spaces.
func findVendorReferences(f *ast.File, vendor string) (found []ast.Node) {
	valuePattern := regexp.MustCompile(`(?i)\b(amazon)?` + vendor + `\b`)
	ast.Inspect(f, func(n ast.Node) bool {
		isReference := false
		switch n := n.(type) {
		case *ast.Ident:
			isReference = slices.Contains(splitIdentifier(n.Name), vendor)
		case *ast.BasicLit:
			text, err := strconv.Unquote(n.Value)
			if tag := reflect.StructTag(text).Get("enum"); tag != "" {
				text = tag
			}
			isReference = n.Kind == token.STRING && err == nil && !strings.Contains(text, " ") && valuePattern.MatchString(text)
		}
		if isReference {
			found = append(found, n)
		}
		return true
	})
	return found
}

func TestFindVendorReferences(t *testing.T) {
	for code, want := range map[string]int{
		"func openSES() {}":                                                    1,
		"func processes() {}":                                                  0,
		"var is = vendor == \"ses\"":                                           1,
		"const spf = \"include:amazonses.com\"":                                1,
		"const help = \"Vendors, such as Amazon SES.\"":                        0,
		"type flags struct { Vendor string `enum:\",ses\"` }":                  1,
		"type spec struct { Vendor string `json:\"vendor\" example:\"ses\"` }": 0,
	} {
		f, err := parser.ParseFile(token.NewFileSet(), "", "package p\n"+code, 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := len(findVendorReferences(f, "ses")); got != want {
			t.Errorf("findVendorReferences(%s) found %d references to ses, want %d", code, got, want)
		}
	}
}

// splitIdentifier splits an identifier such as AddDomain or max_memory_bytes into lower-case words.
func splitIdentifier(name string) (list []string) {
	word := ""
	for i, c := range name {
		afterLower := i > 0 && unicode.IsLower(rune(name[i-1]))
		if !unicode.IsLetter(c) || unicode.IsUpper(c) && afterLower {
			list = append(list, strings.ToLower(word))
			word = ""
		}
		if unicode.IsLetter(c) {
			word += string(c)
		}
	}
	return append(list, strings.ToLower(word))
}
