package cluster

import (
	"errors"

	"authd/cluster/peer"
)

// What calls between nodes ask. Values are spoken between releases: never renumber.
const (
	rpcPropose          peer.Kind = 1
	rpcStatus           peer.Kind = 2
	rpcConfirmApplied   peer.Kind = 3
	rpcChangeMembership peer.Kind = 4
	rpcDialBack         peer.Kind = 5
	rpcCheckReachable   peer.Kind = 6
	rpcReadIndex        peer.Kind = 7
	rpcChecksum         peer.Kind = 60
	rpcKeyUsage         peer.Kind = 30
	rpcLeaderJobs       peer.Kind = 31
	rpcHelper           peer.Kind = 33
)

// Codes carry the kind of an error across. Values are spoken between releases: never renumber.
const (
	codeNotCommitted   uint8 = 1
	codeOutcomeUnknown uint8 = 2
	codeNoLeader       uint8 = 3 // the node asked does not lead
	codeFailed         uint8 = 4
	codeWritesStopped  uint8 = 60 // the leader takes no writes
	codeBusy           uint8 = 61 // the leader has too many under way
	codeStorageVersion uint8 = 62 // older nodes could not read it
)

func errorToCode(err error) uint8 {
	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		return codeOutcomeUnknown
	case errors.Is(err, ErrWritesStopped):
		return codeWritesStopped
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
func codeToError(code uint8, text string) error {
	switch code {
	case codeNotCommitted:
		return classifiedError{ErrNotCommitted, errors.New(text)}
	case codeNoLeader:
		return classifiedError{ErrNoLeader, errors.New(text)}
	case codeFailed:
		return errors.New(text)
	case codeWritesStopped:
		return &remoteError{ErrWritesStopped, text}
	case codeBusy:
		return &remoteError{ErrBusy, text}
	case codeStorageVersion:
		return &remoteError{ErrStorageVersion, text}
	default: // a code of a later release says nothing certain
		return classifiedError{ErrOutcomeUnknown, errors.New(text)}
	}
}

// kindError is a cause with one of the kinds that callers tell apart.
type classifiedError struct{ kind, cause error }

func (e classifiedError) Error() string {
	if e.cause == nil {
		return e.kind.Error()
	}
	return e.kind.Error() + ": " + e.cause.Error()
}

func (e classifiedError) Unwrap() []error { return []error{e.kind, e.cause} }

// kindText is an error that came over the link, whose text names its kind already.
type remoteError struct {
	kind error
	text string
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.kind }
