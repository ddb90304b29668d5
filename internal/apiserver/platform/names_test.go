package platform_test

import (
	"bytes"
	"net/http"
	"slices"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// inBothHolders runs a test for the records of a platform zone and of a domain.
func inBothHolders(t *testing.T, run func(h *house, records string)) {
	for _, what := range []string{"platform zone", "domain"} {
		t.Run(what, func(t *testing.T) {
			h := newHouse(t)
			records := "/v1/zones/p-dns.test/records/"
			if what == "domain" {
				records = "/v1/domains/" + h.AddDelegatedDomain("acme", "send.customer.example").ID + "/records/"
			}
			run(h, records)
		})
	}
}

// RFC 8555 section 8.4: a certificate for a name and its wildcard has two challenges at
// one name, perhaps of two clients.
func TestTwoChallengesStandAtOneName(t *testing.T) {
	inBothHolders(t, func(h *house, records string) {
		path := records + "_acme-challenge/TXT"
		held := func(a servertest.Response, ttl uint32, want ...string) {
			h.Helper()
			if got := servertest.Decode[api.RRset](h, a); got.TTL != ttl || !slices.Equal(got.Values, want) || got.Type != "TXT" || got.Name != "_acme-challenge" {
				h.Errorf("%+v, want TTL %d and %q", got, ttl, want)
			}
		}
		held(h.MustDo(http.StatusOK, "PATCH", path, `{"add":["for-the-name"]}`), 300, `"for-the-name"`)
		held(h.MustDo(http.StatusOK, "PATCH", path, `{"add":["for-the-wildcard"],"ttl":60}`), 60, `"for-the-name"`, `"for-the-wildcard"`)
		held(h.MustDo(http.StatusOK, "PATCH", path, `{"remove":["for-the-name"]}`), 60, `"for-the-wildcard"`)
		held(h.MustDo(http.StatusOK, "PATCH", path, `{"remove":["for-the-name"]}`), 60, `"for-the-wildcard"`)
		held(h.MustDo(http.StatusOK, "GET", path, ""), 60, `"for-the-wildcard"`)
		last := h.MustDo(http.StatusOK, "PATCH", path, `{"remove":["for-the-wildcard"]}`)
		if held(last, 0); last.Header().Get("ETag") != "" {
			h.Error("what is gone has an ETag")
		}
		h.MustDo(http.StatusNotFound, "GET", path, "")
	})
}

// PowerDNS, deSEC and others were asked for this for years: without it the name is gone
// for as long as resolvers keep that (RFC 2308 section 5).
func TestAddressesBecomeACNAMEInOneRequest(t *testing.T) {
	inBothHolders(t, func(h *house, records string) {
		h.MustDo(http.StatusOK, "PUT", records+"www/A", `{"ttl":300,"values":["192.0.2.1"]}`)
		h.MustDo(http.StatusOK, "PUT", records+"www/AAAA", `{"ttl":300,"values":["2001:db8::1"]}`)
		h.MustDo(http.StatusUnprocessableEntity, "PUT", records+"www/CNAME", `{"ttl":300,"values":["cdn.example."]}`)
		h.MustDo(http.StatusOK, "PUT", records+"www/CNAME?only=true", `{"ttl":300,"values":["cdn.example."]}`)
		h.MustDo(http.StatusNotFound, "GET", records+"www/A", "")
		h.MustDo(http.StatusNotFound, "GET", records+"www/AAAA", "")
		h.MustDo(http.StatusOK, "PUT", records+"www/A?only=true", `{"ttl":300,"values":["192.0.2.1"]}`)
		h.MustDo(http.StatusNotFound, "GET", records+"www/CNAME", "")
	})
}

func TestBadChangesOfNamesChangeNothing(t *testing.T) {
	inBothHolders(t, func(h *house, records string) {
		h.MustDo(http.StatusOK, "PUT", records+"www/A", `{"ttl":300,"values":["192.0.2.1"]}`)
		before := h.Snapshot()
		for what, c := range map[string]struct{ method, path, body, field string }{
			"nothing to change":     {"PATCH", "www/A", `{}`, "add"},
			"a value that is none":  {"PATCH", "www/A", `{"add":["192.0.2.2","192.0.2"]}`, "add"},
			"none to remove":        {"PATCH", "www/A", `{"remove":["www"]}`, "remove"},
			"both at once":          {"PATCH", "www/A", `{"add":["192.0.2.1"],"remove":["192.0.2.1"]}`, "remove"},
			"a TTL out of bounds":   {"PATCH", "www/A", `{"ttl":5}`, "ttl"},
			"a type that is none":   {"PATCH", "www/NOPE", `{"add":["x"]}`, "type"},
			"a managed name":        {"PATCH", "bounce/MX", `{"add":["10 mx.example."]}`, ""},
			"a CNAME beside others": {"PUT", "www/CNAME", `{"values":["a.example."]}`, "type"},
			"only a bad value":      {"PUT", "www/AAAA?only=true", `{"values":["192.0.2.1"]}`, "values"},
			"a name outside":        {"PUT", "www.elsewhere.test./A?only=true", `{"values":["192.0.2.1"]}`, "name"},
		} {
			if a := h.Do(c.method, records+c.path, c.body); a.Code != http.StatusUnprocessableEntity || c.field != "" && a.Problem.Field != c.field {
				h.Errorf("%s: %d %s", what, a.Code, a.Body)
			}
		}
		if !bytes.Equal(before, h.Snapshot()) {
			h.Error("something changed")
		}
	})
}

// NS records that an admin set hand a part of the domain to others: a tenant can't take them away.
func TestTenantsKeepWhatAnAdminSet(t *testing.T) {
	h := newHouse(t)
	records := "/v1/domains/" + h.AddDelegatedDomain("acme", "send.customer.example").ID + "/records/"
	const ns, address = `{"values":["ns.other.test."]}`, `{"values":["192.0.2.1"]}`
	ask := func(scope string, want int, method, path, body string) {
		t.Helper()
		if a := h.As(scope, method, records+path, body); a.Code != want {
			t.Errorf("%s %s %s as %s: %d, not %d: %s", method, path, body, scope, a.Code, want, a.Body)
		}
	}
	ask("tenant:acme", 403, "PUT", "sub/NS?only=true", ns)
	ask("tenant:acme", 403, "PATCH", "sub/NS", `{"add":["ns.other.test."]}`)
	ask("admin", 200, "PUT", "sub/NS?only=true", ns)
	ask("tenant:acme", 403, "PUT", "sub/A?only=true", address)
	ask("tenant:acme", 403, "PATCH", "sub/NS", `{"remove":["ns.other.test."]}`)
	ask("tenant:acme", 403, "DELETE", "sub/NS", "")
	ask("admin", 200, "PUT", "sub/A?only=true", address)
}
