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

// operationsWithoutClientMethod lists the operations that the test does not expect [api.Client] to
// call. They are for third-party programs, such as Caddy and Prometheus.
var operationsWithoutClientMethod = []string{"GET /v1/tls/certificate-allowed", "GET /metrics", "GET /openapi.json"}

// Each API operation must have a method in [api.Client], and each method must call an existing
// operation.
func TestClientCoversEveryOperation(t *testing.T) {
	env := newTestEnv(t)
	var mu sync.Mutex
	requested := map[string]bool{}
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pattern, _ := env.Handler.Routes().Match(r)
		mu.Lock()
		requested[pattern] = true
		mu.Unlock()
		w.WriteHeader(http.StatusTeapot)
	}))
	defer node.Close()
	c, err := api.NewClient(api.ClientConfig{NodeAddresses: []string{node.URL}, RetryTimeout: -1})
	if err != nil {
		t.Fatal(err)
	}
	methods := reflect.ValueOf(c)
	for i := range methods.NumMethod() {
		m := methods.Method(i)
		if m.Type().NumIn() == 0 {
			// Skip Close.
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), servertest.EventuallyTimeout)
		var args []reflect.Value
		for k := range m.Type().NumIn() {
			switch paramType := m.Type().In(k); {
			case paramType == reflect.TypeFor[context.Context]():
				args = append(args, reflect.ValueOf(ctx))
			case paramType == reflect.TypeFor[io.Reader]():
				args = append(args, reflect.ValueOf(strings.NewReader("x")))
			case paramType.Kind() == reflect.String:
				args = append(args, reflect.ValueOf("x").Convert(paramType))
			case m.Type().IsVariadic() && k == m.Type().NumIn()-1:
			default:
				args = append(args, reflect.Zero(paramType))
			}
		}
		if out := m.Call(args); out[0].Kind() == reflect.Func {
			// The method returned an iterator, which sends its request only when it is run.
			out[0].Call([]reflect.Value{reflect.MakeFunc(out[0].Type().In(0), func([]reflect.Value) []reflect.Value {
				return []reflect.Value{reflect.ValueOf(false)}
			})})
		}
		cancel()
	}
	if requested[""] {
		t.Error("a client method requested a path that matches no route")
	}
	for _, pattern := range env.Handler.Routes().Patterns() {
		covered := requested[pattern]
		for _, part := range operationsWithoutClientMethod {
			covered = covered || strings.Contains(pattern, part)
		}
		if !covered {
			t.Errorf("api.Client has no method for %s", pattern)
		}
	}
}
