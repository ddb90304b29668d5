package cli

import (
	"cmp"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/internal/fields"
)

// useDocTags lets request types serve as flags: the API's description of a field becomes its help.
func useDocTags(k *kong.Kong) error {
	return kong.Visit(k.Model, func(n kong.Visitable, next kong.Next) error {
		if v, ok := n.(*kong.Value); ok && v.Tag != nil {
			v.Help = cmp.Or(v.Help, v.Tag.Get("doc"))
		}
		return next(nil)
	})
}

// printObject prints one line for each field of an API object, under its name in JSON.
func (s *session) printObject(object any) error {
	return s.printTableOrJSON(object, func(w io.Writer) { writeFields(w, object) })
}

func writeFields(w io.Writer, object any) {
	for _, f := range fields.Of(object) {
		writeRow(w, f.Name, strings.Join(f.Values, ", "))
	}
}

// printObjects prints a table of API objects. The columns are names of their fields in JSON.
func printObjects[T any](s *session, objects []T, columns ...string) error {
	return s.printTableOrJSON(objects, func(w io.Writer) { writeObjects(w, objects, columns...) })
}

func writeObjects[T any](w io.Writer, objects []T, columns ...string) {
	writeRow(w, strings.ToUpper(strings.ReplaceAll(strings.Join(columns, "\t"), "_", " ")))
	for _, object := range objects {
		cells := make([]any, len(columns))
		for _, f := range fields.Of(object) {
			if i := slices.Index(columns, f.Name); i >= 0 {
				cells[i] = strings.Join(f.Values, ", ")
			}
		}
		writeRow(w, cells...)
	}
}
