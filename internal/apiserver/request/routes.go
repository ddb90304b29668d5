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
	by               map[string]route // by pattern of mux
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
const bulkTime = 10 * time.Minute

// route is what serve must know of a route before it is entered.
type route struct {
	need    Access
	limit   int64  // bytes of the body
	bulk    bool   // may take bulkTime
	ifMatch bool   // conditions are honoured
	media   string // of the body, where it is not JSON
	noBody  bool   // it takes none
}

// TagCustomers is the tag of what nearly every application needs, and TagSetup is for those with a set-up page of their own.
const (
	TagCustomers = "Customers"
	TagSetup     = "Set-up page"
)

// chapter is a part of an OpenAPI document. Each operation has the tag of one.
type chapter struct{ tag, description string }

// forApplications and forOperators are the chapters of the two documents.
func forApplications() []chapter {
	return []chapter{
		{TagCustomers, "Add a customer's domain, see how it is, change its keys, remove it, and hear what happens. docs/api.md shows how."},
		{TagSetup, "For a set-up page of your own. Most platforms send a link to authd's page."},
	}
}

func forOperators() []chapter {
	return []chapter{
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
	to := &Routes{config: c, AdmissionControl: newRooms(c.MaxConcurrentDecodes), mux: http.NewServeMux(), by: map[string]route{}, omitted: map[string][]string{}}
	to.API = humago.New(to.mux, describe((&strict{to.AdmissionControl.Decoding}).decodeInTurn))
	to.API.OpenAPI().Components.Responses = map[string]*huma.Response{"Problem": {
		Description: "Problem", Content: map[string]*huma.MediaType{"application/problem+json": {Schema: to.Schema(api.Problem{})}},
	}}
	return to
}

// All are the patterns of the routes, with who may enter each.
func (to *Routes) AccessByPattern() map[string]Access {
	list := map[string]Access{}
	for pattern, r := range to.by {
		list[pattern] = r.need
	}
	return list
}

// describe is huma's configuration: JSON alone, decoded strictly, no pages of
// its own.
func describe(decode func(data []byte, v any) error) huma.Config {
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
	c.Transformers = []huma.Transformer{schemas{c.Components.Schemas}.fromHuma}
	return c
}

// Add registers an operation: scope and limits for ServeHTTP, decoding and
// documentation through huma, and errors as problems.
func Register[I, O any](to *Routes, op huma.Operation, need Access, handle func(context.Context, *I) (*O, error)) {
	to.prepare(&op, need)
	r := to.by[op.Method+" "+op.Path]
	r.noBody = op.RequestBody == nil && !slices.ContainsFunc(reflect.VisibleFields(reflect.TypeFor[I]()), func(f reflect.StructField) bool { return f.Name == "Body" || f.Name == "RawBody" })
	to.by[op.Method+" "+op.Path] = r
	huma.Register(to.API, op, func(ctx context.Context, in *I) (*O, error) {
		out, err := handle(ctx, in)
		if err == nil {
			return out, nil
		}
		if p := AsError(err); p != nil {
			return nil, p
		}
		to.config.Logger.Error("a request was not carried out", "operation", op.OperationID, "error", err)
		return nil, InternalServerError()
	})
}

// AddRaw registers an operation that huma documents and does not serve.
func (to *Routes) RegisterRaw(op huma.Operation, need Access, handle http.HandlerFunc) {
	to.prepare(&op, need)
	to.mux.HandleFunc(op.Method+" "+op.Path, handle)
	op.Path = strings.ReplaceAll(op.Path, "...}", "}") // OpenAPI knows no rest of a path
	for _, part := range strings.Split(op.Path, "/") {
		if name, ok := strings.CutPrefix(part, "{"); ok {
			op.Parameters = append(op.Parameters, &huma.Param{
				Name: strings.TrimSuffix(name, "}"), In: "path", Required: true, Schema: &huma.Schema{Type: huma.TypeString},
			})
		}
	}
	to.API.OpenAPI().AddOperation(&op)
}

func (to *Routes) prepare(op *huma.Operation, need Access) {
	r := route{need: need, limit: api.MaxBodySize, ifMatch: need&SupportsPreconditions != 0}
	if op.RequestBody != nil {
		for media := range op.RequestBody.Content {
			r.media = media // the only one
		}
	}
	if op.MaxBodyBytes != 0 {
		r.limit, r.bulk = op.MaxBodyBytes, true
	}
	// huma refuses a body of exactly MaxBodyBytes.
	op.MaxBodyBytes = r.limit + 1
	op.BodyReadTimeout = to.config.BodyReadTimeout
	if r.bulk {
		op.BodyReadTimeout = bulkTime
	}
	op.Security = []map[string][]string{} // none is needed
	if need != AccessPublic {
		op.Security = append(op.Security, map[string][]string{"token": {}})
	}
	if IsWrite(op.Method) && need&^(SupportsPreconditions|AccessApp) == AccessAdmin {
		op.Parameters = append(op.Parameters, &huma.Param{Name: api.ConfirmThresholdHeader, In: "header", Description: askDoc, Schema: &huma.Schema{Type: huma.TypeInteger}})
	}
	if IsWrite(op.Method) && need != AccessPublic && !withoutIdempotency(op.Method+" "+op.Path) {
		most := maxIdempotencyKey
		op.Parameters = append(op.Parameters, &huma.Param{
			Name: state.IdempotencyField, In: "header", Description: idempotencyDoc, Schema: &huma.Schema{Type: huma.TypeString, MaxLength: &most},
		})
	}
	if r.ifMatch {
		documentConditions(op)
	}
	if op.Responses == nil {
		op.Responses = map[string]*huma.Response{}
	}
	for _, status := range []string{"4XX", "default"} { // some generators and linters know only one of the two
		op.Responses[status] = &huma.Response{Ref: "#/components/responses/Problem"}
	}
	to.by[op.Method+" "+op.Path] = r
}

// Schema is the schema of a type in the OpenAPI document.
func (to *Routes) Schema(v any) *huma.Schema {
	t := reflect.TypeOf(v)
	return to.API.OpenAPI().Components.Schemas.Schema(t, true, t.Name())
}

// Omit leaves properties of v's schema out of the OpenAPI documents. Requests may still have them.
func (to *Routes) OmitProperties(v any, properties ...string) {
	to.omitted[reflect.TypeOf(v).Name()] = properties
}

// documented returns the named schema without its omitted properties.
func (to *Routes) documented(name string) *huma.Schema {
	s := *to.API.OpenAPI().Components.Schemas.Map()[name]
	s.Properties = maps.Clone(s.Properties)
	for _, property := range to.omitted[name] {
		delete(s.Properties, property)
	}
	return &s
}

// Also is another reply that an operation has.
func (to *Routes) ExtraResponse(status int, description string, body any) map[string]*huma.Response {
	return map[string]*huma.Response{strconv.Itoa(status): {Description: description, Content: JSONContent(to.Schema(body))}}
}

// JSONContent describes a body in JSON.
func JSONContent(s *huma.Schema) map[string]*huma.MediaType {
	return map[string]*huma.MediaType{"application/json": {Schema: s}}
}

// Finish adds the routes of the OpenAPI documents. Then there are no more routes.
func (to *Routes) Finish() {
	to.OpenAPIDocuments = map[string]func() []byte{}
	for _, d := range []struct {
		id, path, summary string
		chapters          []chapter
	}{
		{"openapi", "/openapi.json", "Describe what applications use", forApplications()},
		{"openapi-operators", "/openapi-operators.json", "Describe all other operations", forOperators()},
	} {
		text := sync.OnceValue(func() []byte { return to.describeChapters(d.chapters) }) // few ask for it
		to.OpenAPIDocuments[d.path] = text
		to.RegisterRaw(huma.Operation{
			OperationID: d.id, Method: http.MethodGet, Path: d.path, Tags: []string{"Operating"}, Summary: d.summary,
			Responses: map[string]*huma.Response{"200": {Description: "OpenAPI 3.1", Content: JSONContent(&huma.Schema{Type: huma.TypeObject})}},
		}, AccessPublic, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			// The client may be gone; there is nobody else to tell.
			_, _ = w.Write(text())
		})
	}
	for _, s := range to.API.OpenAPI().Components.Schemas.Map() {
		for name, property := range s.Properties {
			if !slices.Contains(s.Required, name) && property.Type == huma.TypeArray {
				property.Nullable = false // an empty list is left out, and never null
			}
		}
	}
}

