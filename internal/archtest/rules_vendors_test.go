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

// vendorFiles may name mail vendors besides the file that each has: two list them all, one has what their customers need in DNS, and one has the
// records that their connectors may publish.
var vendorFiles = []string{"internal/connector/vendor.go", "internal/mailvendor/mailvendor.go", "internal/dnscheck/spf.go", "cluster/state/vendor_records.go"}

// TestEachMailVendorHasOneFile keeps it easy to add one. Sentences may name vendors as examples.
func TestEachMailVendorHasOneFile(t *testing.T) {
	all := sources(t)
	for _, vendor := range mailvendor.Names() {
		own := "internal/connector/" + vendor + ".go"
		if !slices.ContainsFunc(all, func(s *source) bool { return s.path() == own }) {
			t.Errorf("there is no %s", own)
		}
		for _, s := range all {
			if s.test || testSupport.contains(s.pkg) || s.path() == own || slices.Contains(vendorFiles, s.path()) {
				continue
			}
			for _, n := range namesVendor(s.file, vendor) {
				t.Errorf("%s knows the mail vendor %s: only %s may", s.fset.Position(n.Pos()), vendor, own)
			}
		}
	}
}

// namesVendor finds the names and values in a file that are about a vendor.
func namesVendor(f *ast.File, vendor string) (found []ast.Node) {
	value := regexp.MustCompile(`(?i)\b(amazon)?` + vendor + `\b`)
	ast.Inspect(f, func(n ast.Node) bool {
		about := false
		switch n := n.(type) {
		case *ast.Ident:
			about = slices.Contains(wordsOf(n.Name), vendor)
		case *ast.BasicLit:
			text, err := strconv.Unquote(n.Value)
			if tag := reflect.StructTag(text).Get("enum"); tag != "" {
				text = tag
			}
			about = n.Kind == token.STRING && err == nil && !strings.Contains(text, " ") && value.MatchString(text)
		}
		if about {
			found = append(found, n)
		}
		return true
	})
	return found
}

func TestVendorsAreFoundInCode(t *testing.T) {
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
		if got := len(namesVendor(f, "ses")); got != want {
			t.Errorf("%s: %d places know SES, want %d", code, got, want)
		}
	}
}

// wordsOf splits an identifier such as AddDomain or max_bytes into lower-case words.
func wordsOf(name string) (list []string) {
	word := ""
	for i, c := range name {
		small := i > 0 && unicode.IsLower(rune(name[i-1]))
		if !unicode.IsLetter(c) || unicode.IsUpper(c) && small {
			list, word = append(list, strings.ToLower(word)), ""
		}
		if unicode.IsLetter(c) {
			word += string(c)
		}
	}
	return append(list, strings.ToLower(word))
}
