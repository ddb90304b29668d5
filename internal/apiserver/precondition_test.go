package apiserver_test

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/platform"
)

// doWithHeader sends a request as an admin, with one additional header.
func (env *testEnv) doWithHeader(header, value, method, path, body string) servertest.Response {
	env.Helper()
	r := servertest.NewRequest(method, path, body)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
	r.Header.Set(header, value)
	return env.Send(r)
}

// writeBodiesByETagRoute maps a write operation on each resource that has an ETag to two valid
// request bodies.
func writeBodiesByETagRoute(d api.Domain) map[string][2]string {
	return map[string][2]string{
		"PATCH /v1/pools/default":    {`{"spf":["ip4:192.0.2.1"]}`, `{"spf":["ip4:192.0.2.2"]}`},
		"PATCH /v1/zones/p-dns.test": {`{"contact":"a@p-dns.test"}`, `{"contact":"b@p-dns.test"}`},
		"PATCH /v1/nameservers/ns1":  {`{"addresses":["192.0.2.1"]}`, `{"addresses":["192.0.2.2"]}`},
		"PATCH /v1/settings":         {`{"brand_label":"a"}`, `{"storage_version_pinned":true}`},
		"PATCH /v1/tenants/acme":     {`{"name":"A"}`, `{"name":"B"}`},
		"PATCH /v1/domains/" + d.ID:  {`{"dmarc_policy":"v=DMARC1; p=none"}`, `{"dmarc_policy":"v=DMARC1; p=reject"}`},
	}
}

// If two clients read the same version, the second one's write fails, and the first one's write is
// preserved.
func TestIfMatchPreventsLostUpdate(t *testing.T) {
	for call, bodies := range writeBodiesByETagRoute(api.Domain{ID: "TOKEN"}) {
		t.Run(call, func(t *testing.T) {
			env := newTestEnv(t)
			d := env.AddDelegatedDomain("acme", "send.customer.example")
			method, path, _ := strings.Cut(strings.ReplaceAll(call, "TOKEN", d.ID), " ")
			etag := env.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
			first := env.doWithHeader("If-Match", etag, method, path, bodies[0])
			if first.Code != http.StatusOK {
				t.Fatalf("first write with the current ETag = %d %s, want 200", first.Code, first.Body)
			}
			before := env.EncodedState()
			resp := env.doWithHeader("If-Match", etag, method, path, bodies[1])
			if resp.Code != http.StatusPreconditionFailed ||
				resp.Problem.Code != "precondition_failed" || resp.Problem.Field != "If-Match" {
				t.Errorf("second write with the stale ETag = %d %s, want 412 for If-Match", resp.Code, resp.Body)
			}
			if resp := env.doWithHeader("If-None-Match", "*", method, path,
				bodies[1]); resp.Code != http.StatusPreconditionFailed || resp.Problem.Field != "If-None-Match" {
				t.Errorf("write with If-None-Match: * = %d %s, want 412 for If-None-Match", resp.Code, resp.Body)
			}
			if !bytes.Equal(before, env.EncodedState()) {
				t.Error("a rejected write changed the state")
			}
			newETag := env.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
			if newETag == etag || newETag != first.Header().Get("ETag") {
				t.Errorf("ETag was %s, the write returned %s, and GET returns %s; want the last two equal and new",
					etag, first.Header().Get("ETag"), newETag)
			}
			if resp := env.doWithHeader("If-Match", `"other", W/`+etag+" ,\t"+newETag,
				method, path, bodies[1]); resp.Code != http.StatusOK {
				t.Errorf("write with a list that contains the current ETag = %d %s, want 200", resp.Code, resp.Body)
			}
			if resp := env.doWithHeader("If-Match", "*", method, path, bodies[0]); resp.Code != http.StatusOK {
				t.Errorf("write with If-Match: * = %d %s, want 200", resp.Code, resp.Body)
			}
		})
	}
}

