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
)

// Routes are the API's operations, with their documentation. Each subject registers its own.
type Routes struct {
	config           RoutesConfig
	AdmissionControl *AdmissionControl
	mux              *http.ServeMux
	API              huma.API
	byPattern        map[string]route // by pattern of mux
	// Documents are what describes the operations in OpenAPI, by path, once all routes are there.
	OpenAPIDocuments map[string]func() []byte
	// omitted maps the name of a schema to the properties that the documents leave out.
	omitted map[string][]string
}

// RoutesConfig is what NewRoutes needs.
type RoutesConfig struct {
	MaxConcurrentDecodes int           // that may decode large bodies
	BodyReadTimeout      time.Duration // for a body that is not bulk
	RateLimiter          *RateLimiter
	OnReject             func(reason string) // counts what is turned away
	Now                  func() time.Time
	Logger               *slog.Logger
}

// bulkTime is how long imports and snapshots may take, which extend the server's timeout.
const bulkTimeout = 10 * time.Minute

// route is what serve must know of a route before it is entered.
type route struct {
	access      Access
	maxBodySize int64  // bytes of the body
	bulk        bool   // may take bulkTime
	conditional bool   // conditions are honoured
	mediaType   string // of the body, where it is not JSON
	noBody      bool   // it takes none
}

// TagCustomers is the tag of what nearly every application needs, and TagSetup is for those with a set-up page of their own.
const (
	TagCustomers = "Customers"
	TagSetup     = "Set-up page"
)

// chapter is a part of an OpenAPI document. Each operation has the tag of one.
type docSection struct{ tag, description string }

// forApplications and forOperators are the chapters of the two documents.
func applicationSections() []docSection {
	return []docSection{
		{TagCustomers, "Add a customer's domain, see how it is, change its keys, remove it, and hear what happens. docs/api.md shows how."},
		{TagSetup, "For a set-up page of your own. Most platforms send a link to authd's page."},
	}
}

func operatorSections() []docSection {
	return []docSection{
		{"Domains", "More about customers' domains: DNS checks, extra records, imports, and why mail fails."},
		{"Keys", "DKIM keys of one domain, and rotations of many."},
		{"Webhooks", "Events that authd sends to your application."},
		{"Signing", "For mail servers and their agents: the keys to sign with."},
		{"Platform", "What all customers' records point to: zones, name servers, and pools of settings."},
		{"Operating", "Nodes, access tokens, backups, metrics, and who changed what."},
	}
}

// NewRoutes has none yet.
func NewRoutes(c RoutesConfig) *Routes {
	rs := &Routes{config: c, AdmissionControl: newAdmission(c.MaxConcurrentDecodes), mux: http.NewServeMux(), byPattern: map[string]route{}, omitted: map[string][]string{}}
	rs.API = humago.New(rs.mux, newHumaConfig((&strictDecoder{rs.AdmissionControl.Decoding}).decodeLimited))
	rs.API.OpenAPI().Components.Responses = map[string]*huma.Response{"Problem": {
		Description: "Problem", Content: map[string]*huma.MediaType{"application/problem+json": {Schema: rs.Schema(api.Problem{})}},
	}}
	return rs
}

// All are the patterns of the routes, with who may enter each.
func (rs *Routes) AccessByPattern() map[string]Access {
	result := map[string]Access{}
	for pattern, r := range rs.byPattern {
		result[pattern] = r.access
	}
	return result
}

// describe is huma's configuration: JSON alone, decoded strictly, no pages of
// its own.
func newHumaConfig(decode func(data []byte, v any) error) huma.Config {
	c := huma.DefaultConfig("authd", "1")
	c.Info.Description = "Authoritative DNS for platforms that send mail for their customers: zones, pools, " +
		"tenants, domains, and the DKIM keys behind them. Errors are problem documents (RFC 9457). " +
		"Every reply carries the log index it reflects in X-Authd-Index."
	c.Servers = []*huma.Server{{URL: "/", Description: "The node that sent this document. All nodes have the same API."}}
	c.Components.SecuritySchemes = map[string]*huma.SecurityScheme{
		"token": {Type: "http", Scheme: "bearer", Description: "authd_… with a scope, such as admin, support, read, signer or tenant:<id>. For /v1/setup: the secret of a link to a set-up page"},
	}
	format := huma.Format{Marshal: huma.DefaultJSONFormat.Marshal, Unmarshal: decode}
	c.Formats = map[string]huma.Format{"application/json": format, "json": format}
	c.OpenAPIPath, c.DocsPath, c.SchemasPath = "", "", ""
	c.RejectUnknownQueryParameters = true
	c.CreateHooks = nil // no $schema members in replies
	c.Transformers = []huma.Transformer{schemaRegistry{c.Components.Schemas}.convertHumaError}
	return c
}

