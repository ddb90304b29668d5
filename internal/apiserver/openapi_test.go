package apiserver_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/internal/apiserver"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader/webhook"
)

var updateGolden = flag.Bool("update", false, "rewrite the OpenAPI document")

// The document is generated from the handlers' types, and is committed so that API changes are
// visible in review. After an intentional change, run:
//
//	go test ./internal/apiserver -run OpenAPI -update
func TestOpenAPIDocumentMatchesGoldenFile(t *testing.T) {
	const file = "../../api/openapi.json"
	render := newStubHandler(t).Routes().OpenAPIDocument
	if *updateGolden {
		if err := os.WriteFile(file, render(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(want, render()) {
		t.Errorf("%s differs from the generated document; if the change is intended, run: go test ./internal/apiserver -run OpenAPI -update", file)
	}
}

// A description that says "name=true" must follow a rename of that parameter or field.
func TestOpenAPIDescriptionsNameExistingOptions(t *testing.T) {
	document := newStubHandler(t).Routes().OpenAPIDocument()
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

func TestOpenAPIDocumentListsEveryRoute(t *testing.T) {
	h := newStubHandler(t)
	routes := map[string]bool{}
	for _, pattern := range h.Routes().Patterns() {
		routes[strings.ReplaceAll(pattern, "...}", "}")] = !strings.Contains(pattern, "/v1/") &&
			pattern != "GET /metrics"
	}
	const file = "openapi.json"
	ids := map[string]bool{}
	var doc openAPIDoc
	if err := json.Unmarshal(h.Routes().OpenAPIDocument(), &doc); err != nil {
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
				t.Errorf("%s is documented twice or has no route", pattern)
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
		t.Errorf("routes %v are missing from the OpenAPI document", routes)
	}
}

// newStubHandler returns a handler whose dependencies are stubs. It can only list its routes and
// OpenAPI document.
func newStubHandler(t *testing.T) *apiserver.Handler {
	t.Helper()
	h := apiserver.New(apiserver.Config{
		Replica:      stubReplica{},
		Members:      stubMembers{},
		Propagation:  stubPropagation{},
		Certificates: stubCertificates{},
		Snapshots:    stubSnapshots{},
		Keyring:      stubKeyring{},
		DigestSigner: stubDigestSigner{},
		Leader:       stubLeader{},
		Logger:       slog.New(slog.DiscardHandler),
		Now:          time.Now,
		Catalog:      servertest.LoadCatalog(t),
		Webhooks: apiserver.NewWebhooks(webhook.New(nil, time.Now),
			func(string) (key [32]byte, err error) { return key, nil }, time.Now),
	})
	return h
}

type (
	stubReplica      struct{ apiserver.Replica }
	stubMembers      struct{ nodes.Members }
	stubPropagation  struct{ apiserver.PropagationWaiter }
	stubCertificates struct{ nodes.Certificates }
	stubSnapshots    struct{ nodes.Snapshots }
	stubKeyring      struct{ apiserver.Keyring }
	stubDigestSigner struct{ apiserver.DigestSigner }
	stubLeader       struct{ apiserver.Leader }
)
