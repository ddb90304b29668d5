package apply

import (
	"reflect"
	"testing"
)

func TestMergeAppliesOnlyClientChanges(t *testing.T) {
	type inner struct{ X, Y int }
	type object struct {
		A     string
		List  []string
		Inner inner
	}
	current := object{"mine", []string{"1", "2", "new"}, inner{1, 5}}
	base := object{"a", []string{"1", "2"}, inner{1, 2}}
	for _, c := range []struct {
		name          string
		desired, want object
	}{
		{"nothing", base, current},
		{"a text", object{"b", base.List, base.Inner}, object{"b", current.List, current.Inner}},
		{"a field of a field", object{"a", base.List, inner{9, 2}}, object{"mine", current.List, inner{9, 5}}},
		{"a value more and one less", object{"a", []string{"3", "1"}, base.Inner}, object{"mine", []string{"1", "new", "3"}, current.Inner}},
		{"no value", object{"a", nil, base.Inner}, object{"mine", []string{"new"}, current.Inner}},
	} {
		if got := Merge(current, &base, c.desired); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", c.name, got, c.want)
		}
		if got := Merge(current, nil, c.desired); !reflect.DeepEqual(got, c.desired) {
			t.Errorf("%s: as a whole: %+v", c.name, got)
		}
	}
	if got := Merge(base, &base, object{"a", []string{"2", "1"}, base.Inner}); got.List[0] != "2" {
		t.Errorf("nobody else changed the list, and it has another order: %v", got.List)
	}
}
