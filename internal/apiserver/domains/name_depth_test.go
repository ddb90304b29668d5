package domains_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// deepName returns a name in shop.example with the given number of labels.
func deepName(labels int) string { return strings.Repeat("a.", labels-2) + "shop.example" }

func TestNewNamesHaveAtMostTenLabels(t *testing.T) {
	const add, list = "POST /v1/domains", "PUT /v1/domains/shop.example/from-domains"
	const bulk = "POST /v1/import"
	for _, tt := range []struct{ request, fields, wantField string }{
		{add, `"from":"jane@NAME"`, "from"},
		{add, `"from":"www.NAME"`, "from"},
		{add, `"from":"NAME","mode":"delegated"`, "from"},
		{add, `"from":"PARENT","return_path_domain":"NAME"`, "return_path_domain"},
		{add, `"from":"PARENT","tracking_domain":"NAME"`, "tracking_domain"},
		{bulk, `"domain":"NAME"`, "domain"},
		{bulk, `"domain":"NAME","mode":"cname"`, "domain"},
		{bulk, `"domain":"NAME","mode":"delegated"`, "domain"},
		{bulk, `"domain":"PARENT","return_path_domain":"NAME"`, "return_path_domain"},
		{bulk, `"domain":"PARENT","tracking_domain":"NAME"`, "tracking_domain"},
		{list, `"from_domains":["shop.example","NAME"]`, "from_domains[1]"},
	} {
		h := newFixture(t)
		h.AddDomain("acme", "shop.example", api.ModeCNAME)
		method, path, _ := strings.Cut(tt.request, " ")
		format := map[string]string{add: `{"tenant":"acme",%s}`, bulk: `{"items":[{"tenant":"acme",%s}]}`, list: `{%s}`}
		for _, labels := range []int{11, 10} {
			names := strings.NewReplacer("NAME", deepName(labels), "PARENT", deepName(labels-1))
			body := names.Replace(fmt.Sprintf(format[tt.request], tt.fields))
			before := h.State().Index()
			resp := h.Do(method, path, body)
			isRefused := strings.Contains(resp.Body.String(), `"field":"`+tt.wantField+`"`) &&
				strings.Contains(resp.Body.String(), "at most 10")
			isLogged := h.State().Index() != before
			if want := labels > 10; isRefused != want || isLogged == want || !want && resp.Code >= 300 {
				t.Errorf("%s %s = %d %s, want refused = %t", tt.request, body, resp.Code, resp.Body, want)
			}
		}
	}
}

// addOldDomain adds a domain as a release without the limit did, and returns its ID.
func (h *fixture) addOldDomain(name string) string {
	h.Helper()
	n := servertest.MustName(name)
	id := state.ID{0xff, 1}
	h.MustApply(state.AddDomain{
		ID: id, Name: n, Mode: zone.ModeCNAME, Tenant: "acme", Pool: "default",
		RegisteredDomain: servertest.MustName("shop.example"),
		FromNames:        []dnsdata.Name{n, servertest.MustName("news." + name)},
		CustomerNames:    state.CustomerNames{Tracking: "go"},
	})
	return id.String()
}

func TestSetupPageMakesNoNameTooDeep(t *testing.T) {
	for _, labels := range []int{2, 10, 20} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.Tokens["link"] = h.AddSetupLink(h.addOldDomain(deepName(labels)))
		for _, mode := range []string{"delegated", "cname", "delegated"} {
			h.AdvanceTime(time.Minute)
			resp := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"`+mode+`"}`)
			name := h.StoredDomain(h.GetSetup().Domain.ID).Name
			if limit := max(10, labels); resp.Code != http.StatusOK || name.NumLabels() > limit {
				t.Errorf("change to %s = %d with %s, want 200 and at most %d labels", mode, resp.Code, name, limit)
			}
		}
	}
}

func TestExistingDeepNamesKeepWorking(t *testing.T) {
	h := newFixture(t)
	name := deepName(20)
	id := h.addOldDomain(name)
	h.AddMailServers()
	if got := h.GetSender("app", "acme", "news."+name); got.Action != api.ActionSend {
		t.Errorf("sender request = %+v, want send", got)
	}
	item := api.ImportItem{Tenant: "acme", Domain: name}
	if got := h.Import(item); got.Status != "exists" {
		t.Errorf("repeated import = %+v, want exists", got)
	}
	const again = `{"tenant":"acme","from":"NAME","tracking_domain":"go.NAME"}`
	fill := strings.NewReplacer("NAME", name, "PARENT", deepName(19)).Replace
	for _, step := range []struct {
		status             int
		method, path, body string
	}{
		{200, "GET", "/v1/dkim/news.NAME", ""},
		{200, "POST", "/v1/domains", again},
		{422, "POST", "/v1/domains", `{"tenant":"globex","from":"NAME"}`},
		{422, "POST", "/v1/domains", `{"tenant":"acme","from":"new.NAME"}`},
		{200, "PUT", "/v1/domains/NAME/from-domains", `{"from_domains":["news.NAME"]}`},
		{200, "PUT", "/v1/domains/NAME/from-domains", `{"from_domains":["news.NAME","NAME","PARENT"]}`},
		{422, "PUT", "/v1/domains/NAME/from-domains", `{"from_domains":["new.NAME"]}`},
		{201, "POST", "/v1/domains/NAME/setup-links", `{}`},
		{200, "DELETE", "/v1/domains/NAME", ""},
		{409, "POST", "/v1/domains", again},
		{200, "POST", "/v1/domains/NAME/restore", ""},
	} {
		h.MustDo(step.status, step.method, fill(step.path), fill(step.body))
	}
	item.ID = id
	newFixture(t).MustImport(item) // after the loss of all data
}
