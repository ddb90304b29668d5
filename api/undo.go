package api

import (
	"context"
	"encoding/json"
	"net/url"
)

// An UndoRequest is the API request that restores the values that a change replaced. It does not
// restore revoked keys, revoked tokens or secrets.
type UndoRequest struct {
	Method string          `json:"method"`
	Path   string          `json:"path"`
	Body   json.RawMessage `json:"body,omitempty"`
}

// Undo returns the request that undoes the change that e records. It returns nil if there is none,
// or if it was too long to be stored.
func (e *Event) Undo() *UndoRequest {
	var data struct{ Undo *UndoRequest }
	if json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	return data.Undo
}

// Undo sends u to restore the values that a change replaced, even if they have been changed again
// since.
func (c *Client) Undo(ctx context.Context, u UndoRequest, options ...RequestOption) error {
	target, err := url.Parse(u.Path)
	if err != nil {
		return err
	}
	var body any
	if len(u.Body) > 0 {
		body = u.Body
	}
	_, err = doWrite[json.RawMessage](ctx, c, u.Method, target.EscapedPath(), body, append(options[:len(options):len(options)], func(req *request) {
		for name, values := range target.Query() {
			req.query[name] = values
		}
	}))
	return err
}
