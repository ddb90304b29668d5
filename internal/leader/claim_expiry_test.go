package leader

import (
	"testing"
	"time"

	"authd/state"
)

// A firewall blocks the leader from 26 hours before a claim expires. Meanwhile the customer adds the
// records, and opens the setup page. The claim must get its last check if the firewall is repaired
// before the expiry or in the day after it, and must expire otherwise.
func TestClaimWaitsForLastCheckAfterFirewall(t *testing.T) {
	for _, tt := range []struct {
		name         string
		repairAfter  time.Duration // counted from the expiry
		wantVerified bool
	}{
		{"repaired before the expiry", -22 * hour, true},
		{"repaired at the end of the wait", 23 * hour, true},
		{"repaired too late", 25 * hour, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withSimulation(t, 0, func(t *testing.T, sim *simulation, _ []*state.Domain) {
				d := sim.addDomain()
				// The link extends the claim, until it is so old that it is checked only once a day.
				sim.mustApply(state.AddSetupLink{Domain: d.ID})
				d, _ = sim.State().Domain(d.ID)
				expiry := time.Unix(d.DeleteAt, 0)

				time.Sleep(time.Until(expiry.Add(-26 * hour)))
				sim.changeNodesDNSView(func() { sim.isFirewalled = true })
				sim.leader.CheckDNSSoon(t.Context(), d.ID)
				time.Sleep(3 * hour)
				sim.setCustomerRecords(d, includeAllRecords)
				sim.leader.CheckDNSSoon(t.Context(), d.ID)
				time.Sleep(time.Until(expiry.Add(tt.repairAfter)))
				sim.changeNodesDNSView(func() { sim.isFirewalled = false })
				time.Sleep(time.Until(expiry.Add(26 * hour)))

				d, exists := sim.State().Domain(d.ID)
				if exists != tt.wantVerified {
					t.Errorf("the domain exists = %t, want %t", exists, tt.wantVerified)
				}
				if exists && d.State != state.DomainVerified {
					t.Errorf("the domain is %s, want verified or expired", d.State)
				}
			})
		})
	}
}

// The cluster is down when a claim expires, and comes back two days later behind a firewall. The
// operator still gets a day to repair that.
func TestClaimWaitsForLastCheckAfterOutage(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, false)[0]
		time.Sleep(time.Until(time.Unix(tc.domain(id).DeleteAt, 0)) + 2*day)
		tc.customerDNS.isFirewalled = true
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.repeat(tm.keyJob.takeSteps)
		time.Sleep(23 * hour)
		if _, exists := tc.State().Domain(id); !exists {
			t.Error("the claim is gone after 23 hours behind the firewall, want it kept for a day")
		}
		time.Sleep(2 * hour)
		if _, exists := tc.State().Domain(id); exists {
			t.Error("the claim exists after 25 hours behind the firewall, want it expired")
		}
	})
}

// A check finds nothing shortly before a claim expires, and then the customer adds the records.
func TestClaimGetsLastCheckDespiteRecentOne(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		id := tc.addDomains("acme", 1, false)[0]
		expiry := time.Unix(tc.domain(id).DeleteAt, 0)
		time.Sleep(time.Until(expiry.Add(-2 * time.Minute)))
		tc.startTerm()
		tm := tc.leader.term.Load()
		tm.repeat(tm.keyJob.takeSteps)
		if _, err := tc.leader.VerifyDomain(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Until(expiry.Add(-time.Second)))
		tc.addCustomerRecords(id)
		time.Sleep(5 * time.Minute)

		d, exists := tc.State().Domain(id)
		if !exists {
			t.Fatal("the claim has expired, want it verified")
		}
		if d.State != state.DomainVerified {
			t.Errorf("the claim is %s, want verified", d.State)
		}
	})
}
