package api

import (
	"bytes"
	"encoding/base64"
	"image"
	"image/png"
	"strings"
	"testing"
)

func TestParseLogo(t *testing.T) {
	pngURL := func(width, height int) string {
		var b bytes.Buffer
		if err := png.Encode(&b, image.NewGray(image.Rect(0, 0, width, height))); err != nil {
			t.Fatal(err)
		}
		return LogoPNGPrefix + base64.StdEncoding.EncodeToString(b.Bytes())
	}
	svgURL := func(content string) string {
		return LogoSVGPrefix + base64.StdEncoding.EncodeToString([]byte(`<?xml version="1.0"?><!DOCTYPE svg PUBLIC "x" "y"><svg xmlns="http://www.w3.org/2000/svg" xmlns:xlink="http://www.w3.org/1999/xlink" viewBox="0 0 120,30">`+content+`</svg>`))
	}
	rawSVGURL := func(rawSVGURL string) string {
		return LogoSVGPrefix + base64.StdEncoding.EncodeToString([]byte(rawSVGURL))
	}
	for name, c := range map[string]struct {
		url      string
		wordmark bool
		want     string // substring of the error, or "" if the logo is valid
	}{
		"square":              {pngURL(64, 64), false, ""},
		"wide":                {pngURL(300, 60), true, ""},
		"drawing":             {svgURL(`<style>path{fill:red}</style><defs><path id="a" d="M0 0"/></defs><use xlink:href="#a"/>`), true, ""},
		"high":                {pngURL(60, 64), false, "wider than high"},
		"a line":              {pngURL(900, 60), false, "8 times at most"},
		"large":               {pngURL(2000, 2000), false, "1024 at most"},
		"not a number":        {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 NaN NaN"/>`), false, "viewBox"},
		"endless":             {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 Inf Inf"/>`), false, "viewBox"},
		"another address":     {"https://acme.example/logo.png", false, "want a data URL"},
		"cut":                 {LogoPNGPrefix + "A\nAA", false, "not base64"},
		"not an image":        {LogoPNGPrefix + "AAAA", false, "not a PNG"},
		"text":                {rawSVGURL("hello"), false, "not an SVG"},
		"a page":              {rawSVGURL(`<html xmlns="http://www.w3.org/1999/xhtml"/>`), false, "begins with the element html"},
		"no size":             {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" width="10"/>`), false, "viewBox"},
		"an open end":         {rawSVGURL(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 9 9">`), false, "not an SVG"},
		"a script":            {svgURL(`<g><script>alert(1)</script></g>`), false, "element script"},
		"a page within":       {svgURL(`<foreignObject/>`), false, "element foreignObject"},
		"a script on loading": {svgURL(`<path onload="alert(1)"/>`), false, "onload of path"},
		"a link":              {svgURL(`<a xlink:href="#a"/>`), false, "element a:"},
		"a script for later":  {svgURL(`<set attributeName="href" to="javascript:alert(1)"/>`), false, "element set:"},
		"an animated script":  {svgURL(`<animate attributeName="href" values="javascript:alert(1)"/>`), false, "element animate:"},
		"a link to a script":  {svgURL(`<use xlink:href=" javascript:alert(1)"/>`), false, "javascript"},
		"a colour of its own": {svgURL(`<style>path{fill:url(#a)}</style><path fill="url( '#a')"/>`), true, ""},
		"a style elsewhere":   {svgURL(`<style>@import "//tracker.example/x.css"</style>`), false, "loads something"},
		"a font elsewhere":    {svgURL(`<style><![CDATA[@font-face{src:URL("//tracker.example/x")}]]></style>`), false, "loads something"},
		"a fill elsewhere":    {svgURL(`<path style="fill:url(//tracker.example/x)"/>`), false, "loads something"},
		"an image elsewhere":  {svgURL(`<image href="https://tracker.example/x.png"/>`), false, "tracker.example"},
		"entities":            {rawSVGURL(`<!DOCTYPE svg [<!ENTITY a "aaaa">]><svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 9 9"/>`), false, "entities"},
	} {
		l, err := ParseLogo(c.url)
		if c.want == "" && (err != nil || l.IsWordmark() != c.wordmark) || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %+v, %v; want %q", name, l, err, c.want)
		}
	}
}

// Unauthenticated clients can request pages with a logo at any rate, so finding its size must be
// cheap.
func TestParseLogoSizeSkipsSVGBody(t *testing.T) {
	svg := `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 20 10">` + strings.Repeat(`<g a="b"/>`, 3500) + `</svg>`
	url := LogoSVGPrefix + base64.StdEncoding.EncodeToString([]byte(svg))
	full, err := ParseLogo(url)
	size, sizeErr := ParseLogoSize(url)
	if err != nil || sizeErr != nil || size != full || !size.IsWordmark() {
		t.Errorf("%+v and %+v: %v, %v", full, size, err, sizeErr)
	}
	if n := testing.AllocsPerRun(10, func() { _, _ = ParseLogoSize(url) }); n > 100 {
		t.Errorf("%v allocations", n)
	}
	for _, bad := range []string{"", "javascript:alert(1)", LogoSVGPrefix + "PGcvPg==", LogoSVGPrefix + "!"} {
		if _, err := ParseLogoSize(bad); err == nil {
			t.Errorf("%q has a size", bad)
		}
	}
}
