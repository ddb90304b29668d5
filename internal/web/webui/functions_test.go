package webui

import (
	"html/template"
	"strings"
	"testing"

	"authd/api"
)

func TestBrandShowsLogoOrInitial(t *testing.T) {
	shared, err := template.New("").Funcs(templateFuncs).ParseFS(templateFiles, "templates/brand.html")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		api.Appearance
		want string
	}{
		"no logo": {api.Appearance{Name: "élan"},
			`<span class="brand"><span class="mark" aria-hidden="true">É</span> élan</span>`},
		"a logo": {api.Appearance{
			Name: "Acme",
			Logo: "data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAAAAAA6fptVAAAACklEQVR4nGNgAAAAAgABSK+kcQAAAABJRU5ErkJggg==",
		}, `<span class="brand"><img src="data:image/png;base64,iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAAAAAA6fptVAAAACklEQVR4nGNgAAAAAgABSK+kcQAAAABJRU5ErkJggg==" alt=""> Acme</span>`},
		"a wordmark": {api.Appearance{
			Name: "Acme",
			Logo: "data:image/svg+xml;base64,PHN2ZyB4bWxucz0iaHR0cDovL3d3dy53My5vcmcvMjAwMC9zdmciIHZpZXdCb3g9IjAgMCA0IDEiLz4=",
		}, `<span class="brand"><img class="wordmark" src="data:image/svg+xml;base64,PHN2ZyB4bWxucz0iaHR0cDovL3d3dy53My5vcmcvMjAwMC9zdmciIHZpZXdCb3g9IjAgMCA0IDEiLz4=" alt="Acme"></span>`},
		"a home URL": {api.Appearance{Name: "Acme", HomeURL: "https://acme.example/"},
			`<a class="brand" href="https://acme.example/" target="_top"><span class="mark" aria-hidden="true">A</span> Acme</a>`},
		"an invalid image": {api.Appearance{Name: "Acme", Logo: "data:image/svg+xml;base64,PHN2Zz4="},
			`<span class="brand"><span class="mark" aria-hidden="true">A</span> Acme</span>`},
		"markup in the logo": {api.Appearance{Name: "Acme", Logo: `data:image/png;base64,"><script>`},
			`<span class="brand"><span class="mark" aria-hidden="true">A</span> Acme</span>`},
		"a hostile name": {api.Appearance{Name: "<b>"},
			`<span class="brand"><span class="mark" aria-hidden="true">&lt;</span> &lt;b&gt;</span>`},
	} {
		var out strings.Builder
		err := shared.ExecuteTemplate(&out, "brand", Page{Brand: c.Appearance})
		if got := strings.ReplaceAll(out.String(), "&#43;", "+"); err != nil || got != c.want {
			t.Errorf("%s: brand template = %s, %v, want %s", name, got, err, c.want)
		}
	}
}
