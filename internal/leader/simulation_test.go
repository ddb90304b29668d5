package leader

import (
	"fmt"
	"net/netip"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/internal/leader/leadertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

const (
	simRoundInterval = 5 * time.Minute // time between two rounds of the leader's jobs
	hour             = time.Hour
	day              = 24 * hour
	numSimDomains    = 12 // domains at the start of each episode
)

// These limit the time that one leader may take to notice a change in a customer's DNS. They follow
// from the schedule under "DNS checks" in docs/reference/limits.md.
const (
	// A failure counts once a second check has confirmed it, and each of the two checks may have to
	// wait for the next round.
	confirmationDelay = health.ConfirmAfter + 2*simRoundInterval
	// A planned switch and an expiry may rely on a check of this age.
	recentCheckAge = 10 * time.Minute
	// A working domain is checked once an hour.
	workingDetectionDelay = hour + confirmationDelay
	// A domain that has long been broken is checked once a day.
	abandonedDetectionDelay = day + confirmationDelay
)

// The simulation alternates periods of random faults with healthy months, without an operator.
// After each healthy month nothing may be waiting, and each domain's state must match its
// customer's DNS. Any anomaly that lasts long must have been reported.
func TestLongSimulationWithoutOperator(t *testing.T) {
	testenv.MarkSlow(t)
	days, seeds := 180, uint64(1)
	if testenv.IsLong() {
		days, seeds = 365, 2
	}
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // the heap is tiny, so the collector would otherwise run constantly
	first := testenv.Get(t, 1)
	for seed := first; seed < first+seeds; seed++ {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runSimulation(t, seed, time.Duration(days)*day) })
		})
	}
}

func runSimulation(t *testing.T, seed uint64, duration time.Duration) {
	sim := newSimulation(t, seed)
	sim.addConfiguredDomains(numSimDomains)
	sim.startTerm()
	defer func() { sim.endTerm() }()
	start := time.Now()
	time.Sleep(3 * day)
	for d := range sim.State().Domains(state.ID{}) {
		// Without faults, all domains are verified and there are no issues.
		if d.State != state.DomainVerified {
			t.Fatalf("before any fault, %s is %s, want verified; problems: %+v", d.Name.Host(), d.State, d.Problems())
		}
	}
	if issues := sim.leader.Issues(); len(issues) > 0 {
		t.Fatalf("Issues() before any fault = %+v, want none", issues)
	}
	for episode := 1; time.Since(start) < duration; episode++ {
		sim.runFaultyPeriod(episode)
		sim.clearFaults()
		time.Sleep(30 * day)
		if len(sim.remainingAnomalies()) > 0 {
			time.Sleep(hour) // a scheduled switch may be waiting for its DNS check at this very moment
		}
		for _, a := range sim.remainingAnomalies() {
			t.Errorf("seed %d, episode %d: after a healthy month, %s: %s", seed, episode, a.kind, a.subject)
		}
		sim.resetEpisode()
	}
	sim.locked(func() { t.Logf("seed %d: %v", seed, sim.eventCounts) })
}

// runFaultyPeriod injects random events for several days. Every hour, it checks that each
// long-lasting anomaly has been reported.
func (sim *simulation) runFaultyPeriod(episode int) {
	firstSeen := map[string]time.Time{}
	reported := map[string]bool{}
	for range 24 * (3 + sim.rng.IntN(12)) {
		if sim.rng.IntN(3) == 0 {
			sim.injectRandomEvent()
		}
		time.Sleep(hour)
		current := map[string]time.Time{}
		for _, a := range sim.currentAnomalies() {
			since, ok := firstSeen[a.kind+a.subject]
			if !ok || a.domain != nil && !sim.seesDNS() || a.domain == nil && since.Before(sim.termStart) {
				// Restart the clock if the anomaly cannot be detected, or if a new leader has
				// restarted its own.
				since = time.Now()
			}
			// An election may cut off a check, and the interval then begins again.
			since = laterTime(since, sim.termStart)
			current[a.kind+a.subject] = since
			if time.Since(since) > a.maxUnreportedDuration && !reported[a.subject] && !sim.wasReported(a) {
				reported[a.subject] = true
				sim.t.Errorf("episode %d: anomaly unreported for %s: %s: %s; issues: %q",
					episode, time.Since(since), a.kind, a.subject, leadertest.IssueKinds(sim.leader.Issues()))
			}
		}
		firstSeen = current
	}
}

