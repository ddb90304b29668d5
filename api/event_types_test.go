package api

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// What an event says is made of the fields that its data has, and each of them stands there once.
func TestWordsOfEventsAreOfTheirData(t *testing.T) {
	field, always := regexp.MustCompile(`\$[a-z_]+`), regexp.MustCompile(`\[[^]$]*\]`)
	for _, k := range EventTypes() {
		if k.Message == "" {
			t.Errorf("%s: people read its JSON: say what happened", k.Name)
		}
		if words := always.FindString(k.Message); words != "" {
			t.Errorf("%s: %s depends on no field, so it is always there", k.Name, words)
		}
		has := map[string]bool{"$tenant": true}
		for _, f := range reflect.VisibleFields(reflect.TypeOf(k.Data)) {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			has["$"+name] = true
		}
		for _, name := range field.FindAllString(k.Message, -1) {
			if !has[name] {
				t.Errorf("%s: its data has no %s, or it is said twice", k.Name, name)
			}
			has[name] = false
		}
	}
}
