package request

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/cluster/state"
)

// One change may reach many customers, whatever it is called. So a client can ask to hear first how many (api.AskHeader). Then authd tries the
// change on a copy of its data, and compares what the domains' mail and DNS answers are like before and after: state.Machine.Touched.

// askDoc documents the header with every write of an admin.
const askDoc = "A number of domains. If the change affects at least this many, it is not made. The answer is 409 with the code many_domains, and says what the change does. " +
	"Without the header, every change is made at once. With it, the header " + api.WarningHeader + " of the answer says what a change broke."

// maxDescribed is how many events of a change the question has.
const maxDescribed = 10

// parseAskFrom returns the number in [api.AskHeader], or nil if the request has no such header.
// Ignoring a malformed value would make the change that the caller wanted to confirm first.
func parseAskFrom(h http.Header) (*int, *Error) {
	values := h.Values(api.ConfirmThresholdHeader)
	if len(values) == 0 {
		return nil, nil
	}
	text := strings.Join(values, ", ")
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return nil, Errorf(http.StatusBadRequest, api.CodeMalformed, api.ConfirmThresholdHeader,
			"%q is not a number of domains: send one number, such as 10, or omit the header", Truncate(text))
	}
	return new(int(n)), nil
}

// askFirst refuses a change that concerns as many domains as the caller wants to be asked about. undo is the request that would undo it. broke is
// what the change breaks, apart from what is in the reply.
func (wr *Writer) askFirst(req *Request, commands []state.Command, undo *api.UndoRequest) (broke []string, _ *Error) {
	if req.askFrom == nil || req.Caller.Tenant != "" || req.wrote {
		return nil, nil
	}
	m := wr.Replica.State()
	after := machineAfter(m, commands)
	touched, tenants := m.AffectedDomains(after), map[string]bool{}
	for _, tenant := range touched {
		tenants[tenant] = true
	}
	broke = wr.Warnings(m, after, commands)
	if len(touched) == 0 || len(touched) < *req.askFrom {
		return broke, nil
	}
	var message []string
	seq, _ := m.AuditLog().Head()
	for e := range after.AuditLog().EventsAfter(seq) {
		if len(message) == maxDescribed {
			break
		}
		text, event := "", api.Event(*e)
		for _, word := range event.MessageParts() {
			text += word.Text
		}
		message = append(message, text)
	}
	var was any
	if undo != nil && json.Unmarshal(undo.Body, &was) == nil {
		message = append(message, "before: "+plain(was))
	}
	for _, text := range broke {
		message = append(message, "warning: "+text)
	}
	return nil, Errorf(http.StatusConflict, api.CodeConfirmationRequired, "", "this concerns %s of %s:\n  %s",
		Pluralize(uint32(len(touched)), "domain"), Pluralize(uint32(len(tenants)), "tenant"), strings.Join(message, "\n  "))
}

// plain writes a value of JSON for people.
func plain(v any) string {
	var parts []string
	switch v := v.(type) {
	case nil:
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			parts = append(parts, name+" "+plain(v[name]))
		}
		return cmp.Or(strings.Join(parts, ", "), "(none)")
	case []any:
		for _, one := range v {
			parts = append(parts, plain(one))
		}
	default:
		parts = append(parts, fmt.Sprint(v))
	}
	return cmp.Or(strings.Join(parts, " "), "(none)")
}
