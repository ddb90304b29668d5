package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/fields"
)

// useDocTags gives each flag without a help text the text of its struct tag "doc", which describes
// the field in the API. Commands can therefore use the API's request types as their flags.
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

// A writeMode distinguishes the commands "add" and "set", which use the same API operation. Its
// value is the word that reports success.
type writeMode string

const (
	addNew      writeMode = "added"   // the object must not exist
	setExisting writeMode = "updated" // the object must exist
)

// write calls set with a precondition: that the object does not exist for "add", and that it exists
// for "set".
//
// readErr is the result of the caller's earlier attempt to read the object. If it already shows
// that the user chose the wrong one of the two commands, write says so at once, before a node
// validates the request or asks for confirmation.
func (m writeMode) write(noun, name string, readErr error, set func(api.RequestOption) error) error {
	header, condition := "If-Match", api.IfExists()
	if m == addNew {
		header, condition = "If-None-Match", api.IfAbsent()
	}
	if err := m.check(noun, name, readErr); err != nil {
		return err
	}
	err := set(condition)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodePreconditionFailed && p.Field == header {
		return m.wrongVerbError(noun, name)
	}
	return err
}

// check returns an error if the command is "add" and the object exists, or "set" and it does not.
// readErr is the result of the caller's attempt to read the object. Unless it means "not found",
// check returns it.
func (m writeMode) check(noun, name string, readErr error) error {
	switch exists := readErr == nil; {
	case !exists && !api.HasCode(readErr, api.CodeNotFound):
		return readErr
	case exists != (m == setExisting):
		return m.wrongVerbError(noun, name)
	}
	return nil
}

func (m writeMode) wrongVerbError(noun, name string) error {
	problem, hint := "does not exist", "To add it, use: authd %s add %s"
	if m == addNew {
		problem, hint = "already exists", "To change it, use: authd %s set %s"
	}
	return hintError{fmt.Errorf("%s %s %s", noun, name, problem), fmt.Sprintf(hint, noun, name)}
}