// The state machine evaluates the precondition, because concurrent writes are ordered only there,
// and the local node may lag.
func TestIfMatchDetectsConcurrentWrite(t *testing.T) {
	env := newTestEnv(t)
	const path = "/v1/pools/default"
	etag := env.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
	p, _ := env.State().PlatformConfig().Pool("default")
	other := p.PoolSpec
	other.DMARC = "v=DMARC1; p=none"
	env.CommandBeforeNextProposal = platform.PutPool{ID: "default", Spec: other}
	resp := env.doWithHeader("If-Match", etag, "PATCH", path, `{"spf":["ip4:192.0.2.1"]}`)
	if resp.Code != http.StatusPreconditionFailed {
		t.Errorf("PATCH after a concurrent write = %d %s, want 412", resp.Code, resp.Body)
	}
	if pool := servertest.Decode[api.Pool](env, env.MustDo(http.StatusOK, "GET", path, "")); *pool.DMARCPolicy == "" {
		t.Error("the concurrent write was lost")
	}
}

// A response's ETag describes the version that the request wrote, even if another write commits
// before the response is sent. Otherwise, a client that continues from its own version would
// overwrite the other write.
func TestResponseETagIgnoresLaterWrites(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "send.customer.example", api.ModeDelegated)
	env.CommandAfterNextProposal = func(id state.ID) state.Command {
		return state.PatchDomain{ID: id, DMARC: new("v=DMARC1; p=quarantine")}
	}
	path := "/v1/domains/" + d.ID
	etag := env.MustDo(http.StatusOK, "PATCH", path, `{"dmarc_policy":"v=DMARC1; p=none"}`).Header().Get("ETag")
	resp := env.doWithHeader("If-Match", etag, "PATCH", path, `{"dmarc_policy":"v=DMARC1; p=reject"}`)
	if resp.Code != http.StatusPreconditionFailed {
		t.Errorf("PATCH with the ETag of the first response = %d %s, want 412", resp.Code, resp.Body)
	}
}

func TestDeleteHonorsIfMatch(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/old", `{}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/zones/old.test", `{}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns3", `{"addresses":["192.0.2.1"]}`)
	for _, path := range []string{
		"/v1/pools/old", "/v1/zones/old.test", "/v1/nameservers/ns3", "/v1/domains/" + d.ID,
	} {
		etag := env.MustDo(http.StatusOK, "GET", path, "").Header().Get("ETag")
		resp := env.doWithHeader("If-Match", `"0000000000000001"`, "DELETE", path, "")
		if resp.Code != http.StatusPreconditionFailed {
			t.Errorf("DELETE %s with a stale ETag = %d %s, want 412", path, resp.Code, resp.Body)
		}
		if resp := env.doWithHeader("If-Match", etag, "DELETE", path, ""); resp.Code/100 != 2 {
			t.Errorf("DELETE %s with the current ETag = %d %s, want success", path, resp.Code, resp.Body)
		}
	}
}

func TestIfNoneMatchCreatesOnlyOnce(t *testing.T) {
	env := newTestEnv(t)
	for _, path := range []string{"/v1/pools/new", "/v1/zones/new.test"} {
		method, body := "PATCH", `{}`
		if resp := env.doWithHeader("If-Match", "*", method, path, body); resp.Code != http.StatusPreconditionFailed {
			t.Errorf("create %s with If-Match: * = %d %s, want 412", path, resp.Code, resp.Body)
		}
		for _, want := range []int{http.StatusOK, http.StatusPreconditionFailed} {
			if resp := env.doWithHeader("If-None-Match", "*", method, path, body); resp.Code != want {
				t.Errorf("create %s with If-None-Match: * = %d, want %d: %s", path, resp.Code, want, resp.Body)
			}
		}
	}
}

func TestInvalidPreconditionsAreRejected(t *testing.T) {
	env := newTestEnv(t)
	const pool = "/v1/pools/default"
	etag := env.MustDo(http.StatusOK, "GET", pool, "").Header().Get("ETag")
	before := env.EncodedState()
	for name, c := range map[string]struct {
		header, value, method, path string
		status                      int
	}{
		"without quotes":      {"If-Match", strings.Trim(etag, `"`), "PATCH", pool, 422},
		"one quote":           {"If-Match", etag[:5], "PATCH", pool, 422},
		"two without a comma": {"If-Match", etag + " " + etag, "PATCH", pool, 422},
		"blank value":         {"If-Match", " ", "PATCH", pool, 422},
		"too many": {"If-Match",
			strings.Join(slices.Repeat([]string{etag}, state.MaxPreconditionETags+1), ","), "PATCH", pool, 422},
		"weak":                       {"If-Match", "W/" + etag, "PATCH", pool, 412},
		"foreign ETag format":        {"If-Match", `"33a64df5"`, "PATCH", pool, 412},
		"If-None-Match with an ETag": {"If-None-Match", etag, "PATCH", pool, 501},
		"operation without ETag":     {"If-Match", etag, "POST", "/v1/domains/send.customer.example/rotate", 501},
		"creation without ETag":      {"If-None-Match", "*", "POST", "/v1/tenants", 501},
		"If-Match on GET":            {"If-Match", etag, "GET", pool, 501},
		"missing resource":           {"If-Match", etag, "DELETE", "/v1/pools/none", 404},
	} {
		t.Run(name, func(t *testing.T) {
			if resp := env.doWithHeader(c.header, c.value, c.method, c.path, `{}`); resp.Code != c.status {
				t.Errorf("status = %d, want %d: %s", resp.Code, c.status, resp.Body)
			}
		})
	}
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("a rejected request changed the state")
	}
	resp := env.doWithHeader("If-None-Match", etag, "GET", pool, "")
	if resp.Code != http.StatusOK || resp.Body.Len() == 0 {
		t.Errorf("GET with If-None-Match = %d, want 200 with the full body", resp.Code)
	}
}

