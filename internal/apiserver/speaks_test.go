package apiserver_test

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// schema is as much of JSON Schema as the document of the API has.
type schema struct {
	Ref                  string `json:"$ref"`
	Type                 any
	Enum, Examples       []any
	Properties           map[string]*schema
	Required             []string
	Items                *schema
	AdditionalProperties any
}

// document is one of the two OpenAPI documents.
type document struct {
	Paths map[string]map[string]struct {
		Parameters []struct {
			Name, In string
			Schema   *schema
		}
		RequestBody struct {
			Content map[string]struct{ Schema *schema }
		}
	}
	Components struct{ Schemas map[string]*schema }
}

// value makes up what a field says. Names are those of another tenant's things. all: with all fields, and not only the required ones.
func (d *document) value(s *schema, name string, others map[string]string, all bool) any {
	if s.Ref != "" {
		s = d.Components.Schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")]
	}
	kind, _ := s.Type.(string)
	if list, ok := s.Type.([]any); ok { // or null
		kind, _ = list[0].(string)
	}
	switch {
	case kind == "object":
		out := map[string]any{}
		for field, of := range s.Properties {
			if all && field != "$schema" || slices.Contains(s.Required, field) {
				out[field] = d.value(of, field, others, all)
			}
		}
		return out
	case kind == "array":
		return []any{d.value(s.Items, strings.TrimSuffix(name, "s"), others, all)}
	case kind == "boolean":
		return true
	case others[name] != "" && kind == "string" && len(s.Enum) == 0:
		return others[name]
	case len(s.Examples) > 0:
		return s.Examples[0]
	case len(s.Enum) > 0:
		return s.Enum[0]
	case kind == "string":
		return "x"
	}
	return 1
}

// bodies are requests with the required fields, with each other field, and with all.
func (d *document) bodies(s *schema, others map[string]string) (list []string) {
	if s == nil {
		return []string{""}
	}
	add := func(v any) {
		text, _ := json.Marshal(v) // it is made of texts and numbers
		list = append(list, string(text))
	}
	least, all := d.value(s, "", others, false).(map[string]any), d.value(s, "", others, true).(map[string]any)
	add(least)
	add(all)
	for _, field := range slices.Sorted(maps.Keys(all)) {
		one := maps.Clone(least)
		one[field] = all[field]
		add(one)
	}
	return list
}

// requests are all that the document has: method, path and body.
func (d *document) requests(known []map[string]string) (list [][3]string) {
	for path, methods := range d.Paths {
		for method, op := range methods {
			for _, names := range known {
				at, queries := path, []string{}
				for _, p := range op.Parameters {
					value := url.QueryEscape(fmt.Sprint(d.value(p.Schema, p.Name, names, true)))
					if p.In == "query" {
						queries = append(queries, "?"+p.Name+"="+value)
					}
					at = strings.ReplaceAll(at, "{"+p.Name+"}", value)
				}
				bodies := d.bodies(op.RequestBody.Content["application/json"].Schema, names)
				for _, body := range bodies {
					list = append(list, [3]string{strings.ToUpper(method), at, body})
				}
				for _, query := range queries {
					list = append(list, [3]string{strings.ToUpper(method), at + query, bodies[0]})
				}
			}
		}
	}
	slices.SortFunc(list, func(a, b [3]string) int { return slices.Compare(a[:], b[:]) })
	return slices.Compact(list)
}

