package leader

import (
	"bytes"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/keys"
	"authd/zone"
)

const (
	simRoundInterval = 5 * time.Minute // time between two rounds of the leader's jobs
	hour             = time.Hour
	day              = 24 * hour
	numSimDomains    = 12 // domains at the start of each episode
)

// The simulation alternates periods of random faults with healthy months, without an operator.
// After each healthy month nothing may be waiting, and each domain's state must match its
// customer's DNS. Any anomaly that lasts long must have been reported. AUTHD_YEARS=10 runs five
// seeds for ten years each.
func TestLongSimulationWithoutOperator(t *testing.T) {
	days, seeds := 180, 1
	if testing.Short() {
		days = 45
	}
	if years, err := strconv.Atoi(os.Getenv("AUTHD_YEARS")); err == nil {
		days, seeds = 365*years, 5
	}
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // the heap is tiny, so the collector would otherwise run constantly
	for seed := range seeds {
		t.Run(fmt.Sprint("seed", seed+1), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runSimulation(t, uint64(seed+1), time.Duration(days)*day) })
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
			t.Fatalf("before any fault, %s is %s, want verified; observations: %+v", d.Name.Host(), d.State, d.Observed)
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
			if !ok || a.domain != nil && sim.numNodesSeeingDNS() < 2 || a.domain == nil && since.Before(sim.termStart) {
				// Restart the clock if the anomaly cannot be detected, or if a new leader has
				// restarted its own.
				since = time.Now()
			}
			current[a.kind+a.subject] = since
			if time.Since(since) > a.maxUnreportedDuration && !reported[a.subject] && !sim.wasReported(a, since) {
				reported[a.subject] = true
				sim.t.Errorf("episode %d: anomaly unreported for %s: %s: %s; issues: %q", episode, time.Since(since), a.kind, a.subject, issueCodes(sim.leader.Issues()))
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
	total := uint32(sim.State().DomainCount())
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
		sim.changeNodesDNSView(func() {
			sim.unreachableCustomerZones[registrableDomainOf(d.Name)] = !sim.unreachableCustomerZones[registrableDomainOf(d.Name)]
		})
	case 6:
		count("domain added")
		d := sim.addDomain()
		if sim.numDomainsCreated%2 == 0 {
			// Its customer adds the records in the last second.
			time.AfterFunc(time.Until(time.Unix(d.DeleteAt, 0))-time.Second, func() { sim.setCustomerRecords(d, includeAllRecords) })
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
		sim.changeNodesDNSView(func() { i := 1 + sim.rng.IntN(2); sim.nodeDown[i] = !sim.nodeDown[i] && !sim.nodeDown[3-i] })
	case 11, 12:
		count("node isolation toggled")
		sim.changeNodesDNSView(func() { i := sim.rng.IntN(3); sim.nodeCannotReachCustomers[i] = !sim.nodeCannotReachCustomers[i] })
	case 13:
		count("lying resolver toggled")
		sim.changeNodesDNSView(func() { i := sim.rng.IntN(3); sim.resolverDeniesRecords[i] = !sim.resolverDeniesRecords[i] })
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
	case 17, 18:
		count("planned rotation")
		sim.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, OldKeyAction: keys.ActionRetire, Total: total, CanaryStagePercents: []uint8{30, 100}, StagePauseSeconds: 3600}})
	case 19:
		count("drill")
		sim.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Drill: true, OldKeyAction: keys.ActionRetire, Total: total, CanaryStagePercents: []uint8{30, 100}, StagePauseSeconds: 3600}})
	case 20:
		count("bulk emergency rotation")
		sim.apply("api", state.StartRotation{ID: id, RotationSpec: state.RotationSpec{Scope: scope, Emergency: true, KeyStoreCompromised: sim.rng.IntN(3) == 0, OldKeyAction: keys.ActionRevokeAfterSignersSwitch, Total: total}})
	case 21:
		count("single emergency rotation")
		sim.apply("api", state.RotateKeys{Domain: d.ID, To: state.RotateEmergency, OldKeyAction: keys.ActionRevoke})
	case 22:
		count("backup saved")
		sim.backup = sim.State()
	case 23:
		if sim.backup.Index() != 0 {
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
			// No command removes a tenant. A platform deletes its domains and suspends it instead.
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

func (sim *simulation) restoreBackup() {
	var b bytes.Buffer
	must(sim.t, sim.backup.WriteSnapshot(&b))
	sim.mu.Lock()
	defer sim.mu.Unlock()
	s, err := state.PrepareRestore(&b, sim.st, max(sim.st.Time(), time.Now().Unix()), false)
	must(sim.t, err)
	next, _ := s.Finish(sim.st)
	sim.setState(next.WithRaftIndex(sim.st.Index() + 1))
	sim.changeNodesDNSView(func() {}) // the restore discards everything observed since the backup
}

// clearFaults ends all faults on the platform's side and lifts all suspensions. It leaves the
// customers' DNS as it is.
func (sim *simulation) clearFaults() {
	sim.changeNodesDNSView(func() {
		sim.nodeDown = [3]bool{}
		sim.nodeCannotReachCustomers = [3]bool{}
		sim.resolverDeniesRecords = [3]bool{}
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

// resetEpisode acts as an operator between episodes. It aborts unfinished rotations, repairs or
// deletes the unverified domains, and adds new ones, so that each episode starts clean.
func (sim *simulation) resetEpisode() {
	for r := range sim.State().Rotations().All() {
		if !r.HasEnded() {
			sim.apply("api", state.ControlRotation{ID: r.ID, Verb: state.RotationVerbAbort})
		}
	}
	for d := range sim.State().Domains(state.ID{}) {
		if d.State != state.DomainVerified {
			sim.changeNodesDNSView(func() { sim.unreachableCustomerZones[registrableDomainOf(d.Name)] = false })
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
	issueCode             string        // issue that reports it, besides "task_stalled"; empty if none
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
	return found, total, sim.unreachableCustomerZones[registrableDomainOf(d.Name)]
}

// currentAnomalies returns the anomalies that exist now, while faults are active.
func (sim *simulation) currentAnomalies() (list []anomaly) {
	for d := range sim.State().Domains(state.ID{}) {
		found, _, dead := sim.countCustomerRecords(d)
		works := found > 0 && !dead
		switch {
		case d.State == state.DomainVerified && !works:
			kind := "domain is verified although its records are missing"
			if dead {
				kind = fmt.Sprintf("domain is verified although its zone is dead (own servers %t)", hasDedicatedNameServers(registrableDomainOf(d.Name)))
			}
			maxUnreported := 4 * day // the daily check may fall in a period when the leader is isolated
			if dead {
				maxUnreported = 5 * day // a DNS provider may be down for this long
			}
			list = append(list, anomaly{kind, d.Name.Host(), d, maxUnreported, ""})
		case (d.State == state.DomainDegraded || d.State == state.DomainLost) && works:
			list = append(list, anomaly{"domain is " + d.State.String() + " although its records exist", d.Name.Host(), d, day + 2*hour, ""})
		}
	}
	st := sim.State()
	for _, task := range st.DueTasksAfter(state.DueTask{}, 1000, time.Now().Add(-hour).Unix()) {
		d, _ := st.Domain(task.Domain)
		late := anomaly{kind: "step is overdue: " + task.Step.Kind.String(), subject: d.Name.Host(), maxUnreportedDuration: 90 * time.Minute}
		switch {
		case task.IsDomainExpiry:
			late.kind = "domain expiry is overdue"
		case task.Step.Kind == keys.StepRevoke:
			// It stays due until mail servers and receivers stop using the key.
			continue
		case task.Step.Kind == keys.StepConfirm:
			late.issueCode = "rotation_blocked"
		case task.Step.Kind == keys.StepPublish && sim.keyGenFails:
			// Keys are generated in order, so only the first domains are named.
			late.issueCode = "task_stalled " + string(waitFailingKeyStep)
		}
		list = append(list, late)
	}
	for r := range st.Rotations().All() {
		if r.State == state.RotationRunning && !r.Emergency && !sim.bulkRotationCanProgress(st, r) {
			// The API reports stalled emergencies.
			list = append(list, anomaly{kind: "rotation is waiting although none of its domains has a step scheduled", subject: r.ID.String(), maxUnreportedDuration: hour})
		}
	}
	return list
}

// bulkRotationCanProgress reports whether r is waiting for a domain that has a step scheduled. If
// that step is overdue, it is a separate anomaly.
func (sim *simulation) bulkRotationCanProgress(st state.State, r *state.BulkRotation) bool {
	for d := range st.Domains(state.ID{}) {
		if r.Outcome(d) == state.RotationOutcomeWaiting && d.NextKeyStepAt != 0 {
			return true
		}
	}
	return false
}

// numNodesSeeingDNS returns how many nodes see the customers' real records.
func (sim *simulation) numNodesSeeingDNS() int {
	sim.envMu.Lock()
	defer sim.envMu.Unlock()
	n := 0
	for i := range sim.nodeDown {
		if !sim.nodeDown[i] && !sim.nodeCannotReachCustomers[i] && !sim.resolverDeniesRecords[i] {
			n++
		}
	}
	return n
}

// wasReported reports whether an issue, the list of suspect domains, or an event since the given
// time reveals the anomaly.
func (sim *simulation) wasReported(a anomaly, since time.Time) bool {
	st := sim.State()
	for _, issue := range sim.leader.Issues() {
		if issueCodes([]cluster.Issue{issue}) == a.issueCode || a.domain != nil && (issue.Code == "mass_dns_check_failure" || issue.Code == "resolvers_not_validating" || issue.Code == "outbound_dns_blocked") {
			return true
		}
		if issue.Code == "task_stalled" && sim.isReportedWait(a.subject, waitReason(issue.Subject)) {
			return true
		}
	}
	if a.domain == nil {
		return false
	}
	if slices.Contains(sim.leader.DomainsWithUnconfirmedProblems(sim.t.Context()), a.domain.ID) {
		return true
	}
	for e := range st.AuditLog().EventsOfDomain(a.domain.ID.String()) {
		if e.Time.Before(since) {
			break
		}
		if strings.HasPrefix(e.Type, "domain.") {
			return true
		}
	}
	return false
}

// isReportedWait reports whether subject counts toward a "task_stalled" issue, whose text names at most
// three subjects.
func (sim *simulation) isReportedWait(subject string, reason waitReason) bool {
	tracker := &sim.leader.term.Load().waits
	tracker.mu.Lock()
	defer tracker.mu.Unlock()
	times := tracker.active[waitKey{subject, reason}]
	return times.lastSeen-times.since >= secondsUntilWaitIssue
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
		want := state.DomainVerified
		switch {
		case d.State == state.DomainDeleting:
			continue
		case dead && d.VerifiedAt != 0:
			want = state.DomainDegraded
		case found == 0 && d.VerifiedAt != 0:
			want = state.DomainLost
		case found == 0 || dead:
			want = state.DomainPending
		}
		if d.State != want && !(dead && d.State == state.DomainLost) {
			detail := ""
			if dead && hasDedicatedNameServers(registrableDomainOf(d.Name)) {
				detail = " (its own name servers are dead)"
			} else if dead {
				detail = " (dead at a provider that answers for other zones)"
			}
			add(fmt.Sprintf("domain is %s, want %s%s", d.State, want, detail), "%s (mode %v), %d of %d records, dead %t, observed %+v, unreachable since %d", d.Name.Host(), d.Mode, found, total, dead, d.Observed, d.NameServersDownSince)
		}
		if d.State == state.DomainVerified && found == total && !dead {
			ring := d.Ring()
			if _, ok := ring.ActiveKey(keys.RSA2048); !ok {
				add("domain with all records has no active key", "%s %+v", d.Name.Host(), ring)
			} else if _, ok := ring.StandbyKey(keys.RSA2048); !ok {
				slots := ""
				for _, k := range ring.Keys {
					slots += fmt.Sprintf(" %d:%s", k.ID, k.Stage)
				}
				add("domain with all records has no standby key", "%s mode %v%s", d.Name.Host(), d.Mode, slots)
			}
			if len(ring.PendingSwitch) > 0 {
				add("key switch is still pending", "%s %+v", d.Name.Host(), ring.PendingSwitch)
			}
		}
	}
	for r := range st.Rotations().All() {
		if r.HasEnded() {
			continue
		}
		add(fmt.Sprintf("rotation is still %s", r.State), "%+v", r)
	}
	late := map[string]int{}
	for _, task := range st.DueTasksAfter(state.DueTask{}, 1000, now-int64(2*hour/time.Second)) {
		d, _ := st.Domain(task.Domain)
		step := "expiry"
		if !task.IsDomainExpiry {
			step = task.Step.Kind.String()
		}
		late[fmt.Sprintf("step %s is overdue for a domain that is %s", step, d.State)]++
	}
	for k, n := range late {
		add(k, "%d", n)
	}
	for _, wait := range sim.leader.PropagationWaits() {
		add("key still waits for "+wait.Node, "since %s: %s", time.Unix(wait.Since, 0).UTC(), wait.Reason)
	}
	for _, issue := range sim.leader.Issues() {
		add("unexpected issue "+issue.Code, "%s", issue.Message)
	}
	for _, s := range serveLocallyIfLeader[[]SecondaryState](sim.leader, leaderRequest{Kind: requestSecondaryStates}) {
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
	checker := sim.leader.term.Load().dnsChecker
	checker.mu.Lock()
	defer checker.mu.Unlock()
	if checker.numBlockedKeySwitches > 0 || checker.counts.numHeldFailures > 0 {
		add("DNS checks are still outstanding", "%d blocked switches, %d preserved", checker.numBlockedKeySwitches, checker.counts.numHeldFailures)
	}
	for id, e := range checker.entries {
		if d, ok := st.Domain(id); ok && e.unconfirmedFailure != nil {
			add("failure is still unconfirmed for a domain that is "+d.State.String(), "%s since %s", d.Name.Host(), time.Unix(e.unconfirmedFailure.firstObservedAt, 0).UTC())
		}
	}
	return list
}
