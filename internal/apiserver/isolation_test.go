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
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/accounts"
)

// A fieldSchema is the subset of JSON Schema that the OpenAPI document uses.
type fieldSchema struct {
	Ref                  string `json:"$ref"`
	Type                 any
	Enum, Examples       []any
	Properties           map[string]*fieldSchema
	Required             []string
	Items                *fieldSchema
	AdditionalProperties any
}

// An openAPISchemaDocument is the union of the OpenAPI documents.
type openAPISchemaDocument struct {
	Paths map[string]map[string]struct {
		Parameters []struct {
			Name, In string
			Schema   *fieldSchema
		}
		RequestBody struct {
			Content map[string]struct{ Schema *fieldSchema }
		}
	}
	Components struct{ Schemas map[string]*fieldSchema }
}

// generateValue returns a value for the field name with schema s. It takes strings from names,
// which refer to another tenant's objects. Objects get only their required fields unless allFields
// is set.
func (d *openAPISchemaDocument) generateValue(s *fieldSchema,
	name string, names map[string]string, allFields bool) any {
	if s.Ref != "" {
		s = d.Components.Schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")]
	}
	kind, _ := s.Type.(string)
	if list, ok := s.Type.([]any); ok {
		// The type is nullable.
		kind, _ = list[0].(string)
	}
	switch {
	case kind == "object":
		out := map[string]any{}
		for field, property := range s.Properties {
			if allFields && field != "$schema" || slices.Contains(s.Required, field) {
				out[field] = d.generateValue(property, field, names, allFields)
			}
		}
		return out
	case kind == "array":
		return []any{d.generateValue(s.Items, strings.TrimSuffix(name, "s"), names, allFields)}
	case kind == "boolean":
		return true
	case names[name] != "" && kind == "string" && len(s.Enum) == 0:
		return names[name]
	case len(s.Examples) > 0:
		return s.Examples[0]
	case len(s.Enum) > 0:
		return s.Enum[0]
	case kind == "string":
		return "x"
	}
	return 1
}

// generateBodies returns a body with only the required fields, one with all fields, and one for
// each optional field added to the required ones.
func (d *openAPISchemaDocument) generateBodies(s *fieldSchema, names map[string]string) (list []string) {
	if s == nil {
		return []string{""}
	}
	add := func(v any) {
		text, _ := json.Marshal(v) // cannot fail for strings and numbers
		list = append(list, string(text))
	}
	minimal := d.generateValue(s, "", names, false).(map[string]any)
	full := d.generateValue(s, "", names, true).(map[string]any)
	add(minimal)
	add(full)
	for _, field := range slices.Sorted(maps.Keys(full)) {
		body := maps.Clone(minimal)
		body[field] = full[field]
		add(body)
	}
	return list
}

// generateRequests returns the method, path and body of requests for every operation in the
// document, for each of the name sets.
func (d *openAPISchemaDocument) generateRequests(nameSets []map[string]string) (list [][3]string) {
	for path, methods := range d.Paths {
		for method, op := range methods {
			for _, names := range nameSets {
				target, queries := path, []string{}
				for _, p := range op.Parameters {
					value := url.QueryEscape(fmt.Sprint(d.generateValue(p.Schema, p.Name, names, true)))
					if p.In == "query" {
						queries = append(queries, "?"+p.Name+"="+value)
					}
					target = strings.ReplaceAll(target, "{"+p.Name+"}", value)
				}
				bodies := d.generateBodies(op.RequestBody.Content["application/json"].Schema, names)
				for _, body := range bodies {
					list = append(list, [3]string{strings.ToUpper(method), target, body})
				}
				for _, query := range queries {
					list = append(list, [3]string{strings.ToUpper(method), target + query, bodies[0]})
				}
			}
		}
	}
	slices.SortFunc(list, func(a, b [3]string) int { return slices.Compare(a[:], b[:]) })
	return slices.Compact(list)
}

