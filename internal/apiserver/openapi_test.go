package apiserver_test

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

//go:generate go test -run OpenAPIDocumentsMatchGoldenFiles -update

var updateGolden = flag.Bool("update", false, "rewrite the OpenAPI documents")

// The documents are generated from the handlers' types. Those from which others generate clients are
// committed, so that changes are visible in review.
func TestOpenAPIDocumentsMatchGoldenFiles(t *testing.T) {
	env := newTestEnv(t)
	for file, target := range map[string]string{
		"../../api/openapi.json":         "/openapi.json",
		"../../api/openapi-signers.json": "/openapi.json?for=signers",
	} {
		served := env.DoAs("", "GET", target, "").Body.Bytes()
		if *updateGolden {
			if err := os.WriteFile(file, served, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(want, served) {
			t.Errorf("%s differs from GET %s; if the change is intended, run: go generate ./...", file, target)
		}
	}
}

func TestOpenAPIDocumentsHaveOnlyWhatTheirAudienceNeeds(t *testing.T) {
	for _, audience := range servertest.Audiences {
		text := servertest.OpenAPIDocument(audience)
		var doc struct {
			Tags       []any
			Webhooks   map[string]any
			Components struct{ Schemas map[string]any }
		}
		if err := json.Unmarshal(text, &doc); err != nil {
			t.Fatal(err)
		}
		if len(doc.Tags) != 1 || (doc.Webhooks != nil) != (audience == "applications") {
			t.Errorf("%s: tags = %v and %d webhooks, want one tag, and webhooks only for applications",
				audience, doc.Tags, len(doc.Webhooks))
		}
		referenced := map[string]bool{}
		for _, m := range regexp.MustCompile(`"#/components/schemas/(.*)"`).FindAllSubmatch(text, -1) {
			referenced[string(m[1])] = true
		}
		got, want := slices.Sorted(maps.Keys(doc.Components.Schemas)), slices.Sorted(maps.Keys(referenced))
		if !slices.Equal(got, want) {
			t.Errorf("%s: schemas = %v, want those that are referenced: %v", audience, got, want)
		}
	}
}

// A client that validates what it receives must survive a new field, and one that validates what it
// sends must notice a mistyped field. No schema can therefore serve both directions.
func TestOpenAPIDocumentsForbidUnknownFieldsOnlyInRequests(t *testing.T) {
	var doc struct {
		Paths      map[string]map[string]struct{ RequestBody, Responses any }
		Webhooks   any
		Components struct{ Responses, Schemas map[string]any }
	}
	if err := json.Unmarshal(servertest.MergedOpenAPIDocument(), &doc); err != nil {
		t.Fatal(err)
	}
	var check func(where string, v any, wantStrict bool)
	check = func(where string, v any, wantStrict bool) {
		switch v := v.(type) {
		case string:
			if name, ok := strings.CutPrefix(v, "#/components/schemas/"); ok {
				check(where+": "+name, doc.Components.Schemas[name], wantStrict)
			}
		case []any:
			for _, element := range v {
				check(where, element, wantStrict)
			}
		case map[string]any:
			if isStrict := v["additionalProperties"] == false; v["properties"] != nil && isStrict != wantStrict {
				t.Errorf("%s forbids unknown fields = %t, want %t", where, isStrict, wantStrict)
			}
			for _, member := range v {
				check(where, member, wantStrict)
			}
		}
	}
	check("webhooks", doc.Webhooks, false)
	check("errors", doc.Components.Responses, false)
	for path, methods := range doc.Paths {
		for method, op := range methods {
			check("request to "+method+" "+path, op.RequestBody, true)
			check("response to "+method+" "+path, op.Responses, false)
		}
	}
}

func TestOpenAPIErrorNamesEveryAudience(t *testing.T) {
	p := newTestEnv(t).MustDo(http.StatusUnprocessableEntity, "GET", "/openapi.json?for=admins", "").Problem
	for _, want := range append([]string{`"admins"`}, servertest.Audiences...) {
		if !strings.Contains(p.Detail, want) {
			t.Errorf("detail = %q, want it to contain %s", p.Detail, want)
		}
	}
}

// A description that says "name=true" must follow a rename of that parameter or field.
func TestOpenAPIDescriptionsNameExistingOptions(t *testing.T) {
	document := servertest.MergedOpenAPIDocument()
	for _, m := range regexp.MustCompile(`(\w+)=(?:true|false)`).FindAllSubmatch(document, -1) {
		name := string(m[1])
		declaration := regexp.MustCompile(`"name": "` + name + `"|"` + name + `": \{[^{}]*"boolean"`)
		if !declaration.Match(document) {
			t.Errorf("a description mentions %s, want the name of a parameter or boolean field", m[0])
		}
	}
}

func TestRootNamesOpenAPIDocument(t *testing.T) {
	env := newTestEnv(t)
	paths := servertest.Decode[map[string]string](t, env.DoAs("", "GET", "/", ""))
	for pattern, want := range map[string]int{"GET " + paths["openapi"]: 200, "POST /": 404, "GET /other": 404} {
		method, path, _ := strings.Cut(pattern, " ")
		if got := env.DoAs("", method, path, "").Code; got != want {
			t.Errorf("%s without a token = %d, want %d", pattern, got, want)
		}
	}
}

type openAPIDoc struct {
	OpenAPI string
	Tags    []struct{ Name string }
	Paths   map[string]map[string]struct {
		OperationID string
		Summary     string
		Tags        []string
		Responses   map[string]any
		Parameters  []struct{ Name, In string }
		Security    []any
	}
}

func TestOpenAPIDocumentsListEveryRoute(t *testing.T) {
	routes := map[string]bool{}
	for _, pattern := range newTestEnv(t).Handler.Routes().Patterns() {
		routes[strings.ReplaceAll(pattern, "...}", "}")] = !strings.Contains(pattern, "/v1/") &&
			pattern != "GET /metrics"
	}
	const file = "openapi.json"
	ids := map[string]bool{}
	var doc openAPIDoc
	if err := json.Unmarshal(servertest.MergedOpenAPIDocument(), &doc); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(doc.OpenAPI, "3.1") {
		t.Errorf("%s has OpenAPI version %q, want 3.1", file, doc.OpenAPI)
	}
	tagged := map[string]int{}
	for path, methods := range doc.Paths {
		for method, op := range methods {
			pattern := strings.ToUpper(method) + " " + path
			isPublic, ok := routes[pattern]
			if !ok {
				t.Errorf("%s has no route", pattern)
			}
			delete(routes, pattern)
			if op.OperationID == "" || ids[op.OperationID] {
				t.Errorf("%s: operation ID %q is empty or not unique", pattern, op.OperationID)
			}
			ids[op.OperationID] = true
			tagged[strings.Join(op.Tags, " and ")]++
			inPath := 0
			for _, p := range op.Parameters {
				if p.In == "path" && strings.Contains(path, "{"+p.Name+"}") {
					inPath++
				}
			}
			if inPath != strings.Count(path, "{") {
				t.Errorf("%s documents %d of its path parameters, want all", pattern, inPath)
			}
			if op.Summary == "" || op.Responses["default"] == nil {
				t.Errorf("%s has no summary or no default error response, want both", pattern)
			}
			if isPublic == (len(op.Security) > 0) {
				t.Errorf("%s documents a security requirement = %t, want %t", pattern, len(op.Security) > 0, !isPublic)
			}
		}
	}
	for _, tag := range doc.Tags {
		if tagged[tag.Name] == 0 {
			t.Errorf("%s: no operation has the tag %s", file, tag.Name)
		}
		delete(tagged, tag.Name)
	}
	if len(tagged) > 0 {
		t.Errorf("%s: these tags have no description: %v", file, tagged)
	}
	if len(routes) > 0 {
		t.Errorf("routes %v are in no OpenAPI document", routes)
	}
}

// operationsWithoutClientMethod lists the operations that the test does not expect [api.Client] to
// call. They are for third-party programs, such as Caddy and Prometheus.
var operationsWithoutClientMethod = []string{"GET /v1/tls/certificate-allowed", "GET /metrics", "GET /openapi.json"}

// Each API operation must have a method in [api.Client], and each method must call an existing
// operation.
func TestClientCoversEveryOperation(t *testing.T) {
	env := newTestEnv(t)
	var mu sync.Mutex
	requested := map[string]bool{}
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pattern, _ := env.Handler.Routes().Match(r)
		mu.Lock()
		requested[pattern] = true
		mu.Unlock()
		w.WriteHeader(http.StatusTeapot)
	}))
	defer node.Close()
	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{node.URL}, RetryTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	methods := reflect.ValueOf(c)
	for _, m := range methods.Methods() {
		if m.Type().NumIn() == 0 {
			// Skip Close.
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), servertest.EventuallyTimeout)
		var args []reflect.Value
		for k := range m.Type().NumIn() {
			switch paramType := m.Type().In(k); {
			case paramType == reflect.TypeFor[context.Context]():
				args = append(args, reflect.ValueOf(ctx))
			case paramType == reflect.TypeFor[io.Reader]():
				args = append(args, reflect.ValueOf(strings.NewReader("x")))
			case paramType.Kind() == reflect.String:
				args = append(args, reflect.ValueOf("x").Convert(paramType))
			case m.Type().IsVariadic() && k == m.Type().NumIn()-1:
			default:
				args = append(args, reflect.Zero(paramType))
			}
		}
		if out := m.Call(args); out[0].Kind() == reflect.Func {
			// The method returned an iterator, which sends its request only when it is run.
			out[0].Call([]reflect.Value{reflect.MakeFunc(out[0].Type().In(0), func([]reflect.Value) []reflect.Value {
				return []reflect.Value{reflect.ValueOf(false)}
			})})
		}
		cancel()
	}
	if requested[""] {
		t.Error("a client method requested a path that matches no route")
	}
	for _, pattern := range env.Handler.Routes().Patterns() {
		covered := requested[pattern]
		for _, part := range operationsWithoutClientMethod {
			covered = covered || strings.Contains(pattern, part)
		}
		if !covered {
			t.Errorf("api.Client has no method for %s", pattern)
		}
	}
}

