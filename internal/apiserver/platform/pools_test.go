package platform_test

import (
	"reflect"
	"testing"

	"authd/api"
	"authd/keys"
)

// The durations of a policy are listed in keys, and those of the API in api.
func TestThePoliciesOfTheAPIHaveAllDelays(t *testing.T) {
	var shown api.DKIMPolicy
	var policy keys.Policy
	names := shown.DurationFields()
	for _, d := range policy.Durations() {
		if names[d.Name] == nil {
			t.Errorf("api.DKIM.Delays lacks %s", d.Name)
		}
		delete(names, d.Name)
	}
	for name := range names {
		t.Errorf("keys.Policy.Delays lacks %s", name)
	}
	if want := reflect.TypeOf(shown).NumField() - 1; len(shown.DurationFields()) != want { // the algorithms are no duration
		t.Errorf("api.DKIM.Delays has %d of %d durations", len(shown.DurationFields()), want)
	}
}
