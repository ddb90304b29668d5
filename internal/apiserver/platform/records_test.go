package platform_test

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// setRecordValue sets an RRset of send.customer.example to one value.
func (env *testEnv) setRecordValue(name, rrType, value string) servertest.Response {
	body := api.RecordChangeList{
		Items: []api.RecordChange{{Name: name, Type: rrType, TTL: 300, Values: []string{value}}},
	}
	return env.Do("PATCH", "/v1/records/send.customer.example", servertest.MustJSON(env.T, body))
}

// A record that could never be queried or used is rejected with advice on what to write instead.
func TestInvalidRecordErrorsSuggestFix(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for _, c := range []struct{ owner, rrType, value, field, message string }{
		{"w ww", "A", "192.0.2.7", "name", "not allowed in a name"},
		{"https://www", "A", "192.0.2.7", "name", "use www"},
		{"www:443", "A", "192.0.2.7", "name", "use www"},
		{`\052`, "A", "192.0.2.7", "name", "use 4 ("},
		{"www.customer.example", "A", "192.0.2.7", "name", "would become www.customer.example.send.customer.example."},
		{"www*", "A", "192.0.2.7", "name", "entire first label"},
		{"x", "MX", "10 2001:db8::25", "values", "expected a host name, not an IP address"},
		{"x", "HTTPS", "1 svc alpn=h2", "values[0]", "use svc.send.customer.example."},
		{"x", "TXT", "v=spf1 include: other.example -all", "values", "no space before it"},
		{"_dmarc", "TXT", "v=DMARC1", "values", "managed"},
	} {
		resp := env.setRecordValue(c.owner, c.rrType, c.value)
		p := servertest.Decode[api.Problem](env, resp)
		if resp.Code != http.StatusUnprocessableEntity ||
			p.Field != "items[0]."+c.field || !strings.Contains(p.Detail, c.message) {
			t.Errorf("PATCH %q %s %q = %d, field %q: %s; want 422, field %q, …%s…",
				c.owner, c.rrType, c.value, resp.Code, p.Field, p.Detail, c.field, c.message)
		}
	}
}

// A TXT record at the apex shares an RRset with the SPF record and must have the same TTL (RFC
// 2181, section 5.2). The default takes care of that.
func TestDefaultRecordTTL(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		for _, c := range []struct {
			record, value string
			ttl           uint32
		}{
			{"@/TXT", "site-verification=1", 3600},
			{"www/TXT", "text", 300},
			{"@/CAA", `0 issue \"ca.example\"`, 300},
			{"www/A", "192.0.2.7", 300},
		} {
			body := servertest.RecordPatch(c.record, `{"values":["`+c.value+`"]}`)
			got := servertest.Decode[api.RecordList](env, env.MustDo(http.StatusOK, "PATCH", records, body)).Items[0]
			if got.TTL != c.ttl {
				env.Errorf("TTL of %s = %d, want %d", c.record, got.TTL, c.ttl)
			}
		}
	})
}

// Users paste text from web pages, shells and exports. The reply shows how it was interpreted.
func TestPastedTXTValuesAreNormalized(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	for value, want := range map[string]string{
		"token\n":                            `"token"`,
		"  token\t":                          `"token"`,
		"\ufefftoken\r\n":                    `"token"`,
		"“v=spf1 -all”":                      `"v=spf1 -all"`,
		"„v=spf1 -all“":                      `"v=spf1 -all"`,
		"‘v=spf1 -all’":                      `"v=spf1 -all"`,
		"'v=spf1 -all'":                      `"v=spf1 -all"`,
		`'"v=spf1 -all"'`:                    `"v=spf1 -all"`,
		`\"v=spf1 -all\"`:                    `"v=spf1 -all"`,
		`v=TLSRPTv1\; rua=mailto:a@x.test`:   `"v=TLSRPTv1; rua=mailto:a@x.test"`,
		`"v=TLSRPTv1\; rua=mailto:a@x.test"`: `"v=TLSRPTv1; rua=mailto:a@x.test"`,
		`he said "yes"`:                      `"he said \"yes\""`,
		`"a\\b"`:                             `"a\\b"`,
	} {
		resp := env.setRecordValue("x", "TXT", value)
		if resp.Code != http.StatusOK {
			t.Errorf("PATCH %q = %d %s, want 200", value, resp.Code, resp.Body)
			continue
		}
		if got := servertest.Decode[api.RecordList](env, resp).Items[0].Values; len(got) != 1 || got[0] != want {
			t.Errorf("%q is stored as %q, want %s", value, got, want)
		}
	}
	for value, message := range map[string]string{
		"one\ntwo":           "contains a line break",
		`a\b`:                `quote the text`,
		`""v=spf1 -all""`:    "outside the quotes",
		`"v=spf1 -all`:       "unterminated quote",
		`" v=spf1 -all"`:     "delete the characters before it",
		"v=spf1 v=spf1 -all": "duplicate version tag",
		" \n":                "empty",
	} {
		resp := env.setRecordValue("x", "TXT", value)
		p := servertest.Decode[api.Problem](env, resp)
		if resp.Code != http.StatusUnprocessableEntity || !strings.Contains(p.Detail, message) {
			t.Errorf("PATCH %q = %d %s; want 422 with …%s…", value, resp.Code, p.Detail, message)
		}
	}
}

