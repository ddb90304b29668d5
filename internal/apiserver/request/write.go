package request

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/state"
	"authd/state/apply"
)

// WaitParam is embedded in the input of every write. It holds the query parameter "wait".
type WaitParam struct {
	Wait string `query:"wait" enum:"propagated" doc:"Set to propagated to delay the response until every serving node serves the change in DNS."`
}

// ReasonParam holds the query parameter "reason", for writes that do not take a reason in their
// body.
type ReasonParam struct {
	Reason string `query:"reason" maxLength:"500" doc:"Reason for the change, recorded in the audit log."`
}

// Timeouts of the steps of a request. They are shorter than the server's write timeout, so that the
// client gets a response instead of a closed connection.
const (
	ProposeTimeout     = 8 * time.Second
	propagationTimeout = 12 * time.Second // for ?wait=propagated, after the commit
	// CatchUpTimeout is how long a read waits for this node to apply an index that the client has
	// seen on another node.
	CatchUpTimeout = 5 * time.Second
)

// LocationHeader is embedded in the output of operations that create an object.
type LocationHeader struct {
	Location string `header:"Location"`
}

// A Writer proposes commands to the cluster on behalf of a request. Its methods need a context that
// holds a [Request].
type Writer struct {
	LocalNode interface {
		State() state.State
		Propose(ctx context.Context, actor cluster.Actor, commands ...state.Command) ([]state.Result, uint64, error)
	}
	// WaitPropagated blocks until all serving nodes serve the change at index.
	WaitPropagated func(ctx context.Context, index uint64) error
	// PredictEffects describes what commands, which turn before into after, do to customers.
	PredictEffects func(before, after state.State, commands []state.Command) Effects
	OnReject       func(reason string) // called for each rejected request, for metrics
	Logger         *slog.Logger
	// ChangeLimiter limits the application's changes for each tenant, by the time that Clock returns.
	ChangeLimiter *RateLimiter
	Clock         func() time.Time
}

// Actor returns the identity as the log records it. The state machine authorizes it again.
func (i Identity) Actor(reason string) cluster.Actor {
	kind := state.ActorToken
	switch {
	case i.SetupLink != nil:
		kind = state.ActorSetupLink
	case i.IsLocalRoot():
		kind = state.ActorNode
	}
	id := i.ID
	if i.ssoUser != "" {
		id = api.SSOActorPrefix + i.ssoUser
	}
	return cluster.Actor{ID: id, Kind: kind, ClientAddress: i.ClientAddr, Reason: reason}
}

// Propose replicates commands as one batch, and returns their results and log index. A rejection is
// a result, not an error. Propose also sets the index header of the response.
func (wr *Writer) Propose(
	ctx context.Context, reason string, commands ...state.Command,
) ([]state.Result, uint64, error) {
	req := FromContext(ctx)
	warnings, confirmErr := wr.requireConfirmation(req, commands)
	if confirmErr != nil {
		return nil, 0, confirmErr
	}
	refund, limitErr := wr.chargeTenant(req, commands)
	if limitErr != nil {
		return nil, 0, limitErr
	}
	proposeCtx, cancel := context.WithTimeout(ctx, ProposeTimeout)
	defer cancel()
	actor := req.Caller.Actor(reason)
	actor.Idempotency = req.Idempotency
	actor.Precondition = req.Precondition
	if req.isEdit {
		actor.Precondition.Base = new(req.State.ETag(commands[0]))
	}
	results, index, err := wr.LocalNode.Propose(proposeCtx, actor, commands...)
	if err != nil {
		p := FromProposeError(err)
		if p.Code != api.CodeOutcomeUnknown {
			refund() // retries during an outage are not the tenant's fault
		}
		if p.Code == api.CodeTooManyRequests {
			wr.OnReject("write_queue")
		}
		codesWithInternals := []string{api.CodeTooManyRequests, api.CodeWritesStopped, api.CodeNotImplemented}
		if req.Caller.IsOutsider() && slices.Contains(codesWithInternals, p.Code) {
			p.Detail = "this attempt changed nothing: the platform is temporarily not accepting changes. " +
				"If that lasts, the operator must act"
		}
		wr.Logger.Warn("write not confirmed", "code", p.Code, "error", err)
		if req.isPartlyCommitted && p.Code != api.CodeOutcomeUnknown {
			p = Errorf(http.StatusServiceUnavailable, api.CodeOutcomeUnknown, "",
				"the request was only partly applied; send it again to apply the rest")
		}
		return nil, 0, p
	}
	if req.isEdit && results[0].Rejection != nil && results[0].Rejection.Field == state.BaseField {
		return nil, 0, errOutdatedBase
	}
	req.isPartlyCommitted = true
	req.SetLogIndexHeader(index)
	for _, text := range warnings {
		req.writer.Header().Add(api.WarningHeader, text)
	}
	if len(results) > 0 {
		req.setReplayedHeader(results[0])
	}
	return results, index, nil
}

// StateAfter returns the state that would result if actor applied commands to st, and the
// results of the commands.
func StateAfter(st state.State, actor cluster.Actor, commands []state.Command) (state.State, []state.Result) {
	entries := make([]state.Entry, len(commands))
	for i, c := range commands {
		entries[i] = state.Entry{At: st.Time(), Actor: actor.ID, ActorKind: actor.Kind, Reason: "tried", Command: c}
	}
	after, results, _ := st.Apply(st.Index()+1, entries) // a rejected command changes nothing
	return after, results
}

// Preview returns what the caller's commands would make of r.State, and the first rejection. It
// changes nothing.
func (r *Request) Preview(commands ...state.Command) (state.State, *apply.Rejection) {
	after, results := StateAfter(r.State, r.Caller.Actor(""), commands)
	return after, firstRejection(results)
}

// firstRejection returns the first rejection in results, or nil if there is none.
func firstRejection(results []state.Result) *apply.Rejection {
	for _, r := range results {
		if r.Rejection != nil {
			return r.Rejection
		}
	}
	return nil
}

// Write replicates one command, and waits for propagation if the caller requested that. It returns
// a rejection as an error.
func (wr *Writer) Write(ctx context.Context, w WaitParam, reason string, command state.Command) (state.Result, error) {
	results, err := wr.WriteAll(ctx, w, reason, command)
	if err != nil {
		return state.Result{}, err
	}
	return results[0], nil
}

// WriteAll is like [Writer.Write] for a batch of commands. It returns the first rejection as an
// error, although other commands in the batch may have been applied.
func (wr *Writer) WriteAll(
	ctx context.Context, w WaitParam, reason string, commands ...state.Command,
) ([]state.Result, error) {
	results, index, err := wr.Propose(ctx, reason, commands...)
	if err != nil {
		return nil, err
	}
	if r := firstRejection(results); r != nil {
		return nil, FromRejection(r)
	}
	return results, wr.AwaitPropagationIfRequested(ctx, w, index)
}

// AwaitPropagationIfRequested does nothing unless the request has ?wait=propagated. In that case, it
// waits until every serving node serves the change at index.
func (wr *Writer) AwaitPropagationIfRequested(ctx context.Context, w WaitParam, index uint64) error {
	if w.Wait == "" {
		return nil
	}
	waitCtx, cancel := context.WithTimeout(ctx, propagationTimeout)
	defer cancel()
	if err := wr.WaitPropagated(waitCtx, index); err != nil {
		return Errorf(http.StatusGatewayTimeout, api.CodePropagationTimeout, "wait",
			"the change was committed at Raft index %d, "+
				"but not every serving node has confirmed that it serves it: %s", index, err)
	}
	return nil
}
