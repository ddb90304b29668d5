package request

import (
	"net/http"
	"strconv"
	"strings"

	"authd/api"
	"authd/api/english"
	"authd/cluster/state"
)

// Many kinds of change can affect a large number of domains, so a client can ask for confirmation
// with [api.ConfirmThresholdHeader]. authd then applies the change to a copy of the state, and
// estimates its reach with [state.State.MaxDomainsAffectedBy].

// confirmThresholdDoc is the OpenAPI description of [api.ConfirmThresholdHeader].
const confirmThresholdDoc = "Reject the change if it may affect at least this many domains. A changed platform " +
	"zone counts as all domains, and a changed pool as all of its own. The response is " +
	"then 409 with the code `confirmation_required`, and " +
	"describes the change's effects. If it has an ETag, send that in If-Match to confirm only the version " +
	"that it describes. Without this header, every change is applied immediately. With it, the response header " +
	api.WarningHeader + " reports any problems that an applied change caused."

// maxConfirmationPreviewEvents limits the events that are described in a request for confirmation.
const maxConfirmationPreviewEvents = 10

// parseConfirmThreshold returns the number in [api.ConfirmThresholdHeader], or nil if the request
// has no such header. Ignoring a malformed value would make the change that the caller wanted to
// confirm first.
func parseConfirmThreshold(h http.Header) (*int, *Error) {
	values := h.Values(api.ConfirmThresholdHeader)
	if len(values) == 0 {
		return nil, nil
	}
	text := strings.Join(values, ", ")
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return nil, Errorf(http.StatusBadRequest, api.CodeMalformed, api.ConfirmThresholdHeader,
			"invalid threshold %q: send one number of domains, such as 10, or omit the header", TruncateInput(text))
	}
	return new(int(n)), nil
}

// requireConfirmation returns an error that describes the change if commands may affect at least
// as many domains as the caller's threshold. Otherwise it returns warnings about anything that the
// change breaks.
func (wr *Writer) requireConfirmation(req *Request, commands []state.Command) (warnings []string, _ *Error) {
	if req.confirmThreshold == nil || req.Caller.SetupLink != nil || req.isPartlyCommitted {
		return nil, nil
	}
	st := wr.Replica.State()
	after := stateAfter(st, req.Caller.Actor(""), commands)
	affected := st.MaxDomainsAffectedBy(after)
	warnings = wr.DescribeBreakage(st, after, commands)
	if affected == 0 || affected < *req.confirmThreshold {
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
	p := Errorf(http.StatusConflict, api.CodeConfirmationRequired, api.ConfirmThresholdHeader,
		"this change affects up to %s:\n  %s", english.Count(affected, "domain"), strings.Join(lines, "\n  "))
	if req.supportsPreconditions && len(commands) == 1 {
		if etag := req.State.ETag(commands[0]); etag != 0 {
			p.WithHeader("ETag", FormatETag(etag))
		}
	}
	return nil, p
}
