package request

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/i18n"
)

// Routes holds the API's operations and their OpenAPI documentation. Each resource package
// registers its own operations.
type Routes struct {
	config           RoutesConfig
	AdmissionControl *AdmissionControl
	mux              *http.ServeMux
	API              huma.API
	byPattern        map[string]route // keyed by mux pattern
	// OpenAPIDocuments maps the URL path of each OpenAPI document to a function that returns it.
	// [Routes.RegisterOpenAPIRoutes] sets it.
	OpenAPIDocuments map[string]func() []byte
	// omittedPropertiesBySchema maps the name of a schema to the properties that the documents
	// leave out.
	omittedPropertiesBySchema map[string][]string
}

// A RoutesConfig configures [NewRoutes].
type RoutesConfig struct {
	// Catalog holds the languages for [Request.Language].
	Catalog              *i18n.Catalog
	MaxConcurrentDecodes int                 // number of large bodies to decode concurrently
	BodyReadTimeout      time.Duration       // does not apply to bulk routes
	OnReject             func(reason string) // called for each rejected request, for metrics
	Logger               *slog.Logger
}

// bulkRouteTimeout replaces the server's read and write timeouts for imports and snapshots.
const bulkRouteTimeout = 10 * time.Minute

// A route holds the properties of an operation that [Routes.Serve] checks before it calls the
// handler.
type route struct {
	id                    string
	access                access
	maxBodySize           int64  // in bytes
	usesBulkTimeout       bool   // may take up to bulkRouteTimeout
	supportsPreconditions bool   // honors If-Match and If-None-Match
	mediaType             string // of the body, if it is not JSON
	noBody                bool   // the operation takes no body
}

// OpenAPI tags of the operations for applications. Nearly every application needs TagCustomers.
// TagSetup is for those with their own setup page.
const (
	TagCustomers = "Customers"
	TagSetup     = "Setup page"
)

// An openAPISection is a section of an OpenAPI document. Each operation has the tag of one section.
type openAPISection struct{ tag, description string }

// applicationOpenAPISections returns the sections of openapi.json.
func applicationOpenAPISections() []openAPISection {
	return []openAPISection{
		{TagCustomers, "Add, inspect and delete customers' domains, rotate their keys, and receive events. See docs/how-to/api.md for a walkthrough."},
		{TagSetup, "Operations for building your own setup page. Most platforms send customers a link to the built-in page instead."},
	}
}

// operatorOpenAPISections returns the sections of openapi-operators.json.
func operatorOpenAPISections() []openAPISection {
	return []openAPISection{
		{"Domains", "Further operations on customers' domains: DNS checks, extra records, imports and mail diagnostics."},
		{"Keys", "The DKIM keys of a domain, and bulk rotations."},
		{"Webhooks", "Delivery of events to your application."},
		{"Signing", "Signing keys and signatures for mail servers and their agents."},
		{"Platform", "The resources that customers' records point to: platform zones, name servers and pools of shared settings."},
		{"Operations", "Nodes, access tokens, backups, metrics and the audit log."},
	}
}

// NewRoutes returns an empty set of routes.
func NewRoutes(c RoutesConfig) *Routes {
	rs := &Routes{config: c, AdmissionControl: newAdmission(c.MaxConcurrentDecodes), mux: http.NewServeMux(), byPattern: map[string]route{}, omittedPropertiesBySchema: map[string][]string{}}
	rs.API = humago.New(rs.mux, newHumaConfig((&strictDecoder{rs.AdmissionControl.DecodeSlots}).decodeLimited))
	rs.API.OpenAPI().Components.Responses = map[string]*huma.Response{"Problem": {
		Description: "An error, as a problem document (RFC 9457)", Content: map[string]*huma.MediaType{"application/problem+json": {Schema: rs.Schema(api.Problem{})}},
	}}
	return rs
}

// Patterns maps the ID of every operation to its method and path, such as "GET /v1/domains".
func (rs *Routes) Patterns() map[string]string {
	patterns := map[string]string{}
	for pattern, r := range rs.byPattern {
		patterns[r.id] = pattern
	}
	return patterns
}

// newHumaConfig returns a huma configuration that accepts only JSON, decodes it with decode, and
// serves none of huma's own pages.
func newHumaConfig(decode func(data []byte, v any) error) huma.Config {
	c := huma.DefaultConfig("authd", "1")
	c.Info.Description = "authd is an authoritative DNS server for platforms that send mail on behalf of their customers. This API manages zones, " +
		"pools, tenants, domains and their DKIM keys. `/openapi.json` describes the operations for applications, and " +
		"`/openapi-operators.json` all others. Errors are problem documents (RFC 9457). The `Authd-Raft-Index` header of every response " +
		"holds the index of the replicated log that the response reflects."
	c.Servers = []*huma.Server{{URL: "/", Description: "The node that served this document. All nodes serve the same API."}}
	c.Components.SecuritySchemes = map[string]*huma.SecurityScheme{
		"token": {Type: "http", Scheme: "bearer", Description: "An access token (`authd_…`) with a role such as `admin`, `app`, `staff` or `signer`. For `/v1/setup`, use " +
			"the secret of a setup link instead."},
	}
	format := huma.Format{Marshal: huma.DefaultJSONFormat.Marshal, Unmarshal: decode}
	c.Formats = map[string]huma.Format{"application/json": format, "json": format}
	c.OpenAPIPath = ""
	c.DocsPath = ""
	c.SchemasPath = ""
	c.RejectUnknownQueryParameters = true
	c.CreateHooks = nil // omit $schema members from responses
	c.Transformers = []huma.Transformer{schemaRegistry{c.Components.Schemas}.convertHumaError}
	return c
}

