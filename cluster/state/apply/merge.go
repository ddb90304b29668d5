package apply

import "reflect"

// ThreeWayMerge performs a three-way merge, so that concurrent edits to different fields both
// succeed. The client read base and edited it to desired, and current is the stored object. The
// result is current with those fields replaced in which base and desired differ. If a slice has
// also changed concurrently, ThreeWayMerge applies only the client's additions and removals. If
// base is nil, ThreeWayMerge returns desired.
func ThreeWayMerge[T any](current T, base *T, desired T) T {
	if base == nil {
		return desired
	}
	mergeValue(reflect.ValueOf(&current).Elem(), reflect.ValueOf(base).Elem(), reflect.ValueOf(desired))
	return current
}

func mergeValue(current, base, desired reflect.Value) {
	switch {
	case equalValues(base, desired):
	case current.Kind() == reflect.Struct:
		for i := range current.NumField() {
			mergeValue(current.Field(i), base.Field(i), desired.Field(i))
		}
	case current.Kind() == reflect.Slice && !equalValues(current, base):
		current.Set(mergeList(current, base, desired))
	default:
		current.Set(desired)
	}
}

// mergeList applies the difference between base and desired to a copy of current. It must not
// modify current, which belongs to an immutable state.
func mergeList(current, base, desired reflect.Value) reflect.Value {
	inCurrent := valueSet(current)
	inBase := valueSet(base)
	inDesired := valueSet(desired)
	list := reflect.MakeSlice(current.Type(), 0, current.Len()+desired.Len())
	for i := range current.Len() {
		if v := current.Index(i); !inBase[valueKey(v)] || inDesired[valueKey(v)] {
			list = reflect.Append(list, v)
		}
	}
	for i := range desired.Len() {
		if v := desired.Index(i); !inBase[valueKey(v)] && !inCurrent[valueKey(v)] {
			list = reflect.Append(list, v)
		}
	}
	return list
}

func valueSet(list reflect.Value) map[string]bool {
	set := make(map[string]bool, list.Len())
	for i := range list.Len() {
		set[valueKey(list.Index(i))] = true
	}
	return set
}

func valueKey(v reflect.Value) string { return string(MustMarshal(v.Interface())) }

// equalValues reports whether a and b are deeply equal. Empty and nil slices or maps are equal,
// because the log does not distinguish them.
func equalValues(a, b reflect.Value) bool {
	if k := a.Kind(); (k == reflect.Slice || k == reflect.Map) && a.Len() == 0 && b.Len() == 0 {
		return true
	}
	return reflect.DeepEqual(a.Interface(), b.Interface())
}
