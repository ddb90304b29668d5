package api

import (
	"context"
	"encoding/json"
	"net/url"
)

// Undo is the request that brings back what a change replaced. Revoked keys, ended tokens and secrets stay as they are.
type UndoRequest struct {
	Method string          `json:"method"`
	Path   string          `json:"path"`
	Body   json.RawMessage `json:"body,omitempty"`
}

// Undo is the request that undoes the change; nil: there is none, or it was too long to be kept.
func (e *Event) Undo() *UndoRequest {
	var data struct{ Undo *UndoRequest }
	if json.Unmarshal(e.Data, &data) != nil {
		return nil
	}
	return data.Undo
}

// Undo brings back what a change replaced, whoever changed the same since.
func (c *Client) Undo(ctx context.Context, u UndoRequest, options ...Option) error {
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
