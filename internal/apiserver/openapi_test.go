package apiserver_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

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
