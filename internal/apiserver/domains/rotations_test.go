package domains_test

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/state/health"
)

// runFor does the leader's work now, and again after d.
func (h *fixture) runFor(d time.Duration) {
	h.Helper()
	h.RunKeyJobs()
	h.AdvanceTime(d)
	h.RunKeyJobs()
}

// addWithStandby adds a domain whose next key can sign at once.
func (h *fixture) addWithStandby(tenant, name string, mode api.DomainMode) api.Domain {
	h.Helper()
	d := h.AddDomain(tenant, name, mode)
	h.runFor(2 * time.Hour)
	return h.GetDomainAs("admin", d.ID)
}

// stages returns the stages of a domain's keys, separated by spaces.
func (h *fixture) stages(domain string) string {
	h.Helper()
	var list []string
	for _, k := range h.GetDomainAs("admin", domain).Keys {
		list = append(list, string(k.Stage))
	}
	return strings.Join(list, " ")
}

func (h *fixture) wantStages(domain, want string) {
	h.Helper()
	if got := h.stages(domain); got != want {
		h.Errorf("keys of %s are %q, want %q", domain, got, want)
	}
}

// rotate requests a rotation, while the leader works.
func (h *fixture) rotate(domain string) api.RotateResult {
	h.Helper()
	h.Configure(func(c *apiserver.Config) { c.SwitchTimeout = time.Minute })
	h.OnWaitApplied = h.RunKeyJobs
	resp := h.DoAs("app", "POST", "/v1/domains/"+domain+"/rotate", "")
	h.OnWaitApplied = nil
	r := servertest.Decode[api.RotateResult](h, resp)
	if want := map[bool]int{true: http.StatusOK, false: http.StatusAccepted}[r.Rotated]; resp.Code != want {
		h.Fatalf("rotate = %d %s, want %d", resp.Code, resp.Body, want)
	}
	return r
}

func (h *fixture) startRotation(body string) api.Rotation {
	h.Helper()
	return servertest.Decode[api.Rotation](h, h.MustDo(http.StatusAccepted, "POST", "/v1/rotations", body))
}

func TestRotationHappensAtTheStatedTime(t *testing.T) {
	for _, mode := range []api.DomainMode{api.ModeDelegated, api.ModeCNAME} {
		h := newFixture(t)
		d := h.addWithStandby("acme", "send.customer.example", mode)
		if r := h.rotate(d.ID); !r.Rotated || r.Keys[1].Stage != api.KeyActive {
			t.Fatalf("%s: first rotation = %+v, want the second key active", mode, r)
		}
		for _, tt := range []struct{ reason, before, after string }{
			{"caches", "retired active standby", "retired retired active"},
			{"mail in transit", "standby retired active", "active standby retired"},
		} {
			h.rotate(d.ID)
			r := h.rotate(d.ID) // must not ask for a further rotation
			if r.Rotated || r.NextRotationAt == nil || !strings.Contains(r.WaitReason, tt.reason) {
				t.Fatalf("%s: rotation = %+v, want a time and a wait for %s", mode, r, tt.reason)
			}
			h.AdvanceTime(max(0, r.NextRotationAt.Sub(h.Now)-time.Hour))
			h.runFor(r.NextRotationAt.Sub(h.Now) - time.Minute)
			h.wantStages(d.ID, tt.before)
			h.runFor(2 * time.Minute)
			h.wantStages(d.ID, tt.after)
		}
	}
}

func TestRotateSwitchesEveryAlgorithm(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","from":"customer.example","pool":"both"}`)
	h.runFor(2 * time.Hour)
	h.rotate("customer.example")
	h.wantStages("customer.example", "retired active standby retired active standby")
}

