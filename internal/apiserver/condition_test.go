package apiserver_test

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/servertest"
)

// when sends a request with one header more.
func (h *house) when(header, value, method, path, body string) servertest.Response {
	h.Helper()
	r := servertest.NewRequest(method, path, body)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
	r.Header.Set(header, value)
	return h.Send(r)
}

// replaceable is everything that has an ETag, with two bodies that a write takes.
func replaceable(d api.Domain) map[string][2]string {
	values := [2]string{`{"ttl":300,"values":["\"a\""]}`, `{"ttl":300,"values":["\"b\""]}`}
	return map[string][2]string{
		"PATCH /v1/pools/default":                         {`{"spf":["ip4:192.0.2.1"]}`, `{"spf":["ip4:192.0.2.2"]}`},
		"PUT /v1/zones/p-dns.test":                        {`{"contact":"a@p-dns.test"}`, `{"contact":"b@p-dns.test"}`},
		"PUT /v1/servers/ns1":                             {`{"addresses":["192.0.2.1"]}`, `{"addresses":["192.0.2.2"]}`},
		"PATCH /v1/tenants/acme":                          {`{"max_domains":5}`, `{"max_domains":6}`},
		"PATCH /v1/domains/" + d.ID:                       {`{"labels":{"a":"1"}}`, `{"labels":{"a":"2"}}`},
		"PUT /v1/zones/p-dns.test/records/x/TXT":          values,
		"PUT /v1/domains/" + d.ID + "/records/held/TXT":   values,
		"PATCH /v1/domains/" + d.ID + "/records/held/TXT": {`{"add":["a"]}`, `{"add":["b"]}`},
		"PATCH /v1/zones/p-dns.test/records/held/TXT":     {`{"add":["a"]}`, `{"add":["b"]}`},
	}
}

// Of two who read the same version, the second to write is told so, and nothing that the
// first one wrote is lost.
func TestTwoWritersNeverUndoEachOther(t *testing.T) {
	for call, bodies := range replaceable(api.Domain{ID: "TOKEN"}) {
		t.Run(call, func(t *testing.T) {
			h := newHouse(t)
			d := h.AddDelegatedDomain("acme", "send.customer.example")
			method, path, _ := strings.Cut(strings.ReplaceAll(call, "TOKEN", d.ID), " ")
			h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/records/held/TXT", `{"ttl":300,"values":["there"]}`)
			h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/held/TXT", `{"ttl":300,"values":["there"]}`)
			h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/x/TXT", `{"ttl":300,"values":["there"]}`)
			seen := h.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
			first := h.when("If-Match", seen, method, path, bodies[0])
			if first.Code != http.StatusOK {
				t.Fatalf("%d %s", first.Code, first.Body)
			}
			before := h.Snapshot()
			if a := h.when("If-Match", seen, method, path, bodies[1]); a.Code != http.StatusPreconditionFailed || a.Problem.Code != "stale" || a.Problem.Field != "If-Match" {
				t.Errorf("the second: %d %s", a.Code, a.Body)
			}
			if a := h.when("If-None-Match", "*", method, path, bodies[1]); a.Code != http.StatusPreconditionFailed || a.Problem.Field != "If-None-Match" {
				t.Errorf("only if it is not there: %d %s", a.Code, a.Body)
			}
			if !bytes.Equal(before, h.Snapshot()) {
				t.Error("what was refused changed something")
			}
			now := h.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
			if now == seen || now != first.Header().Get("ETag") {
				t.Errorf("the ETag was %s, the write said %s, now it is %s", seen, first.Header().Get("ETag"), now)
			}
			if a := h.when("If-Match", `"other", W/`+seen+" ,\t"+now, method, path, bodies[1]); a.Code != http.StatusOK {
				t.Errorf("with the ETag of the first write: %d %s", a.Code, a.Body)
			}
			if a := h.when("If-Match", "*", method, path, bodies[0]); a.Code != http.StatusOK {
				t.Errorf("whatever is there: %d %s", a.Code, a.Body)
			}
		})
	}
}

