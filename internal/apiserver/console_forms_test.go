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

// A writeRecordingTransport is a transport that passes reads to the API. It records writes and
// rejects them.
type writeRecordingTransport struct {
	http.RoundTripper
	writes *[]string
}

func (rec writeRecordingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodGet {
		return rec.RoundTripper.RoundTrip(r)
	}
	var body []byte
	if r.Body != nil {
		var err error
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	*rec.writes = append(*rec.writes, fmt.Sprintf("%s %s %s", r.Method, r.URL.RequestURI(), body))
	w := request.NewRecorder()
	request.Errorf(http.StatusConflict, api.CodeConflict, "", "noted").Write(w)
	return &http.Response{StatusCode: w.Status, Header: w.Header(), Body: io.NopCloser(&w.Body), Request: r}, nil
}

// An htmlForm holds a form's default values and the fields that a user can change.
type htmlForm struct {
	action         string
	values         url.Values
	textFields     []string
	choicesByField map[string][]string // "" stands for an unchecked box
}

// requiredFieldValues holds the values to enter in required text fields, by field name.
var requiredFieldValues = map[string]string{"domain": "typed.example", "id": "typed", "url": "https://hooks.example/authd", "token": ""}

func (p htmlPage) forms() (list []htmlForm) {
	for _, node := range p.elements("form") {
		if !strings.EqualFold(attribute(node, "method"), "post") {
			continue
		}
		f := htmlForm{action: attribute(node, "action"), values: url.Values{}, choicesByField: map[string][]string{}}
		if f.action == "" {
			f.action = p.path
		}
		for n := range node.Descendants() {
			name := attribute(n, "name")
			value := attribute(n, "value")
			if n.Type != html.ElementNode || name == "" {
				continue
			}
			hasAttr := func(key string) bool {
				return slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == key })
			}
			switch inputType := attribute(n, "type"); {
			case n.Data == "select":
				for o := range n.Descendants() {
					if o.Data == "option" {
						f.choicesByField[name] = append(f.choicesByField[name], attribute(o, "value"))
					}
				}
				f.values.Set(name, f.choicesByField[name][0])
			case inputType == "radio":
				f.choicesByField[name] = append(f.choicesByField[name], value)
				if hasAttr("checked") {
					f.values.Set(name, value)
				}
			case inputType == "checkbox":
				f.choicesByField[name] = []string{"", value}
			case inputType == "hidden", n.Data == "button":
				f.values.Set(name, value)
			case inputType != "file":
				f.textFields = append(f.textFields, name)
				if value == "" && hasAttr("required") {
					value = requiredFieldValues[name]
					if value == "" {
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

// withValue returns a copy of values with name set to value, or removed if value is empty.
func withValue(values url.Values, name, value string) url.Values {
	clone := maps.Clone(values)
	clone.Set(name, value)
	if value == "" {
		clone.Del(name)
	}
	return clone
}

// submissionVariants returns the form's default values, and a variant for each choice that a user
// can make.
func (f *htmlForm) submissionVariants() []url.Values {
	list := []url.Values{f.values}
	for name, options := range f.choicesByField {
		for _, option := range options {
			if option != f.values.Get(name) {
				list = append(list, withValue(f.values, name, option))
			}
		}
	}
	return list
}

// User input must never be ignored. In every form that is reachable in the console, each field must
// either change the API request or cause an error.
func TestEveryConsoleFormFieldHasEffect(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	env.AddDomain("acme", "two.example", api.ModeCNAME)
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"all":true},"reason":"x"}`)
	var writes []string
	b := newBrowserWithConfig(env, func(c *console.Config) {
		transport := c.APITransport
		c.APITransport = func(client string) http.RoundTripper { return writeRecordingTransport{transport(client), &writes} }
	})
	b.signIn(env.TokensByScope["admin"])
	send := func(f htmlForm, values url.Values) (effect string, isWrite bool) {
		writes = nil
		page := b.open("POST", f.action, values)
		for _, n := range page.elements("p") {
			if attribute(n, "role") == "alert" {
				for text := range n.Descendants() {
					effect += text.Data
				}
			}
		}
		return effect + strings.Join(writes, "\n"), len(writes) > 0
	}

	idPattern := regexp.MustCompile(`[a-z2-7]{26}|[0-9]+`)
	pagesSeen := map[string]bool{"/": true}
	formsSeen := map[string]bool{}
	fields := 0
	for queue := []string{"/"}; len(queue) > 0; queue = queue[1:] {
		p := b.open("GET", queue[0], nil)
		for _, a := range p.elements("a") {
			target, _, _ := strings.Cut(attribute(a, "href"), "#")
			if pattern := idPattern.ReplaceAllString(target, "ID"); strings.HasPrefix(target, "/") && !strings.HasPrefix(target, "/log") && !pagesSeen[pattern] {
				pagesSeen[pattern] = true
				queue = append(queue, target)
			}
		}
		for _, f := range p.forms() {
			pattern := idPattern.ReplaceAllString(f.action, "ID")
			if formsSeen[pattern] || strings.HasPrefix(pattern, "/log") {
				continue
			}
			formsSeen[pattern] = true
			for _, base := range f.submissionVariants() {
				baseEffect, isWrite := send(f, base)
				if !isWrite {
					continue // the console rejects this variant itself
				}
				for _, name := range slices.Concat(f.textFields, slices.Sorted(maps.Keys(f.choicesByField))) {
					value := "typed"
					if options := f.choicesByField[name]; len(options) > 0 {
						value = options[len(options)-1]
					}
					if value == base.Get(name) {
						continue
					}
					fields++
					if effect, _ := send(f, withValue(base, name, value)); effect == baseEffect {
						t.Errorf("form %s ignores %s=%s; the effect is unchanged: %s", pattern, name, value, baseEffect)
					}
				}
			}
		}
	}
	if len(formsSeen) < 17 || fields < 60 {
		t.Errorf("found %d forms with %d fields, want at least 17 and 60", len(formsSeen), fields)
	}
}
