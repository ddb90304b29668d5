package archtest

import (
	"compress/gzip"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// releasesDir has a directory for each release, which records its commit and its public API and
// commands.
const releasesDir = "../../testdata/releases"

var recordReleaseFlag = flag.String("release", "", "record the current API and commands in testdata/releases under this version; use only when releasing")

// Every request and command line that a release accepts must work the same way in all later
// releases.
func TestAPIAndCLIAreBackwardCompatible(t *testing.T) {
	current := releaseSurface{Commands: commandContracts(t), API: apiContracts(t, "../../api/openapi.json", "../../api/openapi-operators.json")}
	if *recordReleaseFlag != "" {
		current.save(t, filepath.Join(releasesDir, *recordReleaseFlag))
	}
	dirs, err := filepath.Glob(releasesDir + "/v*")
	if err != nil {
		t.Fatal(err)
	}
	if len(dirs) == 0 {
		t.Fatalf("no release in %s", releasesDir)
	}
	for _, dir := range dirs {
		old := loadReleaseSurface(t, dir)
		for _, change := range append(current.Commands.breakingChanges(old.Commands), current.API.breakingChanges(old.API)...) {
			t.Errorf("%s: %s", filepath.Base(dir), change)
		}
	}
}

// A releaseSurface records the commands and API operations that users of a release may rely on.
type releaseSurface struct{ Commands, API contractSet }

// A contractSet maps the name of each command or API operation to its contract.
type contractSet map[string]*contract

// A contract describes the inputs and outputs of one command or API operation, as strings such as
// "body.tenant string".
type contract struct {
	Accepts  []string `json:",omitempty"` // inputs that the caller may pass
	Requires []string `json:",omitempty"` // inputs that the caller must pass
	Returns  []string `json:",omitempty"` // fields of the reply
}

// breakingChanges describes each change from old to s that could break an existing client.
func (s contractSet) breakingChanges(old contractSet) (list []string) {
	for _, name := range slices.Sorted(maps.Keys(old)) {
		before, after := old[name], s[name]
		if after == nil {
			list = append(list, name+" was removed")
			continue
		}
		for _, check := range []struct {
			items, allowed []string
			problem        string
		}{{before.Accepts, after.Accepts, "no longer accepts"}, {after.Requires, before.Requires, "now requires"}, {before.Returns, after.Returns, "no longer returns"}} {
			for _, line := range check.items {
				if !slices.Contains(check.allowed, line) {
					list = append(list, fmt.Sprintf("%s %s %s", name, check.problem, line))
				}
			}
		}
	}
	return list
}

func (rs releaseSurface) save(t *testing.T, dir string) {
	t.Helper()
	commit, err := exec.Command("git", "rev-parse", "HEAD").Output()
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(rs)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "commit"), commit, 0o644); err != nil {
		t.Fatal(err)
	}
	file, err := os.Create(filepath.Join(dir, "kept.json.gz"))
	if err != nil {
		t.Fatal(err)
	}
	zw := gzip.NewWriter(file)
	if _, err := zw.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := zw.Close(); err != nil {
		t.Fatal(err)
	}
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
}