// injectRandomEvent causes one random fault, recovery or API request.
func (sim *simulation) injectRandomEvent() {
	d := sim.randomDomain()
	if d == nil {
		sim.addConfiguredDomains(1)
		return
	}
	count := sim.countEvent
	tenant := fmt.Sprint("t", sim.rng.IntN(3))
	id := state.ID{0: 0xff, 1: byte(sim.rng.Uint32()), 2: byte(sim.rng.Uint32()), 3: byte(sim.rng.Uint32())}
	scope := state.RotationScope{Tenant: tenant}
	if sim.rng.IntN(2) == 0 {
		scope = state.RotationScope{All: true}
	}
	switch sim.rng.IntN(29) {
	case 0, 1:
		count("records deleted")
		sim.setCustomerRecords(d, includeNoRecords)
	case 2:
		count("some records deleted")
		sim.setCustomerRecords(d, func(i int) bool { return sim.rng.IntN(2) == 0 })
	case 3, 4:
		count("records added")
		sim.setCustomerRecords(d, includeAllRecords)
	case 5:
		count("zone outage toggled")
		_, _, dead := sim.countCustomerRecords(d)
		sim.setZoneUnreachable(d, !dead)
	case 6:
		count("domain added")
		d := sim.addDomain()
		if sim.numDomainsCreated%2 == 0 {
			// Its customer adds the records in the last second.
			time.AfterFunc(time.Until(time.Unix(d.DeleteAt, 0))-time.Second, func() {
				sim.setCustomerRecords(d, includeAllRecords)
			})
		}
	case 7:
		count("domain deleted")
		sim.apply("api", state.DeleteDomain{ID: d.ID})
	case 8:
		count("tenant suspension toggled")
		t, _ := sim.State().Accounts().Tenant(tenant)
		suspended := !t.Suspended
		sim.apply("api", accounts.PatchTenant{ID: tenant, Suspended: &suspended})
	case 9, 10:
		count("node outage toggled")
		sim.changeNodesDNSView(func() {
			i := 1 + sim.rng.IntN(2)
			sim.nodeDown[i] = !sim.nodeDown[i] && !sim.nodeDown[3-i]
		})
	case 11:
		count("firewall closed")
		sim.changeNodesDNSView(func() { sim.isFirewalled = true })
	case 12, 13:
		count("firewall opened")
		sim.changeNodesDNSView(func() { sim.isFirewalled = false })
	case 14:
		count("leader change")
		sim.endTerm()
		time.Sleep(20 * time.Second)
		sim.startTerm()
	case 15:
		count("secondary outage toggled")
		sim.locked(func() { sim.secondaryDown = !sim.secondaryDown })
	case 16:
		count("secondary rejects a zone")
		sim.locked(func() {
			sim.zoneRejectedBySecondary = ""
			if d.Mode == zone.ModeDelegated {
				sim.zoneRejectedBySecondary = d.Name
			}
		})
	case 17, 18, 19:
		count("planned rotation")
		sim.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope}})
	case 20, 21:
		count("emergency rotation")
		if sim.rng.IntN(2) == 0 {
			scope = state.RotationScope{Domains: []state.ID{d.ID}}
		}
		stolenKeys := []state.StolenKeys{state.StolenSigned, state.StolenAll}[sim.rng.IntN(2)]
		sim.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, StolenKeys: stolenKeys}})
	case 22:
		count("backup saved")
		sim.backup = sim.State()
	case 23:
		if sim.backup != (state.State{}) {
			count("backup restored")
			sim.restoreBackup()
		}
	case 24:
		count("records moved to a wrong name")
		sim.pointRecordsAtWrongTarget(d)
	case 25:
		count("secondary lag changed")
		sim.locked(func() { sim.zoneTransferDelay = []time.Duration{0, 2 * time.Minute, hour}[sim.rng.IntN(3)] })
	case 26:
		count("key generator failure toggled")
		sim.locked(func() { sim.keyGenFails = !sim.keyGenFails && sim.rng.IntN(2) == 0 })
	case 27:
		if sim.rng.IntN(4) == 0 {
			// A platform offboards a tenant by deleting its domains and suspending it.
			count("tenant removed")
			for d := range sim.State().Domains(state.ID{}) {
				if d.Tenant == tenant {
					sim.apply("api", state.DeleteDomain{ID: d.ID})
				}
			}
			sim.apply("api", accounts.PatchTenant{ID: tenant, Suspended: new(true)})
		}
	case 28:
		count("domain added with its records")
		sim.addConfiguredDomains(1)
	}
}

