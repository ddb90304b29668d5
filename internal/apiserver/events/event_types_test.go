package events_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/audit"
	"authd/cluster/state/platform"
	"authd/keys"
)

// The committed image has events of every command. What is in them, the types that the API
// lists and the schemas in the OpenAPI document must be the same, because strangers program
// against the document.
func TestEventsAreAsTheDocumentHasThem(t *testing.T) {
	all, err := filepath.Glob("../../../testdata/history/state-*.snapshot")
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(fmt.Sprintf("../../../testdata/history/state-%d.snapshot", len(all)))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	m, err := state.ReadSnapshot(file)
	if err != nil {
		t.Fatal(err)
	}
	documented := documentedEvents(t)
	unseen := map[string]any{}
	for _, k := range api.EventTypes() {
		unseen[k.Name] = k.Data
		if want := "#/components/schemas/" + reflect.TypeOf(k.Data).Name(); documented[k.Name] != want {
			t.Errorf("openapi.json says that the data of %s is %q, want %s", k.Name, documented[k.Name], want)
		}
	}
	if len(documented) != len(unseen) {
		t.Errorf("openapi.json has %d types of events, api.EventTypes %d", len(documented), len(unseen))
	}
	kinds := api.EventTypes()
	for e := range m.AuditLog().EventsAfter(0) {
		at := slices.IndexFunc(kinds, func(k api.EventType) bool { return k.Name == e.Type })
		if at < 0 {
			t.Errorf("%s is not among api.EventTypes: add it, with what its data has", e.Type)
			continue
		}
		delete(unseen, e.Type)
		requireSchema(t, e, kinds[at].Data)
	}
	for kind := range unseen {
		t.Errorf("no event of type %s in testdata/history: add a command that tells it to the history (cluster/state/history_test.go), or take the type away", kind)
	}
}

// The history doesn't have each field of a pool.
func TestEventsHaveAllFieldsOfAPool(t *testing.T) {
	documented := map[string]bool{}
	for field := range reflect.TypeFor[api.PoolEvent]().Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		documented[name] = true
	}
	for field := range reflect.TypeFor[platform.PoolSpec]().Fields() {
		name, told := field.Tag.Lookup("event")
		if told && name != "dkim" && !documented[name] { // the fields of dkim have their own names
			t.Errorf("events have the field %s of a pool, and api.PoolEvent does not", name)
		}
	}
	for _, d := range new(keys.Policy).Durations() {
		if !documented[d.Name] {
			t.Errorf("events have the delay %s of a pool, and api.PoolEvent does not", d.Name)
		}
	}
}

// documentedEvents are the types in the OpenAPI document, with the schemas of their data.
func documentedEvents(t *testing.T) map[string]string {
	t.Helper()
	text, err := os.ReadFile("../../../api/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	var doc struct {
		Components struct {
			Schemas map[string]struct {
				OneOf []struct {
					Title      string
					Properties struct {
						Data struct {
							Ref string `json:"$ref"`
						}
					}
				}
			}
		}
	}
	if err := json.Unmarshal(text, &doc); err != nil {
		t.Fatal(err)
	}
	types := map[string]string{}
	for _, one := range doc.Components.Schemas["Event"].OneOf {
		types[one.Title] = one.Properties.Data.Ref
	}
	return types
}

// requireSchema holds an event's data against its Go type, which the schema is made of:
// nothing unknown, nothing lost, and nothing absent that the schema demands.
func requireSchema(t *testing.T, e *audit.Event, zero any) {
	t.Helper()
	into := reflect.New(reflect.TypeOf(zero)).Interface()
	in := json.NewDecoder(bytes.NewReader(e.Data))
	in.DisallowUnknownFields()
	if err := in.Decode(into); err != nil {
		t.Errorf("%s %s: %v", e.Type, e.Data, err)
		return
	}
	again, err := json.Marshal(into)
	var was, is map[string]any
	if err != nil || json.Unmarshal(again, &is) != nil || json.Unmarshal(e.Data, &was) != nil || !reflect.DeepEqual(was, is) {
		t.Errorf("%s %s comes back as %s: %v", e.Type, e.Data, again, err)
	}
	if strings.Contains(string(e.Data), "null") {
		t.Errorf("%s %s: absent fields are left out", e.Type, e.Data)
	}
}
