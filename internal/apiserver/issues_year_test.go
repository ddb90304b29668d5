package apiserver_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/health"
)

// A yearCustomer is the test's own record of what a customer does, and on which day.
type yearCustomer struct {
	api.Domain
	fate string
	day  int
}

// observe commits a check that finds the records as the customer's fate has left them.
func (c *yearCustomer) observe(env *testEnv) {
	d := env.StoredDomain(c.ID)
	servers := health.Finding{Subject: health.Servers, Result: health.Good}
	var records []health.Finding
	for _, r := range env.State().CheckedRecords(d) {
		f := health.Finding{Subject: r.Subject, Result: health.Good}
		slot, _ := d.SlotOf(r)
		switch {
		case strings.HasPrefix(c.fate, "pastes") && slot.Stage == keys.Active:
			f.CopyOf = health.HashKey(slot.Key.Payload)
		case c.fate == "pastes one key", c.fate == "leaves one record" && slot.Stage == keys.Active:
		default:
			f.Result, f.Advice.Code = health.Bad, health.CodeRecordMissing
		}
		records = append(records, f)
	}
	if c.fate == "leaves a dead zone" {
		servers.Result, servers.Advice.Code = health.Bad, "nameservers-unreachable"
		records = nil
	}
	env.MustApply(state.NewDNSCheck(d, health.Check{Requested: true, Findings: append(records, servers)}))
}

// In a year, a third of the customers leave without a word, a sixth are suspended, and others never
// delete their copies of stolen keys. Both mail servers are broken into, and one later moves. The
// operator only follows the runbook for the theft. Nothing may page on any day, and new trouble must
// still do so at the end.
func TestNothingPagesAfterAYear(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	random := rand.New(rand.NewPCG(testenv.Get(t, 1), 0))
	clock := &keyTheftSimulation{testEnv: env}
	fates := []string{
		"leaves", "leaves", "leaves a dead zone", "leaves one record", "is suspended", "is suspended",
		"pastes one key", "pastes the only key", "stays", "stays", "stays", "stays",
	}
	const theftDay, moveDay = 200, 300
	var customers []*yearCustomer
	for i := range testenv.Size(6, 50) * len(fates) {
		tenant := fmt.Sprint("t", i)
		env.AddTenants(tenant)
		d := env.AddDomain(tenant, tenant+".example", api.ModeCNAME)
		c := &yearCustomer{d, fates[i%len(fates)], 1 + random.IntN(350)}
		if i < len(fates) {
			c.day = theftDay - 1 - i // so that the theft meets each fate
		}
		env.ObserveRecords(c.Domain, health.Good)
		customers = append(customers, c)
	}
	servers := map[string]string{"mx1": "192.0.2.25", "mx2": "192.0.2.26"} // addresses by token
	poll := func() {
		now := env.Now.Unix()
		for token, address := range servers {
			if _, ok := env.State().Accounts().Token(token); !ok {
				env.AddMailServer(env.Now, token)
			}
			env.RecordSigner(cluster.SignerContact{
				TokenID: token, Address: address, LastRequestAt: now, SyncedAt: now, Polls: true,
			})
		}
	}
	wantPages := func(when string, want ...string) {
		t.Helper()
		poll()
		got := slices.DeleteFunc(env.ListIssues(), func(s string) bool { return !strings.HasPrefix(s, "critical") })
		if !slices.Equal(got, want) {
			t.Fatalf("critical issues %s = %q, want %q", when, got, want)
		}
	}
	for day := range 365 {
		for _, c := range customers {
			switch {
			case c.day != day || c.fate == "stays":
			case c.fate == "is suspended":
				env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+c.Tenant, `{"suspended":true}`)
			default:
				c.observe(env)
			}
		}
		switch day {
		case theftDay:
			env.MustDo(http.StatusAccepted, "POST", "/v1/tokens/mx1/revoke-compromised?other_tokens=mx2", "")
			servers = map[string]string{"mx3": "192.0.2.25", "mx4": "192.0.2.26"}
		case moveDay:
			servers["mx4"] = "192.0.2.27"
		}
		wantPages(fmt.Sprint("on day ", day))
		clock.passTime(24 * time.Hour)
	}
	wantPages("after a year")
	env.wantIssues("warning stolen_key_copies")

	first := func(fate string) *yearCustomer { return customers[slices.Index(fates, fate)] }
	broken := first("stays")
	env.ObserveRecords(broken.Domain, health.Bad)
	resp := env.MustDo(http.StatusOK, "GET", "/v1/domains?needs_attention=true", "")
	if list := servertest.Decode[api.DomainList](t, resp).Items; len(list) != 1 || list[0].ID != broken.ID {
		t.Errorf("domains that need attention = %s, want only %s", resp.Body, broken.Name)
	}

	env.ObserveRecords(first("pastes the only key").Domain, health.Good)
	wantPages("after a customer has replaced a copy at last")
	for _, c := range customers {
		env.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+c.Tenant, `{"suspended":true}`)
	}
	env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"all":true,"reason":"stolen"}`)
	env.FinishSweeps()
	env.AdvanceTime(151 * time.Minute) // without the leader's work
	wantPages("after new trouble", "critical compromised_keys", "critical many_domains_failing suspended tenants")
	if got := env.findIssue(api.IssueCompromisedKeys).Remedy; !strings.Contains(got, "taking too long") {
		t.Errorf("remedy for an emergency that is overdue = %q, want no advice to wait", got)
	}
}
