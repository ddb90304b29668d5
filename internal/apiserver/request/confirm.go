package request

import (
	"net/http"
	"slices"
	"strings"

	"authd/api"
	"authd/state"
	"authd/zone/dnsdata"
)

// A change can harm mail, so a client can ask for confirmation with [api.ConfirmHeader]. authd then
// applies the change to a copy of the state, and predicts its effects.

// Effects describes what a change does to customers.
type Effects struct {
	// Consequences describe harm to mail or customers, and always need confirmation. Each begins with
	// a code and a colon.
	Consequences []string
	// Warnings describe settings that no longer work. They need no confirmation, because an emergency
	// can cause them.
	Warnings []string
}

// confirmDoc is the OpenAPI description of [api.ConfirmHeader].
const confirmDoc = "With `ask`, a change that harms mail fails with 409 and the code `confirmation_required`, " +
	"which describes its effects. To confirm, repeat the request without this header. If the response had an ETag, " +
	"send that in If-Match to confirm only the version that it described. " +
	"With `warn`, the change is made, and the response header " + api.WarningHeader + " reports the harm. " +
	"With `dry-run`, even a harmless change fails as with `ask`. Operations that take no If-Match refuse `dry-run`."

// maxConfirmationPreviewEvents limits the events that are described in a request for confirmation.
const maxConfirmationPreviewEvents = 10

// parseConfirmMode returns the value of [api.ConfirmHeader], or "" if the request has none. It
// rejects values and related headers that it does not know, because ignoring them could make a
// change that the client only wanted to preview. It allows a dry run only if isConditional says
// that the operation accepts If-Match. Some other operations act without [Writer.Propose], which is
// where a dry run stops.
func parseConfirmMode(h http.Header, isConditional bool) (api.ConfirmMode, *Error) {
	for name := range h {
		if strings.HasPrefix(name, api.ConfirmHeader+"-") {
			return "", Errorf(http.StatusBadRequest, api.CodeMalformed, TruncateInput(name),
				"unknown header %q: upgrade the client, or send %s with ask, warn or dry-run instead",
				TruncateInput(name), api.ConfirmHeader)
		}
	}
	values := h.Values(api.ConfirmHeader)
	switch mode := api.ConfirmMode(strings.Join(values, ", ")); {
	case len(values) == 0, mode == api.ConfirmAsk, mode == api.ConfirmWarn, mode == api.ConfirmDryRun && isConditional:
		return mode, nil
	default:
		return "", Errorf(http.StatusBadRequest, api.CodeMalformed, api.ConfirmHeader,
			"invalid value %q in %s: send ask or warn, or dry-run if the operation takes If-Match",
			TruncateInput(string(mode)), api.ConfirmHeader)
	}
}

// requireConfirmation predicts what commands would do, if the client has asked for that with
// [api.ConfirmHeader]. It returns an error that describes the change if the request is a dry run,
// or if the change harms mail and the client wants to confirm such changes. Otherwise the commands
// may be applied, and it returns warnings about anything that they break.
func (wr *Writer) requireConfirmation(req *Request, commands []state.Command) (warnings []string, _ *Error) {
	if req.confirmMode == "" || req.Caller.SetupLink != nil || req.isPartlyCommitted {
		return nil, nil
	}
	st := wr.LocalNode.State()
	after, results := StateAfter(st, req.Caller.Actor(""), commands)
	effects := wr.PredictEffects(st, after, commands)
	if req.Consequences != nil {
		effects.Consequences = append(effects.Consequences, req.Consequences()...)
	}
	warnings = slices.Concat(effects.Consequences, effects.Warnings)
	switch {
	case req.confirmMode == api.ConfirmDryRun:
		if r := firstRejection(results); r != nil {
			return nil, FromRejection(r)
		}
	case req.confirmMode == api.ConfirmWarn, len(effects.Consequences) == 0:
		return warnings, nil
	}
	var lines []string
	seq, _ := st.AuditLog().Head()
	for e := range after.AuditLog().EventsAfter(seq) {
		if len(lines) == maxConfirmationPreviewEvents {
			break
		}
		lines = append(lines, api.Event(*e).MapValues(dnsdata.ExpandGenericValues).Preview())
	}
	for _, text := range slices.Concat(warnings, req.PreviewWarnings) {
		lines = append(lines, "warning: "+text)
	}
	summary := "this change would have these effects:"
	if len(lines) == 0 {
		summary = "this change would have no effect"
	}
	p := Errorf(http.StatusConflict, api.CodeConfirmationRequired, api.ConfirmHeader,
		"%s", strings.Join(slices.Insert(lines, 0, summary), "\n  "))
	if req.supportsPreconditions && len(commands) == 1 {
		if etag := req.State.ETag(commands[0]); etag != 0 {
			p.WithHeader("ETag", FormatETag(etag))
		}
	}
	return nil, p
}
