package apiserver_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// changeable are the objects whose fields can be changed one by one. The tests below find the fields by themselves: a new field needs no entry, and
// a new object one. TestEveryPatchIsTried says so.
var changeable = []struct {
	method, path string
	body         any
}{
	{"PATCH", "/v1/tenants/acme", api.TenantPatch{}},
	{"PATCH", "/v1/cluster/settings", api.SettingsChange{}},
	{"PATCH", "/v1/pools/default", api.PoolSpec{}},
	{"PATCH", "/v1/appearance", api.AppearanceChange{}},
	{"PATCH", "/v1/appearance?tenant=acme", api.AppearanceChange{}},
	{"PATCH", "/v1/domains/DOMAIN", api.DomainPatch{}},
	{"PATCH", "/v1/domains/PENDING", api.DomainPatch{}},
	{"PUT", "/v1/servers/copy", api.ServerSpec{}},
}

// withoutPairs are the PATCHes that have no two fields to change at once, each with the reason.
var withoutPairs = map[string]string{
	"/v1/cluster/nodes/{id}":                     "it has one field",
	"/v1/rotations/{id}":                         "it has one field",
	"/v1/servers/{server}":                       "it has one field",
	"/v1/cluster/storage-version":                "raise and pin contradict each other",
	"/v1/domains/{domain}/records":               "it changes only the records that it names",
	"/v1/zones/{zone}/records":                   "it changes only the records that it names",
	"/v1/domains/{domain}/records/{name}/{type}": "it changes only the values that it names",
	"/v1/zones/{zone}/records/{name}/{type}":     "it changes only the values that it names",
}

func TestEveryPatchIsTried(t *testing.T) {
	routes := describing(t).Routes()
	tried := map[string]bool{}
	for _, c := range changeable {
		pattern, _ := routes.Match(servertest.NewRequest(c.method, c.path, ""))
		tried[pattern] = true
	}
	left := maps.Clone(withoutPairs)
	for path, item := range routes.API.OpenAPI().Paths {
		if item.Patch == nil {
			continue
		}
		if why := withoutPairs[path]; tried["PATCH "+path] == (why != "") {
			t.Errorf("PATCH %s belongs either in changeable or in withoutPairs", path)
		}
		delete(left, path)
	}
	if len(left) > 0 {
		t.Errorf("the OpenAPI documents have no PATCH for %v", left)
	}
}

// unchanged are the fields that the tests below can't change alone, each with the reason.
var unchanged = map[string]string{
	"/v1/cluster/settings verification_off": "only authd dev has it",
	"/v1/cluster/settings hidden_nodes":     "it needs two secondaries in the NS records",
	"/v1/pools/default click.cname":         "it is there in place of addresses",
	"/v1/appearance?tenant=acme address":    "tenants have none",
	"/v1/domains/DOMAIN names.dkim":         "only before the domain is first verified",
	"/v1/domains/DOMAIN names.bounce":       "only before the domain is first verified",
	"/v1/domains/DOMAIN names.click":        "only before the domain is first verified",
	"/v1/domains/DOMAIN mode":               "only before the domain is first verified",
	"/v1/domains/PENDING signs_up_to":       "only after the domain is verified",
}

