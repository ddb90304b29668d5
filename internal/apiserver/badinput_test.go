package apiserver_test

import (
	"bytes"
	"cmp"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
)

// Each invalid input must produce a problem document with the appropriate status and the name of
// the field, and must leave the state unchanged.
func TestInvalidInputIsRejectedWithoutChanges(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.AddDomain("acme", "customer.example", api.ModeCNAME)
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/"+d.ID,
		servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.80"]}`))
	addDomain := func(body string) [3]string {
		return [3]string{"POST", "/v1/domains", strings.Replace(body, `{"from"`, `{"tenant":"acme","from"`, 1)}
	}
	importItem := func(fields string) [3]string {
		return [3]string{"POST", "/v1/import", `{"items":[{"tenant":"acme",` + fields + `}]}`}
	}
	addNamed := func(domain string) [3]string {
		return addDomain(fmt.Sprintf(`{"from":%q,"mode":"delegated"}`, domain))
	}
	putRecord := func(name, rrtype, body string) [3]string {
		return [3]string{"PATCH", "/v1/records/" + d.ID, servertest.RecordPatch(name+"/"+rrtype, body)}
	}
	patchPool := func(body string) [3]string { return [3]string{"PATCH", "/v1/pools/new", body} }
	const validA = `{"ttl":300,"values":["192.0.2.1"]}`
	long := strings.Repeat("a.", 127)
	label := strings.Repeat("a", 64)
	for name, c := range map[string]struct {
		request [3]string
		status  int
		field   string
		message string
	}{
		"malformed JSON": {addDomain(`{"from":`), 400, "", "ends in the middle"},
		"no body":        {addDomain(``), 400, "", "required"},
		"an array":       {addDomain(`[]`), 422, "", "object"},
		"trailing data": {addDomain(`{"from":"a.example.test","mode":"cname"} 1`),
			400, "", "after the JSON"},
		"duplicate JSON member": {addDomain(`{"from":"a.example.test","from":"b.example.test","mode":"cname"}`),
			400, "from", "more than once"},
		"an unknown field": {addDomain(`{"from":"a.example.test","mode":"cname","color":"red"}`),
			422, "color", "unknown field"},
		"field name in wrong case": {addDomain(`{"tenant":"acme","From":"a.example.test","mode":"cname"}`),
			422, "From", "not a field"},
		"an unknown query parameter": {[3]string{"GET", "/v1/domains?colour=red", ""},
			422, "colour", "unknown"},
		"a wrong type": {addDomain(`{"from":7,"mode":"cname"}`), 422, "from", "string"},
		"a missing field": {addDomain(`{"tenant":"acme","mode":"cname"}`),
			422, "from", "missing"},
		"a missing field in a list": {[3]string{"PATCH", "/v1/records/p-dns.test",
			`{"items":[{"name":"a"}]}`}, 422, "items[0].type", "missing"},
		"an unknown mode": {addDomain(`{"from":"a.example.test","mode":"both"}`),
			422, "mode", "one of"},
		"a long name":       {addNamed(long + "example.test"), 422, "from", "bytes"},
		"a long label":      {addNamed(label + ".example.test"), 422, "from", "63"},
		"two dots":          {addNamed("a..example.test"), 422, "from", "empty label"},
		"a leading dot":     {addNamed(".example.test"), 422, "from", "empty label"},
		"one label":         {addNamed("localhost"), 422, "from", "two labels"},
		"a wildcard":        {addNamed("*.example.test"), 422, "from", "wildcard"},
		"a blank in a name": {addNamed("bü cher.example.test"), 422, "from", "(A-label) form"},
		"a space":           {addNamed("a b.example.test"), 422, "from", "not allowed"},
		"a NUL": {addDomain(`{"from":"a\u0000.example.test","mode":"cname"}`),
			400, "from", "NUL"},
		"an address":      {addNamed("192.0.2.1"), 422, "from", "address"},
		"a public suffix": {addNamed("co.uk"), 422, "from", "public suffix"},
		"the registrable domain": {importItem(`"domain":"customer.co.uk","mode":"delegated"`),
			422, "domain", "registered domain"},
		"a platform zone": {addNamed("x.p-dns.test"), 409, "from", "platform zone"},
		"an unknown pool": {addDomain(`{"from":"a.example.test","mode":"cname","pool":"nope"}`),
			422, "pool", "no pool"},
		"existing domain with different pool": {addDomain(`{"from":"send.customer.example","mode":"delegated","pool":"both"}`), 409, "pool", "already exists"},
		"invalid ID for new tenant": {[3]string{"POST", "/v1/tenants", `{"id":"No Body"}`},
			422, "id", "1 to 48 characters from A-Z, a-z"},
		"a bad selector":              {importItem(`"domain":"a.example.test","mode":"cname","dkim_selectors":["s1","-x","s3"]`), 422, "dkim_selectors[1]", "letter or digit"},
		"one selector":                {importItem(`"domain":"a.example.test","mode":"cname","dkim_selectors":["s1"]`), 422, "dkim_selectors", "2 or 3"},
		"names of a delegated domain": {importItem(`"domain":"a.example.test","mode":"delegated","return_path_domain":"b.a.example.test"`), 422, "return_path_domain", "CNAME mode"},
		"signing_scope without a key": {importItem(`"domain":"a.example.test","mode":"cname","signing_scope":"example.test"`), 422, "signing_scope", "keys"},
		"invalid DMARC policy":        {importItem(`"domain":"a.example.test","mode":"cname","dmarc_policy":"p=reject"`), 422, "dmarc_policy", ""},
		"a changed policy with psd": {[3]string{"PATCH", "/v1/domains/" + d.ID,
			`{"dmarc_policy":"v=DMARC1; p=none; psd=y"}`}, 422, "dmarc_policy", "psd"},
		"a pool's policy without p": {patchPool(`{"dmarc_policy":"v=DMARC1"}`),
			422, "dmarc_policy", "p=none"},
		"truncated pool DMARC policy": {patchPool(`{"dmarc_policy":"v=DMARC1; p="}`),
			422, "dmarc_policy", "name=value"},
		"targets in delegated mode": {importItem(`"domain":"a.example.test","mode":"delegated","cname_targets":{"bounce":"b.p-dns.test"}`), 422, "cname_targets", ""},
		"private key not in PEM":    {importItem(`"domain":"a.example.test","mode":"cname","existing_keys":[{"selector":"s","private_key":"MIIB"}]`), 422, "existing_keys[0].private_key", ""},
		"a record outside the domain": {putRecord("www.customer.example.", "A", validA),
			422, "items[0].name", "outside"},
		"a record with a doubled name": {putRecord("www.customer.example", "A", validA),
			422, "items[0].name", "relative"},
		"a managed name": {putRecord("_dmarc", "TXT", `{"ttl":300,"values":["v=DMARC1"]}`),
			422, "items[0].values", "managed"},
		"a managed MX": {putRecord("bounce", "MX",
			`{"ttl":3600,"values":["10 mx.example.test."]}`), 422, "items[0].values", "managed"},
		"a relative target": {putRecord("www", "CNAME", `{"ttl":300,"values":["click"]}`),
			422, "items[0].values[0]", "use click.send.customer.example."},
		"a relative MX": {putRecord("www", "MX",
			`{"ttl":300,"values":["10 mx1.example.test","20 mail"]}`), 422,
			"items[0].values[1]", "use mail.send.customer.example."},
		"a target @": {putRecord("www", "CNAME", `{"ttl":300,"values":["@"]}`),
			422, "items[0].values[0]", "use send.customer.example."},
		"a managed SOA": {putRecord("@", "SOA", validA), 422, "items[0].type", "managed"},
		"a CNAME beside other data": {putRecord("www", "CNAME",
			`{"ttl":300,"values":["a.example.test."]}`), 422, "items[0].type", "CNAME"},
		"two CNAMEs": {putRecord("x", "CNAME",
			`{"ttl":300,"values":["a.example.test.","b.example.test."]}`), 422, "items[0].values", ""},
		"a TTL too low": {putRecord("x", "A", `{"ttl":59,"values":["192.0.2.1"]}`),
			422, "items[0].ttl", "60"},
		"a TTL too high": {putRecord("x", "A", `{"ttl":86401,"values":["192.0.2.1"]}`),
			422, "items[0].ttl", "86400"},
		"a negative TTL": {putRecord("x", "A", `{"ttl":-1,"values":["192.0.2.1"]}`),
			422, "items[0].ttl", ""},
		"an unknown type": {putRecord("x", "NOPE", validA), 422, "items[0].type", ""},
		"a meta type": {putRecord("x", "AXFR", validA),
			422, "items[0].type", "authd supports only"},
		"an A with an IPv6 address": {putRecord("x", "A", `{"ttl":300,"values":["2001:db8::1"]}`),
			422, "items[0].values", "2001:db8::1"},
		"no values": {putRecord("x", "A", `{"values":[],"replace_all_types":true}`),
			422, "items[0].values", ""},
		"a record of a CNAME domain": {[3]string{"PATCH", "/v1/records/customer.example",
			servertest.RecordPatch("x/A", validA)}, 422, "name", "CNAME mode"},
		"a reserved platform name": {[3]string{"PATCH", "/v1/records/p-dns.test",
			servertest.RecordPatch("x.dkim/A", validA)}, 422, "items[0].name", "managed"},
		"unknown platform zone": {[3]string{"PATCH", "/v1/records/example.test",
			servertest.RecordPatch("x/A", validA)}, 404, "zone", `platform zone or domain "example.test" not found`},
		"invalid contact": {[3]string{"PATCH", "/v1/zones/q-dns.test",
			`{"contact":"hostmaster"}`}, 422, "contact", "mail address"},
		"a contact with two @": {[3]string{"PATCH", "/v1/zones/q-dns.test",
			`{"contact":"a@b@q-dns.test"}`}, 422, "contact", "mail address"},
		"reserved name server name": {[3]string{"PATCH", "/v1/nameservers/spf",
			`{"addresses":["203.0.113.1"]}`}, 422, "name", "is managed"},
		"signing enabled on primary name server": {[3]string{"PATCH", "/v1/nameservers/ns3",
			`{"addresses":["192.0.2.1"],"signs_zones":true}`}, 422, "name", "only its addresses can be set"},
		"primary name server marked down": {[3]string{"PATCH", "/v1/nameservers/ns1", `{"down":true}`},
			422, "name", "only its addresses"},
		"marked down with addresses": {[3]string{"PATCH", "/v1/nameservers/copy",
			`{"down":true,"addresses":["203.0.113.1"]}`}, 422, "down", "separate request"},
		"new secondary without addresses": {[3]string{"PATCH", "/v1/nameservers/copy", `{}`},
			422, "addresses", "at least one"},
		"a name server's bad address": {[3]string{"PATCH", "/v1/nameservers/ns3",
			`{"addresses":["192.0.2.1","example"]}`}, 422, "addresses[1]", "IP address"},
		"SPF term that needs lookups": {patchPool(`{"spf":["a:example.test"]}`), 422, "spf[0]", "lookups"},
		"SPF allowing all addresses": {patchPool(`{"spf":["ip4:0.0.0.0/0"]}`),
			422, "spf[0]", "every address"},
		"invalid SPF all qualifier": {patchPool(`{"spf_all":"+all"}`), 422, "spf_all", "~all"},
		"invalid MX host":           {patchPool(`{"mx":["10 mx"]}`), 422, "mx[0]", "two labels"},
		"an MX preference too high": {patchPool(`{"mx":["65536 mx.example.test"]}`),
			422, "mx[0]", "65535"},
		"mistyped tracking address": {patchPool(`{"tracking":["192.0.2.800"]}`), 422, "tracking[0]", "IP"},
		"two tracking hosts":        {patchPool(`{"tracking":["a.test","::1"]}`), 422, "tracking", "one"},
		"a whole CAA record":        {patchPool(`{"caa":["0 issue ca.test"]}`), 422, "caa[0]", "domain"},
		"no algorithms":             {patchPool(`{"algorithms":[]}`), 422, "algorithms", ""},
		"invalid period":            {patchPool(`{"rotation_days":9999999}`), 422, "rotation_days", "730"},
		"a period too short":        {patchPool(`{"rotation_days":22}`), 422, "rotation_days", "23"},
		"unsupported algorithm": {patchPool(`{"algorithms":["rsa1024"]}`),
			422, "algorithms[0]", "rsa1024"},
		"invalid pool ID": {[3]string{"PATCH", "/v1/pools/No_Good", `{}`}, 422, "pool", "a-z"},
		"removing a pool in use": {[3]string{"DELETE", "/v1/pools/default", ""},
			409, "pool", "domains"},
		"removing a zone in use": {[3]string{"DELETE", "/v1/zones/p-dns.test", ""},
			409, "zone", "domain"},
		"existing tenant with different name": {[3]string{"POST", "/v1/tenants", `{"id":"acme","name":"Other"}`},
			409, "id", "already"},
		"an unknown role": {[3]string{"POST", "/v1/tokens", `{"role":"root"}`},
			422, "role", "tls_proxy"},
		"a missing role": {[3]string{"POST", "/v1/tokens", `{}`}, 422, "role", "tls_proxy"},
		"a role with a suffix": {[3]string{"POST", "/v1/tokens", `{"role":"app:acme"}`},
			422, "role", "tls_proxy"},
		"subnet with host bits": {[3]string{"POST", "/v1/tokens",
			`{"role":"staff","allowed_subnets":["192.0.2.1/24"]}`}, 422, "allowed_subnets[0]", "192.0.2.0/24"},
		"expiry in the past": {[3]string{"POST", "/v1/tokens",
			`{"role":"staff","expires_at":"2020-01-01T00:00:00Z"}`}, 422, "expires_at", "past"},
		"expiry after year 9999": {[3]string{"POST", "/v1/tokens",
			`{"role":"staff","expires_at":"9999-12-31T23:59:59-23:00"}`}, 422, "expires_at", "after the year 9999"},
		"change of tenant": {[3]string{"PATCH", "/v1/domains/" + d.ID, `{"tenant":"globex"}`},
			422, "tenant", ""},
		"immediate deletion without reason": {[3]string{"POST", "/v1/domains/" + d.ID + "/purge", ""},
			422, "reason", "reason"},
		"invalid wait value": {[3]string{"DELETE", "/v1/domains/" + d.ID + "?wait=forever", ""},
			422, "wait", "one of"},
		"invalid cursor": {[3]string{"GET", "/v1/domains?cursor=abc", ""},
			422, "cursor", "invalid cursor"},
		"a limit too high": {[3]string{"GET", "/v1/domains?limit=1001", ""},
			422, "limit", "1000"},
		"unknown domain name": {[3]string{"GET", "/v1/domains/nobody.example", ""},
			404, "domain", `domain "nobody.example" not found`},
		"unknown domain ID": {[3]string{"GET", "/v1/domains/" + strings.Repeat("a", 26), ""},
			404, "domain", "ID"},
		"a node without a port": {[3]string{"POST", "/v1/cluster/nodes/node-1/address",
			`{"peer_address":"192.0.2.1"}`}, 422, "peer_address", "host:port"},
		"remove unknown node": {[3]string{"DELETE", "/v1/cluster/nodes/node-9", ""},
			404, "id", `node "node-9" not found`},
		"empty import": {[3]string{"POST", "/v1/import", `{"items":[]}`},
			422, "items", "items is empty"},
		"import with unknown field": {[3]string{"POST", "/v1/import",
			`{"items":[{"tenant":"acme","owner":"x"}]}`}, 422, "items[0].owner", "not a field"},
		"unknown path":           {[3]string{"GET", "/v1/nothing", ""}, 404, "", "unknown path"},
		"path traversal":         {[3]string{"GET", "/v1/../etc/passwd", ""}, 404, "", "unknown path"},
		"escaped path traversal": {[3]string{"GET", "/v1/%2e%2e/etc", ""}, 404, "", "unknown path"},
		"a trailing slash":       {[3]string{"GET", "/v1/tenants/", ""}, 404, "", "unknown path"},
		"unsupported method":     {[3]string{"DELETE", "/v1/tenants", ""}, 405, "", "DELETE"},
		"CORS preflight":         {[3]string{"OPTIONS", "/v1/tenants", ""}, 405, "", "OPTIONS"},
		"a long URI": {[3]string{"GET", "/v1/domains/" + strings.Repeat("a", 9000), ""},
			414, "", "8192"},
		"non-numeric after in the audit log": {[3]string{"GET", "/v1/audit?after=x", ""}, 422, "after", "integer"},
		"details of unknown domain": {[3]string{"GET", "/v1/domains/nobody.example/details", ""},
			404, "domain", `domain "nobody.example" not found`},
	} {
		t.Run(name, func(t *testing.T) {
			env := env.forSubtest(t)
			before := env.EncodedState()
			resp := env.Do(c.request[0], c.request[1], c.request[2])
			p := resp.Problem
			if c.request[1] == "/v1/import" && resp.Code == http.StatusOK {
				p = *cmp.Or(servertest.Decode[api.ImportBatchResult](t, resp).Results[0].Problem, &p)
				resp.Code = p.Status
			}
			if resp.Code != c.status || p.Field != c.field || !strings.Contains(p.Detail, c.message) {
				t.Errorf("got %d for field %q: %s\nwant %d for field %q, containing: %s",
					resp.Code, p.Field, resp.Body, c.status, c.field, c.message)
			}
			if !bytes.Equal(before, env.EncodedState()) {
				t.Error("the rejected request changed the state")
			}
			if c.status == http.StatusMethodNotAllowed && resp.Header().Get("Allow") == "" {
				t.Error("405 response has no Allow header")
			}
			if got := resp.Header().Get("Access-Control-Allow-Origin"); got != "" {
				t.Errorf("Access-Control-Allow-Origin = %q, want none", got)
			}
		})
	}
}

