package platform_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/servertest"
	"authd/state"
	stateplatform "authd/state/platform"
	"authd/zone"
)

func TestPredictionReadsNoDomainsOfLargeCluster(t *testing.T) {
	const numDomains = 6000
	apply := func(st state.State, commands ...state.Command) state.State {
		var entries []state.Entry
		for _, c := range commands {
			entries = append(entries, state.Entry{At: st.Time(), Actor: "test", Command: c})
		}
		st, results, _ := st.Apply(st.Index()+1, entries)
		for _, r := range results {
			if r.Rejection != nil {
				t.Fatal(r.Rejection)
			}
		}
		return st
	}
	var additions []state.Command
	for i := range numDomains {
		additions = append(additions, state.AddDomain{
			ID:     state.ID{byte(i), byte(i >> 8), 1},
			Name:   servertest.MustName(fmt.Sprintf("c%d.example", i)),
			Mode:   zone.ModeCNAME,
			Tenant: "acme",
			Pool:   "default",
		})
	}
	before := apply(servertest.New(t).State(), additions...)
	pool, _ := before.PlatformConfig().Pool("default")
	change := stateplatform.PutPool{ID: pool.ID, Spec: pool.PoolSpec}
	change.Spec.TrackingAddresses = nil
	change.Spec.DMARC = "v=DMARC1; p=reject; adkim=s" // applies only to delegated domains
	after := apply(before, change)

	var got []string
	allocs := testing.AllocsPerRun(1, func() {
		got = platform.PredictEffects(before, after, []state.Command{change}).Consequences
	})
	if !slices.EqualFunc(got, []string{"links: "}, strings.HasPrefix) {
		t.Errorf("consequences = %q, want one about links", got)
	}
	if allocs >= numDomains {
		t.Errorf("allocations = %v, want fewer than the %d domains", allocs, numDomains)
	}
}

// Clearing the CA asks about exactly the names that then leave DNS, even before any domain sends.
func TestClearingACMEDirectoryAsks(t *testing.T) {
	for _, owners := range [][]string{nil, {"api"}, {"setup"}, {"api", "setup"}, {"*"}} {
		env := servertest.New(t)
		env.SetDNSVerification(true)
		env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"acme_directory":"https://ca.example/directory"}`)
		for _, owner := range owners {
			env.MustDo(http.StatusOK, "PATCH", "/v1/records/p-dns.test",
				servertest.RecordPatch(owner+"/A", `{"values":["192.0.2.80"]}`))
		}
		const change = `{"acme_directory":""}`
		r := httptest.NewRequest("PATCH", "/v1/settings", strings.NewReader(change))
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
		r.Header.Set(api.ConfirmHeader, "ask")
		question := env.Send(r).Problem.Detail
		env.MustDo(http.StatusOK, "PATCH", "/v1/settings", change)

		responder := zone.NewResponder(env.State().BuildDNSIndex(), "")
		for _, host := range []string{"api.p-dns.test", "setup.p-dns.test"} {
			var m dns.Msg
			query, err := m.SetQuestion(host+".", dns.TypeA).Pack()
			if err == nil {
				err = m.Unpack(responder.Reply(nil, query, true))
			}
			if err != nil {
				t.Fatal(err)
			}
			if isGone := len(m.Answer) == 0; strings.Contains(question, host) != isGone {
				t.Errorf("with records for %q, %s is gone: %t, but the question was %q", owners, host, isGone, question)
			}
		}
	}
}