// matchesExcerpt reports whether the JSON value got has all members and elements of want. In want,
// "…" stands for any string that is not empty.
func matchesExcerpt(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, _ := got.(map[string]any)
		for name := range want {
			if value, ok := object[name]; !ok || !matchesExcerpt(value, want[name]) {
				return false
			}
		}
		return true
	case []any:
		list, _ := got.([]any)
		for _, element := range want {
			if !slices.ContainsFunc(list, func(v any) bool { return matchesExcerpt(v, element) }) {
				return false
			}
		}
		return true
	}
	text, _ := got.(string)
	return got == want || want == "…" && text != ""
}

// The examples must work. They and the list above them must cover exactly the operations in
// /openapi.json.
func TestApplicationReference(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/application-api.md")
	if err != nil {
		t.Fatal(err)
	}
	findAll := func(pattern string) [][]string {
		return regexp.MustCompile(pattern).FindAllStringSubmatch(string(page), -1)
	}
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"setup_base_url":"https://setup.acme.example"}`)
	var shown, listed, want []string
	for _, m := range findAll("```http\n" + `(\w+) (\S+)(.*)\n(\d+)((?s).*?)` + "\n```") {
		method, path, body := m[1], m[2], m[3]
		status, excerpt := m[4], m[5]
		if strings.HasSuffix(path, "/verify") {
			env.SetCustomerRecords(env.GetDomainAs("app", "vandelay.example"), "")
		}
		if domain, _, ok := strings.Cut(path, "/purge"); ok {
			env.ObserveAllRecords("vandelay.example", "7731") // so that its links outlast its keys
			env.MustDo(http.StatusOK, "DELETE", domain, "")
			env.AdvanceTime(4 * week)
			env.RunKeyJobs()
		}
		if method == "DELETE" && strings.HasPrefix(path, "/v1/tenants/") {
			env.AdvanceTime(week)
		}
		resp := env.DoAs("app", method, path, body)
		var got, fields any
		if excerpt != "" {
			got = servertest.Decode[any](t, resp)
			if err := json.Unmarshal([]byte(excerpt), &fields); err != nil {
				t.Fatal(err)
			}
		}
		if strconv.Itoa(resp.Code) != status || !matchesExcerpt(got, fields) {
			t.Errorf("%s %s = %d %s, want %s%s", method, path, resp.Code, resp.Body, status, excerpt)
		}
		env.RunKeyJobs()
		if resp.Code < 400 {
			pattern, _ := env.Handler.Routes().Match(servertest.NewRequest(method, path, ""))
			shown = append(shown, pattern)
		}
	}
	for _, m := range findAll(`(?m)^([A-Z]+) {2,}(/v1/\S+)`) {
		listed = append(listed, m[1]+" "+m[2])
	}
	for path, methods := range servertest.Decode[openAPIDoc](t, env.Do("GET", "/openapi.json", "")).Paths {
		for method := range methods {
			want = append(want, strings.ToUpper(method)+" "+path)
		}
	}
	slices.Sort(want)
	for name, got := range map[string][]string{"examples": shown, "list": listed} {
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Errorf("operations in the %s = %q, want %q", name, got, want)
		}
	}
}
