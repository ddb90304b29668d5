package domains_test

import (
	"errors"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
)

// Customers copy the first answer. So it must be right for each vendor, and nothing that happens later changes it.
func TestTheFirstAnswerIsFinal(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	text, err := os.ReadFile("../../../testdata/first-answers.txt")
	if err != nil {
		t.Fatal(err)
	}
	var answers [][]string
	var dns []string
	for line := range strings.Lines(string(text)) {
		switch cells := regexp.MustCompile(`\s{2,}`).Split(strings.TrimSpace(line), -1); {
		case strings.HasPrefix(line, "#") || len(cells) < 2:
		case cells[0] == "dns":
			dns = append(dns, cells[1])
		default:
			answers = append(answers, cells)
		}
	}
	vendors := []string{`"vendor":""`, `"vendor":"ses","own_from":true`, `"vendor":"mailgun"`, `"vendor":"postmark","own_from":true`}
	for _, vendor := range vendors {
		var asked []firstRequest
		cnames := 5
		if strings.Contains(vendor, "postmark") {
			cnames++ // the wildcard
		}
		for _, line := range answers {
			delegated := line[2]
			if strings.Contains(vendor, "own_from") {
				delegated = line[3]
			}
			asked = append(asked,
				firstRequest{api.NewDomain{Tenant: "aliases", From: line[0]}, line[1], cnames},
				firstRequest{api.NewDomain{Tenant: "chooses", From: line[0], Mode: "delegated"}, delegated, 2},
				firstRequest{api.NewDomain{Tenant: "follows", From: line[0], Pool: "delegates"}, delegated, 2})
		}
		open := func(t *testing.T) *house {
			h := newHouse(t)
			h.SetVerification(true)
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", "{"+vendor+"}")
			h.MustDo(http.StatusOK, "PATCH", "/v1/pools/delegates", `{"delegated":true,`+vendor+"}")
			return h
		}
		lost := open(t) // a platform that has lost all data, and gives other IDs
		lost.NumIDs += 1000
		anew := lost.firstAnswers(asked, "nothing")
		for _, has := range dns {
			t.Run(vendor+", "+has, func(t *testing.T) {
				h := open(t)
				first := h.firstAnswers(asked, has)
				for r, d := range first {
					if !slices.EqualFunc(d.Records, anew[r].Records, func(a, b api.Record) bool { return a.Name == b.Name }) {
						t.Errorf("%+v: the records were %q, and after a loss of all data, they are %q", asked[r], toAdd(d), toAdd(anew[r]))
					}
				}
				h.staysAMonth(asked, first)
			})
		}
	}
}

// firstRequest adds what a customer typed.
type firstRequest struct {
	body    api.NewDomain
	want    string // the domain, or why authd refuses
	records int
}

// customerHas fills the customer's DNS as a line of first-answers.txt says.
func (h *house) customerHas(domain, dns string) {
	*h.DNS = servertest.FakeCustomerDNS{CNAMEs: map[string]string{}}
	switch policy, mail := strings.CutPrefix(dns, "MX, SPF, DMARC "); {
	case dns == "silence":
		h.DNS.Err = errors.New("no answer")
	case mail:
		h.DNS.MX = servertest.MustName("mx.provider.example")
		h.DNS.TXT = func(name string) []string {
			return map[string][]string{domain: {"v=spf1 mx -all"}, "_dmarc." + domain: {"v=DMARC1; " + policy}}[name]
		}
	default:
		for name := range strings.SplitSeq(dns, ", ") {
			h.DNS.CNAMEs[name+"."+domain] = "page.shop.example"
		}
	}
}

// firstAnswers sends the requests, and checks each new domain's DNS. It gives the new domains by their places in asked.
func (h *house) firstAnswers(asked []firstRequest, dns string) map[int]api.Domain {
	first, known := map[int]api.Domain{}, map[string]api.Domain{}
	for i, r := range asked {
		h.customerHas(r.want, dns)
		body := servertest.MustJSON(h.T, r.body)
		if !strings.Contains(r.want, ".") {
			if a := h.Do("POST", "/v1/domains", body); a.Code != http.StatusUnprocessableEntity || r.want != "refused" && (a.Problem.Reason != r.want || a.Problem.Field != "from") {
				h.Errorf("%s: %d %s, want %s", body, a.Code, a.Body, r.want)
			}
			continue
		}
		if d, ok := known[r.body.Tenant+" "+r.want]; ok {
			h.sameRecords("for another address", d, h.adds(http.StatusOK, r.body))
			continue
		}
		d := h.adds(http.StatusCreated, r.body)
		if d.Domain != r.want || len(d.Records) != r.records {
			h.Errorf("%s: authd chose %s, with %d records", body, d.Domain, len(d.Records))
		}
		h.Do("POST", "/v1/domains/"+d.ID+"/verify", "")
		h.sameRecords("after a DNS check", d, h.GetDomainAs("admin", d.ID))
		first[i], known[r.body.Tenant+" "+r.want] = d, d
	}
	return first
}

// staysAMonth has another account verify each domain. The customers add their records on the last day before their claims end.
func (h *house) staysAMonth(asked []firstRequest, first map[int]api.Domain) {
	order := slices.Sorted(maps.Keys(first))
	for _, i := range order {
		other := asked[i].body
		other.Tenant += "-too"
		h.ObserveRecords(h.adds(http.StatusCreated, other), state.StatusFound)
	}
	h.AdvanceTime(13 * 24 * time.Hour)
	for _, i := range order {
		h.ObserveRecords(first[i], state.StatusFound)
	}
	h.AdvanceTime(18 * 24 * time.Hour)
	for _, i := range order {
		h.ObserveRecords(first[i], state.StatusFound)
		h.sameRecords("a month later", first[i], h.GetDomainAs("admin", first[i].ID))
		h.sameRecords("for the same request", first[i], h.adds(http.StatusOK, asked[i].body))
	}
}

func (h *house) adds(status int, body api.NewDomain) api.Domain {
	h.Helper()
	return servertest.Decode[api.AddedDomain](h, h.MustDo(status, "POST", "/v1/domains", servertest.MustJSON(h.T, body))).Domain
}

func (h *house) sameRecords(when string, first, now api.Domain) {
	h.Helper()
	if !slices.Equal(toAdd(now), toAdd(first)) {
		h.Errorf("tenant %s: the records were %q, and %s, they are %q", first.Tenant, toAdd(first), when, toAdd(now))
	}
}

// toAdd are the records that a customer adds.
func toAdd(d api.Domain) (list []string) {
	for _, r := range d.Records {
		if !r.OnlyForTXTKeys() {
			list = append(list, r.Name+" "+r.Type+" "+r.Value)
		}
	}
	return list
}
