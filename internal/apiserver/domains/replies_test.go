package domains_test

import (
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/zone"
)

// Mail from a delegated name gets replies at that name.
func TestReplyMXOfDelegatedDomain(t *testing.T) {
	for _, c := range []struct{ name, pool, replies string }{
		{"the platform's own mail servers", `{"mx":["10 mx1.p-dns.test."]}`, "10 mx1.p-dns.test."},
		{"separate hosts for bounces and replies",
			`{"reply_host":"mx2.p-dns.test","mx":["10 bounces.relay.example."]}`, "10 mx2.p-dns.test."},
		{"only a host for replies", `{"reply_host":"mx2.p-dns.test"}`, "10 mx2.p-dns.test."},
		{"null MX", `{"mx":["0 ."]}`, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newFixture(t)
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/sends", c.pool)
			d := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains",
				`{"tenant":"acme","from":"send.customer.example","mode":"delegated","pool":"sends"}`))
			if d := h.GetDetails(d.ID); d.ReplyHostMissing != (c.replies == "") {
				t.Errorf("ReplyHostMissing = %t, want %t", d.ReplyHostMissing, c.replies == "")
			}
			id, _ := state.ParseID(d.ID)
			added, _ := h.State().Domain(id)
			got := ""
			for _, r := range h.State().ServedRRsets(added) {
				if r.Type == zone.TypeMX && r.Owner == added.Name {
					got = strings.Join(r.Values(), ", ")
				}
			}
			if got != c.replies {
				t.Errorf("apex MX = %q, want %q", got, c.replies)
			}
			cnameDomain := servertest.Decode[api.AddDomainResult](h, h.MustDo(http.StatusCreated, "POST",
				"/v1/domains", `{"tenant":"acme","from":"other.example","mode":"cname","pool":"sends"}`))
			if h.GetDetails(cnameDomain.ID).ReplyHostMissing {
				t.Error("ReplyHostMissing = true in CNAME mode, want false")
			}
		})
	}
}
