package platform_test

import (
	"reflect"
	"testing"

	"authd/api"
	"authd/keys"
)

// Packages keys and api each list the durations of a policy, and the lists must match.
func TestAPIPolicyHasAllDurations(t *testing.T) {
	var view api.DKIMPolicy
	var policy keys.Policy
	names := view.DurationFields()
	for _, d := range policy.Durations() {
		if names[d.Name] == nil {
			t.Errorf("DKIMPolicy.DurationFields() lacks %s", d.Name)
		}
		delete(names, d.Name)
	}
	for name := range names {
		t.Errorf("Policy.Durations() lacks %s", name)
	}
	if want := reflect.TypeOf(view).NumField() - 1; len(view.DurationFields()) != want {
		// Every field except Algorithms is a duration.
		t.Errorf("DKIMPolicy.DurationFields() has %d entries, want %d", len(view.DurationFields()), want)
	}
}