// Register adds an operation to rs. huma decodes and documents its input and output, and
// [Routes.Serve] enforces its access and limits. An error from handle is converted with
// [AsClientError].
func Register[I, O any](rs *Routes, op huma.Operation, handle func(context.Context, *I) (*O, error)) {
	rs.addRoute(&op)
	r := rs.byPattern[op.Method+" "+op.Path]
	r.noBody = op.RequestBody == nil && !slices.ContainsFunc(reflect.VisibleFields(reflect.TypeFor[I]()), func(f reflect.StructField) bool { return f.Name == "Body" || f.Name == "RawBody" })
	rs.byPattern[op.Method+" "+op.Path] = r
	huma.Register(rs.API, op, func(ctx context.Context, in *I) (*O, error) {
		out, err := handle(ctx, in)
		if err == nil {
			return out, nil
		}
		if p := AsClientError(err); p != nil {
			return nil, p
		}
		rs.config.Logger.Error("request failed with an internal error", "operation", op.OperationID, "error", err)
		return nil, InternalServerError()
	})
}

// RegisterRaw adds an operation that is served by a plain HTTP handler. huma only documents it.
func (rs *Routes) RegisterRaw(op huma.Operation, handle http.HandlerFunc) {
	rs.addRoute(&op)
	rs.mux.HandleFunc(op.Method+" "+op.Path, handle)
	op.Path = strings.ReplaceAll(op.Path, "...}", "}") // OpenAPI has no multi-segment wildcards
	for _, part := range strings.Split(op.Path, "/") {
		if name, ok := strings.CutPrefix(part, "{"); ok {
			op.Parameters = append(op.Parameters, &huma.Param{
				Name: strings.TrimSuffix(name, "}"), In: "path", Required: true, Schema: &huma.Schema{Type: huma.TypeString},
			})
		}
	}
	rs.API.OpenAPI().AddOperation(&op)
}

// addRoute records the access and limits of op, and adds the shared headers and error responses to
// its documentation.
func (rs *Routes) addRoute(op *huma.Operation) {
	access, ok := routeTable[op.OperationID]
	if !ok {
		panic("request: the route table lacks " + op.OperationID)
	}
	r := route{id: op.OperationID, access: access, maxBodySize: api.MaxBodySize, supportsPreconditions: access&conditional != 0}
	if op.RequestBody != nil {
		for media := range op.RequestBody.Content {
			r.mediaType = media // there is only one
		}
	}
	if op.MaxBodyBytes != 0 {
		r.maxBodySize, r.usesBulkTimeout = op.MaxBodyBytes, true
	}
	// huma rejects a body of exactly MaxBodyBytes.
	op.MaxBodyBytes = r.maxBodySize + 1
	op.BodyReadTimeout = rs.config.BodyReadTimeout
	if r.usesBulkTimeout {
		op.BodyReadTimeout = bulkRouteTimeout
	}
	op.Security = []map[string][]string{} // an empty list means that no token is needed
	if access != public {
		op.Security = append(op.Security, map[string][]string{"token": {}})
	}
	if IsWrite(op.Method) && access&^(conditional|app) == admin {
		op.Parameters = append(op.Parameters, &huma.Param{Name: api.ConfirmThresholdHeader, In: "header", Description: confirmThresholdDoc, Schema: &huma.Schema{Type: huma.TypeInteger}})
	}
	if IsWrite(op.Method) && access != public && !rejectsIdempotencyKey(op.Method+" "+op.Path) {
		maxLen := maxIdempotencyKeyLen
		op.Parameters = append(op.Parameters, &huma.Param{
			Name: state.IdempotencyKeyHeader, In: "header", Description: idempotencyDoc, Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &maxLen},
		})
	}
	if r.supportsPreconditions {
		documentPreconditions(op)
	}
	if op.Responses == nil {
		op.Responses = map[string]*huma.Response{}
	}
	for _, status := range []string{"4XX", "default"} { // some generators and linters support only one of the two
		op.Responses[status] = &huma.Response{Ref: "#/components/responses/Problem"}
	}
	rs.byPattern[op.Method+" "+op.Path] = r
}

// Schema registers the type of v in the OpenAPI document and returns its schema.
func (rs *Routes) Schema(v any) *huma.Schema {
	t := reflect.TypeOf(v)
	return rs.API.OpenAPI().Components.Schemas.Schema(t, true, t.Name())
}

// OmitProperties leaves properties of v's schema out of the OpenAPI documents. Requests may still
// have them.
func (rs *Routes) OmitProperties(v any, properties ...string) {
	rs.omittedPropertiesBySchema[reflect.TypeOf(v).Name()] = properties
}