func loadReleaseSurface(t *testing.T, dir string) (rs releaseSurface) {
	t.Helper()
	file, err := os.Open(filepath.Join(dir, "kept.json.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	zr, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(zr)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &rs); err != nil {
		t.Fatal(err)
	}
	return rs
}

// commandContracts returns the contract of every authd command, derived from its flags and
// arguments.
func commandContracts(t *testing.T) contractSet {
	t.Helper()
	all := contractSet{}
	for _, leaf := range authdParser(t).Model.Leaves(true) {
		p := &contract{}
		add := func(name string, v *kong.Value, required bool) {
			line := name + " " + v.Target.Type().String()
			p.Accepts = append(p.Accepts, line)
			for _, value := range v.EnumSlice() {
				p.Accepts = append(p.Accepts, name+" "+value)
			}
			if v.HasDefault {
				p.Accepts = append(p.Accepts, name+" by default "+v.Default)
			}
			if required {
				p.Requires = append(p.Requires, name)
			}
		}
		for _, flags := range leaf.AllFlags(true) {
			for _, f := range flags {
				add("--"+f.Name, f.Value, f.Required)
			}
		}
		for i, v := range leaf.Positional {
			add(fmt.Sprintf("argument %d", i+1), v, v.Required)
		}
		all[leaf.FullPath()] = p
	}
	return all
}

// An apiSchema is a schema object in an OpenAPI document.
type apiSchema struct {
	Ref                  string `json:"$ref"`
	Type                 any
	Enum                 []any
	Properties           map[string]*apiSchema
	Required             []string
	Items                *apiSchema
	AdditionalProperties any
}

type apiDocument struct {
	Paths map[string]map[string]struct {
		Parameters []struct {
			Name, In string
			Required bool
			Schema   *apiSchema
		}
		RequestBody struct {
			Required bool
			Content  map[string]struct{ Schema *apiSchema }
		}
		Responses map[string]struct {
			Content map[string]struct{ Schema *apiSchema }
		}
	}
	Components struct{ Schemas map[string]*apiSchema }
}

// apiContracts returns the contract of every operation in the given OpenAPI documents.
func apiContracts(t *testing.T, files ...string) contractSet {
	t.Helper()
	all := contractSet{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var doc apiDocument
		if err := json.Unmarshal(text, &doc); err != nil {
			t.Fatal(err)
		}
		for path, methods := range doc.Paths {
			for method, op := range methods {
				p := &contract{}
				for _, param := range op.Parameters {
					doc.flattenSchema(param.In+" "+param.Name, param.Schema, param.Required, &p.Accepts, &p.Requires)
				}
				for _, body := range op.RequestBody.Content {
					doc.flattenSchema("body", body.Schema, op.RequestBody.Required, &p.Accepts, &p.Requires)
				}
				for status, reply := range op.Responses {
					for _, body := range reply.Content {
						var fields, requiredFields []string
						doc.flattenSchema(status, body.Schema, true, &fields, &requiredFields)
						p.Returns = append(append(p.Returns, fields...), requiredFields...)
					}
				}
				all[strings.ToUpper(method)+" "+path] = p
			}
		}
	}
	return all
}

// flattenSchema appends a description of s and each of its nested fields to fields, and the names
// of the required ones to requiredFields. It uses visitedRefs to stop at recursive schemas.
func (d *apiDocument) flattenSchema(name string, s *apiSchema, required bool, fields, requiredFields *[]string, visitedRefs ...string) {
	if ref, ok := strings.CutPrefix(s.Ref, "#/components/schemas/"); ok {
		if slices.Contains(visitedRefs, ref) {
			return
		}
		s = d.Components.Schemas[ref]
		visitedRefs = append(slices.Clone(visitedRefs), ref)
	}
	*fields = append(*fields, fmt.Sprintf("%s %v", name, s.Type))
	for _, value := range s.Enum {
		*fields = append(*fields, fmt.Sprintf("%s %q", name, value))
	}
	if required {
		*requiredFields = append(*requiredFields, name)
	}
	for field, schema := range s.Properties {
		d.flattenSchema(name+"."+field, schema, slices.Contains(s.Required, field), fields, requiredFields, visitedRefs...)
	}
	if s.Items != nil {
		d.flattenSchema(name+"[]", s.Items, false, fields, requiredFields, visitedRefs...)
	}
}

// The comparison must report removals and new requirements, and must allow additions.
func TestBreakingChangesAreDetected(t *testing.T) {
	old := contractSet{"POST /x": {Accepts: []string{"a string"}, Requires: []string{"a"}, Returns: []string{"id string"}}}
	for _, tt := range []struct {
		current contractSet
		want    []string
	}{
		{contractSet{"POST /x": {Accepts: []string{"a string", "b string"}, Returns: []string{"id string", "more string"}}, "GET /y": {Requires: []string{"z"}}}, nil},
		{contractSet{}, []string{"POST /x was removed"}},
		{contractSet{"POST /x": {Accepts: []string{"a integer"}, Requires: []string{"a", "b"}}}, []string{"POST /x no longer accepts a string", "POST /x now requires b", "POST /x no longer returns id string"}},
	} {
		if got := tt.current.breakingChanges(old); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("breakingChanges() = %q, want %q", got, tt.want)
		}
	}
	if n := len(commandContracts(t)); n < 50 {
		t.Errorf("found %d commands, want at least 50", n)
	}
	if n := len(apiContracts(t, "../../api/openapi.json", "../../api/openapi-operators.json")); n < 100 {
		t.Errorf("found %d API operations, want at least 100", n)
	}
}