// A body that the operation would ignore must be rejected, so that the caller does not assume that
// it took effect.
func TestUnexpectedBodyIsRejected(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://receiver.example/"}`)
	hook := servertest.Decode[api.WebhookList](env, env.Do("GET", "/v1/webhooks", "")).Items[0].ID
	env.AddDelegatedDomain("acme", "send.customer.example")
	for _, c := range []struct{ method, path, body string }{
		{"POST", "/v1/webhooks/" + hook + "/replay", `{"after":3}`},
		{"POST", "/v1/domains/send.customer.example/verify", `{"records":["send.customer.example"]}`},
		{"DELETE", "/v1/domains/send.customer.example", `{"reason":"the customer asked for it"}`},
	} {
		before := env.State().Index()
		resp := env.Do(c.method, c.path, c.body)
		if resp.Code != http.StatusUnprocessableEntity ||
			!strings.Contains(resp.Problem.Detail, "does not accept a request body") {
			t.Errorf("%s %s %s = %d %s, want 422 about the body", c.method, c.path, c.body, resp.Code, resp.Body)
		}
		if env.State().Index() != before {
			t.Errorf("%s %s was rejected, but reached the log", c.method, c.path)
		}
		resp = env.Do(c.method, c.path, " {}\n")
		if resp.Code/100 != 2 {
			t.Errorf("%s %s with an empty object = %d %s, want success", c.method, c.path, resp.Code, resp.Body)
		}
	}
}

