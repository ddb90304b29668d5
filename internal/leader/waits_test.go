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

// inYears runs a test on a platform with some domains whose keys are ready. change comes before the leader begins.
func inYears(t *testing.T, domains int, change func(*years), test func(*testing.T, *years, []*state.Domain)) {
	synctest.Test(t, func(t *testing.T) {
		y := newYears(t, 1)
		list := y.settle(domains)
		change(y)
		y.lead()
		defer func() { y.fall() }()
		time.Sleep(day + 2*hour)
		test(t, y, list)
	})
}

func (y *years) stateOf(d *state.Domain) string {
	if d, ok := y.State().Domain(d.ID); ok {
		return d.State.String()
	}
	return "gone"
}

// rotate begins a planned rotation of all domains, in stages.
func (y *years) rotate(id byte, canary ...uint8) {
	spec := state.RotationSpec{Scope: state.RotationScope{All: true}, OldKeyAction: keys.ActionRetire, Total: uint32(y.State().DomainCount()), CanaryStages: canary, PauseDuration: 60}
	y.must(state.StartRotation{ID: state.ID{0: id}, RotationSpec: spec})
}

func (y *years) rotates(id byte) bool {
	r, _ := y.State().Rotations().Get(state.ID{0: id})
	return r.State != state.RotationDone
}

// addRefusing adds a secondary that refuses one zone. It gives a function that says whether the secondary is still not in the NS records.
func (y *years) addRefusing(apex zone.Name) func() bool {
	y.set(func() { y.reject = apex; delete(y.copies, apex) })
	add := addBackup().(platform.PutSecondary)
	add.Name, add.Secret.Name, add.Addresses, add.ServesDelegated = "backup2", platform.SecondarySecretName("backup2"), []netip.Addr{netip.MustParseAddr("203.0.113.54")}, true
	y.must(add)
	return func() bool { s, _ := y.State().PlatformConfig().Secondary(add.Name); return s.ListedAt == 0 }
}

// Some trouble lasts for ever. What waits for its end goes on all the same, at its deadline. Without that deadline, it would not.
func TestNoWaitLastsAsLongAsItsTrouble(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	verified := func(y *years, d *state.Domain) func() bool { return func() bool { return y.stateOf(d) == "verified" } }
	cases := map[awaited]struct {
		domains int
		ends    time.Duration
		trouble func(*years, []*state.Domain) (waits func() bool)
	}{
		agreedCheck: {1, day + 2*hour, func(y *years, _ []*state.Domain) func() bool {
			y.see(func() { y.lies[0] = true })
			y.rotate(1, 100)
			return func() bool { return y.rotates(1) }
		}},
		lastCheck: {0, 15*day + hour, func(y *years, _ []*state.Domain) func() bool {
			d := y.join()
			time.Sleep(14*day - hour)
			y.see(func() { y.busy = zoneOf(d.Name) })
			return func() bool { return y.stateOf(d) == "pending" }
		}},
		secondNode: {1, 2*day + hour, func(y *years, list []*state.Domain) func() bool {
			y.see(func() { y.blind = [3]bool{1: true, 2: true} })
			y.edit(list[0], noRecord)
			return verified(y, list[0])
		}},
		silentHost: {residents, 4*day + 3*hour, func(y *years, list []*state.Domain) func() bool {
			for !alone(zoneOf(list[0].Name)) {
				list = list[1:]
			}
			y.see(func() { y.dead[zoneOf(list[0].Name)] = true })
			y.join() // its checks show that this node reaches other name servers
			return verified(y, list[0])
		}},
		confirmedLoss: {preserveDomains, 8 * hour, func(y *years, list []*state.Domain) func() bool {
			for _, d := range list {
				y.edit(d, noRecord)
				y.leader.term.Load().dnsChecks.again([]state.ID{d.ID})
			}
			return verified(y, list[0])
		}},
		copiedZone: {residents, hour, func(y *years, list []*state.Domain) func() bool {
			for list[0].Mode != zone.ModeDelegated {
				list = list[1:]
			}
			return y.addRefusing(list[0].Name)
		}},
		copiedPlatformZone: {0, hour, func(y *years, _ []*state.Domain) func() bool {
			apex := parseName(y.t, "q-dns.example.")
			y.must(platform.PutZone{Apex: apex, Contact: parseName(y.t, "hostmaster.p-dns.test.")})
			return y.addRefusing(apex)
		}},
		emergencyCopy: {1, 6 * hour, func(y *years, _ []*state.Domain) func() bool {
			y.set(func() { y.down = true })
			spec := state.RotationSpec{Scope: state.RotationScope{All: true}, Emergency: true, StoreCompromised: true, OldKeyAction: keys.ActionRevokeWhenSwitched, Total: 1}
			y.must(state.StartRotation{ID: state.ID{0: 1}, RotationSpec: spec})
			return func() bool { return y.rotates(1) }
		}},
	}
	for whom, end := range deadlines() {
		c, ok := cases[whom]
		if ok != (end.most != 0) {
			t.Errorf("the wait for %s: its deadline is %s, and it has a case: %t", whom, end.most, ok)
		}
		if !ok {
			continue
		}
		for _, most := range []time.Duration{end.most, 0} {
			t.Run(string(whom)+"/"+most.String(), func(t *testing.T) {
				inYears(t, c.domains, func(y *years) { y.leader.deadlines[whom] = deadline{most, end.ownEntry} }, func(t *testing.T, y *years, list []*state.Domain) {
					began := time.Now()
					waits := c.trouble(y, list)
					time.Sleep(c.ends - time.Since(began))
					said := y.leader.Issues()
					if waits() != (most == 0) {
						t.Errorf("after %s, it waits: %t. The list has %+v", c.ends, waits(), said)
					}
					if told := strings.Contains(codes(said), "waits "+string(whom)); most == 0 && told == end.ownEntry {
						t.Errorf("the list has %+v", said)
					}
				})
			})
		}
	}
}

