package logo

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"image"
	"image/png"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	pngURL := func(width, height int) string {
		var b bytes.Buffer
		if err := png.Encode(&b, image.NewGray(image.Rect(0, 0, width, height))); err != nil {
			t.Fatal(err)
		}
		return PNGPrefix + base64.StdEncoding.EncodeToString(b.Bytes())
	}
	svgURL := func(content string) string {
		return SVGPrefix + base64.StdEncoding.EncodeToString([]byte(`<?xml version="1.0"?><!DOCTYPE svg PUBLIC "x" "y"><svg xmlns="http://www.w3.org/2000/svg" xmlns:xlink="http://www.w3.org/1999/xlink" viewBox="0 0 120,30">`+content+`</svg>`))
	}
	rawSVGURL := func(s string) string { return SVGPrefix + base64.StdEncoding.EncodeToString([]byte(s)) }
	for name, c := range map[string]struct {
		url      string
		wordmark bool
		want     string // substring of the error, or "" if the logo is valid
	}{
		"square": {pngURL(64, 64), false, ""},
		"wide":   {pngURL(300, 60), true, ""},
		"drawing": {svgURL(`<style>path{fill:red}</style><defs><path id="a" d="M0 0"/></defs><use xlink:href="#a"/>`),
			true, ""},
		"too tall": {pngURL(60, 64), false, "between 1 and 8 times its height"},
		"too wide": {pngURL(900, 60), false, "between 1 and 8 times its height"},
		"large":    {pngURL(2000, 2000), false, "the maximum is 1024"},
		"not a number": {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 NaN NaN"/>`),
			false, "viewBox"},
		"infinite size": {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 Inf Inf"/>`),
			false, "viewBox"},
		"not a data URL":    {"https://acme.example/logo.png", false, "must be a PNG or SVG data URL"},
		"newline in base64": {PNGPrefix + "A\nAA", false, "not valid base64"},
		"not an image":      {PNGPrefix + "AAAA", false, "not a PNG"},
		"text":              {rawSVGURL("hello"), false, "not an SVG"},
		"HTML": {rawSVGURL(`<html xmlns="http://www.w3.org/1999/xhtml"/>`),
			false, "root element is html"},
		"no size": {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" width="10"/>`), false, "viewBox"},
		"unclosed element": {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 9 9">`),
			false, "not an SVG"},
		"a script":       {svgURL(`<g><script>alert(1)</script></g>`), false, "element script"},
		"foreign object": {svgURL(`<foreignObject/>`), false, "element foreignObject"},
		"event handler":  {svgURL(`<path onload="alert(1)"/>`), false, "attribute onload of element path"},
		"a link":         {svgURL(`<a xlink:href="#a"/>`), false, "element a:"},
		"script in set":  {svgURL(`<set attributeName="href" to="javascript:alert(1)"/>`), false, "element set:"},
		"an animated script": {svgURL(`<animate attributeName="href" values="javascript:alert(1)"/>`),
			false, "element animate:"},
		"a link to a script": {svgURL(`<use xlink:href=" javascript:alert(1)"/>`), false, "javascript"},
		"internal reference": {svgURL(`<style>path{fill:url(#a)}</style><path fill="url( '#a')"/>`), true, ""},
		"external style": {svgURL(`<style>@import "//tracker.example/x.css"</style>`),
			false, "loads an external resource"},
		"external font": {svgURL(`<style><![CDATA[@font-face{src:URL("//tracker.example/x")}]]></style>`),
			false, "loads an external resource"},
		"external fill": {svgURL(`<path style="fill:url(//tracker.example/x)"/>`),
			false, "loads an external resource"},
		"external image": {svgURL(`<image href="https://tracker.example/x.png"/>`), false, "tracker.example"},
		"entities":       {rawSVGURL(`<!DOCTYPE svg [<!ENTITY a "aaaa">]><svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 9 9"/>`), false, "entities"},
	} {
		l, err := Parse(c.url)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: Parse() = %v, want the error %q", name, err, c.want)
		}
		if err == nil && l.IsWordmark() != c.wordmark {
			t.Errorf("%s: Parse() = %+v, want wordmark %t", name, l, c.wordmark)
		}
	}
}

// Unauthenticated clients can request pages with a logo at any rate, so finding its size must be
// cheap.
func TestParseSizeSkipsSVGBody(t *testing.T) {
	svg := `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 20 10">` +
		strings.Repeat(`<g a="b"/>`, 3500) + `</svg>`
	url := SVGPrefix + base64.StdEncoding.EncodeToString([]byte(svg))
	full, err := Parse(url)
	size, sizeErr := ParseSize(url)
	if err != nil || sizeErr != nil {
		t.Fatalf("Parse() = %v and ParseSize() = %v, want no errors", err, sizeErr)
	}
	if size != full || !size.IsWordmark() {
		t.Errorf("Parse() = %+v and ParseSize() = %+v, want the same wordmark", full, size)
	}
	if n := testing.AllocsPerRun(10, func() { _, _ = ParseSize(url) }); n > 100 {
		t.Errorf("ParseSize made %v allocations, want at most 100", n)
	}
	for _, bad := range []string{"", "javascript:alert(1)", SVGPrefix + "PGcvPg==", SVGPrefix + "!"} {
		if _, err := ParseSize(bad); err == nil {
			t.Errorf("ParseSize(%q) succeeded, want error", bad)
		}
	}
}