// The machine decides, where racing writes have an order: this node may be behind.
func TestAWriteThatComesInBetweenIsNoticed(t *testing.T) {
	h := newHouse(t)
	const path = "/v1/pools/default"
	seen := h.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
	p, _ := h.State().PlatformConfig().Pool("default")
	other := p.PoolSpec
	other.DMARC = "v=DMARC1; p=none"
	h.BeforeNextProposal = platform.PutPool{ID: "default", Spec: other}
	if a := h.when("If-Match", seen, "PATCH", path, `{"spf":["ip4:192.0.2.1"]}`); a.Code != http.StatusPreconditionFailed {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if now := servertest.Decode[api.Pool](h, h.MustDo(http.StatusOK, "GET", path, "")); now.DMARC == "" {
		t.Error("the write in between is lost")
	}
}

// The ETag of a reply is that of what the request wrote, also where another write came
// before the reply: who goes on from their own version must not overwrite that one.
func TestTheETagOfAReplyIsThatOfTheRequest(t *testing.T) {
	h := newHouse(t)
	d := h.AddDomain("acme", "send.customer.example", "delegated")
	h.AfterNextProposal = func(id state.ID) state.Command {
		return state.PatchDomain{ID: id, Labels: &map[string]string{"by": "another"}}
	}
	path := "/v1/domains/" + d.ID
	mine := h.MustDo(http.StatusOK, "PATCH", path, `{"labels":{"by":"me"}}`).Header().Get("ETag")
	if a := h.when("If-Match", mine, "PATCH", path, `{"labels":{"by":"me","more":"1"}}`); a.Code != http.StatusPreconditionFailed {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

func TestWhatIsRemovedIsWhatWasSeen(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.customer.example")
	records := "/v1/domains/" + d.ID + "/records/"
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/old", `{}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/old.test", `{}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns3", `{"addresses":["192.0.2.1"]}`)
	h.MustDo(http.StatusOK, "PUT", records+"a/TXT", `{"ttl":300,"values":["x"]}`)
	h.MustDo(http.StatusOK, "PUT", records+"b/TXT", `{"ttl":300,"values":["x"]}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/zones/p-dns.test/records/c/TXT", `{"ttl":300,"values":["x"]}`)
	for _, path := range []string{
		"/v1/pools/old", "/v1/zones/old.test", "/v1/servers/ns3", records + "a/TXT", records + "b/TXT",
		"/v1/zones/p-dns.test/records/c/TXT", "/v1/domains/" + d.ID,
	} {
		now := h.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
		if a := h.when("If-Match", `"0000000000000001"`, "DELETE", path, ""); a.Code != http.StatusPreconditionFailed {
			t.Errorf("%s as somebody saw it earlier: %d %s", path, a.Code, a.Body)
		}
		if a := h.when("If-Match", now, "DELETE", path, ""); a.Code/100 != 2 {
			t.Errorf("%s: %d %s", path, a.Code, a.Body)
		}
	}
}

func TestOnlyOneOfTwoCreates(t *testing.T) {
	h := newHouse(t)
	for _, path := range []string{"/v1/pools/new", "/v1/zones/new.test", "/v1/zones/p-dns.test/records/x/TXT"} {
		method, body := "PUT", `{}`
		if strings.Contains(path, "pools") {
			method = "PATCH"
		}
		if strings.Contains(path, "records") {
			body = `{"ttl":300,"values":["x"]}`
		}
		if a := h.when("If-Match", "*", method, path, body); a.Code != http.StatusPreconditionFailed {
			t.Errorf("%s, only if it is there: %d %s", path, a.Code, a.Body)
		}
		for _, want := range []int{http.StatusOK, http.StatusPreconditionFailed} {
			if a := h.when("If-None-Match", "*", method, path, body); a.Code != want {
				t.Errorf("%s, only if it is not there: %d, not %d: %s", path, a.Code, want, a.Body)
			}
		}
	}
}

func TestConditionsThatAreNone(t *testing.T) {
	h := newHouse(t)
	const pool = "/v1/pools/default"
	seen := h.MustDo(http.StatusOK, "GET", pool, "").Header().Get("ETag")
	before := h.Snapshot()
	for name, c := range map[string]struct {
		header, value, method, path string
		status                      int
	}{
		"without quotes":          {"If-Match", strings.Trim(seen, `"`), "PATCH", pool, 422},
		"one quote":               {"If-Match", seen[:5], "PATCH", pool, 422},
		"two without a comma":     {"If-Match", seen + " " + seen, "PATCH", pool, 422},
		"nothing":                 {"If-Match", " ", "PATCH", pool, 422},
		"too many":                {"If-Match", strings.Join(slices.Repeat([]string{seen}, state.MaxETags+1), ","), "PATCH", pool, 422},
		"weak":                    {"If-Match", "W/" + seen, "PATCH", pool, 412},
		"another server's":        {"If-Match", `"33a64df5"`, "PATCH", pool, 412},
		"a list of what is not":   {"If-None-Match", seen, "PATCH", pool, 501},
		"of a call without a tag": {"If-Match", seen, "POST", "/v1/domains/send.customer.example/rotate", 501},
		"creation without a tag":  {"If-None-Match", "*", "POST", "/v1/tenants", 501},
		"of a reader":             {"If-Match", seen, "GET", pool, 501},
		"of what is not there":    {"If-Match", seen, "DELETE", "/v1/pools/none", 404},
	} {
		t.Run(name, func(t *testing.T) {
			if a := h.when(c.header, c.value, c.method, c.path, `{}`); a.Code != c.status {
				t.Errorf("%d, not %d: %s", a.Code, c.status, a.Body)
			}
		})
	}
	if !bytes.Equal(before, h.Snapshot()) {
		t.Error("something changed")
	}
	if a := h.when("If-None-Match", seen, "GET", pool, ""); a.Code != http.StatusOK || a.Body.Len() == 0 {
		t.Errorf("a reader gets the whole: %d", a.Code)
	}
}

// Each reads that there is no such pool. Whoever writes last must not take the other's values away.
func TestTwoWhoAddAPoolAtOnceBothKeepTheirValues(t *testing.T) {
	h := newHouse(t)
	c, err := api.NewClient(api.Config{Nodes: []string{"http://127.0.0.1"}, Token: h.Tokens["admin"], Transport: h.Handler.InProcessTransport("192.0.2.1:1")})
	if err != nil {
		t.Fatal(err)
	}
	p, err := c.ChangePool(t.Context(), "new", func(p *api.PoolSpec) error {
		p.SPF = append(p.SPF, "ip4:192.0.2.1")
		_, err := c.ChangePool(t.Context(), "new", func(p *api.PoolSpec) error {
			p.SPF = append(p.SPF, "ip4:192.0.2.2")
			return nil
		})
		return err
	})
	if want := []string{"ip4:192.0.2.2", "ip4:192.0.2.1"}; err != nil || !slices.Equal(p.SPF, want) {
		t.Errorf("%q, want %q: %v", p.SPF, want, err)
	}
}