func TestOversizedBodyReturns413(t *testing.T) {
	env := newTestEnv(t)
	before := env.EncodedState()
	for name, c := range map[string]struct {
		path string
		size int
	}{
		"default": {"/v1/tenants", api.MaxBodySize + 1},
		"import":  {"/v1/import", domains.MaxImportBodySize + 1},
	} {
		t.Run(name, func(t *testing.T) {
			env := env.forSubtest(t)
			body := `{"id":"x","name":"` + strings.Repeat(" ", c.size-20) + `"}`
			for _, length := range []int64{int64(len(body)), -1} {
				// Send the body with a Content-Length, and then chunked.
				r := httptest.NewRequest("POST", c.path, strings.NewReader(body))
				r.ContentLength = length
				r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
				resp := env.Send(r)
				if resp.Code != http.StatusRequestEntityTooLarge || resp.Problem.Code != "too_large" {
					t.Errorf("POST with Content-Length %d = %d %.300s, want 413 too_large",
						length, resp.Code, resp.Body)
				}
			}
		})
	}
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("a rejected request changed the state")
	}
}

func TestMaxSizeBodyIsAccepted(t *testing.T) {
	env := newTestEnv(t)
	body := `{"id":"x","name":"X"}`
	body += strings.Repeat(" ", api.MaxBodySize-len(body))
	env.MustDo(http.StatusCreated, "POST", "/v1/tenants", body)
}

