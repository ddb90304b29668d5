package apiserver_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck"
	"authd/internal/i18n"
	"authd/internal/leader"
)

// lastFound has the leader tell what it found at a domain.
func (h *house) lastFound(name string, doubt bool, change func(*leader.DNSCheckStatus)) {
	h.Helper()
	d := h.DomainByName(name)
	s := leader.DNSCheckStatus{CheckedAt: h.Now.Unix() - 2, NextCheckAt: h.Now.Unix() + 60}
	for _, r := range d.CustomerRecords() {
		s.Records = append(s.Records, leader.CheckedRecord{Status: d.Observation(r).Status, Name: r.Owner.Host(), Value: r.Value})
	}
	change(&s)
	if h.LastCheckByDomain == nil {
		h.LastCheckByDomain = map[state.ID]leader.DNSCheckStatus{}
	}
	if h.LastCheckByDomain[d.ID] = s; doubt {
		h.SuspectDomainIDs = append(h.SuspectDomainIDs, d.ID)
	}
}

// troubles has three verified domains: one is well, nobody answers for another, and the third has a mistyped record, of which
// its state does not tell.
func (h *house) troubles() {
	h.Helper()
	well, silent, typo := h.AddDomain("acme", "well.example", "cname"), h.AddDomain("acme", "silent.example", "cname"), h.AddDomain("acme", "typo.example", "cname")
	h.SetVerification(true)
	h.AddMailServers()
	h.ObserveRecords(well, state.StatusFound)
	h.ObserveRecords(silent, state.StatusFound)
	h.ObserveRecords(typo, state.StatusFound, state.StatusUnknown, state.StatusFound)
	h.lastFound("silent.example", true, func(s *leader.DNSCheckStatus) {
		s.Records, s.UnreachableSince, s.UnreachableServers = nil, h.Now.Unix()-240, []string{"ns1.dns.example./192.0.2.1: answers REFUSED"}
	})
	h.lastFound("typo.example", true, func(s *leader.DNSCheckStatus) {
		s.Records[1].Fix, s.Records[1].Advice = dnscheck.FixValue, i18n.NewMessage("value-unreachable", "value", "k2.p-dns.test")
	})
}

func TestNoPageSaysNothingToDoAboveSomethingWrong(t *testing.T) {
	h := newHouse(t)
	h.troubles()
	desk := newDesk(h)
	desk.signIn(h.Tokens["support"])
	silent := "name servers have not answered since " + h.Now.Add(-4*60e9).UTC().Format("15:04")
	const typo = "k2._domainkey: This record points to a name that does not work."
	over, list := desk.open("GET", "/", nil), desk.open("GET", "/domains?state=troubled", nil)
	for _, p := range []shownPage{over, list} {
		for _, want := range []string{"silent.example", silent, "No answer", "typo.example", typo, "Record wrong"} {
			if !strings.Contains(p.text, want) {
				t.Errorf("%s does not say %q: %s", p.path, want, p.text)
			}
		}
		if strings.Contains(p.text, "well.example") {
			t.Errorf("%s has a domain where nothing is wrong: %s", p.path, p.text)
		}
	}
	if !strings.Contains(over.text, "2 domains need attention") {
		t.Errorf("the overview: %s", over.text)
	}
	for name, want := range map[string]string{"silent.example": silent, "typo.example": typo, "well.example": "Live Nothing to do"} {
		p := desk.open("GET", "/domains/"+h.DomainByName(name).ID.String(), nil)
		if !strings.Contains(p.text, want) || strings.Contains(p.text, "Nothing to do") != (name == "well.example") {
			t.Errorf("%s: %s", name, p.text)
		}
		if name == "silent.example" && strings.Contains(p.text, "Found") {
			t.Errorf("nobody answers, and the page says that records are found: %s", p.text)
		}
	}
}

func TestDomainsThatNeedSomebodyAreListedWorstFirst(t *testing.T) {
	h := newHouse(t)
	h.troubles()
	h.ObserveRecords(h.AddDomain("globex", "lacks.example", "cname"), state.StatusFound, state.StatusMissing)
	for scope, want := range map[string]string{"admin": "lacks silent typo", "tenant:acme": "silent typo", "tenant:globex": "lacks"} {
		var names []string
		for cursor := ""; ; {
			page := servertest.Decode[api.DomainList](h, h.As(scope, "GET", "/v1/domains?limit=1&troubled=true"+cursor, ""))
			for _, d := range page.Items {
				names = append(names, strings.TrimSuffix(d.Domain, ".example"))
			}
			if page.Next == "" {
				break
			}
			cursor = "&cursor=" + page.Next
		}
		if got := strings.Join(names, " "); !sameWords(got, want) || scope == "admin" && !strings.HasPrefix(got, "lacks") {
			t.Errorf("%s: %q, want %q", scope, got, want)
		}
	}
	for _, place := range []string{"9 x", "x", "-1 " + h.DomainByName("typo.example").ID.String()} {
		if got := h.Do("GET", "/v1/domains?troubled=true&cursor="+request.CursorAfter(place), ""); got.Code != http.StatusUnprocessableEntity {
			t.Errorf("the place %q: %d", place, got.Code)
		}
	}
}

