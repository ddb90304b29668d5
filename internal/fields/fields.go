// Package fields lists the fields of API objects as text, so that the command line and the console
// show a new setting without code of their own.
package fields

import (
	"fmt"
	"reflect"
	"strings"
	"time"
)

// A Field is one field of an API object.
type Field struct {
	Name   string   // as in JSON
	Doc    string   // as in the OpenAPI document
	Values []string // one for each element of a list; empty if the field is not set
}

// Of returns the fields of a struct that have JSON names, including those of embedded structs.
func Of(object any) (list []Field) {
	v := reflect.Indirect(reflect.ValueOf(object))
	for _, f := range reflect.VisibleFields(v.Type()) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name != "" && name != "-" {
			list = append(list, Field{name, f.Tag.Get("doc"), format(v.FieldByIndex(f.Index))})
		}
	}
	return list
}

func format(v reflect.Value) (values []string) {
	v = reflect.Indirect(v)
	switch {
	case v.Kind() == reflect.Bool && v.Bool():
		return []string{"yes"}
	case v.Kind() == reflect.Bool:
		return []string{"no"}
	case v.CanInt(), v.CanUint():
	case !v.IsValid(), v.IsZero():
		return nil
	case v.Kind() == reflect.Slice:
		for _, element := range v.Seq2() {
			values = append(values, format(element)...)
		}
		return values
	case v.Type() == reflect.TypeFor[time.Time]():
		return []string{v.Interface().(time.Time).UTC().Format(time.RFC3339)}
	}
	return []string{fmt.Sprint(v)}
}