// patternNote is what huma adds to a schema for errors. OpenAPI does not know it.
var patternNote = regexp.MustCompile(`"patternDescription":"(?:[^"\\]|\\.)*",`)

var schemaRef = regexp.MustCompile(`"#/components/schemas/([^"]+)"`)

// describeChapters is an OpenAPI document with some chapters, the same bytes for the same routes.
func (to *Routes) describeChapters(list []chapter) []byte {
	all := to.API.OpenAPI()
	doc, components := *all, *all.Components
	components.Schemas = huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	doc.Components, doc.Tags = &components, nil
	for _, c := range list {
		doc.Tags = append(doc.Tags, &huma.Tag{Name: c.tag, Description: c.description})
	}
	has := func(op *huma.Operation) bool {
		return slices.ContainsFunc(list, func(c chapter) bool { return slices.Contains(op.Tags, c.tag) })
	}
	doc.Paths, doc.Webhooks = pathsWith(all.Paths, has), pathsWith(all.Webhooks, has)
	for {
		plain, err := json.Marshal(&doc)
		if err != nil {
			panic(err) // the types of internal/apiserver have a schema, or a test fails
		}
		known := len(components.Schemas.Map())
		for _, ref := range schemaRef.FindAllSubmatch(plain, -1) { // only the schemas that the operations use
			components.Schemas.Map()[string(ref[1])] = to.documented(string(ref[1]))
		}
		if len(components.Schemas.Map()) > known {
			continue
		}
		var b bytes.Buffer
		if err := json.Indent(&b, patternNote.ReplaceAll(plain, nil), "", "  "); err != nil {
			panic(err)
		}
		b.WriteByte('\n')
		return b.Bytes()
	}
}

// pathsWith are the paths with only some of their operations.
func pathsWith(all map[string]*huma.PathItem, wanted func(*huma.Operation) bool) map[string]*huma.PathItem {
	some := map[string]*huma.PathItem{}
	for path, item := range all {
		kept := *item
		left := false
		for _, op := range []**huma.Operation{&kept.Get, &kept.Put, &kept.Post, &kept.Patch, &kept.Delete} {
			if *op != nil && !wanted(*op) {
				*op = nil
			}
			left = left || *op != nil
		}
		if left {
			some[path] = &kept
		}
	}
	return some
}
