package state

import (
	"fmt"
	"reflect"
	"strconv"
)

// storageVersionTag is the tag of a command's field that came with a later storage version than the command:
// `since:"2"`. Such a field is left out of the encoding while it is empty.
const storageVersionTag = "since"

// Needs is the storage version that the data must have before entries may be written to the log: the highest
// one of their commands, and of the fields that are not empty.
func RequiredStorageVersion(entries []Entry) uint16 {
	required := FirstStorageVersion.Number
	for i := range entries {
		c, ok := lookupCommand(entries[i].Command.Code())
		if !ok {
			continue // Encode refuses it
		}
		required = max(required, c.minVersion)
		if c.hasVersionedFields {
			required = max(required, storageVersionOf(reflect.ValueOf(entries[i].Command)))
		}
	}
	return required
}

// storageVersionOf is the highest storage version of the fields in a value that are not empty.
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

// tagOf is the storage version in a field's tag; 0: it has none.
func fieldStorageVersion(f reflect.StructField) uint16 {
	text, ok := f.Tag.Lookup(storageVersionTag)
	if !ok {
		return 0
	}
	version, err := strconv.ParseUint(text, 10, 16)
	if err != nil || version > MaxStorageVersion {
		panic(fmt.Sprintf("field %s has the tag since:%q, and KnownStorageVersion is %d", f.Name, text, MaxStorageVersion))
	}
	return uint16(version)
}

// hasTags says whether a type has a field with a storage version, at any depth.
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
