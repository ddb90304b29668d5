package domains_test

import (
	"errors"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/api/server/servertest"
	"authd/cluster/state"
)

// Customers copy the first answer. So it must be right for each vendor, and nothing that happens later changes it.
func TestTheFirstAnswerIsFinal(t *testing.T) {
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
	for vendor, pool := range map[string]string{
		"own servers": `{}`, "ses": `{"vendor":"ses","own_from":true}`, "mailgun": `{"vendor":"mailgun"}`, "postmark": `{"vendor":"postmark","own_from":true}`,
	} {
		for i, has := range dns {
			t.Run(vendor+", "+has, func(t *testing.T) {
				h := newHouse(t)
				h.ChecksDNS(true)
				h.Must(http.StatusOK, "PATCH", "/v1/pools/default", pool)
				for _, line := range answers {
					delegated := line[2]
					if strings.Contains(pool, "own_from") {
						delegated = line[3]
					}
					h.answers(line[0], "", line[1], has)
					if i == 0 {
						h.answers(line[0], "delegated", delegated, has)
					}
				}
			})
		}
	}
}

// answers adds what a customer typed, and compares the records with those of later.
func (h *house) answers(typed, mode, want, dns string) {
	h.Helper()
	tenant := "in" + mode
	body := servertest.JSONText(h.T, api.NewDomain{Tenant: tenant, From: typed, Mode: mode})
	if !strings.Contains(want, ".") {
		if a := h.Ask("POST", "/v1/domains", body); a.Code != http.StatusUnprocessableEntity || want != "refused" && (a.Problem.Reason != want || a.Problem.Field != "from") {
			h.Errorf("%s %s: %d %s, want %s", typed, mode, a.Code, a.Body, want)
		}
		return
	}
	h.DNS.Err, h.DNS.Aliases = nil, map[string]string{}
	for name := range strings.SplitSeq(dns, ", ") {
		h.DNS.Aliases[name+"."+want] = "page.shop.example"
	}
	if dns == "silence" {
		h.DNS.Err = errors.New("no answer")
	}
	first := servertest.Read[api.AddedDomain](h, h.Must(http.StatusCreated, "POST", "/v1/domains", body))
	if count := map[string]int{"": 5, "delegated": 2}[mode]; first.Domain.Domain != want || len(first.Records) != count {
		h.Errorf("%s %s: authd chose %s, with %d records", typed, mode, first.Domain.Domain, len(first.Records))
	}
	same := func(when string, d api.Domain) {
		h.Helper()
		if !slices.Equal(toAdd(d), toAdd(first.Domain)) {
			h.Errorf("%s %s: the records were %q, and %s %q", typed, mode, toAdd(first.Domain), when, toAdd(d))
		}
	}
	h.Ask("POST", "/v1/domains/"+first.ID+"/verify", "")
	same("after a DNS check, they are", h.DomainOf("admin", first.ID))

	other := servertest.Read[api.AddedDomain](h, h.Must(http.StatusCreated, "POST", "/v1/domains", servertest.JSONText(h.T, api.NewDomain{Tenant: "other-" + tenant, From: typed, Mode: mode})))
	h.Sees(other.Domain, state.Found)
	h.Later(13 * 24 * time.Hour)
	h.Sees(first.Domain, state.Found)
	same("two weeks later, when another account is verified, they are", h.DomainOf("admin", first.ID))
	same("to the same request, they are", servertest.Read[api.AddedDomain](h, h.Must(http.StatusOK, "POST", "/v1/domains", body)).Domain)
}

// toAdd are the records that a customer adds.
func toAdd(d api.Domain) (list []string) {
	for _, r := range d.Records {
		if !r.ForPaste() {
			list = append(list, r.Name+" "+r.Type+" "+r.Value)
		}
	}
	return list
}