// restoreBackup replaces the cluster with one that starts from the backup. As in a real restore, the
// old leader stops, and the new one knows only the state.
func (sim *simulation) restoreBackup() {
	sim.endTerm()
	defer sim.startTerm()
	sim.mu.Lock()
	defer sim.mu.Unlock()
	next, err := sim.backup.ForNewCluster(max(sim.st.Time(), time.Now().Unix()), sim.st.StorageVersion())
	must(sim.t, err)
	sim.setState(next.WithRaftIndex(sim.st.Index() + 1))
	sim.changeNodesDNSView(func() {}) // the restore discards everything observed since the backup
}

// clearFaults ends all faults on the platform's side and lifts all suspensions. It leaves the
// customers' DNS as it is.
func (sim *simulation) clearFaults() {
	sim.changeNodesDNSView(func() {
		sim.nodeDown = [3]bool{}
		sim.isFirewalled = false
		sim.secondaryDown = false
		sim.zoneTransferDelay = 0
		sim.zoneRejectedBySecondary = ""
		sim.keyGenFails = false
	})
	for i := range 3 {
		no := false
		sim.apply("api", accounts.PatchTenant{ID: fmt.Sprint("t", i), Suspended: &no})
	}
}

// resetEpisode acts as an operator between episodes. It repairs or
// deletes the unverified domains, and adds new ones, so that each episode starts clean.
func (sim *simulation) resetEpisode() {
	for d := range sim.State().Domains(state.ID{}) {
		if d.State != state.DomainVerified {
			sim.setZoneUnreachable(d, false)
			if sim.rng.IntN(2) == 0 {
				sim.setCustomerRecords(d, includeAllRecords)
			} else {
				sim.apply("api", state.DeleteDomain{ID: d.ID, Immediate: true})
			}
		}
	}
	sim.addConfiguredDomains(numSimDomains - sim.State().DomainCount())
	time.Sleep(2 * 24 * hour)
}

// An anomaly is a difference between the expected and the actual condition of the platform.
type anomaly struct {
	kind, subject         string
	domain                *state.Domain
	maxUnreportedDuration time.Duration // how long it may last without being reported
	issueKind             string        // issue that reports it
}

// countCustomerRecords returns how many of d's key and delegation records exist in the customer's
// DNS, how many are required, and whether the zone is dead.
func (sim *simulation) countCustomerRecords(d *state.Domain) (found, total int, dead bool) {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	for _, r := range d.CustomerRecords() {
		if r.Purpose == state.PurposeDelegation || r.Purpose == state.PurposeDKIM {
			total++
			if slices.Contains(sim.customerTargetsByName[r.Owner], r.Target) {
				found++
			}
		}
	}
	return found, total, sim.unreachableCustomerZones[leadertest.RegistrableDomainOf(d.Name)]
}