// A token speaks for what it was made for. With every request of the API, and everything that can be said in one, it neither reads nor
// changes what belongs to others.
func TestNoTokenReadsOrChangesWhatBelongsToOthers(t *testing.T) {
	const secret = "zyzzyva" // is in everything of the other tenant that no stranger knows
	h := newHouse(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/acme", `{"max_changes":3600000}`)
	own := h.AddDelegatedDomain("acme", "send.customer.example")
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"other","name":"`+secret+`"}`)
	h.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"house"}`)
	for _, pool := range []string{"ses", "ses-other"} {
		h.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+pool, `{"vendor":"ses"}`)
	}
	add := func(tenant, domain string) api.Domain {
		return h.GetDomainWithKeys(servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains?reason="+secret,
			fmt.Sprintf(`{"tenant":%q,"domain":%q,"mode":"delegated","pool":"ses-other","labels":{"a":%q}}`, tenant, domain, secret))))
	}
	other, platform := add("other", "send.other.example"), add("house", "mail.platform.example")
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+other.ID+"/records/held/TXT", `{"values":["\"`+secret+`\""]}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"also_signs":"mail.platform.example"}`)
	rotation := servertest.Decode[api.BulkRotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"scope":{"tenant":"other"},"reason":"`+secret+`"}`))
	hook := servertest.Decode[api.CreatedWebhook](h, h.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"tenant":"other","url":"https://hooks.example/`+secret+`"}`)).Webhook
	h.AddToken(accounts.AccessToken{Scope: accounts.ScopeSigner, Pools: []string{"ses-other"}, EnforcesFrom: true, Note: secret})
	report := fmt.Sprintf(`{"items":[{"domain":%q,"selectors":[%q],"vendor":{"state":"failed","reason":%q}}],"account":{"kind":"ses","problem":"sandbox","message":%q}}`, other.Domain, other.Keys[0].Selector, secret, secret)
	if a := h.As("signer", "POST", "/v1/signers/ses-eu/in-use", report); a.Code != http.StatusOK {
		t.Fatal(a.Body)
	}
	var token string
	for one := range h.State().Accounts().Tokens() {
		if one.Note == secret {
			token = one.ID
		}
	}

	names := map[string]string{
		"tenant": "other", "pool": "ses-other", "domain": other.Domain, "from": other.Domain, "selector": other.Keys[0].Selector, "name": "ses-eu", "q": "other", "type": "TXT",
		"account": "ses-eu", "server": "ns1", "zone": "p-dns.test", "id": rotation.ID, "wait": "0", "cursor": "", "after": "",
	}
	known := []map[string]string{names}
	for _, also := range []map[string]string{{"domain": other.ID, "id": hook.ID, "name": "held", "from": "a@" + other.Domain}, {"domain": platform.Domain, "tenant": "house", "id": token}} {
		more := maps.Clone(names)
		maps.Copy(more, also)
		known = append(known, more)
	}

	// others is all that the callers must not change.
	others := func() string {
		m, b := h.State(), strings.Builder{}
		for d := range m.Domains(state.ID{}) {
			if d.Tenant != "acme" {
				fmt.Fprintf(&b, "%+v\n", *d)
			}
		}
		for one := range m.Accounts().Tenants("") {
			if one.ID != "acme" {
				fmt.Fprintf(&b, "%+v\n", *one)
			}
		}
		for v := range m.Vendors() {
			fmt.Fprintf(&b, "%+v\n", *v)
		}
		for _, path := range []string{"/v1/tokens", "/v1/pools", "/v1/zones", "/v1/servers", "/v1/webhooks/" + hook.ID, "/v1/rotations/" + rotation.ID} {
			b.WriteString(h.Do("GET", path, "").Body.String())
		}
		return regexp.MustCompile(`"serial":\d+`).ReplaceAllString(b.String(), "") // a zone's rises with each new name in it
	}
	limited := map[string]accounts.AccessToken{
		"a tenant":                           {Scope: "tenant:acme"},
		"a tenant's mail servers":            {Scope: accounts.ScopeSigner, Tenant: "acme"},
		"a tenant's without keys":            {Scope: accounts.ScopeSigner, Tenant: "acme", RemoteSigningOnly: true},
		"mail servers of a pool":             {Scope: accounts.ScopeSigner, Pools: []string{"default"}, EnforcesFrom: true},
		"another account at a vendor":        {Scope: accounts.ScopeSigner, Pools: []string{"ses"}, EnforcesFrom: true},
		"a connector that publishes records": {Scope: accounts.ScopeVendor, Vendor: "postmark", Pools: []string{"default"}},
		"web servers":                        {Scope: accounts.ScopeEdge},
	}
	for caller, made := range limited {
		h.Tokens[caller] = h.AddToken(made)
	}
	h.Tokens["a customer"], limited["a customer"] = h.AddSetupLink(own.ID), accounts.AccessToken{}
	// reads says what a caller learns by a request that is hidden from it.
	reads := func(caller, method, at, body string) (learns string, a servertest.Response) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if strings.HasPrefix(at, "/v1/events") || strings.HasPrefix(at, "/v1/dkim/changes") {
			cancel() // they wait for news
		}
		r := servertest.NewRequest(method, at, body).WithContext(ctx)
		r.Header.Set("Authorization", "Bearer "+h.Tokens[caller])
		r.Header.Set("Content-Type", "application/json")
		a = h.Send(r)
		hidden := []string{secret, other.Keys[0].Selector}
		if limited[caller].Pools == nil { // others sign with the platform's key too
			hidden = append(hidden, platform.Keys[0].Selector)
		}
		for _, s := range hidden {
			if strings.Contains(a.Body.String(), s) && !strings.Contains(at+body, s) {
				return s, a
			}
		}
		return "", a
	}
	var requests [][3]string
	for path := range h.Handler.Routes().OpenAPIDocuments {
		var doc document
		if err := json.Unmarshal(h.MustDo(http.StatusOK, "GET", path, "").Body.Bytes(), &doc); err != nil {
			t.Fatal(err)
		}
		requests = append(requests, doc.requests(known)...)
	}
	slices.SortFunc(requests, func(a, b [3]string) int { return slices.Compare(a[:], b[:]) })
	before, index := others(), h.State().Index()
	for _, r := range requests {
		for _, caller := range slices.Sorted(maps.Keys(limited)) {
			learns, a := reads(caller, r[0], r[1], r[2])
			if learns != "" {
				t.Errorf("%s reads %q with %s: %d %s", caller, learns, r, a.Code, a.Body)
			}
			if now := h.State().Index(); now != index {
				if index = now; others() != before {
					t.Fatalf("%s has changed something with %s: %d %s", caller, r, a.Code, a.Body)
				}
			}
		}
	}
	// The same requests show and change it to those who may do that.
	shown := map[string]bool{}
	for _, r := range requests {
		if learns, _ := reads("admin", r[0], r[1], r[2]); learns != "" && r[0] == "GET" {
			path, _, _ := strings.Cut(r[1], "?")
			shown[path] = true
		}
	}
	if len(shown) < 10 || others() == before {
		t.Errorf("an admin reads something at %d paths alone, or changes nothing: are the requests made up well?", len(shown))
	}
}
