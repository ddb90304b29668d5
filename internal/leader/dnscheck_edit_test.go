package leader

import (
	"fmt"
	"testing"
	"time"

	"authd/state"
	"authd/zone/dnsdata"
)

// A tenant changes its domain during every check, which its allowance permits.
func TestEditsDoNotHideRemovedRecords(t *testing.T) {
	for name, edit := range map[string]func(d *state.Domain, label string) state.Command{
		"host": func(d *state.Domain, label string) state.Command {
			return state.ChooseHosts{ID: d.ID, Tracking: label}
		},
		"From name": func(d *state.Domain, label string) state.Command {
			from := parseName(t, label+"."+d.Name.String())
			return state.SetFromNames{ID: d.ID, Names: []dnsdata.Name{d.Name, from}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTestCluster(t, func(t *testing.T, tc *testCluster) {
				id := tc.addDomains("slow", 1, true)[0]
				tc.removeCustomerRecords(id)
				tc.startTerm()
				for start := time.Now(); tc.domain(id).SignaturesVerifiable(); time.Sleep(slowCheckTime * 3 / 4) {
					if time.Since(start) > 2*hour {
						t.Fatalf("after 2h without records, the problems are %v", tc.domain(id).Problems())
					}
					tc.apply(edit(tc.domain(id), fmt.Sprint("n", time.Now().Unix())))
				}
			})
		})
	}
}
