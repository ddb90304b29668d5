package servertest

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"

	"authd/internal/apiserver"
)

// Audiences lists the values of the parameter "for" of GET /openapi.json.
var Audiences = []string{"applications", "setup-page", "signers", "operators"}

// servedDocuments returns the text of each audience's OpenAPI document. All servers have the same.
var servedDocuments = sync.OnceValue(func() map[string][]byte {
	r := newLocalNode()
	h := apiserver.New(apiserver.Config{
		LocalNode: r, Members: r, Propagation: r, Keyring: r, DigestSigner: r, Leader: r,
		Logger: slog.New(slog.DiscardHandler), Now: time.Now,
	})
	documents := map[string][]byte{}
	for _, audience := range Audiences {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, NewRequest("GET", "/openapi.json?for="+audience, ""))
		if w.Code != http.StatusOK {
			panic(fmt.Sprintf("OpenAPI document for %s: %d %s", audience, w.Code, w.Body))
		}
		documents[audience] = w.Body.Bytes()
	}
	return documents
})

// OpenAPIDocument returns the document that a node serves for audience. The caller must not
// modify it.
func OpenAPIDocument(audience string) []byte { return servedDocuments()[audience] }

// MergedOpenAPIDocument returns the union of all audiences' documents, which has every operation.
// The caller must not modify it.
var MergedOpenAPIDocument = sync.OnceValue(func() []byte {
	merged := jsonObject{}
	var tags []any
	for _, audience := range Audiences {
		doc := parseDocument(audience)
		tags = append(tags, doc["tags"].([]any)...)
		mergeObjects(merged, doc)
	}
	merged["tags"] = tags
	text, _ := json.MarshalIndent(merged, "", "  ") // it came from JSON
	return text
})

type jsonObject = map[string]any

func parseDocument(audience string) jsonObject {
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(OpenAPIDocument(audience)))
	if err != nil {
		panic(err)
	}
	return doc.(jsonObject)
}

func mergeObjects(dst, src jsonObject) {
	for name, value := range src {
		if object, ok := dst[name].(jsonObject); ok {
			mergeObjects(object, value.(jsonObject))
		} else {
			dst[name] = value
		}
	}
}

// A Handler is an API server that fails its test if a response violates the OpenAPI documents.
type Handler struct {
	*apiserver.Handler
	t *testing.T
}

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tee := &teeWriter{ResponseWriter: w, status: http.StatusOK}
	h.Handler.ServeHTTP(tee, r)
	h.checkResponse(r, tee.status, w.Header(), tee.body)
}

// InProcessTransport is like [apiserver.Handler.InProcessTransport], but validates each response.
func (h *Handler) InProcessTransport(clientAddr string) http.RoundTripper {
	return checkingTransport{h, h.Handler.InProcessTransport(clientAddr)}
}

// RootTransport is like [apiserver.Handler.RootTransport], but validates each response.
func (h *Handler) RootTransport(clientAddr string) http.RoundTripper {
	return checkingTransport{h, h.Handler.RootTransport(clientAddr)}
}

func (h *Handler) checkResponse(r *http.Request, status int, header http.Header, body []byte) {
	if err := sharedValidator().validateResponse(r, status, header.Get("Content-Type"), body); err != nil {
		h.t.Errorf("%s %.200s = %d %.1000s, which violates the OpenAPI document: %v",
			r.Method, r.URL, status, body, err)
	}
}

// A teeWriter keeps a copy of a response.
type teeWriter struct {
	http.ResponseWriter
	status int
	body   []byte
}

