package apiserver_test

import (
	"cmp"
	"encoding/json"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/internal/web/logo"
)

// patchableResources lists the resources whose fields can be changed individually. The tests find
// the fields by reflection, so only a new resource needs an entry.
// [TestEveryPatchRouteIsTestedOrExempt] enforces that.
var patchableResources = []struct {
	method, path string
	body         any
}{
	{"PATCH", "/v1/tenants/acme", api.TenantPatch{}},
	{"PATCH", "/v1/settings", api.SettingsChange{}},
	{"PATCH", "/v1/pools/default", api.PoolSettings{}},
	{"PATCH", "/v1/domains/DOMAIN", api.DomainPatch{}},
	{"PATCH", "/v1/domains/PENDING", api.DomainPatch{}},
	{"PATCH", "/v1/domains/CLAIM/hosts", api.ChosenHosts{}},
	{"PATCH", "/v1/nameservers/copy", api.NameServerSettings{}},
	{"PATCH", "/v1/zones/second.test", api.ZoneSettings{}},
}

// untestedPatchRoutes lists the PATCH routes that have no two fields to change concurrently, each
// with the reason.
var untestedPatchRoutes = map[string]string{
	"/v1/cluster/nodes/{id}": "it has one field",
	"/v1/records/{zone}":     "it changes only the records that it names",
}

func TestEveryPatchRouteIsTestedOrExempt(t *testing.T) {
	routes := newTestEnv(t).Handler.Routes()
	covered := map[string]bool{}
	for _, c := range patchableResources {
		pattern, _ := routes.Match(servertest.NewRequest(c.method, c.path, ""))
		covered[pattern] = true
	}
	remaining := maps.Clone(untestedPatchRoutes)
	for path, item := range routes.API.OpenAPI().Paths {
		if item.Patch == nil {
			continue
		}
		if reason := untestedPatchRoutes[path]; covered["PATCH "+path] == (reason != "") {
			t.Errorf("PATCH %s must be in exactly one of patchableResources and untestedPatchRoutes", path)
		}
		delete(remaining, path)
	}
	if len(remaining) > 0 {
		t.Errorf("untestedPatchRoutes lists %v, but the OpenAPI document has no such PATCH", remaining)
	}
}

// untestedPatchFields lists the fields that the tests cannot change in isolation, each with the
// reason.
var untestedPatchFields = map[string]string{
	"/v1/settings verification_disabled": "only authd dev has it",
	"/v1/settings hidden_primaries":      "it needs two secondaries in the NS records",
	"/v1/pools/default open":             "the default pool is always open",
	"/v1/tenants/acme as_application":    "it only says how to suspend, and stores nothing by itself",
	"/v1/domains/PENDING signing_scope":  "only after the domain is verified",
}

// newPatchableResourcesEnv returns an environment with one of each resource in
// [patchableResources], and a function that fills in the domain IDs in their paths.
func newPatchableResourcesEnv(t *testing.T) (env *testEnv, expandPath func(string) string) {
	env = newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"tagline":"Add these.","tagline_language":"en"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/copy", `{"addresses":["203.0.113.53"]}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/zones/second.test", `{"used_for_new_domains":false}`)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.SetDNSVerification(true) // some settings require verification
	p := env.AddDomain("acme", "mail.pending.example", api.ModeCNAME)
	claim := env.AddDomain("globex", "customer.example", api.ModeCNAME) // the fields' examples are below it
	env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+claim.ID+"/hosts", `{"tracking_domain":"go.customer.example"}`)
	return env, strings.NewReplacer("DOMAIN", d.ID, "PENDING", p.ID, "CLAIM", claim.ID).Replace
}

// A patchFieldCase is one field of a resource, with candidate request bodies that set only that
// field. The API rejects some of the candidates.
type patchFieldCase struct {
	name            string
	candidateBodies []string
}

