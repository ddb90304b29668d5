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
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state/health"
)

// Customers copy the records from the first response, so they must be right and must never change.
func TestRequiredRecordsNeverChange(t *testing.T) {
	testenv.MarkSlow(t)
	text, err := os.ReadFile("../../../testdata/first-answers.txt")
	if err != nil {
		t.Fatal(err)
	}
	var answers [][]string
	var dnsSetups []string
	for line := range strings.Lines(string(text)) {
		switch cells := regexp.MustCompile(`\s{2,}`).Split(strings.TrimSpace(line), -1); {
		case strings.HasPrefix(line, "#") || len(cells) < 2:
		case cells[0] == "dns":
			dnsSetups = append(dnsSetups, cells[1])
		default:
			answers = append(answers, cells)
		}
	}
	var requests []addDomainCase
	for _, line := range answers {
		requests = append(requests,
			addDomainCase{api.NewDomain{Tenant: "aliases", FromAddress: line[0]}, line[1], 5},
			addDomainCase{api.NewDomain{Tenant: "chooses", FromAddress: line[0], Mode: api.ModeDelegated}, line[2], 2})
	}
	newPlatform := func(t *testing.T) *fixture {
		h := newFixture(t)
		h.AddTenants("aliases", "chooses", "aliases-too", "chooses-too")
		h.SetDNSVerification(true)
		return h
	}
	rebuilt := newPlatform(t) // a platform that has lost all data and generates different IDs
	rebuilt.NumGeneratedIDs += 1000
	afterDataLoss := rebuilt.addAndCheckDomains(requests, "nothing")
	for _, dnsSetup := range dnsSetups {
		t.Run(dnsSetup, func(t *testing.T) {
			h := newPlatform(t)
			first := h.addAndCheckDomains(requests, dnsSetup)
			for i, d := range first {
				if !slices.EqualFunc(d.Records, afterDataLoss[i].Records, func(a, b api.Record) bool { return a.Name == b.Name }) {
					t.Errorf("%+v: records after a loss of all data = %q, want the names of %q",
						requests[i], requiredRecords(afterDataLoss[i]), requiredRecords(d))
				}
			}
			h.checkRecordsStableForMonth(requests, first)
		})
	}
}

