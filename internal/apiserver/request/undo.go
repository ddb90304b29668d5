package request

import (
	"bytes"
	"encoding/json"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster/state"
)

// What can be changed can be read at the same path, in the same form. So the request that undoes a change follows from what GET says there
// before and after it: nobody lists fields. The event of the change has that request.

// undoes finds out how to undo a request; nil: nobody can.
func (to *Routes) undoes(r *http.Request, pattern string, who Identity) func(before, after state.State) *api.UndoRequest {
	method, at, _ := strings.Cut(pattern, " ")
	path := r.URL.EscapedPath()
	if method == http.MethodPost {
		return nil
	}
	holder, _, records := strings.Cut(at, "/records")
	if records { // a change of one record may remove others of its name
		at = holder + "/records"
		path = strings.Join(strings.Split(path, "/")[:strings.Count(at, "/")+1], "/")
	}
	item := to.API.OpenAPI().Paths[at]
	if item == nil || item.Get == nil || item.Put == nil && item.Patch == nil {
		return nil
	}
	query := r.URL.Query()
	for name := range query {
		if !slices.ContainsFunc(item.Get.Parameters, func(p *huma.Param) bool { return p.In == "query" && p.Name == name }) {
			delete(query, name)
		}
	}
	if len(query) > 0 {
		path += "?" + query.Encode()
	}
	message := func(m state.State) (out map[string]any) {
		req := &Request{Caller: who, State: m, writer: NewRecorder(), StateOnly: true}
		ask, err := http.NewRequestWithContext(req.in(r.Context()), http.MethodGet, path, nil)
		if err != nil {
			return nil
		}
		w := NewRecorder()
		if to.mux.ServeHTTP(w, ask); w.Status != http.StatusOK || json.Unmarshal(w.Body.Bytes(), &out) != nil {
			return nil
		}
		return out
	}
	return func(before, after state.State) *api.UndoRequest {
		was, is := message(before), message(after)
		if reflect.DeepEqual(was, is) {
			return nil
		}
		if records && was != nil && is != nil {
			return NewUndo(http.MethodPatch, path, map[string]any{"items": otherRecords(was["items"].([]any), is["items"].([]any))})
		}
		return to.undoOf(item, path, was, is)
	}
}

// undoOf is for an object that GET says is now otherwise, there for the first time, or gone.
func (to *Routes) undoOf(item *huma.PathItem, path string, was, is map[string]any) *api.UndoRequest {
	op := item.Put
	if op == nil {
		op = item.Patch
	}
	switch {
	case was == nil && item.Delete != nil:
		return NewDeleteUndo(path)
	case was == nil, is == nil && !adds(op):
		return nil
	}
	body := to.differing(was, is, op.RequestBody.Content["application/json"].Schema)
	if len(body) == 0 {
		return nil
	}
	return NewUndo(op.Method, path, body)
}

// UndoWith is the request that undoes another one.
func NewUndo(method, path string, body any) *api.UndoRequest {
	return &api.UndoRequest{Method: method, Path: path, Body: bytes.TrimSpace(EncodeJSON(body))}
}

// UndoByRemoving is the request that undoes the addition of an object.
func NewDeleteUndo(path string) *api.UndoRequest {
	return &api.UndoRequest{Method: http.MethodDelete, Path: path}
}

// differing are the fields of an object as they were that are otherwise now, and those that a request must have. takes is what the request may have.
func (to *Routes) differing(was, is map[string]any, takes *huma.Schema) map[string]any {
	if takes.Ref != "" {
		takes = to.API.OpenAPI().Components.Schemas.SchemaFromRef(takes.Ref)
	}
	out := map[string]any{}
	for name, field := range takes.Properties {
		v, now := was[name], is[name]
		if (isEmpty(v) && isEmpty(now) || reflect.DeepEqual(v, now)) && !slices.Contains(takes.Required, name) {
			continue
		}
		inner, object := v.(map[string]any)
		if other, ok := now.(map[string]any); ok && object && (field.Ref != "" || len(field.Properties) > 0) {
			out[name] = to.differing(inner, other, field)
			continue
		}
		if out[name] = v; v == nil { // GET leaves out what is empty
			out[name] = emptyLike(now)
		}
	}
	return out
}

func isEmpty(v any) bool {
	return v == nil || reflect.ValueOf(v).IsZero() || reflect.DeepEqual(v, emptyLike(v))
}

func emptyLike(v any) any {
	switch v.(type) {
	case []any:
		return []any{}
	case map[string]any:
		return map[string]any{}
	case nil:
		return nil
	}
	return reflect.Zero(reflect.TypeOf(v)).Interface()
}

// otherRecords are the records as they were that are others now. Those that were not there have no values.
func otherRecords(was, is []any) []any {
	byName := func(list []any) map[[2]any]map[string]any {
		out := map[[2]any]map[string]any{}
		for _, one := range list {
			one := one.(map[string]any)
			out[[2]any{one["name"], one["type"]}] = one
		}
		return out
	}
	before, now, list := byName(was), byName(is), []any{}
	for _, one := range was {
		one := one.(map[string]any)
		if !reflect.DeepEqual(now[[2]any{one["name"], one["type"]}], one) {
			list = append(list, one)
		}
	}
	for _, one := range is {
		one := one.(map[string]any)
		if before[[2]any{one["name"], one["type"]}] == nil {
			one["values"] = []any{}
			list = append(list, one)
		}
	}
	return list
}
