package state

import (
	"fmt"
	"reflect"
	"strconv"
)

// storageVersionTag is the struct tag, such as `since:"2"`, that marks a field added in a later
// storage version than its command. Such a field must be omitted from the encoding when it is
// empty.
const storageVersionTag = "since"

// RequiredStorageVersion returns the storage version that the cluster must have before entries can
// be written to the log. It is the highest version of their commands and nonzero fields.
func RequiredStorageVersion(entries []Entry) uint16 {
	required := FirstStorageVersion.Number
	for i := range entries {
		c, ok := lookupCommand(entries[i].Command.Code())
		if !ok {
			continue // encoding or applying the entry fails later
		}
		required = max(required, c.minStorageVersion)
		if c.hasVersionedFields {
			required = max(required, storageVersionOf(reflect.ValueOf(entries[i].Command)))
		}
	}
	return required
}

// storageVersionOf returns the highest storage version of any nonzero field in v, at any depth.
func storageVersionOf(v reflect.Value) (version uint16) {
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		if !v.IsNil() {
			version = storageVersionOf(v.Elem())
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			version = max(version, storageVersionOf(v.Index(i)))
		}
	case reflect.Map:
		for _, value := range v.Seq2() {
			version = max(version, storageVersionOf(value))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Field(i); !f.IsZero() {
				version = max(version, fieldStorageVersion(v.Type().Field(i)), storageVersionOf(f))
			}
		}
	}
	return version
}

// fieldStorageVersion returns the version in the storageVersionTag of f, or 0 if it has none.
func fieldStorageVersion(f reflect.StructField) uint16 {
	text, ok := f.Tag.Lookup(storageVersionTag)
	if !ok {
		return 0
	}
	version, err := strconv.ParseUint(text, 10, 16)
	if err != nil || version > MaxStorageVersion {
		panic(fmt.Sprintf("field %s has invalid tag since:%q: MaxStorageVersion is %d", f.Name, text, MaxStorageVersion))
	}
	return uint16(version)
}

// hasVersionTags reports whether t has a field with a storageVersionTag, at any depth.
func hasVersionTags(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return hasVersionTags(t.Elem(), seen)
	case reflect.Struct:
		for i := range t.NumField() {
			if f := t.Field(i); fieldStorageVersion(f) > 0 || hasVersionTags(f.Type, seen) {
				return true
			}
		}
	}
	return false
}