// The last DNS check found the other keys' records, but the customer has removed them since.
func TestManualRotationChecksStandbyRecord(t *testing.T) {
	h := newFixture(t)
	d := h.addWithStandby("acme", "customer.example", api.ModeCNAME)
	h.SetDNSVerification(true)
	h.ObserveAllRecords(d.Name, d.Tenant)
	h.DNS.CNAMEs = map[string]string{d.Records[0].Name: d.Records[0].Value}
	if r := h.rotate(d.ID); r.Rotated || r.NextRotationAt != nil || !strings.Contains(r.WaitReason, "customer must") {
		t.Errorf("rotation = %+v, want it to wait for the customer", r)
	}
	if r := h.startRotation(`{"domains":["customer.example"]}`); r.PostponedDomains != 1 || r.DoneDomains != 0 {
		t.Errorf("bulk rotation = %+v, want one postponed domain", r)
	}
}

// The keys of the domains decide which have switched.
func TestRotationCountsOnlyDomainsThatSwitched(t *testing.T) {
	for _, path := range []string{"/v1/rotations", "/v1/rotations/emergency"} {
		h := newFixture(t)
		good := h.addWithStandby("acme", "good.example", api.ModeCNAME)
		stuck := h.addWithStandby("acme", "stuck.example", api.ModeCNAME)
		other := h.addWithStandby("globex", "other.example", api.ModeCNAME)
		h.SetDNSVerification(true)
		h.ObserveRecords(good, health.Good)
		h.ObserveRecords(stuck, health.Good, health.Bad)
		h.ObserveRecords(other, health.Good, health.Bad)
		h.startRotation(`{"domains":["other.example"]}`)
		const numPending = 3
		for i := range numPending {
			h.AddDomain("acme", fmt.Sprintf("pending%d.example", i), api.ModeCNAME)
		}
		h.AdvanceTime(time.Second)
		r := servertest.Decode[api.Rotation](h,
			h.MustDo(http.StatusAccepted, "POST", path, `{"tenant":"acme","reason":"a test"}`))
		h.runFor(time.Second)
		h.wantStages("good.example", "retired active standby")
		r = h.GetRotation(r.ID)
		if r.TotalDomains != 2 || r.DoneDomains != 1 || r.SkippedDomains != numPending {
			t.Errorf("POST %s: %+v, want 1 of 2 switched, and %d skipped", path, r, numPending)
		}
		if r.Emergency {
			continue
		}
		if r.PostponedDomains != 1 || !slices.Equal(r.Postponed, []api.PostponedDomain{{ID: stuck.ID, Name: stuck.Name}}) {
			t.Errorf("rotation = %+v, want %s postponed", r, stuck.Name)
		}
		h.ObserveRecords(stuck, health.Good)
		h.runFor(3 * time.Hour)
		h.ObserveRecords(stuck, health.Good)
		h.runFor(time.Second)
		if r = h.GetRotation(r.ID); len(r.Postponed) > 0 {
			t.Errorf("after the repair, the rotation names %q, whose keys are %s", r.Postponed, h.stages(stuck.ID))
		}
	}
}

func TestBulkRotationProgressAndCancel(t *testing.T) {
	h := newFixture(t)
	h.addWithStandby("acme", "ready.example", api.ModeCNAME)
	h.addWithStandby("globex", "other.example", api.ModeCNAME)
	h.AddDomain("acme", "new.example", api.ModeCNAME)
	r := h.startRotation(`{"tenant":"acme","reason":"leaver"}`)
	if r.TotalDomains != 2 || r.DoneDomains != 0 {
		t.Errorf("new rotation = %+v, want 0 of 2 domains done", r)
	}
	if r.Reason != "leaver" {
		t.Errorf("new rotation = %+v, want the reason leaver", r)
	}
	if r.Exposure != nil {
		t.Errorf("new rotation = %+v, want no exposure", r)
	}
	h.RunKeyJobs()
	waiting := servertest.Decode[api.DomainList](h, h.MustDo(http.StatusOK, "GET", "/v1/domains?rotation="+r.ID, ""))
	if r := h.GetRotation(r.ID); r.DoneDomains != 1 || r.FinishedAt != nil {
		t.Errorf("rotation = %+v, want it unfinished, with one domain done", r)
	}
	if len(waiting.Items) != 1 {
		t.Errorf("%d domains wait, want 1", len(waiting.Items))
	}
	h.MustDo(http.StatusOK, "POST", "/v1/rotations/"+r.ID+"/cancel", "")
	h.runFor(2 * time.Hour)
	h.wantStages("ready.example", "retired active standby")
	h.wantStages("new.example", "active standby")
	h.wantStages("other.example", "active standby")

	h.startRotation(`{"domains":["new.example","other.example","new.example"]}`)
	h.RunKeyJobs()
	list := servertest.Decode[api.RotationList](h, h.MustDo(http.StatusOK, "GET", "/v1/rotations", "")).Items
	if len(list) != 2 {
		t.Fatalf("rotations = %+v, want 2", list)
	}
	if list[0].FinishedAt == nil || list[0].DoneDomains != 2 {
		t.Errorf("rotations = %+v, want the first finished, with 2 domains", list)
	}
	if !list[1].Canceled {
		t.Errorf("rotations = %+v, want the second canceled", list)
	}
}

