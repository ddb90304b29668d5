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

// Every writable resource is readable at the same path and in the same form. The request that
// undoes a change can therefore be derived from the GET responses before and after it, without a
// list of fields. It is stored in the change's event.

// newUndoFinder returns a function that derives the undo request for r from the states before and
// after it. It returns nil if the route's changes cannot be undone.
func (rs *Routes) newUndoFinder(r *http.Request, pattern string, caller Identity) func(before, after state.State) *api.UndoRequest {
	method, pathPattern, _ := strings.Cut(pattern, " ")
	path := r.URL.EscapedPath()
	if method == http.MethodPost {
		return nil
	}
	isRecords := strings.HasSuffix(pathPattern, "/records")
	item := rs.API.OpenAPI().Paths[pathPattern]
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
	get := func(st state.State) (out map[string]any) {
		req := &Request{Caller: caller, State: st, writer: NewRecorder(), IsUndoLookup: true}
		getReq, err := http.NewRequestWithContext(req.attachTo(r.Context()), http.MethodGet, path, nil)
		if err != nil {
			return nil
		}
		w := NewRecorder()
		rs.mux.ServeHTTP(w, getReq)
		if w.Status != http.StatusOK || json.Unmarshal(w.Body.Bytes(), &out) != nil {
			return nil
		}
		return out
	}
	return func(before, after state.State) *api.UndoRequest {
		oldValue, newValue := get(before), get(after)
		if reflect.DeepEqual(oldValue, newValue) {
			return nil
		}
		if isRecords && oldValue != nil && newValue != nil {
			return NewUndo(http.MethodPatch, path, map[string]any{"items": oldVersionsOfChangedRRsets(oldValue["items"].([]any), newValue["items"].([]any))})
		}
		return rs.undoForObject(item, path, oldValue, newValue)
	}
}

// undoForObject returns the request that turns newValue back into oldValue, or nil if there is
// none. A nil value means that the object does not exist.
func (rs *Routes) undoForObject(item *huma.PathItem, path string, oldValue, newValue map[string]any) *api.UndoRequest {
	op := item.Put
	if op == nil {
		op = item.Patch
	}
	switch {
	case oldValue == nil && item.Delete != nil:
		return NewUndoByDeletion(path)
	case oldValue == nil, newValue == nil && !isUpsert(op):
		return nil
	}
	body := rs.oldValuesOfChangedFields(oldValue, newValue, op.RequestBody.Content["application/json"].Schema)
	requiredFields, _ := op.Metadata[upsertKey].([]string)
	for _, name := range requiredFields {
		body[name] = oldValue[name]
	}
	if len(body) == 0 {
		return nil
	}
	return NewUndo(op.Method, path, body)
}

// NewUndo returns an undo request with a JSON body.
func NewUndo(method, path string, body any) *api.UndoRequest {
	return &api.UndoRequest{Method: method, Path: path, Body: bytes.TrimSpace(EncodeJSON(body))}
}

// NewUndoByDeletion returns the undo request for the creation of the object at path.
func NewUndoByDeletion(path string) *api.UndoRequest {
	return &api.UndoRequest{Method: http.MethodDelete, Path: path}
}

// oldValuesOfChangedFields returns the old values of the fields in schema that have changed or are
// required.
func (rs *Routes) oldValuesOfChangedFields(oldValue, newValue map[string]any, schema *huma.Schema) map[string]any {
	if schema.Ref != "" {
		schema = rs.API.OpenAPI().Components.Schemas.SchemaFromRef(schema.Ref)
	}
	out := map[string]any{}
	for name, field := range schema.Properties {
		oldField := oldValue[name]
		newField := newValue[name]
		if (isEmpty(oldField) && isEmpty(newField) || reflect.DeepEqual(oldField, newField)) && !slices.Contains(schema.Required, name) {
			continue
		}
		oldObject, isObject := oldField.(map[string]any)
		if newObject, ok := newField.(map[string]any); ok && isObject && (field.Ref != "" || len(field.Properties) > 0) {
			out[name] = rs.oldValuesOfChangedFields(oldObject, newObject, field)
			continue
		}
		out[name] = oldField
		if oldField == nil { // GET omits empty fields
			out[name] = emptyValueLike(newField)
		}
	}
	return out
}

func isEmpty(v any) bool {
	return v == nil || reflect.ValueOf(v).IsZero() || reflect.DeepEqual(v, emptyValueLike(v))
}

func emptyValueLike(v any) any {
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

// oldVersionsOfChangedRRsets returns the old version of each RRset that has changed. An RRset that
// did not exist before is returned without values, which removes it.
func oldVersionsOfChangedRRsets(oldSets, newSets []any) []any {
	byName := func(list []any) map[[2]any]map[string]any {
		out := map[[2]any]map[string]any{}
		for _, rrset := range list {
			rrset := rrset.(map[string]any)
			out[[2]any{rrset["name"], rrset["type"]}] = rrset
		}
		return out
	}
	before := byName(oldSets)
	after := byName(newSets)
	list := []any{}
	for _, rrset := range oldSets {
		rrset := rrset.(map[string]any)
		if !reflect.DeepEqual(after[[2]any{rrset["name"], rrset["type"]}], rrset) {
			list = append(list, rrset)
		}
	}
	for _, rrset := range newSets {
		rrset := rrset.(map[string]any)
		if before[[2]any{rrset["name"], rrset["type"]}] == nil {
			rrset["values"] = []any{}
			list = append(list, rrset)
		}
	}
	return list
}
