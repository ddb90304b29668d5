package webui

import (
	_ "embed"
	"html"
	"math"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"
)

var (
	//go:embed static/pages.css
	sharedCSS string
	//go:embed static/pages.js
	sharedJS string
)

// bundleAssets returns the shared style sheet and script, each followed by those of the sites.
func bundleAssets(sites []Site) map[string]string {
	allCSS, allJS := sharedCSS, sharedJS
	for _, site := range sites {
		css, js := site.Assets()
		allCSS += "\n" + css
		allJS += "\n" + js
	}
	return map[string]string{"pages.css": allCSS, "pages.js": allJS}
}

func (h *handler) serveAsset(w http.ResponseWriter, r *http.Request) {
	text, ok := h.assets[r.PathValue("file")]
	if !ok {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Cache-Control", "max-age=300")
	http.ServeContent(w, r, r.PathValue("file"), time.Time{}, strings.NewReader(text))
}

// brandedFileHandler returns a handler that renders the named template with the color and name in
// the URL's query. Inline styles would be simpler, but would need a weaker Content-Security-Policy.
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
			h.logger.Debug("write branded file", "file", file, "error", err)
		}
	}
}

func isHexColor(text string) bool {
	digits, ok := strings.CutPrefix(text, "#")
	return ok && len(digits) == 6 && strings.Trim(digits, "0123456789abcdef") == ""
}

// textColorOn returns white or black, whichever has more contrast on a background color such as
// #1d56c9. It approximates the relative luminance of WCAG 2.2 with a gamma of 2.2.
func textColorOn(color string) string {
	luminance := 0.0
	for i, weight := range []float64{0.2126, 0.7152, 0.0722} {
		n, _ := strconv.ParseUint(color[1+2*i:3+2*i], 16, 8) // the caller has checked isHexColor
		luminance += weight * math.Pow(float64(n)/255, 2.2)
	}
	// The contrast ratio is (a+0.05)/(b+0.05), where a is the luminance of the lighter color.
	if 1.05/(luminance+0.05) >= (luminance+0.05)/0.05 {
		return "#ffffff"
	}
	return "#000000"
}