// A retry after a lost response must not replace the new key too.
func TestRotationsHonorIdempotencyKey(t *testing.T) {
	for path, body := range map[string]string{
		"/v1/domains/a.example/rotate": "",
		"/v1/rotations":                `{"all":true}`,
		"/v1/rotations/emergency":      `{"all":true,"reason":"leaked"}`,
	} {
		h := newFixture(t)
		d := h.addWithStandby("acme", "a.example", api.ModeCNAME)
		for range 2 {
			r := servertest.NewRequest("POST", path, body)
			r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
			r.Header.Set("Idempotency-Key", "one-request")
			if resp := h.Send(r); resp.Code/100 != 2 {
				t.Fatalf("POST %s = %d %s, want success", path, resp.Code, resp.Body)
			}
			h.RunKeyJobs()
		}
		h.runFor(2 * time.Hour)
		if got := h.SelectorsByStage(d.ID)[api.KeyActive]; !slices.Equal(got, []string{d.Keys[1].Selector}) {
			t.Errorf("after POST %s twice, %s is active, want %s", path, got, d.Keys[1].Selector)
		}
	}
}

func TestInvalidRotationsAreRejected(t *testing.T) {
	h := newFixture(t)
	h.AddDomain("acme", "a.example", api.ModeCNAME)
	h.AddDomain("acme", "deleted.example", api.ModeCNAME)
	h.AddDomain("globex", "suspended.example", api.ModeCNAME)
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/deleted.example", "")
	h.MustDo(http.StatusOK, "PATCH", "/v1/tenants/globex", `{"suspended":true}`)
	emergency := h.startEmergency(`"all":true`)
	before := h.EncodedState()
	for _, tt := range []struct{ path, body, field, detail string }{
		{"domains/deleted.example/rotate", "", "domain", "restore it"},
		{"domains/suspended.example/rotate", "", "tenant", "lift the suspension"},
		{"rotations", `{}`, "", "exactly one"},
		{"rotations", `{"all":true,"pool":"default"}`, "", "exactly one"},
		{"rotations", `{"tenant":"nobody"}`, "tenant", "nobody"},
		{"rotations", `{"pool":"nowhere"}`, "pool", "nowhere"},
		{"rotations", `{"domains":["a.example","b.example"]}`, "domains[1]", "b.example"},
		{"rotations/emergency", `{"all":true,"reason":" "}`, "reason", "audit log"},
		{"rotations/emergency", `{"all":true,"selector":"k1","reason":"x"}`, "selector", "one domain"},
		{"rotations/emergency", `{"domains":["a.example"],"selector":"k9","reason":"x"}`, "selector", "k9"},
		{"rotations/" + emergency.ID + "/cancel", "", "id", "emergency"},
		{"rotations/unknown/cancel", "", "id", "authd rotation list"},
	} {
		resp := h.Do("POST", "/v1/"+tt.path, tt.body)
		if resp.Code/100 != 4 || resp.Problem.Field != tt.field || !strings.Contains(resp.Problem.Detail, tt.detail) {
			t.Errorf("POST %s %s = %s, want %q about the field %q", tt.path, tt.body, resp.Body, tt.detail, tt.field)
		}
	}
	if !bytes.Equal(h.EncodedState(), before) {
		t.Error("a rejected request changed the state")
	}
}
