package webuitest

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/html"
	"golang.org/x/net/html/atom"
)

// Parse parses an HTML page.
func Parse(t testing.TB, text string) *html.Node {
	t.Helper()
	root, err := html.Parse(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	return root
}

// FindAll returns the elements below root for which match returns true.
func FindAll(root *html.Node, match func(*html.Node) bool) (list []*html.Node) {
	for n := range root.Descendants() {
		if n.Type == html.ElementNode && match(n) {
			list = append(list, n)
		}
	}
	return list
}

// Attr returns the value of the named attribute, or "" if n does not have it.
func Attr(n *html.Node, name string) string {
	for _, a := range n.Attr {
		if a.Key == name {
			return a.Val
		}
	}
	return ""
}

// HasAttr reports whether n has the named attribute.
func HasAttr(n *html.Node, name string) bool {
	return slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == name })
}

// blockElements are the elements that [Text] puts on their own line.
var blockElements = []atom.Atom{
	atom.Title, atom.Header, atom.Footer, atom.H1, atom.H2, atom.H3, atom.P, atom.Li,
	atom.Tr, atom.Form, atom.Summary, atom.Section, atom.Table, atom.Br, atom.Div,
}

// Text renders root as plain text: "[Copy]" is a button, "text <address>" is a link, and "|"
// separates table cells. The main button is wrapped in asterisks.
func Text(root *html.Node) string {
	var b strings.Builder
	var walk func(*html.Node)
	walk = func(n *html.Node) {
		if n.Type == html.TextNode {
			b.WriteString(strings.ReplaceAll(n.Data, "\n", " "))
		}
		if HasAttr(n, "hidden") || n.DataAtom == atom.Script || n.DataAtom == atom.Meta {
			return
		}
		if slices.Contains(blockElements, n.DataAtom) {
			b.WriteString("\n")
		}
		before, after := "", ""
		switch n.DataAtom {
		case atom.H1:
			before = "# "
		case atom.H2:
			before = "## "
		case atom.H3:
			before = "### "
		case atom.Li:
			before = "- "
		case atom.Td, atom.Th:
			after = " | "
		case atom.Button:
			before, after = "[", "]"
		case atom.A:
			after = " <" + Attr(n, "href") + ">"
		}
		if strings.Contains(Attr(n, "class"), "button main") {
			before, after = "**"+before, after+"**"
		}
		b.WriteString(before)
		for c := range n.ChildNodes() {
			walk(c)
		}
		b.WriteString(after)
		if slices.Contains(blockElements, n.DataAtom) {
			b.WriteString("\n")
		}
	}
	walk(root)
	var lines []string
	for line := range strings.Lines(b.String()) {
		line = strings.Join(strings.Fields(line), " ")
		if line != "" {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, "\n") + "\n"
}

// goValuePattern matches what package fmt makes of a struct, a slice, a map, a pointer, a nil or a
// time, with some of what follows. The only braces and brackets that belong on a page are JSON's,
// and those of an index such as mx[0].
var goValuePattern = regexp.MustCompile(`(\{[^"]|(^|\s)\[[^"]|0x[0-9a-f]{6}|<nil>|<no value>|%!|\+0000 UTC).{0,60}`)

// FindGoValue returns the first Go value that a template has printed without formatting it, in text
// or in an attribute, or "" if there is none.
func FindGoValue(root *html.Node) string {
	placeholders := strings.NewReplacer("{text}", "", "{tenant}", "") // the script's, and the fallback address's
	for n := range root.Descendants() {
		texts := []string{n.Data}
		for _, a := range n.Attr {
			texts = append(texts, a.Val)
		}
		if value := goValuePattern.FindString(placeholders.Replace(strings.Join(texts, " "))); value != "" {
			return value
		}
	}
	return ""
}
