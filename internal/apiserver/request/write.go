package request

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/zone"
)

// Wait is the query parameter of every write.
type WaitParam struct {
	Wait string `query:"wait" enum:"served" doc:"served: reply only once every serving node answers with the change."`
}

// Reason is the query parameter of calls without a body that want one.
type ReasonParam struct {
	Reason string `query:"reason" maxLength:"500" doc:"Why, for the audit."`
}

// Times that a request may take. They lie below the server's write timeout, so that
// a client gets an answer and not a closed connection.
const (
	ProposeTimeout     = 8 * time.Second
	propagationTimeout = 12 * time.Second // ?wait=served, after the proposal
	// NodesTime is how long a request waits for other nodes to say what they saw, such as who has a key.
	PeerQueryTimeout = 2 * time.Second
	// CatchUpTime is how long a reader waits for a node that has not applied yet what the reader has seen on another one.
	CatchUpTimeout = 5 * time.Second
)

// Created is the header of a reply that says where the new object is.
type LocationHeader struct {
	Location string `header:"Location"`
}

// Writer changes the cluster's data for a request. Each subject that changes something has it.
type Writer struct {
	Replica interface {
		State() state.State
		Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	}
	WaitPropagated func(ctx context.Context, index uint64, questions ...zone.Question) error // see cluster.Serving.Wait
	Warnings       func(before, after state.State, commands []state.Command) []string        // what a change breaks, apart from what its reply says
	OnReject       func(reason string)                                                       // counts what is turned away
	Logger         *slog.Logger
}

// Propose replicates commands as one batch and gives their results, refusals
// among them. The reply then carries the index.
func (wr *Writer) Propose(ctx context.Context, reason string, commands ...state.Command) ([]state.Result, uint64, error) {
	return wr.ProposeAs(ctx, FromContext(ctx).Caller.Actor(reason), commands...)
}

// Actor returns the identity as the log records it. The state machine authorizes it again.
func (i Identity) Actor(reason string) cluster.Actor {
	kind := state.ActorToken
	switch {
	case i.SetupLink != nil:
		kind = state.ActorSetupLink
	case i.Token == nil && i.ID == LocalActorID:
		kind = state.ActorNode
	}
	return cluster.Actor{ID: i.ID, Kind: kind, Source: i.Source, Reason: reason}
}

// ProposeFor is Propose for somebody else than the caller.
func (wr *Writer) ProposeAs(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error) {
	req := FromContext(ctx)
	undo := wr.undoRequest(req, commands)
	warnings, confirmErr := wr.requireConfirmation(req, commands, undo)
	if confirmErr != nil {
		return nil, 0, confirmErr
	}
	if undo != nil {
		actor.Undo = bytes.TrimSpace(EncodeJSON(undo))
	}
	if len(actor.Undo) > state.MaxUndoSize {
		actor.Undo, warnings = nil, append(warnings, "this change cannot be undone: what it replaced is too long for the audit log")
	}
	proposeCtx, cancel := context.WithTimeout(ctx, ProposeTimeout)
	defer cancel()
	actor.Idempotency, actor.Precondition = req.Idempotency, req.Precondition
	results, index, err := wr.Replica.Propose(proposeCtx, actor, commands...)
	if err != nil {
		p := FromProposeError(err)
		if p.Code == api.CodeTooManyRequests {
			wr.OnReject("queue")
		}
		if req.Caller.Tenant != "" && slices.Contains([]string{api.CodeTooManyRequests, api.CodeWritesStopped, api.CodeNotImplemented}, p.Code) {
			p.Detail = "this attempt changed nothing: the platform takes no changes for now"
		}
		wr.Logger.Warn("a write was not confirmed", "code", p.Code, "error", err)
		if req.hasCommitted && p.Code != api.CodeOutcomeUnknown {
			p = Errorf(http.StatusServiceUnavailable, api.CodeOutcomeUnknown, "",
				"a part of this request was carried out, and the rest was not: send it again, and only the rest is done")
		}
		return nil, 0, p
	}
	req.hasCommitted = true
	req.SetIndex(index)
	for _, text := range warnings {
		req.Warn(text)
	}
	if len(results) > 0 {
		req.setReplayedHeader(results[0])
	}
	return results, index, nil
}