func TestSupportFindsWhoRemovedADomain(t *testing.T) {
	h := newHouse(t)
	d := h.AddDelegatedDomain("acme", "send.redbooks.example")
	h.AddDelegatedDomain("acme", "send.other.example")
	admin := servertest.Decode[api.Token](h, h.MustDo(http.StatusOK, "GET", "/v1/tokens/self", "")).ID
	h.MustDo(http.StatusOK, "DELETE", "/v1/domains/"+d.ID+"?reason=closed", "")
	desk := newDesk(h)
	desk.signIn(h.Tokens["support"])
	if p := desk.open("GET", "/search?q=unknown.example", nil); !strings.Contains(p.source, `href="/audit?domain=unknown.example"`) {
		t.Errorf("a search without result does not lead to the audit: %s", p.text)
	}
	p := desk.open("GET", "/audit?domain=send.redbooks.example&people=1&type=domain.*", nil)
	if !strings.Contains(p.text, "closed") || strings.Contains(p.text, "send.other.example") {
		t.Errorf("the changes of one domain: %d: %s", p.status, p.text)
	}
	if !strings.Contains(p.source, "actor="+admin+"&amp;domain=send.redbooks.example&amp;people=1&amp;type=domain.") {
		t.Errorf("the name of a person drops the filter: %s", p.source)
	}
	all := servertest.Decode[api.AuditPage](h, h.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000", "")).Items
	people := servertest.Decode[api.AuditPage](h, h.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000&people=true", "")).Items
	if len(people) == 0 || len(people) >= len(all) {
		t.Errorf("%d of %d changes are by people", len(people), len(all))
	}
}

// A support person presses "Check DNS now", and nobody answers.
func TestCheckThatNobodyAnswersShowsTheDomain(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	d := h.AddDomain("acme", "silent.example", "cname")
	h.DNS.Err = errors.New("ns1.dns.example./192.0.2.1: answers REFUSED")
	desk := newDesk(h)
	desk.signIn(h.Tokens["support"])
	p := desk.submit(desk.open("GET", "/domains/"+d.ID, nil), "/domains/"+d.ID+"/check", nil)
	for _, want := range []string{"answers REFUSED", "No answer", "name servers have not answered since", "k1._domainkey"} {
		if !strings.Contains(p.text, want) {
			t.Errorf("%d: the page does not say %q: %s", p.status, want, p.text)
		}
	}
	if strings.Contains(p.text, "has not added the records yet") {
		t.Errorf("nobody can know that: %s", p.text)
	}
}

func TestWhoseDNSBrokeIsOneClickAway(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	for _, name := range []string{"well.example", "lacks.example"} {
		h.ObserveRecords(h.AddDomain("acme", name, "cname"), state.StatusFound)
	}
	d := h.DomainByName("lacks.example")
	gone := state.RecordDNSCheck{ID: d.ID, Records: make([]state.ObservedRecord, d.ObservedCount())}
	for i := range gone.Records {
		gone.Records[i] = state.ObservedRecord{Status: state.StatusMissing}
	}
	if results, _, err := h.Propose(t.Context(), cluster.Actor{ID: "dns-checks"}, gone); err != nil || results[0].Rejection != nil {
		t.Fatal(err, results)
	}
	for _, scope := range []string{"support", "admin", "tenant:acme", "tenant:globex"} {
		desk := newDesk(h)
		desk.signIn(h.Tokens[scope])
		if over := desk.open("GET", "/", nil); !strings.Contains(over.text, "Whose DNS broke since yesterday?") {
			t.Errorf("%s: the overview does not lead there: %s", scope, over.text)
		}
		p := desk.open("GET", "/broken", nil)
		if has := strings.Contains(p.text, "lacks.example") && strings.Contains(p.text, "DNS broke The customer's DNS has no CNAME record at k"); has != (scope != "tenant:globex") || strings.Contains(p.text, "well.example") {
			t.Errorf("%s: %s", scope, p.text)
		}
	}
}
