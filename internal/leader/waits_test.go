package leader

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// withSimulation runs test on a simulated platform with the given number of domains, once their
// keys are ready. It calls configure before the first term starts.
func withSimulation(t *testing.T, domains int, configure func(*simulation), test func(*testing.T, *simulation, []*state.Domain)) {
	synctest.Test(t, func(t *testing.T) {
		sim := newSimulation(t, 1)
		list := sim.addConfiguredDomains(domains)
		configure(sim)
		sim.startTerm()
		defer func() { sim.endTerm() }()
		time.Sleep(day + 2*hour)
		test(t, sim, list)
	})
}

func (sim *simulation) domainStateOf(d *state.Domain) string {
	if d, ok := sim.State().Domain(d.ID); ok {
		return d.State.String()
	}
	return "gone"
}

// startPlannedBulkRotation starts a planned rotation of all domains, in the given canary stages.
func (sim *simulation) startPlannedBulkRotation(id byte, canary ...uint8) {
	spec := state.RotationSpec{Scope: state.RotationScope{All: true}, OldKeyAction: keys.ActionRetire, Total: uint32(sim.State().DomainCount()), CanaryStagePercents: canary, StagePauseSeconds: 60}
	sim.mustApply(state.StartRotation{ID: state.ID{0: id}, RotationSpec: spec})
}

func (sim *simulation) isBulkRotationRunning(id byte) bool {
	r, _ := sim.State().Rotations().Get(state.ID{0: id})
	return r.State != state.RotationDone
}

// addRejectingSecondary adds a secondary that rejects one zone. It returns a function that reports
// whether the secondary is still missing from the NS records.
func (sim *simulation) addRejectingSecondary(apex zone.Name) func() bool {
	sim.locked(func() { sim.zoneRejectedBySecondary = apex; delete(sim.secondaryZones, apex) })
	add := putTestSecondaryCommand().(platform.PutSecondary)
	add.Name = "backup2"
	add.Secret.Name = platform.SecondarySecretName("backup2")
	add.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.54")}
	add.ServesDelegatedZones = true
	sim.mustApply(add)
	return func() bool { s, _ := sim.State().PlatformConfig().Secondary(add.Name); return s.ListedInNSAt == 0 }
}

// Some faults never end. Work that waits for one must proceed at its timeout. Each case also runs
// without the timeout, to show that the work would then wait forever.
func TestWaitsTimeOutUnderPermanentFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	verified := func(sim *simulation, d *state.Domain) func() bool {
		return func() bool { return sim.domainStateOf(d) == "verified" }
	}
	cases := map[waitReason]struct {
		domains     int
		deadline    time.Duration
		injectFault func(*simulation, []*state.Domain) (isWaiting func() bool)
	}{
		waitTwoNodeDNSAgreement: {1, day + 2*hour, func(sim *simulation, _ []*state.Domain) func() bool {
			sim.changeNodesDNSView(func() { sim.resolverDeniesRecords[0] = true })
			sim.startPlannedBulkRotation(1, 100)
			return func() bool { return sim.isBulkRotationRunning(1) }
		}},
		waitDNSCheckBeforeExpiry: {0, 15*day + hour, func(sim *simulation, _ []*state.Domain) func() bool {
			d := sim.addDomain()
			time.Sleep(14*day - hour)
			sim.changeNodesDNSView(func() { sim.overloadedCustomerZone = registrableDomainOf(d.Name) })
			return func() bool { return sim.domainStateOf(d) == "pending" }
		}},
		waitSecondNodeReachingServers: {1, 2*day + hour, func(sim *simulation, list []*state.Domain) func() bool {
			sim.changeNodesDNSView(func() { sim.nodeCannotReachCustomers = [3]bool{1: true, 2: true} })
			sim.setCustomerRecords(list[0], includeNoRecords)
			return verified(sim, list[0])
		}},
		waitUnreachableProvider: {numSimDomains, 4*day + 3*hour, func(sim *simulation, list []*state.Domain) func() bool {
			for !hasDedicatedNameServers(registrableDomainOf(list[0].Name)) {
				list = list[1:]
			}
			sim.changeNodesDNSView(func() { sim.unreachableCustomerZones[registrableDomainOf(list[0].Name)] = true })
			sim.addDomain() // its checks show that this node can reach other name servers
			return verified(sim, list[0])
		}},
		waitMassFailureConfirmation: {massFailureMinDomains, 8 * hour, func(sim *simulation, list []*state.Domain) func() bool {
			for _, d := range list {
				sim.setCustomerRecords(d, includeNoRecords)
				sim.leader.term.Load().dnsChecker.scheduleRechecks([]state.ID{d.ID})
			}
			return verified(sim, list[0])
		}},
		waitDelegatedZoneTransfer: {numSimDomains, hour, func(sim *simulation, list []*state.Domain) func() bool {
			for list[0].Mode != zone.ModeDelegated {
				list = list[1:]
			}
			return sim.addRejectingSecondary(list[0].Name)
		}},
		waitPlatformZoneTransfer: {0, hour, func(sim *simulation, _ []*state.Domain) func() bool {
			apex := parseName(sim.t, "q-dns.example.")
			sim.mustApply(platform.PutZone{Apex: apex, Contact: parseName(sim.t, "hostmaster.p-dns.test.")})
			return sim.addRejectingSecondary(apex)
		}},
		waitEmergencyPropagation: {1, 6 * hour, func(sim *simulation, _ []*state.Domain) func() bool {
			sim.locked(func() { sim.secondaryDown = true })
			spec := state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, KeyStoreCompromised: true, OldKeyAction: keys.ActionRevokeAfterSignersSwitch, Total: 1}
			sim.mustApply(state.StartRotation{ID: state.ID{0: 1}, RotationSpec: spec})
			return func() bool { return sim.isBulkRotationRunning(1) }
		}},
	}
	for reason, policy := range defaultWaitPolicies() {
		c, ok := cases[reason]
		if ok != (policy.timeout != 0) {
			t.Errorf("wait for %s: timeout = %s, has a test case = %t; want a case exactly for the waits with a timeout", reason, policy.timeout, ok)
		}
		if !ok {
			continue
		}
		for _, timeout := range []time.Duration{policy.timeout, 0} {
			t.Run(string(reason)+"/"+timeout.String(), func(t *testing.T) {
				withSimulation(t, c.domains, func(sim *simulation) { sim.leader.waitPolicies[reason] = waitPolicy{timeout, policy.hasOwnIssue} }, func(t *testing.T, sim *simulation, list []*state.Domain) {
					start := time.Now()
					isWaiting := c.injectFault(sim, list)
					time.Sleep(c.deadline - time.Since(start))
					issues := sim.leader.Issues()
					if isWaiting() != (timeout == 0) {
						t.Errorf("after %s: still waiting = %t, want %t; issues: %+v", c.deadline, isWaiting(), timeout == 0, issues)
					}
					if reported := strings.Contains(issueCodes(issues), "task_stalled "+string(reason)); timeout == 0 && reported == policy.hasOwnIssue {
						t.Errorf("issues = %+v, want a generic issue for this wait = %t", issues, !policy.hasOwnIssue)
					}
				})
			})
		}
	}
}

