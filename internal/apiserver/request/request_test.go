package request

import (
	"encoding/json"
	"testing"
)

// The hash of an audit event covers the exact text of its data, so that must not be normalized.
func TestMarshalWritesNullOnlyForPointers(t *testing.T) {
	got, err := Marshal(struct {
		List    []string
		Map     map[string]int
		Pointer *int
		Omitted int `json:",omitempty"`
		Raw     json.RawMessage
	}{Raw: []byte(`{"b":"\u003c<","a":1.0}`)})
	const want = `{"List":[],"Map":{},"Pointer":null,"Raw":{"b":"\u003c<","a":1.0}}`
	if string(got) != want || err != nil {
		t.Errorf("Marshal = %s, %v, want %s", got, err, want)
	}
}