// A domain that is recovered after a loss of all data must get the names that its customer copied,
// whichever release added it.
func TestRequiredRecordsArePinned(t *testing.T) {
	h := newFixture(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"algorithms":["rsa","ed25519"]}`)
	var got strings.Builder
	for _, body := range []string{
		`{"tenant":"acme","from":"a.example"}`,
		`{"tenant":"acme","from":"b.example","mode":"delegated"}`,
	} {
		d := servertest.Decode[api.Domain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", body))
		for _, record := range requiredRecords(d) {
			got.WriteString(strings.ReplaceAll(record, d.ID, "ID") + "\n")
		}
	}
	want, err := os.ReadFile("../../../testdata/history/customer-records.txt")
	if err != nil {
		t.Fatal(err)
	}
	if got.String() != string(want) {
		t.Errorf("required records:\n%swant:\n%s", &got, want)
	}
}

// An addDomainCase is a request to add a name that a customer typed, with the expected result.
type addDomainCase struct {
	body                api.NewDomain
	wantNameOrRejection string // the domain's name, or the reason for the rejection
	wantNumRecords      int
}

// setCustomerDNS fills the customer's DNS as described by a "dns" line of first-answers.txt.
func (h *fixture) setCustomerDNS(domain, dnsSetup string) {
	*h.DNS = servertest.FakeCustomerDNS{CNAMEs: map[string]string{}}
	switch policy, hasMail := strings.CutPrefix(dnsSetup, "MX, SPF, DMARC "); {
	case dnsSetup == "silence":
		h.DNS.Err = errors.New("no answer")
	case hasMail:
		h.DNS.MX = servertest.MustName("mx.provider.example")
		h.DNS.TXT = func(name string) []string {
			return map[string][]string{domain: {"v=spf1 mx -all"}, "_dmarc." + domain: {"v=DMARC1; " + policy}}[name]
		}
	default:
		for name := range strings.SplitSeq(dnsSetup, ", ") {
			h.DNS.CNAMEs[name+"."+domain] = "page.shop.example"
		}
	}
}

// addAndCheckDomains sends the requests and checks each new domain's DNS. It returns the new
// domains by index in requests.
func (h *fixture) addAndCheckDomains(requests []addDomainCase, dnsSetup string) map[int]api.Domain {
	first := map[int]api.Domain{}
	known := map[string]api.Domain{}
	for i, r := range requests {
		h.setCustomerDNS(r.wantNameOrRejection, dnsSetup)
		body := servertest.MustJSON(h.T, r.body)
		if !strings.Contains(r.wantNameOrRejection, ".") {
			a := h.Do("POST", "/v1/domains", body)
			if a.Code != http.StatusUnprocessableEntity ||
				a.Problem.InvalidDomainReason != r.wantNameOrRejection || a.Problem.Field != "from" {
				h.Errorf("POST %s = %d %s, want 422 with reason %s", body, a.Code, a.Body, r.wantNameOrRejection)
			}
			continue
		}
		if d, ok := known[r.body.Tenant+" "+r.wantNameOrRejection]; ok {
			h.checkSameRecords("for another address", d, h.addDomain(http.StatusOK, r.body))
			continue
		}
		d := h.addDomain(http.StatusCreated, r.body)
		if d.Name != r.wantNameOrRejection || len(d.Records) != r.wantNumRecords {
			h.Errorf("POST %s added %s with %d records, want %s with %d",
				body, d.Name, len(d.Records), r.wantNameOrRejection, r.wantNumRecords)
		}
		h.Do("POST", "/v1/domains/"+d.ID+"/verify", "")
		h.checkSameRecords("after a DNS check", d, h.GetDomainAs("admin", d.ID))
		first[i], known[r.body.Tenant+" "+r.wantNameOrRejection] = d, d
	}
	return first
}

// checkRecordsStableForMonth checks that the domains' records stay the same for a month. Another
// tenant verifies each name first, and the customers add their records on the last day before their
// claims expire.
func (h *fixture) checkRecordsStableForMonth(requests []addDomainCase, first map[int]api.Domain) {
	order := slices.Sorted(maps.Keys(first))
	for _, i := range order {
		other := requests[i].body
		other.Tenant += "-too"
		h.ObserveRecords(h.addDomain(http.StatusCreated, other), health.Good)
	}
	h.AdvanceTime(13 * 24 * time.Hour)
	for _, i := range order {
		h.ObserveRecords(first[i], health.Good)
	}
	h.AdvanceTime(18 * 24 * time.Hour)
	for _, i := range order {
		h.ObserveRecords(first[i], health.Good)
		h.checkSameRecords("a month later", first[i], h.GetDomainAs("admin", first[i].ID))
		h.checkSameRecords("for the same request", first[i], h.addDomain(http.StatusOK, requests[i].body))
	}
}

func (h *fixture) addDomain(status int, body api.NewDomain) api.Domain {
	h.Helper()
	return servertest.Decode[api.AddDomainResult](h,
		h.MustDo(status, "POST", "/v1/domains", servertest.MustJSON(h.T, body))).Domain
}

func (h *fixture) checkSameRecords(when string, first, current api.Domain) {
	h.Helper()
	if !slices.Equal(requiredRecords(current), requiredRecords(first)) {
		h.Errorf("tenant %s: records %s = %q, want %q",
			first.Tenant, when, requiredRecords(current), requiredRecords(first))
	}
}

// requiredRecords returns the records that d's customer must add, each as name, type and value.
func requiredRecords(d api.Domain) (list []string) {
	for _, r := range d.Records {
		list = append(list, r.Name+" "+r.Type+" "+r.Value)
	}
	return list
}
