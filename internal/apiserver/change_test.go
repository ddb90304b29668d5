package apiserver_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state/platform"
)

// lastChange returns the old and new values in the events of the last write, and their messages.
func (env *testEnv) lastChange() (change api.Change, message string) {
	env.Helper()
	for e := range env.State().AuditLog().EventsAfter(0) {
		if e.RaftIndex != env.State().Index() {
			continue
		}
		if err := json.Unmarshal(e.Data, &change); err != nil {
			env.Fatal(err)
		}
		message += api.Event(*e).Summary()
	}
	return change, message
}

// leafValues returns the strings, numbers and booleans in a decoded JSON value.
func leafValues(v any) (list []string) {
	switch v := v.(type) {
	case nil:
	case []any:
		for _, item := range v {
			list = append(list, leafValues(item)...)
		}
	case map[string]any:
		for _, item := range v {
			list = append(list, leafValues(item)...)
		}
	default:
		list = append(list, fmt.Sprint(v))
	}
	return list
}

// The values in the audit log must be those that GET returned before and after the change.
func TestAuditLogShowsEveryChangedField(t *testing.T) {
	for _, c := range patchableResources {
		if strings.HasPrefix(c.path, "/v1/domains/") || strings.HasPrefix(c.path, "/v1/tenants/") {
			continue // not part of the platform's configuration
		}
		env, _ := newPatchableResourcesEnv(t)
		// The log omits defaults, which GET fills in.
		env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"name":"Mailer","color":"#000001"}`)
		get := func() string { return env.getWithoutSerials(c.path) }
		send := func(body string) servertest.Response { return env.Do(c.method, c.path, body) }
		check := func(body string, logged map[string]string) {
			for name, text := range logged {
				value := servertest.Decode[any](env, env.MustDo(http.StatusOK, "GET", c.path, ""))
				for part := range strings.SplitSeq(name, ".") {
					object, _ := value.(map[string]any)
					value = object[part]
					if !strings.Contains(body, `"`+part+`":`) {
						t.Errorf("%s %s logged the field %s", c.path, body, name)
					}
				}
				for _, want := range leafValues(value) {
					if name != "logo" && !strings.Contains(text, want) {
						t.Errorf("%s %s logged %s = %q, want it to contain %q", c.path, body, name, text, want)
					}
				}
			}
		}
		initial := env.CurrentState
		for _, body := range env.singleFieldChanges(c.path, c.body, send, get) {
			send(body)
			change, _ := env.lastChange()
			if len(change.Before) != 1 || len(change.After) != 1 {
				t.Errorf("%s %s logged %+v, want one old and one new value", c.path, body, change)
			}
			check(body, change.After)
			env.CurrentState = initial
			check(body, change.Before)
		}
	}
}

func TestAuditLogDescribesChanges(t *testing.T) {
	env := newTestEnv(t)
	const records = "/v1/records/other.test"
	long := strings.Repeat("x", 400)
	for _, c := range []struct{ method, path, body, want string }{
		{"PATCH", "/v1/pools/new", `{"spf":["ip4:192.0.2.7"]}`, "The pool new was added."},
		{"PATCH", "/v1/pools/new", `{"open":true,"tracking":["edge.example"]}`,
			`The option "open" was turned on. The link targets changed to edge.example.`},
		{"DELETE", "/v1/pools/new", "", "the SPF list ip4:192.0.2.7,"},
		{"PATCH", "/v1/zones/other.test", `{"contact":"a@p-dns.test"}`, "The zone other.test was added."},
		{"PATCH", "/v1/zones/other.test", `{"contact":"b@p-dns.test"}`, "from a@p-dns.test to b@p-dns.test"},
		{"PATCH", records, servertest.RecordPatch("a/A", `{"values":["192.0.2.1"]}`),
			`The record a.other.test A changed to "192.0.2.1 (TTL 300)".`},
		{"PATCH", records, servertest.RecordPatch("a/A", `{"add":["192.0.2.2"]}`),
			`from "192.0.2.1 (TTL 300)" to "192.0.2.1, 192.0.2.2 (TTL 300)"`},
		{"PATCH", records, servertest.RecordPatch("a/CNAME", `{"values":["b.example."],"replace_all_types":true}`),
			`192.0.2.2 (TTL 300)" to none. The record a.other.test CNAME changed to "b.example. `},
		{"PATCH", records, servertest.RecordPatch("b/TXT", `{"values":["`+long+`"]}`),
			`updated. The record b.other.test TXT changed to "` + long + `"`},
		{"PATCH", records, servertest.RecordPatch("b/MX", `{"values":["10 mx.example."]}`), `to "10 mx.example. `},
		{"PATCH", records, servertest.RecordPatch("b/SRV", `{"values":["1 2 3 ."]}`), `to "\# 7 00010002000300 `},
		{"DELETE", "/v1/zones/other.test", "", `the record b.other.test MX "10 mx.example. (TTL 300)",`},
		{"PATCH", "/v1/nameservers/ns3", `{"addresses":["192.0.2.3"]}`, "added. It has the addresses 192.0.2.3"},
		{"PATCH", "/v1/nameservers/ns3", `{"addresses":["192.0.2.4"]}`, "from 192.0.2.3 to 192.0.2.4"},
		{"DELETE", "/v1/nameservers/ns3", "", "deleted. It had the addresses 192.0.2.4"},
		{"PATCH", "/v1/nameservers/copy", `{"addresses":["192.0.2.5"]}`, "added. It has the addresses 192.0.2.5"},
		{"PATCH", "/v1/nameservers/copy?reason=x", `{"down":true}`, "It is marked down."},
		{"DELETE", "/v1/nameservers/copy", "", "deleted. It had the addresses 192.0.2.5"},
		{"POST", "/v1/tokens", `{"role":"staff"}`, "added. It has the role staff"},
	} {
		resp := env.Do(c.method, c.path, c.body)
		if _, got := env.lastChange(); resp.Code >= 300 || !strings.Contains(got, c.want) {
			t.Errorf("%s %s %s = %d and logged %q, want %q", c.method, c.path, c.body, resp.Code, got, c.want)
		}
	}
}

