package cluster

import (
	"errors"

	"authd/cluster/peer"
)

// What calls between nodes ask. Values are spoken between releases: never renumber.
const (
	callPropose   peer.Kind = 1
	callStatus    peer.Kind = 2
	callConfirm   peer.Kind = 3
	callChange    peer.Kind = 4
	callReach     peer.Kind = 5
	callReached   peer.Kind = 6
	callConfirmed peer.Kind = 7
	callSum       peer.Kind = 60
	callKeyUsage  peer.Kind = 30
	callLeader    peer.Kind = 31
	callHelp      peer.Kind = 33
)

// Codes carry the kind of an error across. Values are spoken between releases: never renumber.
const (
	codeNotCommitted   uint8 = 1
	codeUnknown        uint8 = 2
	codeNoLeader       uint8 = 3 // the node asked does not lead
	codeFailed         uint8 = 4
	codeStopped        uint8 = 60 // the leader takes no writes
	codeBusy           uint8 = 61 // the leader has too many under way
	codeStorageVersion uint8 = 62 // older nodes could not read it
)

func codeOf(err error) uint8 {
	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		return codeUnknown
	case errors.Is(err, ErrWritesStopped):
		return codeStopped
	case errors.Is(err, ErrBusy):
		return codeBusy
	case errors.Is(err, ErrStorageVersion):
		return codeStorageVersion
	case errors.Is(err, ErrNoLeader):
		return codeNoLeader
	case errors.Is(err, ErrNotCommitted):
		return codeNotCommitted
	default:
		return codeFailed
	}
}

// errorOf is the error that another node gave a code for.
func errorOf(code uint8, text string) error {
	switch code {
	case codeNotCommitted:
		return kindError{ErrNotCommitted, errors.New(text)}
	case codeNoLeader:
		return kindError{ErrNoLeader, errors.New(text)}
	case codeFailed:
		return errors.New(text)
	case codeStopped:
		return &kindText{ErrWritesStopped, text}
	case codeBusy:
		return &kindText{ErrBusy, text}
	case codeStorageVersion:
		return &kindText{ErrStorageVersion, text}
	default: // a code of a later release says nothing certain
		return kindError{ErrOutcomeUnknown, errors.New(text)}
	}
}

// kindError is a cause with one of the kinds that callers tell apart.
type kindError struct{ kind, cause error }

func (e kindError) Error() string {
	if e.cause == nil {
		return e.kind.Error()
	}
	return e.kind.Error() + ": " + e.cause.Error()
}

func (e kindError) Unwrap() []error { return []error{e.kind, e.cause} }

// kindText is an error that came over the link, whose text names its kind already.
type kindText struct {
	kind error
	text string
}

func (e *kindText) Error() string { return e.text }
func (e *kindText) Unwrap() error { return e.kind }
