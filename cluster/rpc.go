package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/fxamacker/cbor/v2"
	"github.com/hashicorp/raft"

	"authd/cluster/peer"
)

// handleRPC dispatches an RPC from another member.
func (n *Node) handleRPC(ctx context.Context, peerID string, kind peer.CallKind, body []byte) (any, error) {
	switch kind {
	case rpcPropose:
		return decodeAndHandle(body, func(req proposeRequest) (proposeResponse, error) {
			return n.handlePropose(ctx, req)
		})
	case rpcCallLeaderJobs:
		return n.leaderJobRunner.jobs.HandleLeaderCall(ctx, body)
	case rpcHelpLeader:
		return n.leaderJobRunner.jobs.HandleHelperCall(ctx, body)
	case rpcStatus:
		if n.raft() != nil {
			n.raftTransport.unreachablePeers.markReachable(raft.ServerID(peerID))
		}
		return n.localStatus(peerID), nil
	case rpcPeerCheck:
		return decodeAndHandle(body, func(req peerCheckRequest) (peerCheckResponse, error) {
			return n.peerChecker.handle(peerID, req), nil
		})
	case rpcConfirmApplied:
		return decodeAndHandle(body, func(req confirmAppliedRequest) (confirmAppliedResponse, error) {
			return n.ServingNodes.handleConfirmApplied(ctx, req)
		})
	case rpcChecksum:
		return decodeAndHandle(body, func(req checksumRequest) (checksumResponse, error) {
			return n.consistencyChecker.handleChecksum(ctx, req)
		})
	case rpcReadIndex:
		return n.readIndex(ctx)
	case rpcAPIURL:
		return n.config.APIURL, nil
	case rpcDialBack:
		return n.Members.handleDialBack(ctx, peerID), nil
	case rpcCheckReachable:
		return n.Members.requestDialBacks(ctx).hasMajority(), nil
	case rpcChangeMembership:
		return decodeAndHandle(body, func(req membershipRequest) (struct{}, error) {
			return struct{}{}, n.Members.changeAsLeader(ctx, req)
		})
	}
	return nil, classifiedError{ErrNotCommitted, fmt.Errorf(
		"node %s runs an older release that does not support RPC %d; upgrade it", n.config.ID, kind)}
}

func decodeAndHandle[A, R any](body []byte, handler func(A) (R, error)) (any, error) {
	var req A
	if err := cbor.Unmarshal(body, &req); err != nil {
		return nil, classifiedError{ErrNotCommitted, fmt.Errorf("reading call: %w", err)}
	}
	reply, err := handler(req)
	if err != nil {
		return nil, err
	}
	return reply, nil
}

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
	rpcAPIURL           peer.CallKind = 9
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
		return &remoteError{ErrNotCommitted, text}
	case codeNoLeader:
		return &remoteError{ErrNoLeader, text}
	case codeOutcomeUnknown:
		return &remoteError{ErrOutcomeUnknown, text}
	case codeFailed:
		return errors.New(text)
	case codeWritesStopped:
		return &remoteError{ErrWritesStopped, text}
	case codeBusy:
		return &remoteError{ErrBusy, text}
	case codeStorageVersionTooLow:
		return &remoteError{ErrStorageVersionTooLow, text}
	default:
		// This release does not know the code, so it cannot tell whether the write has happened.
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
