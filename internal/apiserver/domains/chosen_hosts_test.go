package domains_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// hostsOf returns the names of the bounce and tracking records of d.
func hostsOf(d api.Domain) string {
	var names []string
	for _, r := range d.Records {
		if r.Purpose == api.PurposeBounce || r.Purpose == api.PurposeTracking {
			names = append(names, r.Name)
		}
	}
	return strings.Join(names, " ")
}

func TestChosenHostsAreValidated(t *testing.T) {
	h := newFixture(t)
	add := func(tenant, fields string) string { return fmt.Sprintf(`{"tenant":%q,%s}`, tenant, fields) }
	for _, fields := range []string{ // without DNS verification, these are verified
		`"from":"shop.example","tracking_domain":"go.shop.example"`,
		`"from":"news.shop.example"`,
		`"from":"send.shop.example","mode":"delegated"`,
	} {
		h.MustDo(http.StatusCreated, "POST", "/v1/domains", add("acme", fields))
	}
	h.SetDNSVerification(true)
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", add("acme", `"from":"claimed.shop.example"`))
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", add("acme", `"from":"x.example","tracking_domain":"go.x.example"`))

	for i, c := range []struct {
		from, host, more string
		want             int
	}{
		{"shop.example", "Links.Shop.Example.", "", 201},
		{"shop.example", "claimed.shop.example", "", 201},
		{"x.example", "go.x.example", "", 201},
		{"shop.example", "go.shop.example", "", 409},
		{"shop.example", "news.shop.example", "", 409},
		{"shop.example", "send.shop.example", "", 409},
		{"send.shop.example", "bounce.send.shop.example", "", 409},
		{"send.shop.example", "click.send.shop.example", "", 409},
		{"shop.example", "shop.example", "", 422},
		{"shop.example", "a.b.shop.example", "", 422},
		{"shop.example", "links.other.example", "", 422},
		{"shop.example", "links", "", 422},
		{"shop.example", "_dmarc.shop.example", "", 422},
		{"shop.example", "_domainkey.shop.example", "", 422},
		{"shop.example", "*.shop.example", "", 422},
		{"shop.example", "links.send.shop.example", `,"mode":"delegated"`, 422},
	} {
		for j, field := range []string{"return_path_domain", "tracking_domain"} {
			tenant := fmt.Sprint("t", i, "-", j)
			h.MustDo(http.StatusCreated, "POST", "/v1/tenants", fmt.Sprintf(`{"id":%q}`, tenant))
			body := add(tenant, fmt.Sprintf(`"from":%q,%q:%q%s`, c.from, field, c.host, c.more))
			got := h.Do("POST", "/v1/domains", body)
			if got.Code != c.want || c.want != 201 && servertest.Decode[api.Problem](h, got).Field != field {
				t.Errorf("POST %s = %d %.300s, want %d", body, got.Code, got.Body, c.want)
			}
			if c.host == "links" && !strings.Contains(servertest.Decode[api.Problem](h, got).Detail, "."+c.from) {
				t.Errorf("POST %s = %s, want an example below %s", body, got.Body, c.from)
			}
		}
	}
}

func TestChosenHostsNeverChange(t *testing.T) {
	for _, from := range []string{"shop.example", "news.shop.example", "send.shop.example"} {
		h := newFixture(t)
		h.SetDNSVerification(true)
		h.DNS.CNAMEs = map[string]string{"www." + from: "site.hoster.example"}
		body := func(bounce, tracking string) string {
			hosts := api.ChosenHosts{ReturnPathDomain: bounce + "." + from, TrackingDomain: tracking + "." + from}
			return servertest.MustJSON(t, api.NewDomain{Tenant: "acme", FromAddress: from, ChosenHosts: hosts})
		}
		d := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body("rp", "www")))
		if !d.HasProblem("name_in_use") {
			t.Errorf("%s has the problems %+v, want a warning about www", from, d.Problems)
		}
		h.Tokens["link"] = h.AddSetupLink(d.ID)
		for _, mode := range []string{"delegated", "cname"} {
			h.AdvanceTime(time.Minute)
			if from == "send.shop.example" { // it would return as shop.example
				if got := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"delegated"}`); got.Code != http.StatusConflict {
					t.Errorf("switch %s to delegation = %d %s, want 409", from, got.Code, got.Body)
				}
				break
			}
			if got := h.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"`+mode+`"}`); got.Code != http.StatusOK {
				t.Fatalf("switch %s to mode %s = %d %s, want 200", from, mode, got.Code, got.Body)
			}
			h.MustDo(http.StatusConflict, "POST", "/v1/domains", body("rp", "other"))
			h.MustDo(http.StatusConflict, "POST", "/v1/domains", body("other", "www"))
			h.MustDo(http.StatusOK, "POST", "/v1/domains", `{"tenant":"acme","from":"`+from+`"}`)
			d = servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusOK, "POST", "/v1/domains", body("rp", "www")))
		}
		if got, want := hostsOf(d.Domain), "rp."+from+" www."+from; got != want {
			t.Errorf("hosts after a change of mode and back = %s, want %s", got, want)
		}
	}
}
