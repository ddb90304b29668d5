package request

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/state"
	"authd/state/apply"
)

// OpenAPI descriptions of the headers for conditional writes.
const (
	ifMatchDoc = "Perform the request only if the resource still has one of these ETags, or with `*`, if it exists. " +
		"Otherwise the response is 412; read the resource again (RFC 9110, section 13.1.1)."
	ifNoneMatchDoc = "Set to `*` to perform the request only if the resource does not exist. " +
		"Otherwise the response is 412 (RFC 9110, section 13.1.2)."
)

// FormatETag returns t as the value of an ETag header, or "" if t is zero.
func FormatETag(t apply.ETag) string {
	if t == 0 {
		return ""
	}
	return `"` + t.String() + `"`
}

// isUpsert reports whether op creates its object if the object does not exist.
func isUpsert(op *huma.Operation) bool {
	return op.Method == http.MethodPut || op.Metadata[upsertKey] != nil
}

const upsertKey = "upsert"

// Upsert is like [Op] for an operation that adds its object if it does not exist.
func Upsert(id, pattern, summary string, description ...string) huma.Operation {
	op := Op(id, pattern, summary, description...)
	op.Metadata = map[string]any{upsertKey: true}
	return op
}

// parsePrecondition parses the If-Match and If-None-Match headers of r. It ignores If-None-Match on
// reads: no response may be cached, so a full response is always correct.
func parsePrecondition(r *http.Request, rt route) (c state.Precondition, p *Error) {
	ifMatch := r.Header.Values(state.IfMatchField)
	ifNoneMatch := r.Header.Values(state.IfNoneMatchField)
	if !IsWrite(r.Method) {
		ifNoneMatch = nil
	}
	if len(ifMatch)+len(ifNoneMatch) == 0 {
		return c, nil
	}
	if !rt.supportsPreconditions {
		field := state.IfMatchField
		if len(ifMatch) == 0 {
			field = state.IfNoneMatchField
		}
		return c, NotImplemented(field, "this operation does not support conditional requests; omit the header")
	}
	if len(ifNoneMatch) > 0 {
		c.Absent = strings.Join(ifNoneMatch, ",") == "*"
		if !c.Absent {
			return c, NotImplemented(state.IfNoneMatchField,
				"If-None-Match supports only *; to update a specific version, send its ETag in If-Match")
		}
	}
	if len(ifMatch) == 0 {
		return c, nil
	}
	text := strings.Trim(strings.Join(ifMatch, ","), " \t")
	c.Exists = text == "*"
	if c.Exists {
		return c, nil
	}
	c.ETags, p = parseETags(text)
	return c, p
}

// parseETags parses a list of entity tags (RFC 9110, section 8.8.3). A tag that is weak, or that
// authd did not issue, becomes 0, which matches nothing (section 13.1.1). If all are such tags, the
// error says so.
func parseETags(text string) (tags []apply.ETag, p *Error) {
	for rest := text; ; {
		rest = strings.TrimLeft(rest, " \t,")
		if rest == "" {
			break
		}
		strong, weak := strings.CutPrefix(rest, "W/")
		opaque, after, closed := strings.Cut(strings.TrimPrefix(strong, `"`), `"`)
		after = strings.TrimLeft(after, " \t")
		hasTrailingText := after != "" && after[0] != ','
		if !strings.HasPrefix(strong, `"`) || !closed || hasTrailingText {
			return nil, InvalidField(state.IfMatchField,
				"invalid ETag %s: send it exactly as it was returned, including the quotation marks",
				TruncateInput(text))
		}
		tag, ok := apply.ParseETag(opaque)
		if weak || !ok {
			tag = 0
		}
		tags, rest = append(tags, tag), after
	}
	if len(tags) == 0 || len(tags) > state.MaxPreconditionETags {
		return nil, InvalidField(state.IfMatchField,
			"If-Match has %d ETags, but must have 1 to %d", len(tags), state.MaxPreconditionETags)
	}
	if slices.Max(tags) == 0 {
		// The field is not If-Match, because a client would then read the object again, for ever.
		return nil, Errorf(http.StatusPreconditionFailed, api.CodePreconditionFailed, "ETag",
			"authd has not issued the ETag %s: a proxy has probably altered it, as many do when they compress; "+
				"turn off its compression for the API", TruncateInput(text))
	}
	return tags, nil
}

// maxEditAttempts limits how often [Edit] calls a handler.
const maxEditAttempts = 10

// errOutdatedBase reports that a command was built from an outdated version of its object.
var errOutdatedBase = errors.New("object has changed")

// Edit wraps a handler that reads an object from [Request.State], and replaces it with one command.
// If another write has changed the object meanwhile, that command would undo the other change, so
// the state machine rejects it. By then this node has applied the other change, so Edit calls the
// handler again with the newer state.
func Edit[I, O any](wr *Writer, handler func(context.Context, *I) (*O, error)) func(context.Context, *I) (*O, error) {
	return func(ctx context.Context, in *I) (*O, error) {
		req := FromContext(ctx)
		req.isEdit = true
		for range maxEditAttempts {
			out, err := handler(ctx, in)
			if !errors.Is(err, errOutdatedBase) {
				return out, err
			}
			req.State = wr.LocalNode.State()
		}
		return nil, Conflict("", "nothing was changed, because other clients keep changing the same object: try again")
	}
}
