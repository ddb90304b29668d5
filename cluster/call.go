package cluster

import (
	"errors"

	"authd/cluster/peer"
)

// These are the RPCs between nodes, apart from Raft's own. Different releases exchange the values,
// so never renumber them.
const (
	rpcPropose          peer.CallKind = 1
	rpcStatus           peer.CallKind = 2
	rpcConfirmApplied   peer.CallKind = 3
	rpcChangeMembership peer.CallKind = 4
	rpcDialBack         peer.CallKind = 5
	rpcCheckReachable   peer.CallKind = 6
	rpcReadIndex        peer.CallKind = 7
	rpcPeerCheck        peer.CallKind = 8
	rpcChecksum         peer.CallKind = 60
	rpcCallLeaderJobs   peer.CallKind = 31
	rpcHelpLeader       peer.CallKind = 33
)

// Error codes identify an error's class in an RPC response. Different releases exchange the values,
// so never renumber them.
const (
	codeNotCommitted         uint8 = 1
	codeOutcomeUnknown       uint8 = 2
	codeNoLeader             uint8 = 3 // the called node is not the leader
	codeFailed               uint8 = 4
	codeWritesStopped        uint8 = 60 // the leader accepts no writes
	codeBusy                 uint8 = 61 // the leader has too many pending writes
	codeStorageVersionTooLow uint8 = 62 // older nodes could not read the command
)

func errorToCode(err error) uint8 {
	switch {
	case errors.Is(err, ErrOutcomeUnknown):
		return codeOutcomeUnknown
	case errors.Is(err, ErrWritesStopped):
		return codeWritesStopped
	case errors.Is(err, ErrBusy):
		return codeBusy
	case errors.Is(err, ErrStorageVersionTooLow):
		return codeStorageVersionTooLow
	case errors.Is(err, ErrNoLeader):
		return codeNoLeader
	case errors.Is(err, ErrNotCommitted):
		return codeNotCommitted
	default:
		return codeFailed
	}
}

// codeToError converts the error code and message of an RPC response to an error.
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
	case codeStorageVersionTooLow:
		return &remoteError{ErrStorageVersionTooLow, text}
	default:
		// A code from a later release does not reveal the outcome.
		return classifiedError{ErrOutcomeUnknown, errors.New(text)}
	}
}

// A classifiedError combines a sentinel error, such as [ErrNotCommitted], with an optional cause.
type classifiedError struct{ sentinel, cause error }

func (e classifiedError) Error() string {
	if e.cause == nil {
		return e.sentinel.Error()
	}
	return e.sentinel.Error() + ": " + e.cause.Error()
}

func (e classifiedError) Unwrap() []error { return []error{e.sentinel, e.cause} }

// A remoteError is an error from another node whose text already includes that of sentinel.
type remoteError struct {
	sentinel error
	text     string
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.sentinel }