// The node that receives a request may not have seen the value that the request replaces.
func TestAuditLogShowsValueThatWasReplaced(t *testing.T) {
	env := newTestEnv(t)
	p, _ := env.State().PlatformConfig().Pool("default")
	spec := p.PoolSpec
	spec.DMARC = "v=DMARC1; p=none"
	env.CommandBeforeNextProposal = platform.PutPool{ID: "default", Spec: spec}
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"dmarc_policy":"v=DMARC1; p=reject"}`)
	if change, _ := env.lastChange(); change.Before["dmarc_policy"] != spec.DMARC {
		t.Errorf("old values = %v, want the policy %q", change.Before, spec.DMARC)
	}
}

func TestAuditLogOmitsSecrets(t *testing.T) {
	env, _ := newPatchableResourcesEnv(t)
	secondary := servertest.Decode[api.SecondaryConfig](env,
		env.MustDo(http.StatusOK, "GET", "/v1/nameservers/copy/config", ""))
	token := servertest.Decode[api.CreatedToken](env,
		env.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"staff"}`))
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/copy", "")
	for e := range env.State().AuditLog().EventsAfter(0) {
		data := string(e.Data)
		if strings.Contains(data, string(secondary.TSIGSecret)) || strings.Contains(data, string(token.Secret)) {
			t.Errorf("event %s contains a secret: %s", e.Type, data)
		}
	}
}

func TestAuditLogCountsValuesThatDoNotFit(t *testing.T) {
	env := newTestEnv(t)
	var items []string
	for i := range 100 {
		items = append(items, fmt.Sprintf(`{"name":"t%d","type":"TXT","values":["%s"]}`, i, strings.Repeat("x", 200)))
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test", `{"items":[`+strings.Join(items, ",")+`]}`)
	change, message := env.lastChange()
	if len(change.After)+change.OmittedFields != len(items) || !strings.HasSuffix(message, "more changes.") {
		t.Errorf("logged %d values and omitted %d, want %d in all and a message that says so",
			len(change.After), change.OmittedFields, len(items))
	}
}

func TestAuditLogShowsOldValuesOfTenantsAndDomains(t *testing.T) {
	env := newTestEnv(t)
	domain := "/v1/domains/" + env.AddDelegatedDomain("acme", "send.acme.example").ID
	for _, c := range []struct{ path, body, want string }{
		{"/v1/tenants/acme", `{"name":"%s"}`, "%s"},
		{domain, `{"dmarc_policy":"v=DMARC1; p=none; rua=mailto:%s@customer.example"}`, "mailto:%s"},
		{strings.Replace(domain, "domains", "records", 1),
			`{"items":[{"name":"note","type":"TXT","values":["%s"]}]}`, `"%s"`},
	} {
		env.MustDo(http.StatusOK, "PATCH", c.path, fmt.Sprintf(c.body, "first"))
		env.MustDo(http.StatusOK, "PATCH", c.path, fmt.Sprintf(c.body, "second"))
		change, _ := env.lastChange()
		before, after := fmt.Sprintf(c.want, "first"), fmt.Sprintf(c.want, "second")
		if len(change.Before) != 1 || !strings.Contains(fmt.Sprint(change.Before), before) ||
			!strings.Contains(fmt.Sprint(change.After), after) {
			t.Errorf("PATCH %s logged %+v, want only %s -> %s", c.path, change, before, after)
		}
	}
}
