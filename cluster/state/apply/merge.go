package apply

import "reflect"

// Merge makes a change of an object that somebody else may have changed meanwhile. now is the object as it is, was the one that the sender of
// the change had read, and wants what the sender made of it. Only fields in which these two differ change. Of a list that somebody else
// has changed too, only the values change that the sender added or removed. If was is nil, the sender means the whole object.
func Merge[T any](current T, base *T, desired T) T {
	if base == nil {
		return desired
	}
	merge(reflect.ValueOf(&current).Elem(), reflect.ValueOf(base).Elem(), reflect.ValueOf(desired))
	return current
}

func merge(current, base, desired reflect.Value) {
	switch {
	case equalValues(base, desired):
	case current.Kind() == reflect.Struct:
		for i := range current.NumField() {
			merge(current.Field(i), base.Field(i), desired.Field(i))
		}
	case current.Kind() == reflect.Slice && !equalValues(current, base):
		current.Set(mergeList(current, base, desired))
	default:
		current.Set(desired)
	}
}

// mergeList makes a new list: now belongs to a machine, which never changes.
func mergeList(current, base, desired reflect.Value) reflect.Value {
	inCurrent, inBase, inDesired := valueSet(current), valueSet(base), valueSet(desired)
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

// same says whether two values are equal. A list without values is equal to none: the log doesn't tell them apart.
func equalValues(a, b reflect.Value) bool {
	if k := a.Kind(); (k == reflect.Slice || k == reflect.Map) && a.Len() == 0 && b.Len() == 0 {
		return true
	}
	return reflect.DeepEqual(a.Interface(), b.Interface())
}
