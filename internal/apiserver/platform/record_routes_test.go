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
			records := "/v1/records/p-dns.test"
			if name == "domain" {
				records = "/v1/records/" + env.AddDelegatedDomain("acme", "send.customer.example").ID
			}
			run(env, records)
		})
	}
}

// If a client sends one item per record, the last item must not silently replace the others.
func TestPatchRecordsRejectsDuplicateRRset(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		resp := env.MustDo(http.StatusUnprocessableEntity, "PATCH", records, `{"items":[
			{"name":"www","type":"A","values":["192.0.2.1"]},
			{"name":"www","type":"AAAA","values":["2001:db8::1"]},
			{"name":"WWW","type":"A","values":["192.0.2.2"]}]}`)
		if got := servertest.Decode[api.Problem](env, resp).Field; got != "items[2]" {
			env.Errorf("rejected field = %q, want items[2]", got)
		}
		if env.HasRRset(records, "www/A") {
			env.Errorf("the rejected request added www A")
		}
	})
}

// A certificate for a name and its wildcard needs two ACME challenges at one name, possibly from
// two clients (RFC 8555, section 8.4).
func TestPatchRecordAddsAndRemovesValues(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		const rrset = "_acme-challenge/TXT"
		patch := func(fields string) servertest.Response {
			return env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch(rrset, fields))
		}
		checkRRset := func(resp servertest.Response, ttl uint32, want ...string) {
			env.Helper()
			got := servertest.Decode[api.RecordList](env, resp).Items
			if len(got) != 1 || got[0].TTL != ttl || !slices.Equal(got[0].Values, want) || got[0].Type != "TXT" || got[0].Name != "_acme-challenge" {
				env.Errorf("RRsets = %+v, want only _acme-challenge TXT with TTL %d and values %q", got, ttl, want)
			}
		}
		env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch("www/A", `{"values":["192.0.2.1"]}`))
		checkRRset(patch(`{"add":["for-the-name"]}`), 300, `"for-the-name"`)
		checkRRset(patch(`{"add":["for-the-wildcard"],"ttl":60}`), 60, `"for-the-name"`, `"for-the-wildcard"`)
		checkRRset(patch(`{"remove":["for-the-name"]}`), 60, `"for-the-wildcard"`)
		checkRRset(patch(`{"remove":["for-the-name"]}`), 60, `"for-the-wildcard"`)
		checkRRset(patch(`{"ttl":120}`), 120, `"for-the-wildcard"`)
		checkRRset(env.MustDo(http.StatusOK, "GET", records+"?name=_acme-challenge", ""), 120, `"for-the-wildcard"`)
		checkRRset(env.MustDo(http.StatusOK, "GET", records+"?type=TXT", ""), 120, `"for-the-wildcard"`)
		last := patch(`{"remove":["for-the-wildcard"]}`)
		if last.Header().Get("ETag") != "" || len(servertest.Decode[api.RecordList](env, last).Items) != 0 || env.HasRRset(records, rrset) {
			env.Errorf("removing the last value returned %s with ETag %q, want no RRset and no ETag", last.Body, last.Header().Get("ETag"))
		}
	})
}

// Users of PowerDNS, deSEC and others have long asked for this. With two requests, resolvers could
// cache the name as missing in between (RFC 2308, section 5).
func TestReplaceAddressesWithCNAMEAtomically(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"]}`))
		env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch("www/AAAA", `{"ttl":300,"values":["2001:db8::1"]}`))
		env.MustDo(http.StatusUnprocessableEntity, "PATCH", records, servertest.RecordPatch("www/CNAME", `{"ttl":300,"values":["cdn.example."]}`))
		env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch("www/CNAME", `{"ttl":300,"values":["cdn.example."],"replace_all_types":true}`))
		if env.HasRRset(records, "www/A") {
			env.Error("www/A still exists, want it replaced")
		}
		if env.HasRRset(records, "www/AAAA") {
			env.Error("www/AAAA still exists, want it replaced")
		}
		env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"],"replace_all_types":true}`))
		if env.HasRRset(records, "www/CNAME") {
			env.Error("www/CNAME still exists, want it replaced")
		}
	})
}

func TestInvalidRecordChangesHaveNoEffect(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		env.MustDo(http.StatusOK, "PATCH", records, servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"]}`))
		before := env.EncodedState()
		for name, c := range map[string]struct{ rrset, body, field string }{
			"nothing to change":          {"www/A", `{"add":[]}`, "values"},
			"values and add":             {"www/A", `{"values":[],"add":["192.0.2.2"]}`, "values"},
			"an invalid value to add":    {"www/A", `{"add":["192.0.2.2","192.0.2"]}`, "add"},
			"an invalid value to remove": {"www/A", `{"remove":["www"]}`, "remove"},
			"both at once":               {"www/A", `{"add":["192.0.2.1"],"remove":["192.0.2.1"]}`, "remove"},
			"a TTL out of bounds":        {"www/A", `{"ttl":5}`, "ttl"},
			"an unknown type":            {"www/NOPE", `{"add":["x"]}`, "type"},
			"a managed name":             {"bounce/MX", `{"add":["10 mx.example."]}`, ""},
			"a CNAME beside others":      {"www/CNAME", `{"values":["a.example."]}`, "type"},
			"an invalid replacement":     {"www/AAAA", `{"values":["192.0.2.1"],"replace_all_types":true}`, "values"},
			"a name outside":             {"www.elsewhere.test./A", `{"values":["192.0.2.1"],"replace_all_types":true}`, "name"},
		} {
			if resp := env.Do("PATCH", records, servertest.RecordPatch(c.rrset, c.body)); resp.Code != http.StatusUnprocessableEntity || c.field != "" && resp.Problem.Field != "items[0]."+c.field {
				env.Errorf("%s: PATCH = %d %s, want 422 for the field %q", name, resp.Code, resp.Body, c.field)
			}
		}
		env.MustDo(http.StatusUnprocessableEntity, "PATCH", records, `{"items":[{"name":"a","type":"TXT","values":["x"]},{"name":"b","type":"TXT","add":["x"]}]}`)
		if !bytes.Equal(before, env.EncodedState()) {
			env.Error("rejected requests changed the state")
		}
	})
}

// NS records delegate part of the domain to a third party, so the application can neither set nor
// remove them.
func TestOnlyAdminCanChangeNSRecords(t *testing.T) {
	env := newTestEnv(t)
	records := "/v1/records/" + env.AddDelegatedDomain("acme", "send.customer.example").ID
	const ns, address = `{"values":["ns.other.test."],"replace_all_types":true}`, `{"values":["192.0.2.1"],"replace_all_types":true}`
	checkStatus := func(role string, want int, rrset, body string) {
		t.Helper()
		if resp := env.DoAs(role, "PATCH", records, servertest.RecordPatch(rrset, body)); resp.Code != want {
			t.Errorf("PATCH %s %s as %s = %d, want %d: %s", rrset, body, role, resp.Code, want, resp.Body)
		}
	}
	checkStatus("app", 403, "sub/NS", ns)
	checkStatus("app", 403, "sub/NS", `{"add":["ns.other.test."]}`)
	checkStatus("admin", 200, "sub/NS", ns)
	checkStatus("app", 403, "sub/A", address)
	checkStatus("app", 403, "sub/NS", `{"remove":["ns.other.test."]}`)
	checkStatus("app", 403, "sub/NS", `{"values":[]}`)
	checkStatus("admin", 200, "sub/A", address)
}