// Add registers an operation: scope and limits for ServeHTTP, decoding and
// documentation through huma, and errors as problems.
func Register[I, O any](rs *Routes, op huma.Operation, access Access, handle func(context.Context, *I) (*O, error)) {
	rs.addRoute(&op, access)
	r := rs.byPattern[op.Method+" "+op.Path]
	r.noBody = op.RequestBody == nil && !slices.ContainsFunc(reflect.VisibleFields(reflect.TypeFor[I]()), func(f reflect.StructField) bool { return f.Name == "Body" || f.Name == "RawBody" })
	rs.byPattern[op.Method+" "+op.Path] = r
	huma.Register(rs.API, op, func(ctx context.Context, in *I) (*O, error) {
		out, err := handle(ctx, in)
		if err == nil {
			return out, nil
		}
		if p := AsError(err); p != nil {
			return nil, p
		}
		rs.config.Logger.Error("a request was not carried out", "operation", op.OperationID, "error", err)
		return nil, InternalServerError()
	})
}

// AddRaw registers an operation that huma documents and does not serve.
func (rs *Routes) RegisterRaw(op huma.Operation, access Access, handle http.HandlerFunc) {
	rs.addRoute(&op, access)
	rs.mux.HandleFunc(op.Method+" "+op.Path, handle)
	op.Path = strings.ReplaceAll(op.Path, "...}", "}") // OpenAPI knows no rest of a path
	for _, part := range strings.Split(op.Path, "/") {
		if name, ok := strings.CutPrefix(part, "{"); ok {
			op.Parameters = append(op.Parameters, &huma.Param{
				Name: strings.TrimSuffix(name, "}"), In: "path", Required: true, Schema: &huma.Schema{Type: huma.TypeString},
			})
		}
	}
	rs.API.OpenAPI().AddOperation(&op)
}

func (rs *Routes) addRoute(op *huma.Operation, access Access) {
	r := route{access: access, maxBodySize: api.MaxBodySize, conditional: access&SupportsPreconditions != 0}
	if op.RequestBody != nil {
		for media := range op.RequestBody.Content {
			r.mediaType = media // the only one
		}
	}
	if op.MaxBodyBytes != 0 {
		r.maxBodySize, r.bulk = op.MaxBodyBytes, true
	}
	// huma refuses a body of exactly MaxBodyBytes.
	op.MaxBodyBytes = r.maxBodySize + 1
	op.BodyReadTimeout = rs.config.BodyReadTimeout
	if r.bulk {
		op.BodyReadTimeout = bulkTimeout
	}
	op.Security = []map[string][]string{} // none is needed
	if access != AccessPublic {
		op.Security = append(op.Security, map[string][]string{"token": {}})
	}
	if IsWrite(op.Method) && access&^(SupportsPreconditions|AccessApp) == AccessAdmin {
		op.Parameters = append(op.Parameters, &huma.Param{Name: api.ConfirmThresholdHeader, In: "header", Description: confirmThresholdDoc, Schema: &huma.Schema{Type: huma.TypeInteger}})
	}
	if IsWrite(op.Method) && access != AccessPublic && !rejectsIdempotencyKey(op.Method+" "+op.Path) {
		maxLen := maxIdempotencyKeyLen
		op.Parameters = append(op.Parameters, &huma.Param{
			Name: state.IdempotencyField, In: "header", Description: idempotencyDoc, Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &maxLen},
		})
	}
	if r.conditional {
		documentPreconditions(op)
	}
	if op.Responses == nil {
		op.Responses = map[string]*huma.Response{}
	}
	for _, status := range []string{"4XX", "default"} { // some generators and linters know only one of the two
		op.Responses[status] = &huma.Response{Ref: "#/components/responses/Problem"}
	}
	rs.byPattern[op.Method+" "+op.Path] = r
}

// Schema is the schema of a type in the OpenAPI document.
func (rs *Routes) Schema(v any) *huma.Schema {
	t := reflect.TypeOf(v)
	return rs.API.OpenAPI().Components.Schemas.Schema(t, true, t.Name())
}