func (w *teeWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *teeWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

func (w *teeWriter) Write(b []byte) (int, error) {
	w.body = append(w.body, b...)
	return w.ResponseWriter.Write(b)
}

type checkingTransport struct {
	handler *Handler
	next    http.RoundTripper
}

func (t checkingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	body, _ := io.ReadAll(resp.Body) // it is in memory
	resp.Body = io.NopCloser(bytes.NewReader(body))
	t.handler.checkResponse(r, resp.StatusCode, resp.Header, body)
	return resp, nil
}

// A location is a value in an OpenAPI document. The value is nil if it does not exist.
type location struct {
	url   string // with a JSON pointer as its fragment
	value jsonObject
}

var pointerEscaper = strings.NewReplacer("~", "~0", "/", "~1", "{", "%7B", "}", "%7D")

func (l location) at(names ...string) location {
	for _, name := range names {
		l.url += "/" + pointerEscaper.Replace(name)
		l.value, _ = l.value[name].(jsonObject)
	}
	return l
}

// A documentedOperation is an operation and the only document that has it.
type documentedOperation struct{ document, responses location }

// A validator compares messages with the OpenAPI documents. It shares no code with the server, and
// leaves the schemas to an independent library. It is safe for concurrent use.
type validator struct {
	applications location                       // the default document
	mux          *http.ServeMux                 // only finds the pattern of a request
	operations   map[string]documentedOperation // keyed by pattern

	mu       sync.Mutex // guards the fields below
	compiler *jsonschema.Compiler
	schemas  map[string]*jsonschema.Schema // keyed by URL, and compiled on first use
	valid    map[validBody]bool            // simulations get the same response many times
}

type validBody struct {
	schema *jsonschema.Schema
	hash   [sha256.Size]byte
}

// maxValidBodies limits how many bodies a validator remembers.
const maxValidBodies = 10_000

var sharedValidator = sync.OnceValue(func() *validator {
	v := &validator{
		mux:        http.NewServeMux(),
		operations: map[string]documentedOperation{},
		compiler:   jsonschema.NewCompiler(),
		schemas:    map[string]*jsonschema.Schema{},
		valid:      map[validBody]bool{},
	}
	v.compiler.DefaultDraft(jsonschema.Draft2020) // the dialect of OpenAPI 3.1
	v.compiler.AssertFormat()
	v.compiler.AssertContent()
	for _, audience := range Audiences {
		url := "https://api.example/" + audience
		document := location{url + "#", parseDocument(audience)}
		// Clients must accept unknown fields, but this release must document all that it sends.
		for _, schema := range document.at("components", "schemas").value {
			schema.(jsonObject)["additionalProperties"] = false
		}
		if err := v.compiler.AddResource(url, document.value); err != nil {
			panic(err)
		}
		if audience == "applications" {
			v.applications = document
		}
		for route, item := range document.at("paths").value {
			for method := range item.(jsonObject) {
				pattern := strings.ToUpper(method) + " " + route
				v.mux.Handle(pattern, http.NotFoundHandler()) // panics if two documents have it
				v.operations[pattern] = documentedOperation{document, document.at("paths", route, method, "responses")}
			}
		}
	}
	return v
})

// validateResponse returns an error unless the operation of r documents the status, the content
// type and the body.
func (v *validator) validateResponse(r *http.Request, status int, contentType string, body []byte) error {
	mediaType, _, _ := mime.ParseMediaType(contentType)
	_, pattern := v.mux.Handler(r)
	op, ok := v.operations[pattern]
	switch {
	case ok:
	case mediaType == "application/problem+json":
		return v.validate(v.applications.at("components", "schemas", "Problem"), body)
	case status >= 400 && strings.HasPrefix(path.Clean(r.URL.Path), "/v1/dkim"):
		op = v.operations["GET /v1/dkim/{domain}"] // its errors have Vault's format
	case path.Clean(r.URL.Path) == "/": // it only points to the documents
		return nil
	default:
		return errors.New("no document has the operation")
	}

	code := strconv.Itoa(status)
	response := op.responses.at(code)
	if response.value == nil {
		response = op.responses.at(code[:1] + "XX")
	}
	if response.value == nil && status >= 400 { // a client treats the default as an error
		response = op.responses.at("default")
	}
	if ref, ok := response.value["$ref"].(string); ok {
		response = op.document.at(strings.Split(ref, "/")[1:]...)
	}
	switch content := response.at("content"); {
	case response.value == nil:
		return fmt.Errorf("%s has no such status", pattern)
	case content.value == nil && len(body) == 0:
		return nil
	case content.value[mediaType] == nil:
		return fmt.Errorf("%s has no content of type %q for this status", pattern, contentType)
	case !strings.HasSuffix(mediaType, "json"):
		return nil
	default:
		return v.validate(content.at(mediaType, "schema"), body)
	}
}

// validateWebhookMessage returns an error unless body has the schema of webhook messages.
func (v *validator) validateWebhookMessage(body []byte) error {
	content := v.applications.at("webhooks", "event", "post", "requestBody", "content")
	return v.validate(content.at("application/json", "schema"), body)
}

// validate returns an error unless body is JSON that has the schema at l.
func (v *validator) validate(l location, body []byte) error {
	schema, err := v.compile(l.url)
	if err != nil {
		return err
	}
	key := validBody{schema, sha256.Sum256(body)}
	v.mu.Lock()
	isKnown := v.valid[key]
	v.mu.Unlock()
	if isKnown {
		return nil
	}
	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(body))
	if err != nil {
		return err
	}
	if err := schema.Validate(value); err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.valid) == maxValidBodies {
		clear(v.valid)
	}
	v.valid[key] = true
	return nil
}

func (v *validator) compile(url string) (schema *jsonschema.Schema, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.schemas[url] == nil {
		v.schemas[url], err = v.compiler.Compile(url)
	}
	return v.schemas[url], err
}
