// Package logo validates the image that brands the pages.
package logo

import (
	"bytes"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"image/png"
	"io"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// A Logo describes the image in a data URL.
type Logo struct {
	Format        string // PNG or SVG
	SizeBytes     int
	Width, Height float64
}

// Prefixes of the data URLs that are accepted as logos.
const (
	PNGPrefix = "data:image/png;base64,"
	SVGPrefix = "data:image/svg+xml;base64,"
)

// Limits on a logo's dimensions, so that it fits in a page's header.
const (
	maxLogoSidePixels  = 1024 // width and height of a PNG
	maxLogoAspectRatio = 8    // width divided by height
)

// IsWordmark reports whether the logo is wide enough to be assumed to contain the platform's name.
func (l Logo) IsWordmark() bool { return l.Width >= 2*l.Height }

// Parse parses the data URL of a logo. It rejects images that pages cannot display, and SVGs
// with scripts or external references that are easy to detect.
//
// An accepted SVG is still not safe to inline in HTML. Show logos only in an <img> element, where
// browsers neither run an SVG's scripts nor load its resources.
func Parse(url string) (l Logo, err error) { return parseLogo(url, parseSVG) }

// ParseSize is like [Parse], but parses only as much as it needs to find the size. Use it
// for logos that were validated earlier, because unauthenticated clients can request pages with
// logos at any rate.
func ParseSize(url string) (l Logo, err error) { return parseLogo(url, parseSVGSize) }

func parseLogo(url string, parseSVGFunc func(raw []byte) (Logo, error)) (l Logo, err error) {
	parse := parsePNG
	encoded, ok := strings.CutPrefix(url, PNGPrefix)
	if !ok {
		parse = parseSVGFunc
		encoded, ok = strings.CutPrefix(url, SVGPrefix)
	}
	if !ok {
		return l, fmt.Errorf("the logo must be a PNG or SVG data URL that begins with %s or %s", PNGPrefix, SVGPrefix)
	}
	raw, err := base64.StdEncoding.Strict().DecodeString(encoded)
	if err != nil || strings.ContainsAny(encoded, "\r\n") {
		return l, errors.New("the data URL's content is not valid base64")
	}
	if l, err = parse(raw); err != nil {
		return l, err
	}
	l.SizeBytes = len(raw)
	if l.Width < l.Height || l.Width > maxLogoAspectRatio*l.Height {
		return l, fmt.Errorf("the logo is %g x %g pixels: its width must be between 1 and %d times its height",
			l.Width, l.Height, maxLogoAspectRatio)
	}
	return l, nil
}

func parsePNG(raw []byte) (Logo, error) {
	size, err := png.DecodeConfig(bytes.NewReader(raw))
	if err != nil {
		return Logo{}, fmt.Errorf("the logo is not a PNG: %w", err)
	}
	if max(size.Width, size.Height) > maxLogoSidePixels {
		return Logo{}, fmt.Errorf("the logo is %d x %d pixels: the maximum is %d in each direction",
			size.Width, size.Height, maxLogoSidePixels)
	}
	return Logo{Format: "PNG", Width: float64(size.Width), Height: float64(size.Height)}, nil
}

func parseSVGSize(raw []byte) (l Logo, err error) {
	for d := xml.NewDecoder(bytes.NewReader(raw)); ; {
		token, err := d.Token()
		if err != nil {
			return l, fmt.Errorf("the logo is not an SVG: %w", err)
		}
		if root, ok := token.(xml.StartElement); ok {
			return parseSVGRoot(root)
		}
	}
}

func parseSVG(raw []byte) (l Logo, err error) {
	d := xml.NewDecoder(bytes.NewReader(raw))
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) && l.Format != "" {
			return l, nil
		}
		if err != nil {
			return l, fmt.Errorf("the logo is not an SVG: %w", err)
		}
		switch t := token.(type) {
		case xml.Directive:
			if bytes.Contains(t, []byte("[")) {
				return l, errors.New("the SVG defines entities: export it as plain SVG")
			}
		case xml.CharData:
			if externalStylePattern.Match(t) {
				return l, errExternalStyle
			}
		case xml.StartElement:
			if err := checkSVGElement(t); err != nil {
				return l, err
			}
			if l.Format == "" {
				if l, err = parseSVGRoot(t); err != nil {
					return l, err
				}
			}
		}
	}
}

// externalStylePattern matches CSS that loads an external resource. It does not match url(#...),
// which refers to a part of the same image and is common in SVGs.
var (
	externalStylePattern = regexp.MustCompile(`(?i)@import|url\(\s*["']?\s*[^"'#\s]`)
	errExternalStyle     = errors.New("the SVG has a style that loads an external resource (@import or url): " +
		"convert its text to paths, and export it again")
)

// checkSVGElement returns an error if e can run a script, embed another document, or load an
// external resource.
func checkSVGElement(e xml.StartElement) error {
	kind := strings.ToLower(e.Name.Local)
	switch kind {
	case "script", "foreignobject", "iframe", "embed", "object":
		return fmt.Errorf("the SVG contains the element %s: export it without scripts and embedded documents",
			e.Name.Local)
	}
	if kind == "a" || kind == "set" || strings.HasPrefix(kind, "animate") { // these can produce a javascript: URL
		return fmt.Errorf("the SVG contains the element %s: export it without links and animations", e.Name.Local)
	}
	for _, a := range e.Attr {
		name := strings.ToLower(a.Name.Local)
		value := strings.TrimSpace(a.Value)
		if strings.HasPrefix(name, "on") {
			return fmt.Errorf("the SVG has a script in attribute %s of element %s: export it without scripts",
				a.Name.Local, e.Name.Local)
		}
		if externalStylePattern.MatchString(value) {
			return errExternalStyle
		}
		isInline := strings.HasPrefix(value, "data:image/png;") || strings.HasPrefix(value, "data:image/jpeg;")
		if name == "href" && !strings.HasPrefix(value, "#") && !isInline {
			return fmt.Errorf("the SVG refers to %.100q, which browsers do not load for a logo: "+
				"export it with all resources embedded", a.Value)
		}
	}
	return nil
}

// parseSVGRoot checks that e is an svg element and returns the size of its viewBox.
func parseSVGRoot(e xml.StartElement) (Logo, error) {
	if e.Name.Local != "svg" || e.Name.Space != "http://www.w3.org/2000/svg" {
		return Logo{}, fmt.Errorf("the logo is not an SVG: its root element is %s", e.Name.Local)
	}
	for _, a := range e.Attr {
		if a.Name.Local != "viewBox" {
			continue
		}
		if box := strings.Fields(strings.ReplaceAll(a.Value, ",", " ")); len(box) == 4 {
			width, widthErr := strconv.ParseFloat(box[2], 64)
			height, heightErr := strconv.ParseFloat(box[3], 64)
			if widthErr == nil && heightErr == nil && min(width, height) > 0 && max(width, height) < math.MaxInt32 {
				return Logo{Format: "SVG", Width: width, Height: height}, nil
			}
		}
	}
	return Logo{}, errors.New("the SVG has no valid viewBox, so pages cannot scale it: export it with a viewBox")
}