// Omit leaves properties of v's schema out of the OpenAPI documents. Requests may still have them.
func (rs *Routes) OmitProperties(v any, properties ...string) {
	rs.omitted[reflect.TypeOf(v).Name()] = properties
}

// documented returns the named schema without its omitted properties.
func (rs *Routes) documentedSchema(name string) *huma.Schema {
	s := *rs.API.OpenAPI().Components.Schemas.Map()[name]
	s.Properties = maps.Clone(s.Properties)
	for _, property := range rs.omitted[name] {
		delete(s.Properties, property)
	}
	return &s
}

// Also is another reply that an operation has.
func (rs *Routes) ExtraResponse(status int, description string, body any) map[string]*huma.Response {
	return map[string]*huma.Response{strconv.Itoa(status): {Description: description, Content: JSONContent(rs.Schema(body))}}
}

// JSONContent describes a body in JSON.
func JSONContent(s *huma.Schema) map[string]*huma.MediaType {
	return map[string]*huma.MediaType{"application/json": {Schema: s}}
}

// Finish adds the routes of the OpenAPI documents. Then there are no more routes.
func (rs *Routes) Finish() {
	rs.OpenAPIDocuments = map[string]func() []byte{}
	for _, d := range []struct {
		id, path, summary string
		sections          []docSection
	}{
		{"openapi", "/openapi.json", "Describe what applications use", applicationSections()},
		{"openapi-operators", "/openapi-operators.json", "Describe all other operations", operatorSections()},
	} {
		text := sync.OnceValue(func() []byte { return rs.buildOpenAPI(d.sections) }) // few ask for it
		rs.OpenAPIDocuments[d.path] = text
		rs.RegisterRaw(huma.Operation{
			OperationID: d.id, Method: http.MethodGet, Path: d.path, Tags: []string{"Operating"}, Summary: d.summary,
			Responses: map[string]*huma.Response{"200": {Description: "OpenAPI 3.1", Content: JSONContent(&huma.Schema{Type: huma.TypeObject})}},
		}, AccessPublic, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			// The client may be gone; there is nobody else to tell.
			_, _ = w.Write(text())
		})
	}
	for _, s := range rs.API.OpenAPI().Components.Schemas.Map() {
		for name, property := range s.Properties {
			if !slices.Contains(s.Required, name) && property.Type == huma.TypeArray {
				property.Nullable = false // an empty list is left out, and never null
			}
		}
	}
}

// patternNote is what huma adds to a schema for errors. OpenAPI does not know it.
var patternDescriptionMember = regexp.MustCompile(`"patternDescription":"(?:[^"\\]|\\.)*",`)

var schemaRefPattern = regexp.MustCompile(`"#/components/schemas/([^"]+)"`)

// describeChapters is an OpenAPI document with some chapters, the same bytes for the same routes.
func (rs *Routes) buildOpenAPI(sections []docSection) []byte {
	full := rs.API.OpenAPI()
	doc, components := *full, *full.Components
	components.Schemas = huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	doc.Components, doc.Tags = &components, nil
	for _, c := range sections {
		doc.Tags = append(doc.Tags, &huma.Tag{Name: c.tag, Description: c.description})
	}
	inSections := func(op *huma.Operation) bool {
		return slices.ContainsFunc(sections, func(c docSection) bool { return slices.Contains(op.Tags, c.tag) })
	}
	doc.Paths, doc.Webhooks = filterPaths(full.Paths, inSections), filterPaths(full.Webhooks, inSections)
	for {
		data, err := json.Marshal(&doc)
		if err != nil {
			panic(err) // the types of internal/apiserver have a schema, or a test fails
		}
		numSchemas := len(components.Schemas.Map())
		for _, ref := range schemaRefPattern.FindAllSubmatch(data, -1) { // only the schemas that the operations use
			components.Schemas.Map()[string(ref[1])] = rs.documentedSchema(string(ref[1]))
		}
		if len(components.Schemas.Map()) > numSchemas {
			continue
		}
		var b bytes.Buffer
		if err := json.Indent(&b, patternDescriptionMember.ReplaceAll(data, nil), "", "  "); err != nil {
			panic(err)
		}
		b.WriteByte('\n')
		return b.Bytes()
	}
}

// pathsWith are the paths with only some of their operations.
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