// newConfirmingClient returns an admin's client. It calls confirm for changes that harm mail.
func (env *testEnv) newConfirmingClient(mode api.ConfirmMode, confirm func(effect string) error) *api.Client {
	env.Helper()
	c, err := api.NewClient(api.ClientConfig{
		NodeAddresses:  []string{"http://127.0.0.1"},
		Token:          env.Tokens["admin"],
		Transport:      env.Handler.InProcessTransport("192.0.2.1:1"),
		ConfirmOptions: &api.ConfirmOptions{Mode: mode, Confirm: confirm},
	})
	if err != nil {
		env.Fatal(err)
	}
	return c
}

func TestNodeGivesUpOnContendedObject(t *testing.T) {
	env := newTestEnv(t)
	races := 0
	env.OnPropose = func() {
		races++
		settings := env.State().Settings()
		settings.Brand = fmt.Sprint("brand", races)
		env.CommandBeforeNextProposal = state.SetSettings{Settings: settings}
	}
	env.MustDo(http.StatusConflict, "PATCH", "/v1/settings", `{"brand_label":"mine"}`)
}

// The client's ETag is current, but the node fills in the omitted fields from an older version.
func TestLaggingNodeKeepsVersionThatClientRead(t *testing.T) {
	env := newTestEnv(t)
	const path = "/v1/pools/default"
	follower := env.CurrentState
	etag := env.MustDo(http.StatusOK, "PATCH", path, `{"rotation_days":45}`).Header().Get("ETag")
	leader := env.CurrentState
	env.CurrentState = follower
	env.OnPropose = func() { env.OnPropose = nil; env.CurrentState = leader }
	resp := env.doWithHeader("If-Match", etag, "PATCH", path, `{"spf_all":"-all"}`)
	if p := servertest.Decode[api.Pool](env, resp); *p.RotationDays != 45 || *p.SPFAll != "-all" {
		t.Errorf("PATCH = %d %s, want both edits", resp.Code, resp.Body)
	}
}

