package apiserver_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// An inputDocument holds what the OpenAPI document says about requests.
type inputDocument struct {
	Paths map[string]map[string]struct {
		OperationID string
		Security    []any
		Roles       []string `json:"x-roles"`
		Parameters  []struct {
			Name, In string
			Schema   inputSchema
		}
		RequestBody struct {
			Content map[string]struct{ Schema inputSchema }
		}
	}
	Components struct{ Schemas map[string]inputSchema }
}

type inputSchema struct {
	Ref                 string `json:"$ref"`
	Type                any    // a name, or a list of a name and "null"
	Format              string
	Enum                []any
	MaxLength, MaxItems int
	Minimum, Maximum    *int64
	Items               *inputSchema
	Properties          map[string]inputSchema
	Required            []string
}

func (s inputSchema) is(typeName string) bool { return strings.Contains(fmt.Sprint(s.Type), typeName) }

// badTexts returns values that s forbids, without quotation marks.
func (s inputSchema) badTexts() (texts []string) {
	if s.MaxLength > 0 {
		texts = append(texts, strings.Repeat("a", s.MaxLength+1))
	}
	if s.Enum != nil || s.Format == "date-time" || s.is("integer") || s.is("boolean") {
		texts = append(texts, "bogus")
	}
	if s.Minimum != nil {
		texts = append(texts, fmt.Sprint(*s.Minimum-1))
	}
	if s.Maximum != nil {
		texts = append(texts, fmt.Sprint(*s.Maximum+1))
	}
	return texts
}

// A badValue is JSON text, and the field that an error must name.
type badValue struct{ text, field string }

// badValues returns violations of s, the schema of field, and of all its parts. If onlyForm is
// set, they violate only the syntax, the types and the names of members.
func (doc *inputDocument) badValues(s inputSchema, field string, onlyForm bool) (list []badValue) {
	if s.Ref != "" {
		s = doc.Components.Schemas[path.Base(s.Ref)]
	}
	member := func(name string) string { return strings.TrimPrefix(field+"."+name, ".") }
	texts := []string{"1.5", "\"\xff\"", `"\u0000"`}
	if !onlyForm {
		for _, text := range s.badTexts() {
			if s.is("string") {
				text = `"` + text + `"`
			}
			texts = append(texts, text)
		}
		if s.MaxItems > 0 {
			texts = append(texts, "["+strings.Repeat(`"a",`, s.MaxItems)+`"a"]`)
		}
		for _, name := range s.Required {
			list = append(list, badValue{"{}", member(name)})
		}
	}
	for _, text := range texts {
		list = append(list, badValue{text, field})
	}
	if s.Items != nil {
		for _, v := range doc.badValues(*s.Items, field+"[0]", onlyForm) {
			list = append(list, badValue{"[" + v.text + "]", v.field})
		}
	}
	if s.Properties != nil {
		list = append(list, badValue{`{"bogus":1}`, member("bogus")})
	}
	for name, property := range s.Properties {
		list = append(list, badValue{fmt.Sprintf("{%q:null,%[1]q:null}", name), member(name)})
		for _, v := range doc.badValues(property, member(name), onlyForm) {
			list = append(list, badValue{fmt.Sprintf("{%q:%s}", name, v.text), v.field})
		}
	}
	return list
}

// namesField reports whether resp is an error about field. Any error will do if field is empty.
func namesField(resp servertest.Response, field string) bool {
	if resp.Problem.Code == "" { // an error in Vault's format has only text
		return strings.Contains(resp.Body.String(), field)
	}
	isAbout := func(e api.FieldError) bool { return e.Field == field }
	return field == "" || resp.Problem.Field == field || slices.ContainsFunc(resp.Problem.Errors, isAbout)
}

func TestEveryOperationRejectsBadInput(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomainWithSetupLink("acme", "send.customer.example", api.ModeDelegated)
	fill := strings.NewReplacer("{domain}", d.Name, "{tenant}", "acme", "{pool}", "default",
		"{zone}", "p-dns.test", "{name}", "ns1", "{id}", "node-1").Replace
	var doc inputDocument
	if err := json.Unmarshal(servertest.MergedOpenAPIDocument(), &doc); err != nil {
		t.Fatal(err)
	}
	before := env.EncodedState()
	for _, route := range slices.Sorted(maps.Keys(doc.Paths)) {
		for method, op := range doc.Paths[route] {
			method = strings.ToUpper(method)
			send := func(target, body string, length int) servertest.Response {
				env.SetTime(env.Now.Add(time.Minute)) // stay below the rate limits
				r := servertest.NewRequest(method, fill(target), body)
				r.ContentLength = int64(cmp.Or(length, len(body)))
				switch {
				case strings.HasPrefix(route, "/v1/setup"):
					r.Header.Set("Authorization", "Bearer "+env.Tokens["link"])
				case len(op.Roles) > 0:
					r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
				default:
					socket := &net.UnixAddr{Net: "unix"} // root needs no token there
					r = r.WithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, socket))
				}
				return env.Send(r)
			}
			reject := func(target, body, field string) {
				resp := send(target, body, 0)
				if !slices.Contains([]int{400, 422}, resp.Code) || !namesField(resp, field) {
					t.Errorf("%s %.90s %.90q = %d %.300s, want an error about %q",
						method, target, body, resp.Code, resp.Body, field)
				}
			}

			content, takesJSON := op.RequestBody.Content["application/json"]
			reject(route+"?bogus=1", "{}", "bogus")
			for _, p := range op.Parameters {
				texts := append(p.Schema.badTexts(), "%FF", "%00")
				switch p.In {
				case "query":
					for _, text := range append(texts, "%zz", "a;b", "1&"+p.Name+"=1") {
						reject(route+"?"+p.Name+"="+text, "{}", p.Name)
					}
				case "path":
					for _, text := range p.Schema.badTexts() {
						reject(strings.Replace(route, "{"+p.Name+"}", text, 1), "{}", p.Name)
					}
					if op.OperationID != "get-sender" { // it defers the mail of unknown tenants
						// Only here is 404 a rejection, because no object has this name.
						target := strings.Replace(route, "{"+p.Name+"}", "%FF.example", 1)
						if resp := send(target, "{}", 0); !slices.Contains([]int{400, 404, 422}, resp.Code) {
							t.Errorf("%s %s = %d %.300s, want 400, 404 or 422", method, target, resp.Code, resp.Body)
						}
					}
				}
			}
			// Like an MX, the intake of reports accepts any mail. Public operations never read a body.
			acceptsAnyBody := op.OperationID == "submit-dmarc-report" || len(op.Security) == 0
			for _, body := range []string{`{"a":`, `{} {}`, `[]`, strings.Repeat("[", 1000)} {
				if !acceptsAnyBody {
					reject(route, body, "")
				}
			}
			if takesJSON {
				// An import reports the invalid values of each item in its result.
				for _, v := range doc.badValues(content.Schema, "", strings.HasPrefix(route, "/v1/import")) {
					reject(route, v.text, v.field)
				}
			}
			if resp := send(route, "{}", 1<<40); resp.Code != http.StatusRequestEntityTooLarge {
				t.Errorf("%s with a huge body = %d %.300s, want 413", op.OperationID, resp.Code, resp.Body)
			}
			if !bytes.Equal(before, env.EncodedState()) {
				t.Fatalf("%s: bad input changed the state", op.OperationID)
			}
		}
	}
}
