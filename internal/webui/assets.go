package webui

import (
	"bytes"
	_ "embed"
	"html"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"
)

// asset is a file that pages load.
type asset struct {
	mediaType string
	body      []byte
}

var (
	//go:embed static/pages.css
	sharedCSS string
	//go:embed static/pages.js
	sharedJS string
)

// bundleAssets returns the shared style sheet and script, each followed by those of the sites.
func bundleAssets(sites []Site) map[string]asset {
	allCSS, allJS := sharedCSS, sharedJS
	for _, site := range sites {
		css, js := site.Assets()
		allCSS += "\n" + css
		allJS += "\n" + js
	}
	return map[string]asset{
		"pages.css": {mime.TypeByExtension(".css"), []byte(allCSS)},
		"pages.js":  {mime.TypeByExtension(".js"), []byte(allJS)},
	}
}

func (h *handler) serveAsset(w http.ResponseWriter, r *http.Request) {
	a, ok := h.assets[r.PathValue("file")]
	if !ok {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", a.mediaType)
	w.Header().Set("Cache-Control", "max-age=300")
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(a.body))
}

// branded writes a file of templates with the colour and the letter that its address has. A style within the page would need a
// weaker policy.
func (h *handler) brandedFileHandler(file string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		color := r.URL.Query().Get("color")
		if !isHexColor(color) {
			http.Error(w, "color: want six hexadecimal digits after #", http.StatusBadRequest)
			return
		}
		w.Header().Set("Content-Type", mime.TypeByExtension(path.Ext(file)))
		w.Header().Set("Cache-Control", "max-age=86400")
		if err := h.brandTemplates.ExecuteTemplate(w, file, struct{ Accent, OnAccent, Initial string }{
			color, textColorOn(color), html.EscapeString(initialLetter(r.URL.Query().Get("name"))),
		}); err != nil {
			h.logger.Debug("a file of the pages was not sent whole", "file", file, "error", err)
		}
	}
}

func isHexColor(text string) bool {
	digits, ok := strings.CutPrefix(text, "#")
	return ok && len(digits) == 6 && strings.Trim(digits, "0123456789abcdef") == ""
}

// readableOn is white or black, whichever reads better on a colour such as #1d56c9 (WCAG 2.2, relative
// luminance, approximated with a gamma of 2.2).
func textColorOn(color string) string {
	luminance := 0.0
	for i, weight := range []float64{0.2126, 0.7152, 0.0722} {
		n, err := strconv.ParseUint(color[1+2*i:3+2*i], 16, 8)
		if err != nil {
			return "#ffffff"
		}
		luminance += weight * gammaExpand(float64(n)/255)
	}
	// Contrast is (a+0.05)/(b+0.05) with the lighter one as a.
	if 1.05/(luminance+0.05) >= (luminance+0.05)/0.05 {
		return "#ffffff"
	}
	return "#000000"
}
