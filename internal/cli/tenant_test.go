package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// Each field of a request about a tenant needs a flag of the same name, whose value reaches the API.
func TestTenantFlagsSetEveryField(t *testing.T) {
	env := servertest.New(t)
	// The handler answers writes itself, so that the values need not be valid.
	bodies := make(chan map[string]any, 1)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			env.Handler.ServeHTTP(w, r)
			return
		}
		var body map[string]any
		if err := json.NewDecoder(r.Body).Decode(&body); err != nil {
			t.Errorf("decode body of %s %s: %v", r.Method, r.URL, err)
		}
		select {
		case bodies <- body:
		default:
			t.Errorf("%s %s is a second write, want one for each command", r.Method, r.URL)
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, "{}")
	})
	startAPI(t, env)(ExitOK, "tenant", "add", "existing")
	run := startHandler(t, env, handler)
	for _, tt := range []struct {
		verb, tenant string
		request      reflect.Type
	}{
		{"add", "new", reflect.TypeFor[api.AddTenantRequest]()},
		{"set", "existing", reflect.TypeFor[api.TenantPatch]()},
	} {
		for _, field := range reflect.VisibleFields(tt.request) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if field.Anonymous || name == "id" { // the ID is an argument
				continue
			}
			want := "7" // suits a string, a number, and a list of either
			if field.Type == reflect.TypeFor[bool]() || field.Type == reflect.TypeFor[*bool]() {
				want = "true"
			}
			flag := "--" + strings.ReplaceAll(name, "_", "-") + "=" + want
			run(ExitOK, "tenant", tt.verb, tt.tenant, flag)
			var body map[string]any
			if len(bodies) > 0 {
				body = <-bodies
			}
			delete(body, "id")
			if got := strings.Trim(fmt.Sprint(body[name]), "[]"); got != want || len(body) != 1 {
				t.Errorf("authd tenant %s %s sent %v, want only %s = %s", tt.verb, flag, body, name, want)
			}
		}
	}
}