// undo is the request that undoes commands; nil: there is none.
func (wr *Writer) undoRequest(req *Request, commands []state.Command) *api.UndoRequest {
	if !req.undoable {
		return nil
	}
	if req.Undo != nil || req.findUndo == nil || req.hasCommitted {
		return req.Undo
	}
	st := wr.Replica.State()
	return req.findUndo(st, stateAfter(st, commands))
}

// machineAfter is the machine as commands would make it.
func stateAfter(st state.State, commands []state.Command) state.State {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: st.Time(), Reason: "tried", Command: c}
	}
	after, _, _ := st.Apply(st.Index()+1, entries) // a refusal changes nothing
	return after
}

// Write replicates one command, and waits where the caller asked for it. A
// refusal is the error.
func (wr *Writer) Write(ctx context.Context, w WaitParam, reason string, command state.Command) (state.Result, error) {
	results, err := wr.WriteAll(ctx, w, reason, command)
	if err != nil {
		return state.Result{}, err
	}
	return results[0], nil
}

// WriteAll replicates several commands as one batch. The first refusal is the
// error; the commands beside it may have been done.
func (wr *Writer) WriteAll(ctx context.Context, w WaitParam, reason string, commands ...state.Command) ([]state.Result, error) {
	results, index, err := wr.Propose(ctx, reason, commands...)
	if err != nil {
		return nil, err
	}
	for _, r := range results {
		if r.Rejection != nil {
			return nil, FromRejection(r.Rejection)
		}
	}
	return results, wr.WaitIfRequested(ctx, w, index, wr.PropagationQuestions(ctx, w, commands, results)...)
}

// Try applies a batch to a copy of the data, and returns the first refusal. Call it before WriteAll if half of the batch would do harm.
func DryRun(st state.State, batch []state.Command) error {
	entries := make([]state.Entry, len(batch))
	for i, c := range batch {
		entries[i] = state.Entry{At: st.Time(), Command: c}
	}
	_, results, _ := st.Apply(st.Index()+1, entries)
	for _, r := range results {
		if r.Rejection != nil {
			return FromRejection(r.Rejection)
		}
	}
	return nil
}

// maxShown bounds what is asked for one request: of those with more commands the
// first stand for the others, which are in the same log entry.
const maxPropagationQuestions = 32

// QuestionsFor lists what DNS is asked, where the caller waits, to see what commands did.
func (wr *Writer) PropagationQuestions(ctx context.Context, w WaitParam, commands []state.Command, results []state.Result) (list []zone.Question) {
	if w.Wait == "" {
		return nil
	}
	after := wr.Replica.State()
	for i, c := range commands {
		if list = append(list, state.ChangedQuestions(FromContext(ctx).State, after, c, results[i])...); len(list) >= maxPropagationQuestions {
			return list[:maxPropagationQuestions]
		}
	}
	return list
}

// WaitServed waits until every serving node answers with an index, and its listener
// what was changed as this node does.
func (wr *Writer) WaitIfRequested(ctx context.Context, w WaitParam, index uint64, questions ...zone.Question) error {
	if w.Wait == "" {
		return nil
	}
	waitCtx, cancel := context.WithTimeout(ctx, propagationTimeout)
	defer cancel()
	if err := wr.WaitPropagated(waitCtx, index, questions...); err != nil {
		return Errorf(http.StatusGatewayTimeout, api.CodePropagationTimeout, "wait",
			"the change is committed at index %d, but not every serving node has confirmed it%s", index, FromContext(ctx).Caller.RedactDetail(": "+err.Error()))
	}
	return nil
}
