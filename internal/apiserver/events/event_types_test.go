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
)

// The committed snapshot contains the events of every command. Their data, [api.EventTypes] and the
// schemas in the OpenAPI document must agree, because third parties program against the document.
func TestEventsMatchOpenAPISchemas(t *testing.T) {
	snapshots, err := filepath.Glob("../../../testdata/history/state-*.snapshot")
	if err != nil {
		t.Fatal(err)
	}
	file, err := os.Open(fmt.Sprintf("../../../testdata/history/state-%d.snapshot", len(snapshots)))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	st, err := state.ReadUntrustedSnapshot(file)
	if err != nil {
		t.Fatal(err)
	}
	documented := documentedEventSchemas(t)
	unseen := map[string]any{}
	for _, k := range api.EventTypes() {
		unseen[k.Name] = k.DataPrototype
		if want := "#/components/schemas/" + reflect.TypeOf(k.DataPrototype).Name(); documented[k.Name] != want {
			t.Errorf("data schema of %s in openapi.json = %q, want %s", k.Name, documented[k.Name], want)
		}
	}
	if len(documented) != len(unseen) {
		t.Errorf("openapi.json has %d event types, want the %d of api.EventTypes", len(documented), len(unseen))
	}
	eventTypes := api.EventTypes()
	for e := range st.AuditLog().EventsAfter(0) {
		i := slices.IndexFunc(eventTypes, func(k api.EventType) bool { return k.Name == e.Type })
		if i < 0 {
			t.Errorf("event type %s is missing from api.EventTypes; add it with the type of its data", e.Type)
			continue
		}
		delete(unseen, e.Type)
		checkEventData(t, e, eventTypes[i].DataPrototype)
	}
	for name := range unseen {
		t.Errorf("no event of type %s in testdata/history; add a command that emits it to cluster/state/history_test.go, or remove the type", name)
	}
}

// The committed history does not set every field of a pool, so compare the types directly.
func TestPoolEventHasAllPoolFields(t *testing.T) {
	documented := map[string]bool{}
	for field := range reflect.TypeFor[api.PoolEvent]().Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		documented[name] = true
	}
	for field := range reflect.TypeFor[platform.PoolSpec]().Fields() {
		name, emitted := field.Tag.Lookup("event")
		if emitted && name != "dkim" && !documented[name] {
			// The fields of dkim are emitted under their own names.
			t.Errorf("pool field %s is emitted in events, but is missing from api.PoolEvent", name)
		}
	}
}

// documentedEventSchemas maps each event type in the OpenAPI document to the schema reference of
// its data.
func documentedEventSchemas(t *testing.T) map[string]string {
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
	for _, variant := range doc.Components.Schemas["Event"].OneOf {
		types[variant.Title] = variant.Properties.Data.Ref
	}
	return types
}

// checkEventData checks that the data of e round-trips through the type of zero, from which the
// schema is generated. No field may be unknown, lost, or required but absent.
func checkEventData(t *testing.T, e *audit.Event, zero any) {
	t.Helper()
	value := reflect.New(reflect.TypeOf(zero)).Interface()
	dec := json.NewDecoder(bytes.NewReader(e.Data))
	dec.DisallowUnknownFields()
	if err := dec.Decode(value); err != nil {
		t.Errorf("decode data of %s event %s: %v", e.Type, e.Data, err)
		return
	}
	encoded, err := json.Marshal(value)
	var want, got map[string]any
	if err != nil || json.Unmarshal(encoded, &got) != nil || json.Unmarshal(e.Data, &want) != nil || !reflect.DeepEqual(want, got) {
		t.Errorf("data of %s event %s round-trips as %s (error %v), want it unchanged", e.Type, e.Data, encoded, err)
	}
	if strings.Contains(string(e.Data), "null") {
		t.Errorf("data of %s event %s contains null, want absent fields omitted", e.Type, e.Data)
	}
}