// Another client changes the same field while the user reads the prompt.
func TestEditDuringConfirmationAsksAgain(t *testing.T) {
	for _, tt := range []struct {
		path, otherEdit, want string
		edit                  func(*api.Client) (any, error)
	}{
		{"/v1/pools/default", `{"spf":["ip4:192.0.2.1"]}`,
			"ip4:192.0.2.1 to ip4:192.0.2.2", func(c *api.Client) (any, error) {
				return c.SetPool(t.Context(), "default",
					api.PoolSettings{SPF: []string{"ip4:192.0.2.2"}}, api.IfExists())
			}},
		{"/v1/nameservers/ns1", `{"addresses":["192.0.2.1"]}`,
			"192.0.2.1 to 192.0.2.2", func(c *api.Client) (any, error) {
				return c.SetNameserver(t.Context(), "ns1",
					api.NameServerSettings{Addresses: []string{"192.0.2.2"}}, api.IfExists())
			}},
		{"/v1/settings", `{"dmarc_report_host":"a.p-dns.test"}`,
			"a.p-dns.test to b.p-dns.test", func(c *api.Client) (any, error) {
				return c.UpdateSettings(t.Context(), api.SettingsChange{DMARCReportHost: new("b.p-dns.test")})
			}},
	} {
		env := newTestEnv(t)
		env.AddDelegatedDomain("acme", "send.customer.example")
		env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`)
		var prompts []string
		_, err := tt.edit(env.newConfirmingClient("", func(effect string) error {
			if prompts == nil {
				env.MustDo(http.StatusOK, "PATCH", tt.path, tt.otherEdit)
			}
			prompts = append(prompts, effect)
			return nil
		}))
		_, logged := env.lastChange()
		if err != nil {
			t.Errorf("edit of %s: %v", tt.path, err)
		}
		if len(prompts) != 2 || !strings.Contains(prompts[1], tt.want) {
			t.Errorf("edit of %s asked %q, want %q in a second prompt", tt.path, prompts, tt.want)
		}
		if !strings.Contains(logged, tt.want) {
			t.Errorf("edit of %s logged %q, want %q", tt.path, logged, tt.want)
		}
	}
}

// A request with one item is conditional on that item's RRset, whichever way it changes it.
func TestRecordChangesHonorPreconditions(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDelegatedDomain("acme", "send.customer.example")
	for _, path := range []string{"/v1/records/p-dns.test", "/v1/records/" + d.ID} {
		check := func(want int, header, value, body string) (etag string) {
			t.Helper()
			before := env.EncodedState()
			resp := env.doWithHeader(header, value, "PATCH", path, body)
			if resp.Code != want {
				t.Errorf("PATCH %s %s with %s: %s = %d %s, want %d",
					path, body, header, value, resp.Code, resp.Body, want)
			}
			if want != http.StatusOK && !bytes.Equal(before, env.EncodedState()) {
				t.Errorf("PATCH %s %s with %s: %s changed the state", path, body, header, value)
			}
			return resp.Header().Get("ETag")
		}
		create := servertest.RecordPatch("x/TXT", `{"values":["first"]}`)
		check(http.StatusPreconditionFailed, "If-Match", "*", create)
		current := check(http.StatusOK, "If-None-Match", "*", create)
		check(http.StatusPreconditionFailed, "If-None-Match", "*", create)
		const batch = `{"items":[{"name":"x","type":"TXT","values":["a"]},{"name":"y","type":"TXT","values":["a"]}]}`
		check(http.StatusUnprocessableEntity, "If-None-Match", "*", batch)
		check(http.StatusUnprocessableEntity, "If-Match", current, batch)
		stale := `"0000000000000001"`
		for i, fields := range []string{`{"values":["a"]}`, `{"add":["b"]}`,
			`{"values":["c"],"replace_all_types":true}`, `{"values":[]}`} {
			env.MustDo(http.StatusOK, "PATCH", path,
				servertest.RecordPatch("other/TXT", fmt.Sprintf(`{"values":["%d"]}`, i)))
			got := env.MustDo(http.StatusOK, "GET", path+"?name=x&type=TXT", "").Header().Get("ETag")
			if got != current {
				t.Errorf("ETag of GET %s = %s, want %s from the last write", path, got, current)
			}
			body := servertest.RecordPatch("x/TXT", fields)
			check(http.StatusPreconditionFailed, "If-Match", stale, body)
			stale, current = current, check(http.StatusOK, "If-Match", current, body)
		}
	}
}

// A proxy that compresses a response weakens its ETag, as nginx does, or appends to it, as Apache and
// Caddy do. Reading the object again would not help.
func TestAlteredETagIsNamed(t *testing.T) {
	env := newTestEnv(t)
	const pool = "/v1/pools/default"
	etag := env.MustDo(http.StatusOK, "GET", pool, "").Header().Get("ETag")
	for _, altered := range []string{"W/" + etag, strings.TrimSuffix(etag, `"`) + `-gzip"`} {
		resp := env.doWithHeader("If-Match", altered, "PATCH", pool, `{}`)
		if resp.Code != http.StatusPreconditionFailed || !strings.Contains(resp.Body.String(), "a proxy") {
			t.Errorf("If-Match: %s = %d %s, want 412 that names a proxy", altered, resp.Code, resp.Body)
		}
		if resp := env.doWithHeader("If-Match", altered+", "+etag, "PATCH", pool, `{}`); resp.Code != http.StatusOK {
			t.Errorf("If-Match: %s, %s = %d, want 200", altered, etag, resp.Code)
		}
	}
}