// fieldHouse has one of each of these objects.
func fieldHouse(t *testing.T) (h *house, path func(string) string) {
	h = newHouse(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance?tenant=acme", `{"name":"Acme","lead":"Add these.","lead_language":"en"}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/appearance", `{"lead":"Add these.","lead_language":"en"}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"tenants":["acme","globex"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/copy", `{"addresses":["203.0.113.53"]}`)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	h.SetVerification(true) // authd dev has fewer settings
	p := h.AddDomain("acme", "mail.pending.example", "cname")
	return h, strings.NewReplacer("DOMAIN", d.ID, "PENDING", p.ID).Replace
}

// fieldOf is one field of an object, with requests that have this field alone. Only the API knows which of them it takes.
type fieldOf struct {
	name     string
	requests []string
}

// fieldsOf finds the fields of a type of the API, at any depth.
func fieldsOf(t reflect.Type, before, open, end string) (list []fieldOf) {
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		kind := f.Type
		for kind.Kind() == reflect.Pointer {
			kind = kind.Elem()
		}
		if f.Anonymous || name == "" {
			continue
		}
		open, end := open+`{"`+name+`":`, "}"+end
		var values []any
		switch kind.Kind() {
		case reflect.Struct:
			list = append(list, fieldsOf(kind, before+name+".", open, end)...)
			continue
		case reflect.Bool:
			values = []any{true, false}
		case reflect.String:
			values = []any{f.Tag.Get("example"), "globex", "other.p-dns.test", "https://other.example", "#123456", "48h", "200h", "300h", "480h", "600h", "2000h", "-all", "v=DMARC1; p=reject", "de", "ses", "both", "send.customer.example", "delegated", api.LogoSVGPrefix + "PHN2ZyB4bWxucz0iaHR0cDovL3d3dy53My5vcmcvMjAwMC9zdmciIHZpZXdCb3g9IjAgMCAzMiAzMiIvPg=="}
		case reflect.Map:
			values = []any{map[string]string{"a": "b"}}
		case reflect.Slice:
			values = []any{[]string{"ip4:192.0.2.99"}, []string{"192.0.2.99"}, []string{"2001:db8::99"}, []api.MX{{Preference: 5, Host: "mx9.example."}}, []string{"ca.example"}, []string{"acme"}, []string{"ed25519"}, []string{"https://other.example"}, []string{"a1", "a2", "a3"}}
		default:
			values = []any{3, 2, 7777}
		}
		one := fieldOf{name: before + name}
		for _, v := range values {
			text, _ := json.Marshal(v)
			one.requests = append(one.requests, open+string(text)+end)
		}
		list = append(list, one)
	}
	return list
}

var counters = regexp.MustCompile(`"serial":[0-9]+`)

// message is what GET says at a path, without counters of changes.
func (h *house) message(path string) string {
	h.Helper()
	return counters.ReplaceAllString(h.Do("GET", path, "").Body.String(), "")
}

// changes are requests that each change one field of an object: one for each field.
func (h *house) changes(at string, body any, send func(string) servertest.Response, message func() string) (list []string) {
	for _, field := range fieldsOf(reflect.TypeOf(body), "", "", "") {
		n, before, was := len(list), h.CurrentState, message()
		for _, one := range field.requests {
			a := send(one)
			changed := a.Code == http.StatusOK && message() != was
			if h.CurrentState = before; changed {
				list = append(list, one)
				break
			}
		}
		if why := unchanged[at+" "+field.name]; (why == "") == (len(list) == n) {
			h.Errorf("%s %s: changed with %q. Not changed because %q. Give fieldsOf a value that the API takes, or say in unchanged why there is none", at, field.name, list[n:], why)
		}
	}
	return list
}

// whole adds the addresses to a PUT of a server that changes something else.
func (h *house) whole(method, path, body string) string {
	h.Helper()
	if method != "PUT" || strings.Contains(body, "addresses") {
		return body
	}
	now := servertest.Decode[api.Secondary](h, h.Do("GET", path, ""))
	return fmt.Sprintf(`{"addresses":%s,%s`, servertest.MustJSON(h.T, append(now.Addresses, now.NextAddresses...)), body[1:])
}

// Two people change different fields of one object at the same moment, and both changes stay: to send them again changes nothing.
func TestChangesOfDifferentFieldsBothStay(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, c := range changeable {
		h, called := fieldHouse(t)
		path := called(c.path)
		message := func() string { return h.message(path) }
		send := func(body string) servertest.Response { return h.Do(c.method, path, h.whole(c.method, path, body)) }
		works := h.changes(c.path, c.body, send, message)
		pairs, before := 0, h.CurrentState
		for i, one := range works {
			for _, other := range works[i+1:] {
				h.CurrentState = before
				h.OnPropose = func() { h.OnPropose = nil; send(other) }
				if a := send(one); a.Code != http.StatusOK {
					continue // the two contradict each other, and somebody was told
				}
				pairs++
				for _, again := range []string{one, other} {
					now := message()
					if send(again); message() != now {
						t.Errorf("%s: %s beside %s: %s was lost", path, one, other, again)
					}
				}
			}
		}
		if t.Logf("%s: %d fields, %d pairs", c.path, len(works), pairs); pairs == 0 {
			t.Errorf("%s: no two changes were made at once", c.path)
		}
	}
}