// documentedSchema returns the named schema without its omitted properties.
func (rs *Routes) documentedSchema(name string) *huma.Schema {
	s := *rs.API.OpenAPI().Components.Schemas.Map()[name]
	s.Properties = maps.Clone(s.Properties)
	for _, property := range rs.omittedPropertiesBySchema[name] {
		delete(s.Properties, property)
	}
	return &s
}

// DocumentExtraResponse returns a value for [huma.Operation.Responses] that documents an additional
// status with a JSON body.
func (rs *Routes) DocumentExtraResponse(status int, description string, body any) map[string]*huma.Response {
	return map[string]*huma.Response{strconv.Itoa(status): {Description: description, Content: JSONContent(rs.Schema(body))}}
}

// JSONContent returns the OpenAPI description of a JSON body with schema s.
func JSONContent(s *huma.Schema) map[string]*huma.MediaType {
	return map[string]*huma.MediaType{"application/json": {Schema: s}}
}

// RegisterOpenAPIRoutes registers the routes that serve the OpenAPI documents. It must be called
// after all other routes have been registered.
func (rs *Routes) RegisterOpenAPIRoutes() {
	rs.OpenAPIDocuments = map[string]func() []byte{}
	for _, d := range []struct {
		id, path, summary string
		sections          []openAPISection
	}{
		{"get-openapi", "/openapi.json", "Get the OpenAPI document for applications", applicationOpenAPISections()},
		{"get-openapi-operators", "/openapi-operators.json", "Get the OpenAPI document for operators", operatorOpenAPISections()},
	} {
		text := sync.OnceValue(func() []byte { return rs.buildOpenAPI(d.sections) }) // built lazily, because it is rarely requested
		rs.OpenAPIDocuments[d.path] = text
		rs.RegisterRaw(huma.Operation{
			OperationID: d.id, Method: http.MethodGet, Path: d.path, Tags: []string{"Operations"}, Summary: d.summary,
			Responses: map[string]*huma.Response{"200": {Description: "An OpenAPI 3.1 document", Content: JSONContent(&huma.Schema{Type: huma.TypeObject})}},
		}, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			// An error means that the client has disconnected.
			_, _ = w.Write(text())
		})
	}
	for _, s := range rs.API.OpenAPI().Components.Schemas.Map() {
		for name, property := range s.Properties {
			if !slices.Contains(s.Required, name) && property.Type == huma.TypeArray {
				property.Nullable = false // an empty list is omitted, never null
			}
		}
	}
}

// patternDescriptionRegexp matches a schema member that huma uses for error messages and that is
// not valid OpenAPI.
var patternDescriptionRegexp = regexp.MustCompile(`"patternDescription":"(?:[^"\\]|\\.)*",`)

var schemaRefPattern = regexp.MustCompile(`"#/components/schemas/([^"]+)"`)

// buildOpenAPI returns an OpenAPI document with the given sections. The output is deterministic.
func (rs *Routes) buildOpenAPI(sections []openAPISection) []byte {
	full := rs.API.OpenAPI()
	doc, components := *full, *full.Components
	components.Schemas = huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	doc.Components, doc.Tags = &components, nil
	for _, c := range sections {
		doc.Tags = append(doc.Tags, &huma.Tag{Name: c.tag, Description: c.description})
	}
	inSections := func(op *huma.Operation) bool {
		return slices.ContainsFunc(sections, func(c openAPISection) bool { return slices.Contains(op.Tags, c.tag) })
	}
	doc.Paths = filterPaths(full.Paths, inSections)
	doc.Webhooks = filterPaths(full.Webhooks, inSections)
	for {
		data, err := json.Marshal(&doc)
		if err != nil {
			panic(err) // tests ensure that every API type has a schema
		}
		numSchemas := len(components.Schemas.Map())
		for _, ref := range schemaRefPattern.FindAllSubmatch(data, -1) {
			// Add the referenced schemas, and repeat until they reference no new ones.
			components.Schemas.Map()[string(ref[1])] = rs.documentedSchema(string(ref[1]))
		}
		if len(components.Schemas.Map()) > numSchemas {
			continue
		}
		var b bytes.Buffer
		if err := json.Indent(&b, patternDescriptionRegexp.ReplaceAll(data, nil), "", "  "); err != nil {
			panic(err)
		}
		b.WriteByte('\n')
		return b.Bytes()
	}
}

// filterPaths returns a copy of paths with only the operations for which keep returns true.
func filterPaths(paths map[string]*huma.PathItem, keep func(*huma.Operation) bool) map[string]*huma.PathItem {
	filtered := map[string]*huma.PathItem{}
	for path, item := range paths {
		kept := *item
		hasOperation := false
		for _, op := range []**huma.Operation{&kept.Get, &kept.Put, &kept.Post, &kept.Patch, &kept.Delete} {
			if *op != nil && !keep(*op) {
				*op = nil
			}
			hasOperation = hasOperation || *op != nil
		}
		if hasOperation {
			filtered[path] = &kept
		}
	}
	return filtered
}
