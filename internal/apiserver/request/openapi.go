package request

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"path"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/danielgtaylor/huma/v2"
)

// Each operation has the OpenAPI tag of one audience.
const (
	TagApplications = "Applications"
	tagSetup        = "Setup page"
	tagSigners      = "Signers"
	tagOperators    = "Operators"
)

// tagByAudience maps the parameter "for" of GET /openapi.json to the tag of its operations.
var tagByAudience = map[string]string{
	"applications": TagApplications,
	"setup-page":   tagSetup,
	"signers":      tagSigners,
	"operators":    tagOperators,
}

func (rs *Routes) registerOpenAPI() {
	documents := map[string]func() []byte{}
	audience := &huma.Schema{Type: huma.TypeString, Default: "applications"}
	for _, name := range slices.Sorted(maps.Keys(tagByAudience)) {
		documents[name] = sync.OnceValue(func() []byte { return rs.buildOpenAPI(tagByAudience[name]) })
		audience.Enum = append(audience.Enum, name)
	}
	op := Op("get-openapi", "GET /openapi.json", "Get the OpenAPI document for applications, or another one")
	op.Parameters = []*huma.Param{{Name: "for", In: "query", Schema: audience}}
	op.Responses = map[string]*huma.Response{
		"200": {Description: "OK", Content: JSONContent(&huma.Schema{Type: huma.TypeObject})},
	}
	rs.RegisterRaw(op, func(w http.ResponseWriter, r *http.Request) {
		name := cmp.Or(r.URL.Query().Get("for"), "applications")
		document, ok := documents[name]
		if !ok {
			InvalidField("for", `no document is for %q; set "for" to applications, setup-page, signers or operators`,
				TruncateInput(name)).Write(w)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = w.Write(document()) // an error means that the client has disconnected
	})
}

// Finish derives from the Go types which fields can be null: the pointers that are never omitted.
// Lists and maps cannot, because of [Marshal]. Call it once, after all operations are registered.
func (rs *Routes) Finish() {
	registry := rs.API.OpenAPI().Components.Schemas
	for typeName, s := range registry.Map() {
		for _, f := range reflect.VisibleFields(registry.TypeFromRef("#/components/schemas/" + typeName)) {
			name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
			property, ok := s.Properties[name]
			if !ok {
				continue
			}
			property.Nullable = f.Type.Kind() == reflect.Pointer && !strings.Contains(options, "omit")
			if property.Nullable && property.Ref != "" { // huma can add null only to a type's name
				alternatives := []*huma.Schema{{Ref: property.Ref}, {Type: "null"}}
				*property = huma.Schema{Description: property.Description, AnyOf: alternatives}
			}
		}
	}
}

// buildOpenAPI returns the document of the operations with the given tag, and of their schemas.
func (rs *Routes) buildOpenAPI(tag string) []byte {
	type object = map[string]any
	var doc object
	data, err := json.Marshal(rs.API.OpenAPI())
	if err == nil {
		err = json.Unmarshal(data, &doc)
	}
	if err != nil {
		panic(err) // tests ensure that every API type has a schema
	}
	maps.DeleteFunc(doc["paths"].(object), func(_ string, item any) bool {
		maps.DeleteFunc(item.(object), func(_ string, op any) bool { return op.(object)["tags"].([]any)[0] != tag })
		return len(item.(object)) == 0
	})
	doc["tags"] = slices.DeleteFunc(doc["tags"].([]any), func(t any) bool { return t.(object)["name"] != tag })
	if tag != TagApplications {
		delete(doc, "webhooks")
	}

	components := doc["components"].(object)
	all, used := components["schemas"].(object), object{}
	delete(components, "schemas")
	var visit func(v any)
	visit = func(v any) {
		switch v := v.(type) {
		case []any:
			for _, element := range v {
				visit(element)
			}
		case object:
			delete(v, "patternDescription") // for huma's error messages, and not valid OpenAPI
			ref, _ := v["$ref"].(string)
			if name := path.Base(ref); all[name] != nil && used[name] == nil {
				used[name] = all[name]
				visit(all[name])
			}
			for _, member := range v {
				visit(member)
			}
		}
	}
	for _, item := range doc["paths"].(object) {
		for _, op := range item.(object) {
			visit(op.(object)["requestBody"])
		}
	}
	inRequests := maps.Clone(used)
	visit(doc)
	for name, schema := range used {
		if inRequests[name] == nil {
			// Later releases add fields to responses and webhook messages. An explicit "true"
			// would make client generators add a map to each type.
			delete(schema.(object), "additionalProperties")
		}
	}
	components["schemas"] = used
	data, _ = json.MarshalIndent(doc, "", "  ") // doc came from JSON
	return append(data, '\n')
}
