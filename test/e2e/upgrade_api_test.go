package e2e

import (
	"encoding/json"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
	"authd/test/integration/testbed"
	"authd/test/nextrelease"
	"authd/test/testnet"
)

// oasdiffPath is where "make programs" installs the program that compares OpenAPI documents.
const oasdiffPath = "../../.tools/oasdiff-v1.46.0"

// oasdiffLevels lists changes that oasdiff accepts by default. Clients rely on optional fields and
// headers too, and generated ones on the names of operations and types.
const oasdiffLevels = `response-optional-property-removed err
optional-response-header-removed err
api-operation-id-removed err
api-schema-removed err
`

// TestAPIKeepsClientsOfPreviousRelease compares the OpenAPI documents that both releases serve.
func TestAPIKeepsClientsOfPreviousRelease(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, oasdiffPath)
	start := func(build func(*testing.T, string)) *devCluster {
		binary := filepath.Join(t.TempDir(), "authd")
		build(t, binary)
		return startDevClusterWithBinary(t, binary, filepath.Join(t.TempDir(), "live"), "--empty", "--nodes=1")
	}
	previous, current := start(nextrelease.BuildPrevious), start(nextrelease.BuildCurrent)
	for _, audience := range servertest.Audiences {
		var before, after jsonObject
		previous.Request(1, http.MethodGet, "/openapi.json?for="+audience, nil, &before)
		current.Request(1, http.MethodGet, "/openapi.json?for="+audience, nil, &after)
		if changes := findBreakingChanges(t, before, after); changes != "" {
			t.Errorf("the API for %s breaks clients of %s:\n%s", audience, testbed.PreviousRelease, changes)
		}
	}
}

// TestBreakingAPIChangesAreFound checks that oasdiff, as we call it, tells harm from growth.
func TestBreakingAPIChangesAreFound(t *testing.T) {
	testnet.RequirePrograms(t, oasdiffPath)
	const schemas = "components schemas "
	for _, tt := range []struct {
		audience, member string
		mayRemove        bool
		mayAdd           bool
	}{
		{"applications", schemas + "TenantList properties next", false, true},
		{"applications", schemas + "Problem properties invalid_domain_reason", false, true},
		{"applications", schemas + "TenantPatch properties name", false, true},
		{"applications", schemas + "AddTenantRequest required", true, false},
		{"applications", schemas + "WebhookData properties domain", false, true},
		{"applications", schemas + "WebhookMessage required", false, true},
		{"applications", "webhooks event post parameters", false, true},
		{"applications", "paths /v1/tenants get", false, true},
		{"applications", "paths /v1/tenants/{tenant} get responses 200 headers ETag", false, true},
		{"operators", schemas + "Member properties joining", false, true},
	} {
		parse := func(isComplete bool) (doc jsonObject) {
			if err := json.Unmarshal(servertest.OpenAPIDocument(tt.audience), &doc); err != nil {
				t.Fatal(err)
			}
			if names := strings.Fields(tt.member); !isComplete {
				delete(objectAt(doc, names[:len(names)-1]...), names[len(names)-1])
			}
			return doc
		}
		if changes := findBreakingChanges(t, parse(true), parse(false)); (changes == "") != tt.mayRemove {
			t.Errorf("removing %s: breaking changes = %q, want none = %t", tt.member, changes, tt.mayRemove)
		}
		if changes := findBreakingChanges(t, parse(false), parse(true)); (changes == "") != tt.mayAdd {
			t.Errorf("adding %s: breaking changes = %q, want none = %t", tt.member, changes, tt.mayAdd)
		}
	}
}

type jsonObject = map[string]any

// objectAt follows the names through nested objects. It returns nil if one does not exist.
func objectAt(object jsonObject, names ...string) jsonObject {
	for _, name := range names {
		object, _ = object[name].(jsonObject)
	}
	return object
}

// findBreakingChanges returns oasdiff's report, or "" if after keeps all that before promised. It
// modifies both documents.
func findBreakingChanges(t *testing.T, before, after jsonObject) string {
	t.Helper()
	l := &testnet.Lab{T: t, Dir: t.TempDir()}
	write := func(name string, doc jsonObject) string {
		turnWebhooksIntoResponses(doc)
		text, _ := json.Marshal(doc) // it came from JSON
		return l.WriteFile(name, string(text))
	}
	cmd := exec.Command(oasdiffPath, "breaking", write("before.json", before), write("after.json", after),
		"--severity-levels", l.WriteFile("levels.txt", oasdiffLevels), "--fail-on", "WARN", "--format", "singleline")
	out, err := cmd.CombinedOutput()
	if err == nil {
		return ""
	}
	if cmd.ProcessState.ExitCode() != 1 {
		t.Fatalf("oasdiff: %v\n%s", err, out)
	}
	return string(out)
}

// turnWebhooksIntoResponses describes each webhook's message as the response of an operation.
// oasdiff would treat it as a request, in which a field may become optional, but we are its sender.
func turnWebhooksIntoResponses(doc jsonObject) {
	for name := range objectAt(doc, "webhooks") {
		post := objectAt(doc, "webhooks", name, "post")
		headers := jsonObject{}
		parameters, _ := post["parameters"].([]any)
		for _, parameter := range parameters {
			p := parameter.(jsonObject)
			headers[p["name"].(string)] = jsonObject{"required": p["required"], "schema": p["schema"]}
		}
		message := jsonObject{"headers": headers, "content": objectAt(post, "requestBody", "content")}
		objectAt(doc, "paths")["/webhooks/"+name] = jsonObject{"get": jsonObject{"responses": jsonObject{"200": message}}}
	}
	delete(doc, "webhooks")
}