func TestRepeatedlyFailingKeyStepRaisesIssue(t *testing.T) {
	withSimulation(t, 1, func(sim *simulation) { sim.keyGenFails = true }, func(t *testing.T, sim *simulation, _ []*state.Domain) {
		if issues := sim.leader.Issues(); len(issues) != 1 || issues[0].Message != "waiting for a repeatedly failing rotation step: send.c1.test" {
			t.Errorf("Issues() = %+v, want one about the failing step of send.c1.test", issues)
		}
		sim.clearFaults()
		time.Sleep(hour)
		if issues := sim.leader.Issues(); len(issues) != 0 {
			t.Errorf("Issues() after the key generator recovered = %+v, want none", issues)
		}
	})
}

// The second of two rotations waits for a day, until all receivers know its keys. That is normal
// and must not raise an issue.
func TestHealthyRotationRaisesNoIssue(t *testing.T) {
	withSimulation(t, 3, func(*simulation) {}, func(t *testing.T, sim *simulation, _ []*state.Domain) {
		start := time.Now()
		for id := range byte(2) {
			for sim.startPlannedBulkRotation(id+1, 100); sim.isBulkRotationRunning(id + 1); time.Sleep(hour) {
				if issues := sim.leader.Issues(); len(issues) != 0 || time.Since(start) > 30*day {
					t.Fatalf("after %s: Issues() = %+v, want none and both rotations done within 30 days", time.Since(start), issues)
				}
			}
		}
		if time.Since(start) < day {
			t.Errorf("both rotations took %s, want at least a day", time.Since(start))
		}
	})
}

// The leader cannot send DNS queries, or its resolver returns the wrong servers. The other nodes
// see the real records.
func TestOtherNodesVerifyDomainsWhenLeaderCannot(t *testing.T) {
	for _, isolated := range []bool{true, false} {
		withSimulation(t, 0, func(sim *simulation) {
			sim.nodeCannotReachCustomers[0], sim.resolverDeniesRecords[0] = isolated, !isolated
		}, func(t *testing.T, sim *simulation, _ []*state.Domain) {
			d := sim.addConfiguredDomains(1)[0]
			time.Sleep(hour)
			if got, issues := sim.domainStateOf(d), issueCodes(sim.leader.Issues()); got != "verified" || strings.Contains(issues, "outbound_dns_blocked") != isolated {
				t.Errorf("isolated = %t: after an hour, state = %s and issues = %q; want verified, and outbound_dns_blocked exactly if isolated", isolated, got, issues)
			}
			sim.setCustomerRecords(d, includeNoRecords)
			time.Sleep(5 * day)
			if got := sim.domainStateOf(d); got != "lost" {
				t.Errorf("isolated = %t: state after five days without records = %s, want lost", isolated, got)
			}
			sim.setCustomerRecords(d, includeAllRecords)
			time.Sleep(day)
			if got := sim.domainStateOf(d); got != "verified" {
				t.Errorf("isolated = %t: state a day after the records returned = %s, want verified", isolated, got)
			}
		})
	}
}

