package domains_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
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
			id, _ := state.ParseID(d.ID)
			added, _ := h.State().Domain(id)
			got := ""
			for _, r := range h.State().ServedRRsets(added) {
				if r.Type == dnsdata.TypeMX && r.Owner == added.Name {
					got = strings.Join(r.Values(), ", ")
				}
			}
			if got != c.replies {
				t.Errorf("apex MX = %q, want %q", got, c.replies)
			}
		})
	}
}

// Each From name in a delegated zone has a tip until a host is chosen for its replies, and a change
// asks if it takes the replies away from a host.
func TestRepliesUnrouted(t *testing.T) {
	const (
		apex, below = "send.customer.example", "offers.send.customer.example"
		records     = "PATCH /v1/records/" + apex
		pool        = "PATCH /v1/pools/default"
	)
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"mx":["mx1.p-dns.test"]}`)
	h.SetDNSVerification(true)
	d := h.AddDelegatedDomain("acme", apex)
	h.MustDo(http.StatusOK, "PUT", "/v1/domains/"+d.ID+"/from-domains",
		servertest.MustJSON(t, api.FromDomains{FromDomains: []string{"customer.example", apex, below}}))
	other := h.AddDomain("acme", "other.example", api.ModeCNAME)
	h.ObserveRecords(other, health.Good)
	for _, id := range []string{d.ID, other.ID} {
		if got := h.GetDomainAs("app", id); got.HasProblem("replies_unrouted") {
			t.Errorf("%s is pending or has CNAMEs, but its problems are %+v", got.Name, got.Problems)
		}
	}
	h.ObserveRecords(d, health.Good)
	h.RunKeyJobs()

	mx := func(name, value string) string { return servertest.RecordPatch(name+"/MX", `{"values":["`+value+`"]}`) }
	for _, step := range []struct {
		request, body string
		wantWarning   string // the text after "replies: ", if the change must warn
		wantTips      []string
	}{
		{records, servertest.RecordPatch("www/A", `{"values":["192.0.2.1"]}`), "", []string{apex, below}},
		{records, mx("@", "10 mail.customer.example."),
			apex + ": replies go to mail.customer.example,", []string{below}},
		{pool, `{"reply_host":"in.p-dns.test"}`, "", []string{below}},
		{records, servertest.RecordDeletion("@/MX"), apex + ": replies go to in.p-dns.test,", []string{below}},
		{pool, `{"reply_host":""}`, "pool default: replies go to mx1.p-dns.test,", []string{apex, below}},
		{records, mx("offers", "10 mail.customer.example."), "", []string{apex}},
		{pool, `{"reply_host":"mx1.p-dns.test"}`, "", nil},
		{records, mx("@", "0 ."), apex + ": replies no longer reach mx1.p-dns.test", nil},
	} {
		method, path, _ := strings.Cut(step.request, " ")
		r := servertest.NewRequest(method, path, step.body)
		r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set(api.ConfirmHeader, string(api.ConfirmAsk))
		_, warning, warns := strings.Cut(h.Send(r).Problem.Detail, "warning: replies: ")
		if warns != (step.wantWarning != "") || !strings.HasPrefix(warning, step.wantWarning) {
			t.Errorf("%s %s warns %q, want %q", step.request, step.body, warning, step.wantWarning)
		}
		h.MustDo(http.StatusOK, method, path, step.body)
		h.FinishSweeps()

		got := h.GetDomainAs("app", d.ID)
		var tips []string
		for _, p := range got.Problems {
			if p.Code == "replies_unrouted" && p.Severity == "tip" && p.Responsible == "operator" {
				_, name, _ := strings.Cut(p.Message, "replies to ")
				name, _, _ = strings.Cut(name, ",")
				tips = append(tips, name)
			}
		}
		slices.Sort(tips)
		if !slices.Equal(tips, slices.Sorted(slices.Values(step.wantTips))) || !got.CanSend {
			t.Errorf("after %s %s: problems = %+v, want it to send, with tips for %q",
				step.request, step.body, got.Problems, step.wantTips)
		}
	}
}
