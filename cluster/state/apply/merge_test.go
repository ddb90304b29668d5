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
		{"no change", base, current},
		{"string field", object{"b", base.List, base.Inner}, object{"b", current.List, current.Inner}},
		{"nested field", object{"a", base.List, inner{9, 2}}, object{"mine", current.List, inner{9, 5}}},
		{"element added and removed", object{"a", []string{"3", "1"}, base.Inner}, object{"mine", []string{"1", "new", "3"}, current.Inner}},
		{"list cleared", object{"a", nil, base.Inner}, object{"mine", []string{"new"}, current.Inner}},
	} {
		if got := ThreeWayMerge(current, &base, c.desired); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: ThreeWayMerge() = %+v, want %+v", c.name, got, c.want)
		}
		if got := ThreeWayMerge(current, nil, c.desired); !reflect.DeepEqual(got, c.desired) {
			t.Errorf("%s: ThreeWayMerge() with nil base = %+v, want %+v", c.name, got, c.desired)
		}
	}
	if got := ThreeWayMerge(base, &base, object{"a", []string{"2", "1"}, base.Inner}); got.List[0] != "2" {
		t.Errorf("ThreeWayMerge() of a reordered list without concurrent changes = %v, want [2 1]", got.List)
	}
}
