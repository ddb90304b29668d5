package request

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"authd/api"
	"authd/internal/i18n"
	"authd/state"
)

// Routes holds the API's operations and their OpenAPI documentation. Each resource package
// registers its own operations.
type Routes struct {
	config           RoutesConfig
	AdmissionControl *AdmissionControl
	mux              *http.ServeMux
	API              huma.API
	byPattern        map[string]route // keyed by mux pattern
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
	// rawQuery holds the query parameters of a handler for which huma does not check them.
	rawQuery map[string]*huma.Schema
}

// NewRoutes returns an empty set of routes.
func NewRoutes(c RoutesConfig) *Routes {
	rs := &Routes{
		config:           c,
		AdmissionControl: newAdmission(c.MaxConcurrentDecodes),
		mux:              http.NewServeMux(),
		byPattern:        map[string]route{},
	}
	rs.API = humago.New(rs.mux, newHumaConfig((&strictDecoder{rs.AdmissionControl.DecodeSlots}).decodeLimited))
	rs.API.OpenAPI().Components.Responses = map[string]*huma.Response{"Problem": {
		Description: "An error, as a problem document (RFC 9457)",
		Content:     map[string]*huma.MediaType{"application/problem+json": {Schema: rs.Schema(api.Problem{})}},
	}}
	rs.registerOpenAPI()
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
	c.Info.Description = "authd is an authoritative DNS server for platforms that send mail on behalf of " +
		"their customers. This document has the operations for one audience. Every node serves the one for " +
		"applications at `/openapi.json`, and the others with `?for=signers`, `?for=setup-page` and " +
		"`?for=operators`. Errors are problem documents (RFC 9457), but an overloaded node may send 503 " +
		"without a body. The `Authd-Raft-Index` header holds the index of the replicated log that a " +
		"response reflects."
	c.Tags = []*huma.Tag{
		{Name: TagApplications, Description: "Tenants, their domains, and how to send their mail."},
		{Name: tagSetup, Description: "For your own setup page. The token is the secret of a setup link."},
		{Name: tagSigners, Description: "Keys and signatures for mail servers."},
		{Name: tagOperators, Description: "The platform and the cluster. The command line calls these for you."},
	}
	c.Servers = []*huma.Server{{
		URL:         "/",
		Description: "The node that served this document. All nodes serve the same API.",
	}}
	c.Components.SecuritySchemes = map[string]*huma.SecurityScheme{
		"token": {Type: "http", Scheme: "bearer", Description: "An access token (`authd_…`) with a role " +
			"such as `admin`, `app`, `staff` or `signer`. For `/v1/setup`, use " +
			"the secret of a setup link instead."},
	}
	format := huma.Format{Unmarshal: decode, Marshal: func(w io.Writer, v any) error {
		_, err := w.Write(EncodeJSON(v))
		return err
	}}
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
func (rs *Routes) Register[I, O any](op huma.Operation, handle func(context.Context, *I) (*O, error)) {
	r := rs.newRoute(&op)
	r.noBody = op.RequestBody == nil && !slices.ContainsFunc(reflect.VisibleFields(reflect.TypeFor[I]()),
		func(f reflect.StructField) bool { return f.Name == "Body" || f.Name == "RawBody" })
	rs.byPattern[op.Method+" "+op.Path] = r
	huma.Register(rs.API, op, func(ctx context.Context, in *I) (*O, error) {
		out, err := handle(ctx, in)
		if err == nil {
			return out, nil
		}
		if p := AsClientError(err); p != nil {
			return nil, FromContext(ctx).withoutUnsureDenial(p)
		}
		rs.config.Logger.Error("request failed with an internal error", "operation", op.OperationID, "error", err)
		return nil, InternalServerError()
	})
}

// RegisterRaw adds an operation that is served by a plain HTTP handler. huma only documents it.
func (rs *Routes) RegisterRaw(op huma.Operation, handle http.HandlerFunc) {
	r := rs.newRoute(&op)
	r.noBody = op.RequestBody == nil && r.access != public // never wait for an anonymous body
	r.rawQuery = map[string]*huma.Schema{}
	for _, p := range op.Parameters {
		if p.In == "query" {
			r.rawQuery[p.Name] = p.Schema
		}
	}
	rs.byPattern[op.Method+" "+op.Path] = r
	rs.mux.HandleFunc(op.Method+" "+op.Path, handle)
	op.Path = strings.ReplaceAll(op.Path, "...}", "}") // OpenAPI has no multi-segment wildcards
	for part := range strings.SplitSeq(op.Path, "/") {
		if name, ok := strings.CutPrefix(part, "{"); ok {
			op.Parameters = append(op.Parameters, &huma.Param{
				Name:     strings.TrimSuffix(name, "}"),
				In:       "path",
				Required: true,
				Schema:   &huma.Schema{Type: huma.TypeString},
			})
		}
	}
	rs.API.OpenAPI().AddOperation(&op)
}

// newRoute returns the access and limits of op, and adds the shared headers and error responses to
// its documentation.
func (rs *Routes) newRoute(op *huma.Operation) route {
	access, ok := routeTable[op.OperationID]
	if !ok {
		panic("request: the route table lacks " + op.OperationID)
	}
	r := route{
		id:                    op.OperationID,
		access:                access,
		maxBodySize:           api.MaxBodySize,
		supportsPreconditions: access&conditional != 0,
	}
	if op.RequestBody != nil {
		for media := range op.RequestBody.Content {
			r.mediaType = media // there is only one
		}
	}
	if op.MaxBodyBytes != 0 {
		r.maxBodySize, r.usesBulkTimeout = op.MaxBodyBytes, true
	}
	op.MaxBodyBytes = r.maxBodySize
	op.BodyReadTimeout = rs.config.BodyReadTimeout
	if r.usesBulkTimeout {
		op.BodyReadTimeout = bulkRouteTimeout
	}
	documentAudience(op, access)
	op.Security = []map[string][]string{} // an empty list means that no token is needed
	if access != public {
		op.Security = append(op.Security, map[string][]string{"token": {}})
	}
	if IsWrite(op.Method) && access&^(conditional|app) == admin {
		documentHeader(op, api.ConfirmHeader, confirmDoc).Enum = []any{"ask", "warn", "dry-run"}
	}
	if IsWrite(op.Method) && access != public && !rejectsIdempotencyKey(op.Method+" "+op.Path) {
		documentHeader(op, state.IdempotencyKeyHeader, idempotencyDoc).MaxLength = new(maxIdempotencyKeyLen)
	}
	if r.supportsPreconditions {
		documentHeader(op, state.IfMatchField, ifMatchDoc)
		if isUpsert(op) {
			documentHeader(op, state.IfNoneMatchField, ifNoneMatchDoc)
		}
	}
	if op.Responses == nil {
		op.Responses = map[string]*huma.Response{}
	}
	for _, status := range []string{"4XX", "default"} { // some generators and linters support only one of the two
		op.Responses[status] = cmp.Or(op.Responses[status], &huma.Response{Ref: "#/components/responses/Problem"})
	}
	return r
}

// documentHeader adds a request header to the documentation of op, and returns its schema.
func documentHeader(op *huma.Operation, name, doc string) *huma.Schema {
	schema := &huma.Schema{Type: huma.TypeString}
	op.Parameters = append(op.Parameters, &huma.Param{Name: name, In: "header", Description: doc, Schema: schema})
	return schema
}

// Schema registers the type of v in the OpenAPI document and returns its schema.
func (rs *Routes) Schema(v any) *huma.Schema {
	t := reflect.TypeOf(v)
	return rs.API.OpenAPI().Components.Schemas.Schema(t, true, t.Name())
}

// DocumentExtraResponse returns a value for [huma.Operation.Responses] that documents an additional
// status with a JSON body.
func (rs *Routes) DocumentExtraResponse(status int, description string, body any) map[string]*huma.Response {
	return map[string]*huma.Response{strconv.Itoa(status): {
		Description: description,
		Content:     JSONContent(rs.Schema(body)),
	}}
}

// JSONContent returns the OpenAPI description of a JSON body with schema s.
func JSONContent(s *huma.Schema) map[string]*huma.MediaType {
	return map[string]*huma.MediaType{"application/json": {Schema: s}}
}

// Op returns an operation for [Register]. The pattern is a method and a path, such as
// "GET /v1/domains". The lines of the description are joined with spaces.
func Op(id, pattern, summary string, description ...string) huma.Operation {
	method, path, _ := strings.Cut(pattern, " ")
	return huma.Operation{
		OperationID: id,
		Method:      method,
		Path:        path,
		Summary:     summary,
		Description: strings.Join(description, " "),
	}
}

// documentAudience derives the tag of op, and the list of its roles, from the route table.
func documentAudience(op *huma.Operation, a access) {
	switch a & (app | link | signer) {
	case app:
		op.Tags = []string{TagApplications}
	case link:
		op.Tags = []string{tagSetup}
	case signer:
		op.Tags = []string{tagSigners}
	default:
		op.Tags = []string{tagOperators}
	}
	roles := []string{}
	for role, bit := range accessByRole {
		if a&bit != 0 {
			roles = append(roles, string(role))
		}
	}
	slices.Sort(roles)
	op.Extensions = map[string]any{"x-roles": roles}
}