// A token is limited to the purpose for which it was issued. No request, with any combination of
// parameters, may read or change data that belongs to others.
func TestTokensCannotAccessOtherTenantsData(t *testing.T) {
	const secret = "zyzzyva" // marks all private data of the other tenant
	env := newTestEnv(t)
	own := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"other","name":"`+secret+`"}`)
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"house"}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{}`)
	const policy = "v=DMARC1; p=none; rua=mailto:" + secret + "@other.example"
	add := func(tenant, domain string) api.Domain {
		d := servertest.Decode[api.Domain](env, env.MustDo(http.StatusCreated, "POST", "/v1/domains?reason="+secret,
			fmt.Sprintf(`{"tenant":%q,"from":%q,"mode":"delegated","pool":"bulk"}`, tenant, domain)))
		env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"dmarc_policy":"`+policy+`"}`)
		return d
	}
	other := add("other", "send.other.example")
	platform := add("house", "mail.platform.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/"+other.ID,
		servertest.RecordPatch("held/TXT", `{"values":["\"`+secret+`\""]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"mail.platform.example"}`)
	rotation := servertest.Decode[api.Rotation](env,
		env.MustDo(http.StatusAccepted, "POST", "/v1/rotations", `{"tenant":"other","reason":"`+secret+`"}`))
	hook := servertest.Decode[api.CreatedWebhook](env,
		env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/`+secret+`"}`)).Webhook
	env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, Tenant: "other", Note: secret})
	var tokenID string
	for tok := range env.State().Accounts().Tokens() {
		if tok.Note == secret {
			tokenID = tok.ID
		}
	}

	names := map[string]string{
		"tenant":     "other",
		"pool":       "bulk",
		"domain":     other.Name,
		"from":       other.Name,
		"selector":   other.Keys[0].Selector,
		"name":       "mx1",
		"q":          "other",
		"type":       "TXT",
		"nameserver": "ns1",
		"zone":       "p-dns.test",
		"id":         rotation.ID,
		"wait":       "0",
		"cursor":     "",
		"after":      "",
	}
	nameSets := []map[string]string{names}
	for _, overrides := range []map[string]string{
		{"domain": other.ID, "id": hook.ID, "name": "held", "from": "a@" + other.Name},
		{"domain": platform.Name, "tenant": "house", "id": tokenID},
	} {
		merged := maps.Clone(names)
		maps.Copy(merged, overrides)
		nameSets = append(nameSets, merged)
	}

	// dumpOtherTenants returns a text dump of everything that the callers must not change.
	dumpOtherTenants := func() string {
		st, b := env.State(), strings.Builder{}
		for d := range st.Domains(state.ID{}) {
			if d.Tenant != "acme" {
				fmt.Fprintf(&b, "%+v\n", *d)
			}
		}
		for tenant := range st.Accounts().Tenants("") {
			if tenant.ID != "acme" {
				fmt.Fprintf(&b, "%+v\n", *tenant)
			}
		}
		for _, path := range []string{"/v1/tokens", "/v1/pools", "/v1/zones",
			"/v1/nameservers", "/v1/webhooks/" + hook.ID, "/v1/rotations/" + rotation.ID} {
			b.WriteString(env.Do("GET", path, "").Body.String())
		}
		// Omit zone serials, which rise whenever a name is added.
		return regexp.MustCompile(`"serial":\d+`).ReplaceAllString(b.String(), "")
	}
	limited := map[string]accounts.AccessToken{
		"a tenant's mail servers":         {Role: accounts.RoleSigner, Tenant: "acme"},
		"a tenant's keyless mail servers": {Role: accounts.RoleSigner, Tenant: "acme", RemoteSigningOnly: true},
		"web servers":                     {Role: accounts.RoleTLSProxy},
	}
	for caller, token := range limited {
		env.Tokens[caller] = env.AddToken(token)
	}
	env.Tokens["a customer"] = env.AddSetupLink(own.ID)
	limited["a customer"] = accounts.AccessToken{}
	// sendAndFindLeak sends a request, and returns the first string in the response that should be
	// hidden from the caller.
	sendAndFindLeak := func(caller, method, target, body string) (leaked string, resp servertest.Response) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if strings.HasPrefix(target, "/v1/dkim/changes") {
			cancel() // these requests would block waiting for changes
		}
		r := servertest.NewRequest(method, target, body).WithContext(ctx)
		r.Header.Set("Authorization", "Bearer "+env.Tokens[caller])
		r.Header.Set("Content-Type", "application/json")
		resp = env.Send(r)
		for _, s := range []string{secret, other.Keys[0].Selector, platform.Keys[0].Selector} {
			if strings.Contains(resp.Body.String(), s) && !strings.Contains(target+body, s) {
				return s, resp
			}
		}
		return "", resp
	}
	var doc openAPISchemaDocument
	if err := json.Unmarshal(servertest.MergedOpenAPIDocument(), &doc); err != nil {
		t.Fatal(err)
	}
	requests := doc.generateRequests(nameSets)
	slices.SortFunc(requests, func(a, b [3]string) int { return slices.Compare(a[:], b[:]) })
	before := dumpOtherTenants()
	index := env.State().Index()
	for _, r := range requests {
		for _, caller := range slices.Sorted(maps.Keys(limited)) {
			leaked, resp := sendAndFindLeak(caller, r[0], r[1], r[2])
			if leaked != "" {
				t.Errorf("%s read the hidden value %q with request %s: %d %s", caller, leaked, r, resp.Code, resp.Body)
			}
			if current := env.State().Index(); current != index {
				index = current
				if dumpOtherTenants() != before {
					t.Fatalf("%s changed another tenant's data with request %s: %d %s", caller, r, resp.Code, resp.Body)
				}
			}
		}
	}
	// As a control, the same requests must reveal and change that data for an admin.
	leakingPaths := map[string]bool{}
	for _, r := range requests {
		if leaked, _ := sendAndFindLeak("admin", r[0], r[1], r[2]); leaked != "" && r[0] == "GET" {
			path, _, _ := strings.Cut(r[1], "?")
			leakingPaths[path] = true
		}
	}
	if len(leakingPaths) < 10 || dumpOtherTenants() == before {
		t.Errorf("an admin saw hidden data at %d paths, want at least 10 and a change of the data; the generated requests may be invalid", len(leakingPaths))
	}
}
