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
	h.ChecksDNS(false)
	h.Must(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":true}`) // no change
	h.Must(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":false}`)
	h.Must(http.StatusUnprocessableEntity, "PATCH", "/v1/cluster/settings", `{"verification_off":true}`)

	h.Configure(func(c *apiserver.Config) { c.Lab = true })
	if s := servertest.Read[api.Settings](h, h.Must(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":true}`)); !s.VerificationOff {
		t.Errorf("%+v", s)
	}
	if d := h.Claim("acme", "send.customer.example", "delegated"); d.State != "verified" {
		t.Errorf("%+v", d)
	}
	if s := servertest.Read[api.Settings](h, h.Must(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"verification_off":false}`)); s.VerificationOff {
		t.Errorf("%+v", s)
	}
}

func TestHealthReadyAndMetricsNeedNoToken(t *testing.T) {
	reasons := []string{}
	h := newHouse(t, func(c *apiserver.Config) { c.Ready = func() []string { return reasons } })
	h.Live("acme", "send.customer.example")
	if a := h.As("", "GET", "/health", ""); a.Code != http.StatusOK || servertest.Read[api.Health](h, a).Status != "ok" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := h.As("read", "GET", "/ready", ""); a.Code != http.StatusOK {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	reasons = []string{"DNS listeners are not open"}
	if a := h.As("read", "GET", "/ready", ""); a.Code != http.StatusServiceUnavailable || servertest.Read[api.Health](h, a).Problems[0] != "dns" {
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
	if a := h.As("", "GET", "/openapi.json", ""); a.Code != http.StatusOK || a.Body.String() != string(h.Handler.Routes().Documents["/openapi.json"]()) {
		t.Errorf("%d", a.Code)
	}
}
