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

// releases has a folder for each release: the commit of its program, and what its users rely on.
const releases = "../../testdata/releases"

var releaseNow = flag.String("release", "", "keep what today's program takes and gives in testdata/releases, as this version: only when it is released")

// What scripts and applications say to a release, they may say to all later ones, and it means the same.
func TestRequestsAndCommandsOfReleasesAreKept(t *testing.T) {
	now := kept{Commands: commandLines(t), API: requestsOf(t, "../../api/openapi.json", "../../api/openapi-operators.json")}
	if *releaseNow != "" {
		now.write(t, filepath.Join(releases, *releaseNow))
	}
	folders, err := filepath.Glob(releases + "/v*")
	if err != nil {
		t.Fatal(err)
	}
	// The list may be empty until v1.0.0-rc.2; see testdata/releases/README.md.
	for _, folder := range folders {
		old := readKept(t, folder)
		for _, broken := range append(now.Commands.breaks(old.Commands), now.API.breaks(old.API)...) {
			t.Errorf("%s: %s", filepath.Base(folder), broken)
		}
	}
}

// kept is what users of a release rely on.
type kept struct{ Commands, API surface }

// surface is what programs say to authd, and what they get: by request or command, lines such as "tenant string".
type surface map[string]*promises

type promises struct {
	Takes []string `json:",omitempty"` // what may be said
	Needs []string `json:",omitempty"` // what must be said
	Gives []string `json:",omitempty"` // what is always in the reply
}

// breaks says what worked with an old release and does not with this one.
func (now surface) breaks(old surface) (list []string) {
	for _, name := range slices.Sorted(maps.Keys(old)) {
		was, is := old[name], now[name]
		if is == nil {
			list = append(list, name+" is gone")
			continue
		}
		for _, of := range []struct {
			all, among []string
			wrong      string
		}{{was.Takes, is.Takes, "no longer takes"}, {is.Needs, was.Needs, "needs now"}, {was.Gives, is.Gives, "no longer gives"}} {
			for _, line := range of.all {
				if !slices.Contains(of.among, line) {
					list = append(list, fmt.Sprintf("%s %s %s", name, of.wrong, line))
				}
			}
		}
	}
	return list
}

func (k kept) write(t *testing.T, folder string) {
	t.Helper()
	commit, err := exec.Command("git", "rev-parse", "HEAD").Output()
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(k)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(folder, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(folder, "commit"), commit, 0o644); err != nil {
		t.Fatal(err)
	}
	file, err := os.Create(filepath.Join(folder, "kept.json.gz"))
	if err != nil {
		t.Fatal(err)
	}
	packed := gzip.NewWriter(file)
	if _, err := packed.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := packed.Close(); err != nil {
		t.Fatal(err)
	}
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
}

func readKept(t *testing.T, folder string) (k kept) {
	t.Helper()
	file, err := os.Open(filepath.Join(folder, "kept.json.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	packed, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(packed)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &k); err != nil {
		t.Fatal(err)
	}
	return k
}

// commandLines are all commands with their flags and arguments.
func commandLines(t *testing.T) surface {
	t.Helper()
	all := surface{}
	for _, leaf := range grammar(t).Model.Leaves(true) {
		p := &promises{}
		add := func(name string, v *kong.Value, must bool) {
			line := name + " " + v.Target.Type().String()
			p.Takes = append(p.Takes, line)
			for _, value := range v.EnumSlice() {
				p.Takes = append(p.Takes, name+" "+value)
			}
			if v.HasDefault {
				p.Takes = append(p.Takes, name+" by default "+v.Default)
			}
			if must {
				p.Needs = append(p.Needs, name)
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

// An apiSchema is a type in an OpenAPI document.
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

// requestsOf are all requests of OpenAPI documents.
func requestsOf(t *testing.T, files ...string) surface {
	t.Helper()
	all := surface{}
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
				p := &promises{}
				for _, one := range op.Parameters {
					doc.lines(one.In+" "+one.Name, one.Schema, one.Required, &p.Takes, &p.Needs)
				}
				for _, body := range op.RequestBody.Content {
					doc.lines("body", body.Schema, op.RequestBody.Required, &p.Takes, &p.Needs)
				}
				for status, reply := range op.Responses {
					for _, body := range reply.Content {
						var fields, always []string
						doc.lines(status, body.Schema, true, &fields, &always)
						p.Gives = append(append(p.Gives, fields...), always...)
					}
				}
				all[strings.ToUpper(method)+" "+path] = p
			}
		}
	}
	return all
}

// lines adds what a schema has: its fields with their types, and those that are required.
func (d *apiDocument) lines(name string, s *apiSchema, required bool, fields, needs *[]string, within ...string) {
	if ref, ok := strings.CutPrefix(s.Ref, "#/components/schemas/"); ok {
		if slices.Contains(within, ref) {
			return
		}
		s, within = d.Components.Schemas[ref], append(slices.Clone(within), ref)
	}
	*fields = append(*fields, fmt.Sprintf("%s %v", name, s.Type))
	for _, value := range s.Enum {
		*fields = append(*fields, fmt.Sprintf("%s %q", name, value))
	}
	if required {
		*needs = append(*needs, name)
	}
	for field, of := range s.Properties {
		d.lines(name+"."+field, of, slices.Contains(s.Required, field), fields, needs, within...)
	}
	if s.Items != nil {
		d.lines(name+"[]", s.Items, false, fields, needs, within...)
	}
}

// The comparison finds what would break somebody's program, and lets the program grow.
func TestWhatBreaksAProgramIsFound(t *testing.T) {
	old := surface{"POST /x": {Takes: []string{"a string"}, Needs: []string{"a"}, Gives: []string{"id string"}}}
	for _, c := range []struct {
		now  surface
		want []string
	}{
		{surface{"POST /x": {Takes: []string{"a string", "b string"}, Gives: []string{"id string", "more string"}}, "GET /y": {Needs: []string{"z"}}}, nil},
		{surface{}, []string{"POST /x is gone"}},
		{surface{"POST /x": {Takes: []string{"a integer"}, Needs: []string{"a", "b"}}}, []string{"POST /x no longer takes a string", "POST /x needs now b", "POST /x no longer gives id string"}},
	} {
		if got := c.now.breaks(old); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
	if n := len(commandLines(t)); n < 50 {
		t.Errorf("only %d commands", n)
	}
	if n := len(requestsOf(t, "../../api/openapi.json", "../../api/openapi-operators.json")); n < 100 {
		t.Errorf("only %d requests", n)
	}
}