func TestUnsupportedHeadersAreRejected(t *testing.T) {
	env := newTestEnv(t)
	for name, c := range map[string]struct {
		header, value string
		status        int
		field         string
	}{
		"a compressed body":     {"Content-Encoding", "gzip", 415, "Content-Encoding"},
		"an unknown media type": {"Content-Type", "text/csv", 415, "Content-Type"},
		"a form": {"Content-Type",
			"application/x-www-form-urlencoded", 415, "Content-Type"},
		"idempotency key with control character": {"Idempotency-Key", "a\tb", 422, "Idempotency-Key"},
		"idempotency key too long":               {"Idempotency-Key", strings.Repeat("a", 256), 422, "Idempotency-Key"},
		"unsupported precondition":               {"If-Match", `"1"`, 501, "If-Match"},
	} {
		t.Run(name, func(t *testing.T) {
			env := env.forSubtest(t)
			before := env.EncodedState()
			r := httptest.NewRequest("POST", "/v1/tenants", strings.NewReader(`{"id":"x"}`))
			r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
			r.Header.Set(c.header, c.value)
			if resp := env.Send(r); resp.Code != c.status || resp.Problem.Field != c.field {
				t.Errorf("POST with header %s = %d %s, want %d for field %q",
					c.header, resp.Code, resp.Body, c.status, c.field)
			}
			if !bytes.Equal(before, env.EncodedState()) {
				t.Error("the rejected request changed the state")
			}
		})
	}
}

