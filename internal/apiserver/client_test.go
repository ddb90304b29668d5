package apiserver_test

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// withoutMethod are operations that are for programs of others: Vault's clients, Prometheus, Caddy. ChangePool sends the PATCH
// when it has read the pool.
var withoutMethod = []string{"PATCH /v1/pools/{pool}", "GET /v1/tenants/{tenant}/dkim", "GET /v1/tls/ask", "GET /metrics", "GET /openapi.json", "GET /openapi-operators.json"}

// Each call of the API has a method of api.Client, and each method asks for a call that is
// there.
func TestTheClientHasAMethodForEachCall(t *testing.T) {
	h := newHouse(t)
	var mu sync.Mutex
	asked := map[string]bool{}
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pattern, _ := h.Handler.Routes().Match(r)
		mu.Lock()
		asked[pattern] = true
		mu.Unlock()
		w.WriteHeader(http.StatusTeapot)
	}))
	defer node.Close()
	c, err := api.NewClient(api.Config{Nodes: []string{node.URL}, RetryTimeout: -1, SignerName: "mx-1"})
	if err != nil {
		t.Fatal(err)
	}
	methods := reflect.ValueOf(c)
	for i := range methods.NumMethod() {
		m := methods.Method(i)
		if m.Type().NumIn() == 0 || methods.Type().Method(i).Name == "Undo" { // Close, and what asks for any path
			continue
		}
		for _, of := range []api.RecordOwner{api.ZoneRecords("p-dns.test"), api.DomainRecords("send.acme.example")} {
			ctx, cancel := context.WithTimeout(t.Context(), servertest.WaitTimeout)
			var in []reflect.Value
			for k := range m.Type().NumIn() {
				switch kind := m.Type().In(k); {
				case kind == reflect.TypeFor[context.Context]():
					in = append(in, reflect.ValueOf(ctx))
				case kind == reflect.TypeFor[io.Reader]():
					in = append(in, reflect.ValueOf(strings.NewReader("x")))
				case kind == reflect.TypeFor[api.RecordOwner]():
					in = append(in, reflect.ValueOf(of))
				case kind.Kind() == reflect.String:
					in = append(in, reflect.ValueOf("x"))
				case m.Type().IsVariadic() && k == m.Type().NumIn()-1:
				default:
					in = append(in, reflect.Zero(kind))
				}
			}
			if out := m.Call(in); out[0].Kind() == reflect.Func { // a list
				out[0].Call([]reflect.Value{reflect.MakeFunc(out[0].Type().In(0), func([]reflect.Value) []reflect.Value {
					return []reflect.Value{reflect.ValueOf(false)}
				})})
			}
			cancel()
		}
	}
	if asked[""] {
		t.Error("a method asks for a path that is not there")
	}
	for pattern := range h.Handler.Routes().AccessByPattern() {
		known := asked[pattern]
		for _, part := range withoutMethod {
			known = known || strings.Contains(pattern, part)
		}
		if !known {
			t.Errorf("no method for %s", pattern)
		}
	}
}
