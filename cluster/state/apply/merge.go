package apply

import "reflect"

// Merge makes a change of an object that somebody else may have changed meanwhile. now is the object as it is, was the one that the sender of
// the change had read, and wants what the sender made of it. Only fields in which these two differ change. Of a list that somebody else
// has changed too, only the values change that the sender added or removed. If was is nil, the sender means the whole object.
func Merge[T any](now T, was *T, wants T) T {
	if was == nil {
		return wants
	}
	merge(reflect.ValueOf(&now).Elem(), reflect.ValueOf(was).Elem(), reflect.ValueOf(wants))
	return now
}

func merge(now, was, wants reflect.Value) {
	switch {
	case same(was, wants):
	case now.Kind() == reflect.Struct:
		for i := range now.NumField() {
			merge(now.Field(i), was.Field(i), wants.Field(i))
		}
	case now.Kind() == reflect.Slice && !same(now, was):
		now.Set(mergeList(now, was, wants))
	default:
		now.Set(wants)
	}
}

// mergeList makes a new list: now belongs to a machine, which never changes.
func mergeList(now, was, wants reflect.Value) reflect.Value {
	there, had, wanted := valuesOf(now), valuesOf(was), valuesOf(wants)
	list := reflect.MakeSlice(now.Type(), 0, now.Len()+wants.Len())
	for i := range now.Len() {
		if v := now.Index(i); !had[valueOf(v)] || wanted[valueOf(v)] {
			list = reflect.Append(list, v)
		}
	}
	for i := range wants.Len() {
		if v := wants.Index(i); !had[valueOf(v)] && !there[valueOf(v)] {
			list = reflect.Append(list, v)
		}
	}
	return list
}

func valuesOf(list reflect.Value) map[string]bool {
	all := make(map[string]bool, list.Len())
	for i := range list.Len() {
		all[valueOf(list.Index(i))] = true
	}
	return all
}

func valueOf(v reflect.Value) string { return string(MustMarshal(v.Interface())) }

// same says whether two values are equal. A list without values is equal to none: the log doesn't tell them apart.
func same(a, b reflect.Value) bool {
	if k := a.Kind(); (k == reflect.Slice || k == reflect.Map) && a.Len() == 0 && b.Len() == 0 {
		return true
	}
	return reflect.DeepEqual(a.Interface(), b.Interface())
}
