package apiserver_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
)

func TestVerificationIsSwitchedOffOnlyInLab(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(false)
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":true}`) // no change
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":false}`)
	h.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/cluster/settings", `{"verification_off":true}`)

	h.Configure(func(c *apiserver.Config) { c.LabMode = true })
	if s := servertest.Decode[api.Settings](h, h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":true}`)); !s.VerificationDisabled {
		t.Errorf("%+v", s)
	}
	if d := h.AddDomain("acme", "send.customer.example", "delegated"); d.State != "verified" {
		t.Errorf("%+v", d)
	}
	if s := servertest.Decode[api.Settings](h, h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":false}`)); s.VerificationDisabled {
		t.Errorf("%+v", s)
	}
}

func TestHealthReadyAndMetricsNeedNoToken(t *testing.T) {
	reasons := []string{}
	h := newHouse(t, func(c *apiserver.Config) { c.NotReadyReasons = func() []string { return reasons } })
	h.AddDelegatedDomain("acme", "send.customer.example")
	if a := h.As("", "GET", "/health", ""); a.Code != http.StatusOK || servertest.Decode[api.Health](h, a).Status != "ok" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := h.As("read", "GET", "/ready", ""); a.Code != http.StatusOK {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	reasons = []string{"DNS listeners are not open"}
	if a := h.As("read", "GET", "/ready", ""); a.Code != http.StatusServiceUnavailable || servertest.Decode[api.Health](h, a).Problems[0] != "dns" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.As("", "GET", "/v1/cluster", "")
	m := h.As("metrics", "GET", "/metrics", "").Body.String()
	for _, line := range []string{
		`authd_dns_requests_total{family="ipv4",proto="udp",type="TXT"} 3`, `authd_dns_responses_total{proto="udp",rcode="NOERROR"} 3`,
		`authd_dns_rate_limited_total{limit="answer"} 1`,
		`authd_dns_request_duration_seconds_bucket{proto="udp",le="4e-06"} 2`, `authd_dns_request_duration_seconds_count{proto="udp"} 3`, `authd_domains{state="verified"} 1`, "authd_raft_leader 1", "authd_machine_index ",
		`authd_api_requests_total{code="201",route="POST /v1/tenants"} 2`, `authd_api_requests_total{code="401",route="none"} 1`, `authd_build_info{node="node-1",version="test"} 1`,
	} {
		if !strings.Contains(m, line) {
			t.Errorf("no %s in\n%s", line, m)
		}
	}
	if strings.Contains(m, "customer.example") {
		t.Error("a customer's name in the metrics")
	}
	if a := h.As("", "GET", "/openapi.json", ""); a.Code != http.StatusOK || a.Body.String() != string(h.Handler.Routes().OpenAPIDocuments["/openapi.json"]()) {
		t.Errorf("%d", a.Code)
	}
}
