package apiserver_test

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/console"
)

// noChanges passes reads on to the API. Changes it notes, and refuses.
type noChanges struct {
	http.RoundTripper
	noted *[]string
}

func (n noChanges) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodGet {
		return n.RoundTripper.RoundTrip(r)
	}
	var body []byte
	if r.Body != nil {
		var err error
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	*n.noted = append(*n.noted, fmt.Sprintf("%s %s %s", r.Method, r.URL.RequestURI(), body))
	w := request.NewRecorder()
	request.Errorf(http.StatusConflict, api.CodeConflict, "", "noted").Write(w)
	return &http.Response{StatusCode: w.Status, Header: w.Header(), Body: io.NopCloser(&w.Body), Request: r}, nil
}

// form is what a browser would send, and what a person can do about it.
type form struct {
	action  string
	values  url.Values
	texts   []string
	choices map[string][]string // "": a box that is not checked
}

// usualText is typed where a form wants something.
var usualText = map[string]string{"domain": "typed.example", "id": "typed", "url": "https://hooks.example/authd", "token": ""}

func (p shownPage) forms() (list []form) {
	for _, node := range p.all("form") {
		if !strings.EqualFold(attribute(node, "method"), "post") {
			continue
		}
		f := form{action: attribute(node, "action"), values: url.Values{}, choices: map[string][]string{}}
		if f.action == "" {
			f.action = p.path
		}
		for n := range node.Descendants() {
			name, value := attribute(n, "name"), attribute(n, "value")
			if n.Type != html.ElementNode || name == "" {
				continue
			}
			marked := func(key string) bool {
				return slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == key })
			}
			switch kind := attribute(n, "type"); {
			case n.Data == "select":
				for o := range n.Descendants() {
					if o.Data == "option" {
						f.choices[name] = append(f.choices[name], attribute(o, "value"))
					}
				}
				f.values.Set(name, f.choices[name][0])
			case kind == "radio":
				f.choices[name] = append(f.choices[name], value)
				if marked("checked") {
					f.values.Set(name, value)
				}
			case kind == "checkbox":
				f.choices[name] = []string{"", value}
			case kind == "hidden", n.Data == "button":
				f.values.Set(name, value)
			case kind != "file":
				f.texts = append(f.texts, name)
				if value == "" && marked("required") {
					if value = usualText[name]; value == "" {
						value = "acme"
					}
				}
				f.values.Set(name, value)
			}
		}
		list = append(list, f)
	}
	return list
}

// with is the form with one value changed.
func with(values url.Values, name, value string) url.Values {
	other := maps.Clone(values)
	if other.Set(name, value); value == "" {
		other.Del(name)
	}
	return other
}

// bases are the form as it comes, and with each choice that somebody can make.
func (f *form) bases() []url.Values {
	list := []url.Values{f.values}
	for name, options := range f.choices {
		for _, option := range options {
			if option != f.values.Get(name) {
				list = append(list, with(f.values, name, option))
			}
		}
	}
	return list
}

// Whoever types something means it. In each form that a link of the console leads to, each field changes the request, or is refused.
func TestNothingTypedIntoTheConsoleIsIgnored(t *testing.T) {
	h := newHouse(t)
	h.AddDelegatedDomain("acme", "send.customer.example")
	h.AddDomain("acme", "two.example", "cname")
	h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"reason":"x"}`)
	var noted []string
	d := newDeskWith(h, func(c *console.Config) {
		to := c.API
		c.API = func(client string) http.RoundTripper { return noChanges{to(client), &noted} }
	})
	d.signIn(h.Tokens["admin"])
	send := func(f form, values url.Values) (does string, changes bool) {
		noted = nil
		page := d.open("POST", f.action, values)
		for _, n := range page.all("p") {
			if attribute(n, "role") == "alert" {
				for text := range n.Descendants() {
					does += text.Data
				}
			}
		}
		return does + strings.Join(noted, "\n"), len(noted) > 0
	}

	id := regexp.MustCompile(`[a-z2-7]{26}|[0-9]+`)
	pagesSeen, formsSeen, fields := map[string]bool{"/": true}, map[string]bool{}, 0
	for todo := []string{"/"}; len(todo) > 0; todo = todo[1:] {
		p := d.open("GET", todo[0], nil)
		for _, a := range p.all("a") {
			to, _, _ := strings.Cut(attribute(a, "href"), "#")
			if kind := id.ReplaceAllString(to, "ID"); strings.HasPrefix(to, "/") && !strings.HasPrefix(to, "/log") && !pagesSeen[kind] {
				pagesSeen[kind] = true
				todo = append(todo, to)
			}
		}
		for _, f := range p.forms() {
			kind := id.ReplaceAllString(f.action, "ID")
			if formsSeen[kind] || strings.HasPrefix(kind, "/log") {
				continue
			}
			formsSeen[kind] = true
			for _, base := range f.bases() {
				without, changes := send(f, base)
				if !changes {
					continue // it is refused as it is
				}
				for _, name := range slices.Concat(f.texts, slices.Sorted(maps.Keys(f.choices))) {
					value := "typed"
					if options := f.choices[name]; len(options) > 0 {
						value = options[len(options)-1]
					}
					if value == base.Get(name) {
						continue
					}
					fields++
					if does, _ := send(f, with(base, name, value)); does == without {
						t.Errorf("%s: %s=%s is ignored: %s", kind, name, value, without)
					}
				}
			}
		}
	}
	if len(formsSeen) < 17 || fields < 60 {
		t.Errorf("only %d forms with %d fields were found", len(formsSeen), fields)
	}
}
