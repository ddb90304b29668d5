package request

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/api/english"
	"authd/cluster/state"
)

// A change can harm mail or affect many domains, so a client can ask for confirmation with
// [api.ConfirmThresholdHeader]. authd then applies the change to a copy of the state, and predicts
// its effects.

// Effects describes what a change does to customers.
type Effects struct {
	MaxDomains int // an upper bound on the domains that it affects
	// Consequences describe harm to mail or customers, and always need confirmation. Each begins with
	// a code and a colon.
	Consequences []string
	// Warnings describe settings that no longer work. They need no confirmation, because an emergency
	// can cause them.
	Warnings []string
}

// confirmThresholdDoc is the OpenAPI description of [api.ConfirmThresholdHeader].
const confirmThresholdDoc = "Reject the change if it harms mail, or may affect at least this many domains. " +
	"The response is " +
	"then 409 with the code `confirmation_required`, and " +
	"describes the change's effects. If it has an ETag, send that in If-Match to confirm only the version " +
	"that it describes. Without this header, every change is applied immediately. With 2147483647 it is too, " +
	"and the response header " + api.WarningHeader + " reports the harm. With -1, an operation that takes If-Match " +
	"is always rejected in this way, as a dry run."

// maxConfirmationPreviewEvents limits the events that are described in a request for confirmation.
const maxConfirmationPreviewEvents = 10

// parseConfirmThreshold returns the number in [api.ConfirmThresholdHeader], or nil if the request
// has no such header. Ignoring a malformed value would make the change that the caller wanted to
// confirm first. Only a conditional operation allows a dry run, because some of the others act
// without [Writer.Propose].
func parseConfirmThreshold(h http.Header, isConditional bool) (*int, *Error) {
	values := h.Values(api.ConfirmThresholdHeader)
	if len(values) == 0 {
		return nil, nil
	}
	text := strings.Join(values, ", ")
	if isConditional && text == strconv.Itoa(api.AlwaysConfirm) {
		return new(api.AlwaysConfirm), nil
	}
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return nil, Errorf(http.StatusBadRequest, api.CodeMalformed, api.ConfirmThresholdHeader,
			"invalid threshold %q: send one number of domains, such as 10, or omit the header", TruncateInput(text))
	}
	return new(int(n)), nil
}

// requireConfirmation returns an error that describes the change if commands have a consequence, or
// may affect at least as many domains as the caller's threshold. If they may be applied, it returns
// warnings about anything that they break.
func (wr *Writer) requireConfirmation(req *Request, commands []state.Command) (warnings []string, _ *Error) {
	if req.confirmThreshold == nil || req.Caller.SetupLink != nil || req.isPartlyCommitted {
		return nil, nil
	}
	st := wr.Replica.State()
	after, results := stateAfter(st, req.Caller.Actor(""), commands)
	effects := wr.PredictEffects(st, after, commands)
	if req.Consequences != nil {
		effects.Consequences = append(effects.Consequences, req.Consequences()...)
	}
	warnings = slices.Concat(effects.Consequences, effects.Warnings)
	switch threshold := *req.confirmThreshold; {
	case threshold == api.AlwaysConfirm:
		for _, r := range results {
			if r.Rejection != nil {
				return nil, FromRejection(r.Rejection)
			}
		}
	case threshold == api.NeverConfirm, len(effects.Consequences) == 0 && effects.MaxDomains < max(threshold, 1):
		return warnings, nil
	}
	var lines []string
	seq, _ := st.AuditLog().Head()
	for e := range after.AuditLog().EventsAfter(seq) {
		if len(lines) == maxConfirmationPreviewEvents {
			break
		}
		lines = append(lines, api.Event(*e).Describe())
	}
	for _, text := range warnings {
		lines = append(lines, "warning: "+text)
	}
	summary := "this change has these effects:"
	if effects.MaxDomains > 0 {
		summary = "this change affects up to " + english.Count(effects.MaxDomains, "domain") + ":"
	} else if len(lines) == 0 {
		summary = "this change has no effect"
	}
	p := Errorf(http.StatusConflict, api.CodeConfirmationRequired, api.ConfirmThresholdHeader,
		"%s", strings.Join(slices.Insert(lines, 0, summary), "\n  "))
	if req.supportsPreconditions && len(commands) == 1 {
		if etag := req.State.ETag(commands[0]); etag != 0 {
			p.WithHeader("ETag", FormatETag(etag))
		}
	}
	return nil, p
}
