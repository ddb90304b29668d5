package platform_test

import (
	"bytes"
	"net/http"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// forZoneAndDomain runs a subtest against the records of a platform zone and another against those
// of a domain.
func forZoneAndDomain(t *testing.T, run func(env *testEnv, records string)) {
	for _, name := range []string{"platform zone", "domain"} {
		t.Run(name, func(t *testing.T) {
			env := newTestEnv(t)
			records := "/v1/zones/p-dns.test/records/"
			if name == "domain" {
				records = "/v1/domains/" + env.AddDelegatedDomain("acme", "send.customer.example").ID + "/records/"
			}
			run(env, records)
		})
	}
}

// A certificate for a name and its wildcard needs two ACME challenges at one name, possibly from
// two clients (RFC 8555, section 8.4).
func TestPatchRecordAddsAndRemovesValues(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		path := records + "_acme-challenge/TXT"
		checkRRset := func(resp servertest.Response, ttl uint32, want ...string) {
			env.Helper()
			if got := servertest.Decode[api.RRset](env, resp); got.TTL != ttl || !slices.Equal(got.Values, want) || got.Type != "TXT" || got.Name != "_acme-challenge" {
				env.Errorf("RRset = %+v, want _acme-challenge TXT with TTL %d and values %q", got, ttl, want)
			}
		}
		checkRRset(env.MustDo(http.StatusOK, "PATCH", path, `{"add":["for-the-name"]}`), 300, `"for-the-name"`)
		checkRRset(env.MustDo(http.StatusOK, "PATCH", path, `{"add":["for-the-wildcard"],"ttl":60}`), 60, `"for-the-name"`, `"for-the-wildcard"`)
		checkRRset(env.MustDo(http.StatusOK, "PATCH", path, `{"remove":["for-the-name"]}`), 60, `"for-the-wildcard"`)
		checkRRset(env.MustDo(http.StatusOK, "PATCH", path, `{"remove":["for-the-name"]}`), 60, `"for-the-wildcard"`)
		checkRRset(env.MustDo(http.StatusOK, "GET", path, ""), 60, `"for-the-wildcard"`)
		last := env.MustDo(http.StatusOK, "PATCH", path, `{"remove":["for-the-wildcard"]}`)
		checkRRset(last, 0)
		if last.Header().Get("ETag") != "" {
			env.Error("removing the last value returned an ETag, want none")
		}
		env.MustDo(http.StatusNotFound, "GET", path, "")
	})
}

// Users of PowerDNS, deSEC and others have long asked for this. With two requests, resolvers could
// cache the name as missing in between (RFC 2308, section 5).
func TestReplaceAddressesWithCNAMEAtomically(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		env.MustDo(http.StatusOK, "PUT", records+"www/A", `{"ttl":300,"values":["192.0.2.1"]}`)
		env.MustDo(http.StatusOK, "PUT", records+"www/AAAA", `{"ttl":300,"values":["2001:db8::1"]}`)
		env.MustDo(http.StatusUnprocessableEntity, "PUT", records+"www/CNAME", `{"ttl":300,"values":["cdn.example."]}`)
		env.MustDo(http.StatusOK, "PUT", records+"www/CNAME?only=true", `{"ttl":300,"values":["cdn.example."]}`)
		env.MustDo(http.StatusNotFound, "GET", records+"www/A", "")
		env.MustDo(http.StatusNotFound, "GET", records+"www/AAAA", "")
		env.MustDo(http.StatusOK, "PUT", records+"www/A?only=true", `{"ttl":300,"values":["192.0.2.1"]}`)
		env.MustDo(http.StatusNotFound, "GET", records+"www/CNAME", "")
	})
}

func TestInvalidRecordChangesHaveNoEffect(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		env.MustDo(http.StatusOK, "PUT", records+"www/A", `{"ttl":300,"values":["192.0.2.1"]}`)
		before := env.EncodedState()
		for name, c := range map[string]struct{ method, path, body, field string }{
			"nothing to change":          {"PATCH", "www/A", `{}`, "add"},
			"an invalid value to add":    {"PATCH", "www/A", `{"add":["192.0.2.2","192.0.2"]}`, "add"},
			"an invalid value to remove": {"PATCH", "www/A", `{"remove":["www"]}`, "remove"},
			"both at once":               {"PATCH", "www/A", `{"add":["192.0.2.1"],"remove":["192.0.2.1"]}`, "remove"},
			"a TTL out of bounds":        {"PATCH", "www/A", `{"ttl":5}`, "ttl"},
			"an unknown type":            {"PATCH", "www/NOPE", `{"add":["x"]}`, "type"},
			"a managed name":             {"PATCH", "bounce/MX", `{"add":["10 mx.example."]}`, ""},
			"a CNAME beside others":      {"PUT", "www/CNAME", `{"values":["a.example."]}`, "type"},
			"an invalid replacement":     {"PUT", "www/AAAA?only=true", `{"values":["192.0.2.1"]}`, "values"},
			"a name outside":             {"PUT", "www.elsewhere.test./A?only=true", `{"values":["192.0.2.1"]}`, "name"},
		} {
			if resp := env.Do(c.method, records+c.path, c.body); resp.Code != http.StatusUnprocessableEntity || c.field != "" && resp.Problem.Field != c.field {
				env.Errorf("%s: %s = %d %s, want 422 for the field %q", name, c.method, resp.Code, resp.Body, c.field)
			}
		}
		if !bytes.Equal(before, env.EncodedState()) {
			env.Error("rejected requests changed the state")
		}
	})
}

// NS records delegate part of the domain to a third party, so a tenant can neither set nor remove
// them.
func TestOnlyAdminCanChangeNSRecords(t *testing.T) {
	env := newTestEnv(t)
	records := "/v1/domains/" + env.AddDelegatedDomain("acme", "send.customer.example").ID + "/records/"
	const ns, address = `{"values":["ns.other.test."]}`, `{"values":["192.0.2.1"]}`
	checkStatus := func(scope string, want int, method, path, body string) {
		t.Helper()
		if resp := env.DoAs(scope, method, records+path, body); resp.Code != want {
			t.Errorf("%s %s %s as %s = %d, want %d: %s", method, path, body, scope, resp.Code, want, resp.Body)
		}
	}
	checkStatus("tenant:acme", 403, "PUT", "sub/NS?only=true", ns)
	checkStatus("tenant:acme", 403, "PATCH", "sub/NS", `{"add":["ns.other.test."]}`)
	checkStatus("admin", 200, "PUT", "sub/NS?only=true", ns)
	checkStatus("tenant:acme", 403, "PUT", "sub/A?only=true", address)
	checkStatus("tenant:acme", 403, "PATCH", "sub/NS", `{"remove":["ns.other.test."]}`)
	checkStatus("tenant:acme", 403, "DELETE", "sub/NS", "")
	checkStatus("admin", 200, "PUT", "sub/A?only=true", address)
}