// currentAnomalies returns the anomalies that exist now, while faults are active.
func (sim *simulation) currentAnomalies() (list []anomaly) {
	for d := range sim.State().Domains(state.ID{}) {
		found, _, dead := sim.countCustomerRecords(d)
		works := found > 0 && !dead
		switch {
		case d.Status() == health.Ready && !works:
			const kind = "domain is ready without its records"
			list = append(list, anomaly{kind, d.Name.Host(), d, workingDetectionDelay, ""})
		case d.State == state.DomainLost && works:
			limit := 5 * hour
			if time.Since(time.Unix(d.Health().ChangedAt(), 0)) > 7*day {
				limit = abandonedDetectionDelay
			}
			list = append(list, anomaly{"domain is lost although its records exist", d.Name.Host(), d, limit, ""})
		}
	}
	for q := range state.NumQueues {
		for task := range sim.State().Tasks(q, state.Task{}, time.Now().Add(-hour).Unix()) {
			_, isSilent := task.Domain.Problems().About(health.Servers)
			if task.Rotate && isSilent && task.Domain.Health().HasProof() {
				continue // the switch waits for at most a day, and the domain's problem says why
			}
			kind := fmt.Sprint("task is overdue in queue ", q)
			list = append(list, anomaly{kind, task.Domain.Name.Host(), nil, 90 * time.Minute, "rotation_stalled"})
		}
	}
	return list
}

func (sim *simulation) seesDNS() bool {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	return !sim.isFirewalled
}

// wasReported reports whether an issue reveals the anomaly.
func (sim *simulation) wasReported(a anomaly) bool {
	return slices.ContainsFunc(sim.leader.Issues(), func(issue cluster.Issue) bool {
		return string(issue.Kind) == a.issueKind || issue.Kind == "dns_checks_failing" // tasks wait for checks
	})
}

// remainingAnomalies returns everything that is still waiting or inconsistent after a healthy
// month.
func (sim *simulation) remainingAnomalies() (list []anomaly) {
	st, now := sim.State(), time.Now().Unix()
	add := func(kind, format string, args ...any) {
		list = append(list, anomaly{kind: kind, subject: fmt.Sprintf(format, args...)})
	}
	for d := range st.Domains(state.ID{}) {
		found, total, dead := sim.countCustomerRecords(d)
		switch {
		case d.State == state.DomainDeleting:
		case !dead && (d.State == state.DomainVerified) != (found > 0),
			d.Problems().CanSend() != (found > 0 && !dead),
			d.Status() == health.Waiting, d.Status() == health.NeedsOperator:
			add("domain is "+d.State.String(), "%s, %d of %d records, dead %t: %+v",
				d.Name, found, total, dead, d.Problems())
		case found == total && !dead:
			if due := st.KeyStatus().RotationDueAt(d, &d.Rings[0]); due < now-3600 {
				add("rotation is overdue", "%s %+v", d.Name, d.Rings)
			}
		}
	}
	for _, r := range st.Rotations() {
		if r.FinishedAt == 0 {
			add("rotation is still running", "%+v", r)
		}
	}
	list = append(list, sim.currentAnomalies()...)
	for _, issue := range sim.leader.Issues() {
		add("unexpected issue "+string(issue.Kind), "%s", issue.Message)
	}
	for _, s := range sim.leader.term.Load().secondaries.ListStates() {
		if s.BehindSince != 0 && now-s.BehindSince > 3600 {
			add("secondary is behind", "%+v", s)
		}
	}
	sim.locked(func() {
		for apex, serial := range sim.servedByNodes(st).serials {
			if data := sim.secondaryZones[apex]; (data == nil || data.serials[apex] != serial) && now-st.Time() > 60 {
				// Allow a minute for the transfer of the last change.
				add("secondary's serial differs from the nodes'", "%s", apex.Host())
			}
		}
	})
	return list
}

// withSimulation runs test on a simulated platform with the given number of domains, once their
// keys are ready.
func withSimulation(t *testing.T, domains int, test func(*testing.T, *simulation, []*state.Domain)) {
	synctest.Test(t, func(t *testing.T) {
		sim := newSimulation(t, 1)
		list := sim.addConfiguredDomains(domains)
		sim.startTerm()
		defer func() { sim.endTerm() }()
		time.Sleep(day + 2*hour)
		test(t, sim, list)
	})
}