// One node's resolver still finds records that the other two nodes see as missing.
func TestOneNodeCannotReverifyLostDomain(t *testing.T) {
	withSimulation(t, 0, func(*simulation) {}, func(t *testing.T, sim *simulation, _ []*state.Domain) {
		d := sim.addConfiguredDomains(1)[0]
		time.Sleep(hour)
		sim.setCustomerRecords(d, includeNoRecords)
		time.Sleep(5 * day)
		sim.changeNodesDNSView(func() { sim.resolverDeniesRecords = [3]bool{true, false, true} })
		sim.setCustomerRecords(d, includeAllRecords)
		time.Sleep(3 * day)
		if got := sim.domainStateOf(d); got != "lost" {
			t.Errorf("state when one of three nodes sees the records = %s, want lost", got)
		}
	})
}

// The customer adds the records at the last moment, and only one node sees them.
func TestFinalCheckBeforeExpiryUsesAllNodes(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for seeingNode := range 3 {
		withSimulation(t, 0, func(sim *simulation) {
			sim.resolverDeniesRecords = [3]bool{seeingNode != 0, seeingNode != 1, seeingNode != 2}
		}, func(t *testing.T, sim *simulation, _ []*state.Domain) {
			d := sim.addDomain()
			time.Sleep(time.Until(time.Unix(d.DeleteAt, 0)) - time.Second)
			sim.setCustomerRecords(d, includeAllRecords)
			time.Sleep(hour)
			if got := sim.domainStateOf(d); got != "verified" {
				t.Errorf("only node-%d sees the records: state = %s, want verified", seeingNode+1, got)
			}
		})
	}
}

func TestStagedRotationSkipsLostAndPendingDomains(t *testing.T) {
	withSimulation(t, 6, func(*simulation) {}, func(t *testing.T, sim *simulation, list []*state.Domain) {
		for _, d := range list[:4] {
			sim.setCustomerRecords(d, includeNoRecords)
			sim.addDomain()
		}
		time.Sleep(5 * day)
		sim.startPlannedBulkRotation(1, 30, 100)
		time.Sleep(2 * day)
		st := sim.State()
		if r, _ := st.Rotations().Get(state.ID{0: 1}); sim.isBulkRotationRunning(1) || r.Switched != 2 || st.DomainCountInState(state.DomainLost) != 4 || st.DomainCountInState(state.DomainPending) != 4 {
			t.Errorf("%d lost and %d pending domains, rotation = %+v; want 4, 4, and the rotation done with 2 switched", st.DomainCountInState(state.DomainLost), st.DomainCountInState(state.DomainPending), r)
		}
	})
}

// One node's resolver denies that any record exists. That must never degrade a healthy domain.
func TestOneLyingResolverDegradesNoDomain(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for liar := range 3 {
		synctest.Test(t, func(t *testing.T) {
			sim := newSimulation(t, 1)
			sim.addConfiguredDomains(numSimDomains)
			sim.startTerm()
			defer sim.endTerm()
			time.Sleep(2 * day)
			sim.locked(func() { sim.resolverDeniesRecords[liar] = true })
			for range 10 * 24 {
				time.Sleep(hour)
				if n := sim.State().DomainCountInState(state.DomainVerified); n != numSimDomains {
					t.Fatalf("node-%d has a lying resolver: %d of %d domains are verified, want all", liar+1, n, numSimDomains)
				}
			}
		})
	}
}

func TestDeletedZoneClearsSecondaryIssue(t *testing.T) {
	withSimulation(t, numSimDomains, func(*simulation) {}, func(t *testing.T, sim *simulation, list []*state.Domain) {
		d := list[slices.IndexFunc(list, func(d *state.Domain) bool { return d.Mode == zone.ModeDelegated })]
		sim.locked(func() { sim.zoneRejectedBySecondary = d.Name })
		sim.mustApply(state.PatchDomain{ID: d.ID, DMARC: new("v=DMARC1; p=none")})
		sim.mustApply(state.DeleteDomain{ID: d.ID})
		time.Sleep(hour)
		if got := issueCodes(sim.leader.Issues()); !strings.Contains(got, "secondary_behind") {
			t.Errorf("issues while the secondary rejects the zone = %q, want secondary_behind", got)
		}
		time.Sleep(17 * day)
		if got := issueCodes(sim.leader.Issues()); strings.Contains(got, "secondary_behind") {
			t.Errorf("issues after the zone was deleted = %q, want no secondary_behind", got)
		}
	})
}
