package platform_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/zone"
)

func sendWithMode(env *servertest.Env, mode api.ConfirmMode, path, body string) servertest.Response {
	r := servertest.NewRequest("PATCH", path, body)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
	r.Header.Set(api.ConfirmHeader, string(mode))
	return env.Send(r)
}

// A change warns exactly if a domain that is added afterward has another template than one before.
func TestChangeOfTemplateWarns(t *testing.T) {
	numChanged := 0
	changes := [][2]string{
		{"/v1/pools/default", `{"tracking":[]}`},
		{"/v1/pools/default", `{"tracking":["192.0.2.80"]}`},
		{"/v1/pools/default", `{"tracking":["192.0.2.81"]}`},
		{"/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`},
		{"/v1/pools/default", `{"rotation_days":30}`},
		{"/v1/settings", `{"brand_label":"other"}`},
		{"/v1/settings", `{"color":"#000000"}`},
		{"/v1/settings", `{"domain_connect_provider":"other.example"}`},
		{"/v1/zones/q-dns.test", `{"contact":"dns@p-dns.test"}`},
		{"/v1/nameservers/ns3", `{"addresses":["192.0.2.3"]}`},
		{"/v1/nameservers/ns3", `{"addresses":["192.0.2.4"]}`},
	}
	env := servertest.New(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
	modes := map[api.DomainMode]string{api.ModeCNAME: "with CNAMEs", api.ModeDelegated: "that are delegated"}
	numDomains := 0
	newTemplates := func() map[api.DomainMode]string {
		files := map[api.DomainMode]string{}
		for mode := range modes {
			numDomains++
			body := api.NewDomain{Tenant: "acme", FromAddress: fmt.Sprintf("send.c%d.example", numDomains), Mode: mode}
			resp := env.MustDo(http.StatusCreated, "POST", "/v1/domains", servertest.MustJSON(t, body))
			d := servertest.Decode[api.Domain](env, resp)
			files[mode] = env.GetDetails(d.ID).DomainConnectTemplate.FileName()
		}
		return files
	}
	before := newTemplates()
	for _, change := range changes {
		resp := sendWithMode(env, api.ConfirmWarn, change[0], change[1])
		if resp.Code != http.StatusOK {
			t.Fatalf("PATCH %s = %d %s, want 200", change, resp.Code, resp.Body)
		}
		warnings, after := strings.Join(resp.Header().Values(api.WarningHeader), "\n"), newTemplates()
		for mode, kind := range modes {
			isChanged := before[mode] != after[mode]
			if isChanged {
				numChanged++
			}
			if strings.Contains(warnings, kind+" need another Domain Connect template") != isChanged {
				t.Errorf("PATCH %s turns %s into %s, and warns %q", change, before[mode], after[mode], warnings)
			}
		}
		before = after
	}
	if numChanged == 0 {
		t.Error("no change altered a template")
	}
}

// Turning on link tracking asks only beyond the CA's limit, and the guide's way around it never asks.
func TestManyNewLinkHostsAsk(t *testing.T) {
	const limit, tracking = 300, `{"tracking":["192.0.2.80"]}`
	env := servertest.New(t)
	const settings = `"spf":["ip4:192.0.2.25"],"mx":["mx1.p-dns.test"]`
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/plain", `{`+settings+`}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/tracked", `{`+settings+`,`+tracking[1:])
	for i := range limit + 1 {
		name := servertest.MustName(fmt.Sprintf("send.c%d.example", i))
		env.MustApply(state.AddDomain{
			ID:               state.ID{byte(i), byte(i >> 8), 1},
			Name:             name,
			RegisteredDomain: name.Parent(),
			Mode:             zone.ModeDelegated,
			Tenant:           "acme",
			Pool:             "plain",
		})
	}
	wantQuestion := func(path, body string) {
		t.Helper()
		got := sendWithMode(env, api.ConfirmAsk, path, body).Problem
		if !got.NeedsConfirmation() || !strings.Contains(got.Detail, "certificates: up to 301 domains") {
			t.Errorf("PATCH %s %s = %v, want a question about 301 certificates", path, body, got)
		}
	}
	wantQuestion("/v1/pools/plain", tracking)
	// The link hosts also begin to work when their alias gets an address.
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/plain", `{"tracking":["edge.p-dns.test"]}`)
	wantQuestion("/v1/records/p-dns.test", servertest.RecordPatch("edge/A", `{"values":["192.0.2.80"]}`))
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/plain", `{"tracking":[]}`)

	for _, step := range [][2]string{{"/v1/domains/send.c0.example", `{"pool":"tracked"}`}, {"/v1/pools/plain", tracking}} {
		if resp := sendWithMode(env, api.ConfirmAsk, step[0], step[1]); resp.Code != http.StatusOK {
			t.Errorf("PATCH %s = %d %s, want no question", step, resp.Code, resp.Body)
		}
	}
}