// patchFieldCases returns a case for each field of the API type t, including nested fields.
func patchFieldCases(t reflect.Type, namePrefix, jsonPrefix, jsonSuffix string) (list []patchFieldCase) {
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		fieldType := f.Type
		for fieldType.Kind() == reflect.Pointer {
			fieldType = fieldType.Elem()
		}
		if f.Anonymous || name == "" {
			continue
		}
		jsonPrefix := jsonPrefix + `{"` + name + `":`
		jsonSuffix := "}" + jsonSuffix
		var values []any
		switch fieldType.Kind() {
		case reflect.Struct:
			list = append(list, patchFieldCases(fieldType, namePrefix+name+".", jsonPrefix, jsonSuffix)...)
			continue
		case reflect.Bool:
			values = []any{true, false}
		case reflect.String:
			values = []any{cmp.Or(f.Tag.Get("example"), "globex"), "globex", "other.p-dns.test",
				"via-{tenant}@send.customer.example", "https://other.example", "#123456", "2000h", "-all",
				"v=DMARC1; p=reject", "de", "both", "send.customer.example", "delegated", logo.SVGPrefix +
					"PHN2ZyB4bWxucz0iaHR0cDovL3d3dy53My5vcmcvMjAwMC9zdmciIHZpZXdCb3g9IjAgMCAzMiAzMiIvPg=="}
		case reflect.Map:
			values = []any{map[string]string{"a": "b"}}
		case reflect.Slice:
			values = []any{
				[]string{"ip4:192.0.2.99"},
				[]string{"192.0.2.99"},
				[]string{"2001:db8::99"},
				[]string{"ca.example"},
				[]string{"acme"},
				[]string{"ed25519"},
				[]string{"https://other.example"},
				[]string{"a1", "a2", "a3"},
			}
		default:
			values = []any{3, 2, 30, 7777}
		}
		fc := patchFieldCase{name: namePrefix + name}
		for _, v := range values {
			text, _ := json.Marshal(v)
			fc.candidateBodies = append(fc.candidateBodies, jsonPrefix+string(text)+jsonSuffix)
		}
		list = append(list, fc)
	}
	return list
}

var zoneSerialPattern = regexp.MustCompile(`"serial":[0-9]+`)

// getWithoutSerials returns the body of GET path without the zone serial numbers, which change on
// every write.
func (env *testEnv) getWithoutSerials(path string) string {
	env.Helper()
	path = strings.TrimSuffix(path, "/hosts") // the domain shows them
	return zoneSerialPattern.ReplaceAllString(env.Do("GET", path, "").Body.String(), "")
}

// singleFieldChanges returns, for each field of body's type, a request body that the API accepts
// and that changes only that field.
func (env *testEnv) singleFieldChanges(pathPattern string, body any,
	send func(string) servertest.Response, get func() string) (list []string) {
	for _, field := range patchFieldCases(reflect.TypeOf(body), "", "", "") {
		n, before, original := len(list), env.CurrentState, get()
		for _, req := range field.candidateBodies {
			resp := send(req)
			changed := resp.Code == http.StatusOK && get() != original
			env.CurrentState = before
			if changed {
				list = append(list, req)
				break
			}
		}
		if reason := untestedPatchFields[pathPattern+" "+field.name]; (reason == "") == (len(list) == n) {
			env.Errorf("%s %s: changed by %q, exempt because %q; want exactly one. Add a valid value to patchFieldCases, or a reason to untestedPatchFields", pathPattern, field.name, list[n:], reason)
		}
	}
	return list
}

// Two clients concurrently change different fields of one resource. The second write commits after
// the node has read the resource for the first, as on a follower that lags. Both must survive if
// they are acknowledged, so repeating either one changes nothing.
func TestConcurrentEditsAreNotLost(t *testing.T) {
	testenv.MarkSlow(t)
	for _, c := range patchableResources {
		env, expandPath := newPatchableResourcesEnv(t)
		path := expandPath(c.path)
		get := func() string { return env.getWithoutSerials(path) }
		send := func(body string) servertest.Response {
			return env.Do(c.method, path, body)
		}
		changes := env.singleFieldChanges(c.path, c.body, send, get)
		pairs, before := 0, env.CurrentState
		for _, first := range changes {
			for _, second := range changes {
				if first == second {
					continue
				}
				env.CurrentState = before
				env.OnPropose = func() { env.OnPropose = nil; env.MustDo(http.StatusOK, c.method, path, second) }
				if resp := send(first); resp.Code != http.StatusOK {
					if send(first).Code == http.StatusOK {
						t.Errorf("%s: %s failed only because it raced with %s: %s", path, first, second, resp.Body)
					}
					continue // the changes contradict each other
				}
				pairs++
				for _, req := range []string{first, second} {
					current := get()
					send(req)
					if get() != current {
						t.Errorf("%s: after concurrent changes %s and %s, %s was lost", path, first, second, req)
					}
				}
			}
		}
		t.Logf("%s: %d fields, %d pairs", c.path, len(changes), pairs)
		if pairs == 0 {
			t.Errorf("%s: no pair of concurrent changes succeeded, want at least one", c.path)
		}
	}
}