func TestAStepThatFailsIsTold(t *testing.T) {
	inYears(t, 1, func(y *years) { y.noKeys = true }, func(t *testing.T, y *years, _ []*state.Domain) {
		if said := y.leader.Issues(); len(said) != 1 || said[0].Message != "send.c1.test waits for a step of its keys that fails each time" {
			t.Errorf("the list has %+v", said)
		}
		y.heal()
		time.Sleep(hour)
		if said := y.leader.Issues(); len(said) != 0 {
			t.Errorf("there are keys again, and the list has %+v", said)
		}
	})
}

// The second of two rotations waits for a day, until all receivers know its keys. That is as it should be.
func TestAHealthyRotationIsNotWrong(t *testing.T) {
	inYears(t, 3, func(*years) {}, func(t *testing.T, y *years, _ []*state.Domain) {
		began := time.Now()
		for id := range byte(2) {
			for y.rotate(id+1, 100); y.rotates(id + 1); time.Sleep(hour) {
				if said := y.leader.Issues(); len(said) != 0 || time.Since(began) > 30*day {
					t.Fatalf("after %s, the list has %+v", time.Since(began), said)
				}
			}
		}
		if time.Since(began) < day {
			t.Errorf("the rotations took only %s", time.Since(began))
		}
	})
}

// The leader can't send DNS queries, or its resolver names the wrong servers. The other nodes see what there is.
func TestABlindLeaderVerifiesNewCustomers(t *testing.T) {
	for _, blind := range []bool{true, false} {
		inYears(t, 0, func(y *years) { y.blind[0], y.lies[0] = blind, !blind }, func(t *testing.T, y *years, _ []*state.Domain) {
			d := y.settle(1)[0]
			time.Sleep(hour)
			if is, said := y.stateOf(d), codes(y.leader.Issues()); is != "verified" || strings.Contains(said, "no_dns") != blind {
				t.Errorf("blind %t: after an hour, it is %s, and the list has %q", blind, is, said)
			}
			y.edit(d, noRecord)
			time.Sleep(5 * day)
			if is := y.stateOf(d); is != "lost" {
				t.Errorf("blind %t: five days without records, and it is %s", blind, is)
			}
			y.edit(d, everyRecord)
			time.Sleep(day)
			if is := y.stateOf(d); is != "verified" {
				t.Errorf("blind %t: the records are back for a day, and it is %s", blind, is)
			}
		})
	}
}