// addRejectingSecondary adds a secondary that rejects one zone. It returns a function that reports
// whether the secondary is still missing from the NS records.
func (sim *simulation) addRejectingSecondary(apex dnsdata.Name) func() bool {
	sim.locked(func() { sim.zoneRejectedBySecondary = apex; delete(sim.secondaryZones, apex) })
	add := leadertest.PutSecondary().(platform.PutSecondary)
	add.Name = "backup2"
	add.Secret.Name = platform.SecondarySecretName("backup2")
	add.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.54")}
	add.ServesDelegatedZones = true
	sim.mustApply(add)
	return func() bool { s, _ := sim.State().PlatformConfig().Secondary(add.Name); return s.ListedInNSAt == 0 }
}

// Some faults never end. Work that waits for one must proceed at its timeout.
func TestWaitsTimeOutUnderPermanentFaults(t *testing.T) {
	for name, tt := range map[string]struct {
		domains          int
		earliest, latest time.Duration
		injectFault      func(*simulation, []*state.Domain) (isWaiting func() bool)
	}{
		"check before expiry": {0, 12 * hour, day + 2*hour, func(sim *simulation, _ []*state.Domain) func() bool {
			d := sim.addDomain()
			time.Sleep(14*day - hour)
			sim.locked(func() { sim.overloadedCustomerZone = leadertest.RegistrableDomainOf(d.Name) })
			return func() bool { return sim.State().DomainCount() > 0 }
		}},
		"delegated zone": {numSimDomains, time.Minute, hour, func(sim *simulation, list []*state.Domain) func() bool {
			for list[0].Mode != zone.ModeDelegated {
				list = list[1:]
			}
			return sim.addRejectingSecondary(list[0].Name)
		}},
		"platform zone": {0, time.Minute, hour, func(sim *simulation, _ []*state.Domain) func() bool {
			apex := parseName(sim.t, "q-dns.example.")
			sim.mustApply(platform.PutZone{Apex: apex, Contact: parseName(sim.t, "hostmaster.p-dns.test.")})
			return sim.addRejectingSecondary(apex)
		}},
		"emergency key": {1, time.Minute, 2 * hour, func(sim *simulation, _ []*state.Domain) func() bool {
			sim.locked(func() { sim.secondaryDown = true })
			spec := state.RotationSpec{Scope: state.RotationScope{All: true}, StolenKeys: state.StolenAll}
			sim.mustApply(state.StartRotation{ID: state.ID{1}, RotationSpec: spec})
			return func() bool { return sim.State().Rotations()[0].FinishedAt == 0 }
		}},
	} {
		withSimulation(t, tt.domains, func(t *testing.T, sim *simulation, list []*state.Domain) {
			isWaiting := tt.injectFault(sim, list)
			time.Sleep(tt.earliest)
			waited := isWaiting()
			time.Sleep(tt.latest - tt.earliest)
			if !waited || isWaiting() {
				t.Errorf("%s: waiting = %t after %s, and %t after %s",
					name, waited, tt.earliest, isWaiting(), tt.latest)
			}
		})
	}
}

// The second of two rotations waits for its keys, which is normal. A broken generator is not.
func TestOnlyFailingRotationRaisesIssue(t *testing.T) {
	for _, want := range []string{"", "rotation_stalled"} {
		withSimulation(t, 2, func(t *testing.T, sim *simulation, _ []*state.Domain) {
			sim.locked(func() { sim.keyGenFails = want != "" })
			for i := range byte(2) {
				spec := state.RotationSpec{Scope: state.RotationScope{All: true}}
				sim.mustApply(state.StartRotation{ID: state.ID{i + 1}, RotationSpec: spec})
				time.Sleep(50 * time.Minute)
			}
			if got := leadertest.IssueKinds(sim.leader.Issues()); got != want {
				t.Errorf("issues = %q, want %q", got, want)
			}
		})
	}
}

