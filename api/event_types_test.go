package api

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// An event's message template may refer only to fields of the event's data, and to each at most
// once.
func TestEventMessagesUseDataFields(t *testing.T) {
	fieldPattern := regexp.MustCompile(`\$[a-z_]+`)
	fieldlessGroup := regexp.MustCompile(`\[[^]$]*\]`)
	for _, typ := range EventTypes() {
		if typ.MessageTemplate == "" {
			t.Errorf("%s has no message template", typ.Name)
		}
		if group := fieldlessGroup.FindString(typ.MessageTemplate); group != "" {
			t.Errorf("%s: optional text %s contains no field, so it is never omitted", typ.Name, group)
		}
		available := map[string]bool{"$tenant": true}
		for _, f := range reflect.VisibleFields(reflect.TypeOf(typ.DataPrototype)) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			available["$"+name] = true
		}
		for _, name := range fieldPattern.FindAllString(typ.MessageTemplate, -1) {
			if !available[name] {
				t.Errorf("%s: template field %s is not in the data, or is used twice", typ.Name, name)
			}
			available[name] = false
		}
	}
}
