package apply

import (
	"reflect"
	"testing"
)

func TestMergeChangesOnlyWhatItsSenderChanged(t *testing.T) {
	type inner struct{ X, Y int }
	type object struct {
		A     string
		List  []string
		Inner inner
	}
	now := object{"mine", []string{"1", "2", "new"}, inner{1, 5}}
	was := object{"a", []string{"1", "2"}, inner{1, 2}}
	for _, c := range []struct {
		what        string
		wants, want object
	}{
		{"nothing", was, now},
		{"a text", object{"b", was.List, was.Inner}, object{"b", now.List, now.Inner}},
		{"a field of a field", object{"a", was.List, inner{9, 2}}, object{"mine", now.List, inner{9, 5}}},
		{"a value more and one less", object{"a", []string{"3", "1"}, was.Inner}, object{"mine", []string{"1", "new", "3"}, now.Inner}},
		{"no value", object{"a", nil, was.Inner}, object{"mine", []string{"new"}, now.Inner}},
	} {
		if got := Merge(now, &was, c.wants); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %+v, want %+v", c.what, got, c.want)
		}
		if got := Merge(now, nil, c.wants); !reflect.DeepEqual(got, c.wants) {
			t.Errorf("%s: as a whole: %+v", c.what, got)
		}
	}
	if got := Merge(was, &was, object{"a", []string{"2", "1"}, was.Inner}); got.List[0] != "2" {
		t.Errorf("nobody else changed the list, and it has another order: %v", got.List)
	}
}