// A request body may contain private keys, so neither errors nor logs may quote it.
func TestErrorsDoNotEchoRequestBody(t *testing.T) {
	env := newTestEnv(t)
	for _, body := range []string{
		`{"domain":"a.example.test","mode":"cname","existing_keys":[{"private_key":"SECRET-HALF"}],"x":1}`,
		`{"domain":"a.example.test","mode":"cname","existing_keys":[{"private_key":"SECRET-HALF"}]`,
		`{"domain":"a.example.test","mode":"cname","existing_keys":[{"private_key":"SECRET-HALF","selector":1}]}`,
	} {
		resp := env.Do("POST", "/v1/import", `{"items":[`+body+`]}`)
		if resp.Code < 400 || strings.Contains(resp.Body.String(), "SECRET-HALF") {
			t.Errorf("import = %d %s, want an error without the private key", resp.Code, resp.Body)
		}
	}
	if strings.Contains(env.LogBuffer.String(), "SECRET-HALF") {
		t.Error("the log contains the private key")
	}
}

func TestRepeatedSlashesAreCollapsedWithoutRedirect(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for _, path := range []string{"/v1/dkim//send.customer.example",
		"//v1//dkim/send.customer.example", "/v1/domains///send.customer.example"} {
		if resp := env.Do("GET", path, ""); resp.Code != http.StatusOK {
			t.Errorf("GET %s = %d %s, want 200", path, resp.Code, resp.Body)
		}
	}
	for _, path := range []string{"/v1/domains/../tenants", "/v1/./tenants", "/v1/domains/%2e%2e/tenants"} {
		if resp := env.Do("GET", path, ""); resp.Code != http.StatusNotFound || resp.Header().Get("Location") != "" {
			t.Errorf("GET %s = %d with Location %q, want 404 without a redirect",
				path, resp.Code, resp.Header().Get("Location"))
		}
	}
}

func TestEmptyFilterNeverWidensList(t *testing.T) {
	env := newTestEnv(t)
	for query, want := range map[string]int{
		"/v1/domains?tenant=":                  http.StatusUnprocessableEntity,
		"/v1/domains?limit=5&tenant":           http.StatusUnprocessableEntity,
		"/v1/domains?from=":                    http.StatusUnprocessableEntity,
		"/v1/domains?pool=":                    http.StatusUnprocessableEntity,
		"/v1/domains?rotation=":                http.StatusUnprocessableEntity,
		"/v1/audit?domain=":                    http.StatusUnprocessableEntity,
		"/v1/domains?cursor=&q=&state=":        http.StatusOK,
		"/v1/alignment?tenant=&from=a.example": http.StatusOK,
	} {
		if resp := env.Do("GET", query, ""); resp.Code != want {
			t.Errorf("GET %s = %d, want %d: %s", query, resp.Code, want, resp.Body)
		}
	}
}