// One node's resolver still finds records that are gone for the two others.
func TestOneNodeBringsNoLostDomainBack(t *testing.T) {
	inYears(t, 0, func(*years) {}, func(t *testing.T, y *years, _ []*state.Domain) {
		d := y.settle(1)[0]
		time.Sleep(hour)
		y.edit(d, noRecord)
		time.Sleep(5 * day)
		y.see(func() { y.lies = [3]bool{true, false, true} })
		y.edit(d, everyRecord)
		time.Sleep(3 * day)
		if is := y.stateOf(d); is != "lost" {
			t.Errorf("one node of three sees its records, and it is %s", is)
		}
	})
}

// The customer adds the records in the last moment, and only one node sees them.
func TestAllNodesTakeTheLastCheck(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for sees := range 3 {
		inYears(t, 0, func(y *years) { y.lies = [3]bool{sees != 0, sees != 1, sees != 2} }, func(t *testing.T, y *years, _ []*state.Domain) {
			d := y.join()
			time.Sleep(time.Until(time.Unix(d.DeleteAt, 0)) - time.Second)
			y.edit(d, everyRecord)
			time.Sleep(hour)
			if is := y.stateOf(d); is != "verified" {
				t.Errorf("node-%d sees the records, and the domain is %s", sees+1, is)
			}
		})
	}
}

func TestARotationInStagesEndsWithoutLostAndPendingDomains(t *testing.T) {
	inYears(t, 6, func(*years) {}, func(t *testing.T, y *years, list []*state.Domain) {
		for _, d := range list[:4] {
			y.edit(d, noRecord)
			y.join()
		}
		time.Sleep(5 * day)
		y.rotate(1, 30, 100)
		time.Sleep(2 * day)
		m := y.State()
		if r, _ := m.Rotations().Get(state.ID{0: 1}); y.rotates(1) || r.Switched != 2 || m.StateCount(state.DomainLost) != 4 || m.StateCount(state.DomainPending) != 4 {
			t.Errorf("%d are lost, %d are pending: %+v", m.StateCount(state.DomainLost), m.StateCount(state.DomainPending), r)
		}
	})
}

// One node's resolver says that nothing is there. No healthy domain is ever degraded for that.
func TestOneLyingResolverDegradesNobody(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for liar := range 3 {
		synctest.Test(t, func(t *testing.T) {
			y := newYears(t, 1)
			y.settle(residents)
			y.lead()
			defer y.fall()
			time.Sleep(2 * day)
			y.set(func() { y.lies[liar] = true })
			for range 10 * 24 {
				time.Sleep(hour)
				if n := y.State().StateCount(state.DomainVerified); n != residents {
					t.Fatalf("node-%d lies, and %d of %d domains are verified", liar+1, n, residents)
				}
			}
		})
	}
}

func TestNobodyWaitsForASecondarysCopyOfAZoneThatIsGone(t *testing.T) {
	inYears(t, residents, func(*years) {}, func(t *testing.T, y *years, list []*state.Domain) {
		d := list[slices.IndexFunc(list, func(d *state.Domain) bool { return d.Mode == zone.ModeDelegated })]
		y.set(func() { y.reject = d.Name })
		y.must(state.PatchDomain{ID: d.ID, DMARC: new("v=DMARC1; p=none")})
		y.must(state.DeleteDomain{ID: d.ID})
		time.Sleep(hour)
		if wrong := codes(y.leader.Issues()); !strings.Contains(wrong, "secondary_behind") {
			t.Errorf("the secondary refuses the zone, and the list has %q", wrong)
		}
		time.Sleep(17 * day)
		if wrong := codes(y.leader.Issues()); strings.Contains(wrong, "secondary_behind") {
			t.Errorf("the zone is gone, and the list has %q", wrong)
		}
	})
}
