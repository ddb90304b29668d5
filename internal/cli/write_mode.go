package cli

import (
	"errors"
	"fmt"

	"authd/api"
)

// A writeMode distinguishes the commands "add" and "set" where both use the same API operation.
type writeMode int

const (
	addNew      writeMode = iota // the object must not exist
	setExisting                  // the object must exist
)

// An objectWrite describes a write to the object with the given command noun and name.
type objectWrite struct {
	mode       writeMode
	noun, name string
}

// check takes the error from reading the object, and returns an error unless the write may proceed.
// It reports a mistaken command before the server validates the request. The object may still be
// added or deleted afterwards, so the write must also use [objectWrite.precondition].
func (w objectWrite) check(readErr error) error {
	exists := readErr == nil
	if !exists && !api.HasCode(readErr, api.CodeNotFound) {
		return readErr
	}
	if exists != (w.mode == setExisting) {
		return w.modeError()
	}
	return nil
}

// precondition returns the option that makes the server enforce the mode.
func (w objectWrite) precondition() api.RequestOption {
	if w.mode == addNew {
		return api.IfAbsent()
	}
	return api.IfExists()
}

// explain replaces a failure of the precondition with an error that names the right command. It
// returns other errors unchanged.
func (w objectWrite) explain(err error) error {
	header := "If-Match"
	if w.mode == addNew {
		header = "If-None-Match"
	}
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodePreconditionFailed && p.Field == header {
		return w.modeError()
	}
	return err
}

func (w objectWrite) modeError() error {
	if w.mode == addNew {
		return hintError{fmt.Errorf("%s %s already exists", w.noun, w.name), "To change it, use: authd " + w.noun + " set " + w.name}
	}
	return hintError{fmt.Errorf("%s %s does not exist", w.noun, w.name), "To add it, use: authd " + w.noun + " add " + w.name}
}

// pastTense returns the verb that reports a successful write.
func (m writeMode) pastTense() string {
	if m == addNew {
		return "added"
	}
	return "updated"
}