func TestNullMXMustBeOnlyRecord(t *testing.T) {
	env := newTestEnv(t)
	env.AddDelegatedDomain("acme", "send.customer.example")
	path := "/v1/records/send.customer.example"
	env.MustDo(http.StatusOK, "PATCH", path, servertest.RecordPatch("x/MX", `{"ttl":300,"values":["0 ."]}`))
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", path,
		servertest.RecordPatch("x/MX", `{"ttl":300,"values":["0 .","10 mx.other.example."]}`))
	pool := servertest.Decode[api.Pool](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/silent", `{"spf":["ip4:192.0.2.0/24"],"mx":["0 ."]}`))
	if len(pool.MX) != 1 || pool.MX[0] != "0 ." {
		t.Errorf("MX = %q, want the null MX", pool.MX)
	}
	if len(pool.Warnings) != 1 || !strings.Contains(pool.Warnings[0], "null MX") {
		t.Errorf("warnings = %q, want one about the null MX", pool.Warnings)
	}
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/pools/silent", `{"mx":["0 .","10 mx.other.example"]}`)
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/pools/silent", `{"mx":["10 ."]}`)
}

func TestZoneContact(t *testing.T) {
	env := newTestEnv(t)
	const path = "/v1/zones/p-dns.test"
	for text, want := range map[string]string{
		"":                   "hostmaster.p-dns.test.",
		"dns@other.example":  "dns.other.example.",
		"a.b@other.example":  `a\.b.other.example.`,
		"dns@other.example ": "dns.other.example.",
		"dns@bücher.example": "dns.xn--bcher-kva.example.",
		"dns.other.example":  "dns.other.example.",
	} {
		env.MustDo(http.StatusOK, "PATCH", path, fmt.Sprintf(`{"contact":%q}`, text))
		z, _ := env.State().PlatformConfig().FirstZone()
		if got := z.SOAContact.String(); got != want {
			t.Errorf("SOA contact for %q = %s, want %s", text, got, want)
		}
	}
	for _, text := range []string{
		"hostmaster", `a\.b.other.example`, "@other.example", "dns@", "d ns@other.example",
		"a@b@other.example", "dns@192.0.2.1",
	} {
		env.MustDo(http.StatusUnprocessableEntity, "PATCH", path, fmt.Sprintf(`{"contact":%q}`, text))
	}
}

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
			if len(got) != 1 {
				env.Fatalf("RRsets = %+v, want one", got)
			}
			if got[0].TTL != ttl || !slices.Equal(got[0].Values, want) {
				env.Errorf("RRsets = %+v, want TTL %d and the values %q", got, ttl, want)
			}
			if got[0].Type != "TXT" || got[0].Name != "_acme-challenge" {
				env.Errorf("RRsets = %+v, want _acme-challenge TXT", got)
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
		if last.Header().Get("ETag") != "" || len(servertest.Decode[api.RecordList](env, last).Items) != 0 {
			env.Errorf("removing the last value returned %s with ETag %q, want no RRset and no ETag",
				last.Body, last.Header().Get("ETag"))
		}
		if env.HasRRset(records, rrset) {
			env.Errorf("%s still exists without values", rrset)
		}
	})
}

// Users of PowerDNS, deSEC and others have long asked for this. With two requests, resolvers could
// cache the name as missing in between (RFC 2308, section 5).
func TestReplaceAddressesWithCNAMEAtomically(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		env.MustDo(http.StatusOK, "PATCH", records,
			servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"]}`))
		env.MustDo(http.StatusOK, "PATCH", records,
			servertest.RecordPatch("www/AAAA", `{"ttl":300,"values":["2001:db8::1"]}`))
		env.MustDo(http.StatusUnprocessableEntity, "PATCH", records,
			servertest.RecordPatch("www/CNAME", `{"ttl":300,"values":["cdn.example."]}`))
		env.MustDo(http.StatusOK, "PATCH", records,
			servertest.RecordPatch("www/CNAME", `{"ttl":300,"values":["cdn.example."],"replace_all_types":true}`))
		if env.HasRRset(records, "www/A") {
			env.Error("www/A still exists, want it replaced")
		}
		if env.HasRRset(records, "www/AAAA") {
			env.Error("www/AAAA still exists, want it replaced")
		}
		env.MustDo(http.StatusOK, "PATCH", records,
			servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"],"replace_all_types":true}`))
		if env.HasRRset(records, "www/CNAME") {
			env.Error("www/CNAME still exists, want it replaced")
		}
	})
}

func TestInvalidRecordChangesHaveNoEffect(t *testing.T) {
	forZoneAndDomain(t, func(env *testEnv, records string) {
		env.MustDo(http.StatusOK, "PATCH", records,
			servertest.RecordPatch("www/A", `{"ttl":300,"values":["192.0.2.1"]}`))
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
			"a name outside": {"www.elsewhere.test./A",
				`{"values":["192.0.2.1"],"replace_all_types":true}`, "name"},
		} {
			resp := env.Do("PATCH", records, servertest.RecordPatch(c.rrset, c.body))
			if resp.Code != http.StatusUnprocessableEntity ||
				c.field != "" && resp.Problem.Field != "items[0]."+c.field {
				env.Errorf("%s: PATCH = %d %s, want 422 for the field %q", name, resp.Code, resp.Body, c.field)
			}
		}
		env.MustDo(http.StatusUnprocessableEntity, "PATCH", records,
			`{"items":[{"name":"a","type":"TXT","values":["x"]},{"name":"b","type":"TXT","add":["x"]}]}`)
		if !bytes.Equal(before, env.EncodedState()) {
			env.Error("rejected requests changed the state")
		}
	})
}
