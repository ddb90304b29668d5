package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/test/testnet"
)

// An openAPISchema holds the parts of a schema object that the test needs.
type openAPISchema struct {
	Ref        string `json:"$ref"`
	Properties map[string]openAPISchema
	Items      *openAPISchema
	Enum       []any
}

// An openAPIDocument holds the paths and schemas of OpenAPI documents.
type openAPIDocument struct {
	Paths      map[string]map[string]any
	Components struct{ Schemas map[string]openAPISchema }
}

func (d *openAPIDocument) resolveRef(s openAPISchema) openAPISchema {
	if name, ok := strings.CutPrefix(s.Ref, "#/components/schemas/"); ok {
		return d.Components.Schemas[name]
	}
	return s
}

// reactVariableSchemas maps the variables in examples/nextjs to the names of their schemas.
var reactVariableSchemas = map[string]string{
	"setup": "Setup", "record": "Record", "problem": "DomainProblem", "data": "SetupLink", "error": "Problem",
	"conflict": "ExistingRecord",
}

var (
	fieldAccessPattern = regexp.MustCompile(`\b(setup|record|problem|conflict|data|error)((?:\??\.\w+)+)(?: === "(\w+)")?`)
	apiCallPattern     = regexp.MustCompile(`authd\.([A-Z]+)\("([^"]+)"`)
	schemaTypePattern  = regexp.MustCompile(`\["schemas"\]\["(\w+)"\]`)
)

// findInvalidUses returns the operations, schemas, fields and enum values that the TypeScript
// source uses but the API lacks. It also returns the number of uses that it checked.
func (d *openAPIDocument) findInvalidUses(source string) (invalid []string, numChecked int) {
	for _, m := range apiCallPattern.FindAllStringSubmatch(source, -1) {
		numChecked++
		if d.Paths[m[2]][strings.ToLower(m[1])] == nil {
			invalid = append(invalid, m[1]+" "+m[2])
		}
	}
	for _, m := range schemaTypePattern.FindAllStringSubmatch(source, -1) {
		numChecked++
		if d.Components.Schemas[m[1]].Properties == nil {
			invalid = append(invalid, m[1])
		}
	}
	for _, m := range fieldAccessPattern.FindAllStringSubmatch(source, -1) {
		numChecked++
		current := d.Components.Schemas[reactVariableSchemas[m[1]]]
		for field := range strings.SplitSeq(strings.ReplaceAll(m[2], "?", "")[1:], ".") {
			if current.Properties == nil { // the rest is a string or array method
				break
			}
			next, ok := current.Properties[field]
			if !ok {
				invalid = append(invalid, m[0])
			}
			current = d.resolveRef(next)
		}
		if m[3] != "" && !slices.Contains(current.Enum, any(m[3])) {
			invalid = append(invalid, m[0])
		}
	}
	return invalid, numChecked
}

// TestReactExampleMatchesOpenAPI compares the calls, fields and values in examples/nextjs with
// the two OpenAPI documents from which it gets its types, because that code is not compiled.
func TestReactExampleMatchesOpenAPI(t *testing.T) {
	text, err := os.ReadFile("../../examples/nextjs/app/page.tsx")
	if err != nil {
		t.Fatal(err)
	}
	route, err := os.ReadFile("../../examples/nextjs/app/mail-domain/route.ts")
	if err != nil {
		t.Fatal(err)
	}
	text = append(text, route...)
	var d openAPIDocument
	for _, audience := range []string{"applications", "setup-page"} { // they share no path
		if err := json.Unmarshal(servertest.OpenAPIDocument(audience), &d); err != nil {
			t.Fatal(err)
		}
	}
	invalid, numChecked := d.findInvalidUses(string(text))
	if len(invalid) > 0 || numChecked < 15 {
		t.Errorf("checked %d uses and found %q invalid, want at least 15 uses, all valid", numChecked, invalid)
	}
	for original, mutated := range map[string]string{
		`"/v1/setup"`:       `"/v1/set-up"`,
		"setup.from_domain": "setup.sendsAs",
		"domain.records":    "domain.customerRecords",
		`=== "ready"`:       `=== "ok"`,
		`"]["Setup"]`:       `"]["SetUp"]`,
	} {
		if invalid, _ := d.findInvalidUses(strings.Replace(string(text), original, mutated, 1)); len(invalid) != 1 {
			t.Errorf("with %s in place of %s, invalid uses = %s, want exactly one",
				mutated, original, fmt.Sprint(invalid))
		}
	}
}

// reactPageScript runs the page with the few parts of React and of a browser that it needs. For each
// of the replies, it prints the page's text, and whether the page still polls.
const reactPageScript = `
const ts = require("typescript"), [source, replies] = process.argv.slice(1);
const state = [];
let index, timer, reply, effect = {};
const React = {
  createElement: (type, props, ...children) => children,
  useState(initial) {
    const i = index++;
    return [state[i] ?? initial, (value) => state[i] = value];
  },
  useEffect(start, deps) {
    if (effect.deps === JSON.stringify(deps)) return;
    effect.stop?.();
    effect = { deps: JSON.stringify(deps), stop: start() };
  },
};
const scope = {
  React, exports: {}, require: () => React, document: {},
  fetch: async () => ({ ok: true, json: async () => reply ?? Promise.reject() }),
  setInterval: (f) => timer = f,
  clearInterval: () => timer = undefined,
};
require("vm").runInNewContext(ts.transpile(source, { jsx: "react", module: "commonjs", target: "es2022" }), scope);
const render = () => (index = 0, scope.exports.default().flat(Infinity).filter(Boolean).join(""));
(async () => {
  render();
  for (reply of JSON.parse(replies)) {
    await timer();
    console.log(render(), timer ? "[polls]" : "[stopped]");
  }
})();`

func TestReactExampleShowsEachState(t *testing.T) {
	testenv.MarkSlow(t)
	testnet.RequirePrograms(t, "node", filepath.Join(clientGeneratorDir, "installed"))
	source, err := os.ReadFile("../../examples/nextjs/app/page.tsx")
	if err != nil {
		t.Fatal(err)
	}
	const replies = `[null,
		{"appearance": {}, "conflicts": [{"name": "send.a.example", "records": ["MX 10 mail.a.example"]}],
		 "domain": {"name": "send.a.example", "from_domains": ["a.example"], "problems": [],
		  "records": [{"value": "new.example", "status": "incorrect", "observed": "old.example"}]}},
		{"domain": {"status": "ready", "from_domains": ["a.example"],
		  "problems": [{"code": "dmarc_missing", "remedy": "Add v=DMARC1"}]}},
		{"domain": {"status": "ready", "from_domains": ["a.example"], "problems": [{"code": "mx_missing", "record": ""}]}},
		null,
		{"appearance": {}, "domain": {"status": "waiting", "from_domains": [], "problems": [],
		  "records": [{"value": "new.example", "status": "missing"}]}}]`
	const want = `does not answer.*\[polls]\n` +
		`.*MX 10 mail.a.example.*new.example.*Wrong.*old.example.*\[polls]\n` +
		`[^A\n]*You can send.*Still to do.*Add v=DMARC1.*\[polls]\n` +
		`All set.*\[polls]\n` +
		`The server does not answer[^A]*\[polls]\n` +
		`.*Not there yet.*\[polls]\n`
	cmd := exec.Command("node", "-e", reactPageScript, "--", string(source), replies)
	cmd.Dir = clientGeneratorDir
	if out, err := cmd.CombinedOutput(); err != nil || !regexp.MustCompile(want).Match(out) {
		t.Errorf("page printed (error %v):\n%s\nwant %s", err, out, want)
	}
}
