package apiserver_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"authd/internal/apiserver"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/webhook"
)

var update = flag.Bool("update", false, "write the OpenAPI documents anew")

// The documents are committed, so that a change of the API shows in review. They are
// generated from the handlers' own types; after a deliberate change run
//
//	go test ./internal/apiserver -run OpenAPI -update
func TestOpenAPIDocumentsAreTheCommittedOnes(t *testing.T) {
	for path, text := range describing(t).Routes().OpenAPIDocuments {
		file := "../../api" + path
		if *update {
			if err := os.WriteFile(file, text(), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(want, text()) {
			t.Errorf("%s differs from what the handlers say; if that is meant: go test ./internal/apiserver -run OpenAPI -update", file)
		}
	}
}

func TestOpenAPIDocumentsAreTheSameEveryTime(t *testing.T) {
	first := describing(t).Routes().OpenAPIDocuments
	for range 2 {
		for path, text := range describing(t).Routes().OpenAPIDocuments {
			if !bytes.Equal(first[path](), text()) {
				t.Fatalf("two handlers describe themselves differently in %s", path)
			}
		}
	}
}

type openAPI struct {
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
	h := describing(t)
	routes := map[string]request.Access{}
	for pattern, to := range h.Routes().AccessByPattern() {
		routes[strings.ReplaceAll(pattern, "...}", "}")] = to
	}
	listed, ids := map[string]int{}, map[string]bool{}
	for file, text := range h.Routes().OpenAPIDocuments {
		var doc openAPI
		if err := json.Unmarshal(text(), &doc); err != nil {
			t.Fatal(err)
		}
		if !strings.HasPrefix(doc.OpenAPI, "3.1") {
			t.Errorf("%s has OpenAPI version %q", file, doc.OpenAPI)
		}
		tagged := map[string]int{}
		for path, methods := range doc.Paths {
			for method, op := range methods {
				listed[file]++
				pattern := strings.ToUpper(method) + " " + path
				to, ok := routes[pattern]
				if !ok {
					t.Errorf("%s is described twice, or not served", pattern)
				}
				delete(routes, pattern)
				if op.OperationID == "" || ids[op.OperationID] {
					t.Errorf("%s: operation id %q is empty or used twice", pattern, op.OperationID)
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
					t.Errorf("%s describes %d of its path parameters", pattern, inPath)
				}
				if op.Summary == "" || op.Responses["default"] == nil {
					t.Errorf("%s: no summary, or no problem among its responses", pattern)
				}
				if open := to == request.AccessPublic; open == (len(op.Security) > 0) {
					t.Errorf("%s: wrong about whether it wants a token", pattern)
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
	}
	if len(routes) > 0 {
		t.Errorf("no document has %v", routes)
	}
	if most := 20; listed["/openapi.json"] > most {
		t.Errorf("an application has to choose among %d operations; at most %d", listed["/openapi.json"], most)
	}
	t.Logf("operations: %v", listed)
}

// describing is a handler that answers nothing but what it is.
func describing(t *testing.T) *apiserver.Handler {
	t.Helper()
	h, err := apiserver.New(apiserver.Config{Replica: noReplica{}, Members: noMembers{}, Propagation: noServing{}, Certificates: noCertificates{}, Snapshots: noSnapshots{}, KeyAccessLog: noReads{}, Keyring: noMaterial{}, DigestSigner: noSignatures{}, KeyUsage: noUsage{}, Leader: noLeader{}, Logger: slog.New(slog.DiscardHandler),
		Now: time.Now, Catalog: servertest.LoadCatalog(t), Webhooks: apiserver.NewWebhooks(webhook.New(nil, time.Now), func(string) (key [32]byte, err error) { return key, nil }, time.Now)})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

type (
	noReplica      struct{ apiserver.Replica }
	noMembers      struct{ nodes.Members }
	noServing      struct{ apiserver.PropagationWaiter }
	noCertificates struct{ nodes.Certificates }
	noSnapshots    struct{ nodes.Snapshots }
	noReads        struct{ apiserver.KeyAccessLog }
	noMaterial     struct{ apiserver.Keyring }
	noSignatures   struct{ apiserver.DigestSigner }
	noUsage        struct{ apiserver.KeyUsageTracker }
	noLeader       struct{ apiserver.Leader }
)
