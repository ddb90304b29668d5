package platform_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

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