func TestDeletedZoneClearsSecondaryIssue(t *testing.T) {
	testenv.MarkSlow(t)
	withSimulation(t, numSimDomains, func(t *testing.T, sim *simulation, list []*state.Domain) {
		d := list[slices.IndexFunc(list, func(d *state.Domain) bool { return d.Mode == zone.ModeDelegated })]
		sim.locked(func() { sim.zoneRejectedBySecondary = d.Name })
		sim.mustApply(state.PatchDomain{ID: d.ID, DMARC: new("v=DMARC1; p=none")})
		sim.mustApply(state.DeleteDomain{ID: d.ID})
		time.Sleep(hour)
		if got := leadertest.IssueKinds(sim.leader.Issues()); !strings.Contains(got, "secondary_behind") {
			t.Errorf("issues while the secondary rejects the zone = %q, want secondary_behind", got)
		}
		time.Sleep(23 * day)
		if got := leadertest.IssueKinds(sim.leader.Issues()); strings.Contains(got, "secondary_behind") {
			t.Errorf("issues after the zone was deleted = %q, want no secondary_behind", got)
		}
	})
}

// A planned rotation is in no hurry, so it must not switch to a key that a secondary lacks. The
// simulation checks that at each switch.
func TestPlannedRotationWaitsForRejectedZone(t *testing.T) {
	withSimulation(t, numSimDomains, func(t *testing.T, sim *simulation, list []*state.Domain) {
		rejected := list[slices.IndexFunc(list, func(d *state.Domain) bool { return d.Mode == zone.ModeDelegated })]
		activeKey := func(d *state.Domain) string {
			d, _ = sim.State().Domain(d.ID)
			return d.SigningKeys()[0].Selector
		}
		// unswitched returns the domains that keep their keys for three hours after act.
		unswitched := func(act func()) (names []dnsdata.Name) {
			var before []string
			for _, d := range list {
				before = append(before, activeKey(d))
			}
			act()
			time.Sleep(3 * hour)
			for i, d := range list {
				if activeKey(d) == before[i] {
					names = append(names, d.Name)
				}
			}
			return names
		}
		all := state.RotationSpec{Scope: state.RotationScope{All: true}}
		sim.locked(func() { sim.zoneRejectedBySecondary = rejected.Name })
		got := unswitched(func() { sim.mustApply(state.StartRotation{ID: state.ID{1}, RotationSpec: all}) })
		if got != nil {
			t.Errorf("%v did not switch to keys that the secondary has", got)
		}
		got = unswitched(func() {
			sim.endTerm() // a new leader does not yet know which zones are outdated
			sim.mustApply(state.StartRotation{ID: state.ID{2}, RotationSpec: all})
			sim.startTerm()
		})
		if !slices.Equal(got, []dnsdata.Name{rejected.Name}) {
			t.Errorf("%v did not switch, want only %s", got, rejected.Name)
		}
		got = unswitched(func() { sim.locked(func() { sim.zoneRejectedBySecondary = "" }) })
		if slices.Contains(got, rejected.Name) {
			t.Errorf("%s did not switch after the secondary was repaired", rejected.Name)
		}
	})
}

// A secondary misses the second restore of a backup, and so keeps the keys that the first restored
// cluster published. It must not seem up to date. The simulation checks that at each switch.
func TestSecondaryMissesSecondRestore(t *testing.T) {
	withSimulation(t, 0, func(t *testing.T, sim *simulation, _ []*state.Domain) {
		sim.endTerm() // the backup has no keys yet, so each cluster generates its own
		for sim.addConfiguredDomains(1)[0].Mode != zone.ModeCNAME {
		}
		sim.backup = sim.State().WithNextEpoch(time.Now().Unix())
		for _, isDown := range []bool{false, true} {
			sim.locked(func() { sim.secondaryDown = isDown })
			sim.restoreBackup()
			time.Sleep(3 * hour)
		}
		sim.clearFaults()
		all := state.RotationSpec{Scope: state.RotationScope{All: true}}
		sim.mustApply(state.StartRotation{ID: state.ID{1}, RotationSpec: all})
		time.Sleep(3 * hour)
		if sim.State().Rotations()[0].FinishedAt == 0 {
			t.Error("the rotation has not finished")
		}
	})
}
