package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// checkHealth compares the domain's status and distinct problem codes with want.
func (f *fixture) checkHealth(id ID, want string) {
	f.t.Helper()
	d := f.domain(id)
	codes := strings.ReplaceAll(strings.Join(problemCodes(d.ShownProblems()), " "), "_", "-")
	if got := strings.TrimSpace(d.Status().String() + " " + codes); got != want {
		f.t.Errorf("health of %s = %q, want %q", d.Name, got, want)
	}
}

// checkSending compares the action and the problem's code in the sender's answer with want.
func (f *fixture) checkSending(tenant, from, want string) SendDecision {
	f.t.Helper()
	s := f.st.Sending().Decide(SendQuery{Tenant: tenant, From: mustName(from)}, f.now)
	if got := strings.TrimSpace(string(s.Action) + " " + s.Problem.Code); got != want {
		f.t.Errorf("Decide(%s, %s) = %q, want %q", tenant, from, got, want)
	}
	return s
}

// checkActiveSlot checks which slot of the domain's first ring signs. -1 stands for none.
func (f *fixture) checkActiveSlot(id ID, want int) {
	f.t.Helper()
	if got := f.domain(id).Rings[0].Active(); got != want {
		f.t.Errorf("active slot = %d, want %d", got, want)
	}
}

func newSetFromNames(id ID, names ...string) SetFromNames {
	c := SetFromNames{ID: id}
	for _, n := range names {
		c.Names = append(c.Names, mustName(n))
	}
	return c
}

// withImportedKey returns c with its key imported under the selector "old".
func withImportedKey(c AddDomain) AddDomain {
	c.ImportedKeys = []ImportedKey{{Selector: "old", Key: c.Keys[0]}}
	c.ImportedKeys[0].Key.Imported = true
	c.Keys = nil
	return c
}

// lastEventSeq returns the sequence number of the last event in st.
func lastEventSeq(st State) uint64 {
	seq, _ := st.AuditLog().Head()
	return seq
}

// Whichever command is the cause, the stored problems are current, each change has one event, and
// the sender's answer agrees with the problems and with the milter.
func TestHealthAfterRandomCommands(t *testing.T) {
	testenv.MarkSlow(t)
	counts := map[string]int{}
	rapid.Check(t, func(t *rapid.T) {
		st := Empty()
		g := commandGenerator{t: t, now: startTime}
		apply := func(e Entry) {
			before := st
			st, _, _ = st.Apply(st.Index()+1, []Entry{e})
			events := map[string]int{}
			for event := range st.AuditLog().EventsAfter(lastEventSeq(before)) {
				events[event.DomainID+event.Type]++
				counts[event.Type]++
			}
			for d := range st.Domains(ID{}) {
				old, existed := before.Domain(d.ID)
				wasOwner := existed && old.State == DomainVerified
				isNewlyLost := existed && old.State != DomainLost && d.State == DomainLost
				for typ, isDue := range map[string]bool{
					"domain.verified":         d.State == DomainVerified && !wasOwner,
					"domain.problems_changed": isNewlyLost || existed && old.ShownProblems().Differs(d.ShownProblems()),
				} {
					if n := events[d.ID.String()+typ]; n > 1 || isDue != (n == 1) {
						t.Fatalf("%T emitted %s %d times for %s, want once: %t", e.Command, typ, n, d.Name, isDue)
					}
				}
				n := events[d.ID.String()+"domain.needs_repair"]
				hasBegun := d.NeedsRepair() && !(existed && old.NeedsRepair())
				if n > 1 || hasBegun && n == 0 || n == 1 && !d.NeedsRepair() {
					t.Fatalf("%T emitted domain.needs_repair %d times for %s: %v", e.Command, n, d.Name, d.Problems())
				}
				if err := checkDomainHealth(st, d); err != nil && !st.IsRescheduling() {
					t.Fatalf("after %T: %s: %v", e.Command, d.Name, err)
				}
			}
		}
		for _, c := range bootstrapCommands() {
			apply(Entry{At: startTime, Actor: "admin-1", Command: c})
		}
		if g.oneIn("verification", 2) {
			apply(Entry{At: startTime, Command: SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}}})
		}
		if g.oneIn("newest version", 2) {
			apply(Entry{At: startTime, Command: SetStorageVersion{StorageVersion{Number: MaxStorageVersion}}})
		}
		for range 150 {
			apply(g.entry(st))
			for st.IsRescheduling() {
				apply(Entry{Command: Reschedule{}})
			}
		}
	})
	if min(counts["domain.verified"], counts["domain.problems_changed"]) < 20 {
		t.Errorf("events = %v, want at least 20 of both types; fix the generator", counts)
	}
}

func checkDomainHealth(st State, d *Domain) error {
	fresh := d.health
	fresh.Assess(st.healthEnv(d, st.Time()))
	isDue := d.Problems().Deadline() != 0 && d.Problems().Deadline() <= st.Time()
	if !isDue && fresh.ShownProblems().Differs(d.ShownProblems()) {
		return fmt.Errorf("stored problems = %v, want %v", d.Problems(), fresh.Problems())
	}
	for _, from := range append(slices.Clip(d.FromNames), d.Name, d.Name.Parent()) {
		s := st.Sending().Decide(SendQuery{Tenant: d.Tenant, From: from}, st.Time())
		signer := st.Sending().ChooseDomain(from, TenantDomainFilter(d.Tenant)).Signer
		isOwn := st.Sending().CheckAlignment(d.Tenant, newDMARCIdentifiers(from, "")) == AlignmentOwnFrom
		switch {
		case s.Action == ActionSend && (!isOwn || signer == nil || len(signer.SigningKeys()) == 0):
			return fmt.Errorf("mail from %s is sent, but the milter refuses it or has no key", from)
		case s.Action != ActionSend && d.lists(from) && d.ShownProblems().CanSend():
			return fmt.Errorf("mail from %s is stopped by %v, which is not listed", from, s.Problem)
		case s.OwnsDomain != isOwn:
			return fmt.Errorf("OwnsDomain for %s = %t, unlike the milter", from, s.OwnsDomain)
		}
	}
	return nil
}

func TestSendingWithoutUsableDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.checkSending("nobody", "mailbox.test", "defer tenant-not-found")
	f.checkSending("acme", "mailbox.test", "defer domain-not-found")

	fallback := f.addVerifiedDomain(1, "notify.test", "zeta", "notify.test")
	spec := testPoolSpec()
	spec.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName("notify.test"), Owner: "zeta"}
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	s := f.checkSending("acme", "mailbox.test", "fallback domain-not-found")
	if s.OwnsDomain || s.FallbackAddress != "via-acme@notify.test" {
		t.Errorf("decision = %+v, want the tenant's fallback address, and no ownership", s)
	}
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"))
	f.checkSending("acme", "customer.test", "fallback record-missing")
	f.mustApply(f.newDNSCheck(fallback, health.Bad))
	f.checkSending("acme", "customer.test", "defer record-missing")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	f.checkSending("acme", "customer.test", "reject tenant-suspended")
	f.checkHealth(testID(2), "needs_operator tenant-suspended record-missing")
}

func TestFromNames(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "send.bank.test", "acme", "bank.test")
	f.checkSending("acme", "bank.test", "defer from-not-listed")
	for _, names := range [][]string{{}, {"test"}, {"news.bank.test"}, {"other.test"}, {"bank.test", "bank.test"}} {
		f.mustReject(newSetFromNames(id, names...), apply.KindInvalid, "from_domains")
	}
	f.mustApply(newSetFromNames(id, "bank.test", "x.send.bank.test"))
	f.checkSending("acme", "bank.test", "defer not-checked-yet")
	f.checkSending("acme", "send.bank.test", "send")

	// Findings follow their names when the list changes.
	strict := f.newDNSCheck(id)
	i := slices.IndexFunc(strict.Check.Findings, func(f health.Finding) bool { return f.Subject == health.FromName(0) })
	strict.Check.Findings[i].Result = health.Bad
	strict.Check.Findings[i].Advice.Code = "dmarc-strict-alignment"
	f.mustApply(strict)
	f.mustApply(newSetFromNames(id, "x.send.bank.test", "bank.test"))
	f.mustReject(strict, apply.KindPreconditionFailed, "domain", "check again")
	f.checkSending("acme", "bank.test", "defer dmarc-strict-alignment")
	f.checkSending("acme", "x.send.bank.test", "send")
	f.verifyDomain(id)

	// Another tenant's closer domain does not take a listed name away.
	f.entryTemplate.Reason = "test"
	for n, name := range []string{"bank.test", "x.send.bank.test"} {
		other := f.addVerifiedDomain(uint64(2+n), name, "zeta", "bank.test")
		f.checkHealth(id, "ready")
		f.checkSending("acme", name, "send")
		f.checkSending("zeta", "send.bank.test", "defer from-not-listed")
		f.mustApply(DeleteDomain{ID: other, Immediate: true})
		f.checkHealth(id, "ready")
	}

	// A new zone cut counts once it is confirmed.
	cut := f.newDNSCheck(id)
	cut.Check.SigningScopeLabelCount = 3
	cut.Check.CountsAtOnce, cut.Check.MayConfirm = false, true
	f.mustApply(cut)
	f.checkSending("acme", "bank.test", "send")
	f.advanceClock(health.ConfirmAfter)
	f.mustApply(cut)
	f.checkSending("acme", "bank.test", "defer from-outside-scope")
	f.checkInvariants()
}

func TestSigningScopeMustBeFoundAgainAfterLoss(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := f.addVerifiedDomain(1, "send.bank.test", "acme", "bank.test")
	f.mustApply(newSetFromNames(id, "bank.test"))
	gone := f.newDNSCheck(id, health.Bad)
	gone.Check.PointsToOtherTenant = true
	f.mustApply(gone)
	f.checkUnsigned("bank.test", TenantDomainFilter("acme"), UnsignedAwaitingRecords)

	proof := f.newDNSCheck(id)
	proof.Check.SigningScopeLabelCount = 0
	f.mustApply(proof)
	f.runFor(600)
	f.checkSigningDomain("bank.test", TenantDomainFilter("acme"), ID{})
	f.checkSending("acme", "bank.test", "defer not-checked-yet")

	failed := health.Finding{Subject: health.FromName(0), Result: health.Bad}
	failed.Advice.Code = "dmarc-unreachable"
	f.mustApply(NewDNSCheck(f.domain(id), health.Check{Findings: []health.Finding{failed}, CountsAtOnce: true}))
	f.checkHealth(id, "needs_customer dmarc-unreachable")
	f.verifyDomain(id)
	f.checkSending("acme", "bank.test", "send")
}

func TestServedStrictPolicyNeedsNewCheck(t *testing.T) {
	const relaxed, from = "v=DMARC1; p=reject", "x.send.bank.test"
	id := testID(1)
	for policy, want := range map[string]string{relaxed: "send", relaxed + "; adkim=s": "defer not-checked-yet"} {
		spec := testPoolSpec()
		spec.DMARC = policy
		for _, change := range []Command{
			PatchDomain{ID: id, DMARC: &policy},
			platform.PutPool{ID: "default", Spec: spec},
			SetRecords{Domain: id, RRsets: []dnsdata.RRset{mustRRset("_dmarc."+from, dnsdata.TypeTXT, 300, `"`+policy+`"`)}},
		} {
			f := newFixtureRequiringVerification(t)
			f.mustApply(newSetFromNames(f.addDelegatedDomain(1, "send.bank.test", "acme"), from, "bank.test"))
			f.verifyDomain(id)
			inFlight := f.newDNSCheck(id)
			f.mustApply(change)
			f.settle()
			f.apply(inFlight)
			f.checkSending("acme", from, want)
			f.checkSending("acme", "bank.test", "send")
			f.checkSending("acme", "send.bank.test", "send")
		}
	}
}

// A customer who has changed both tenant and mode can send, whether or not the former domain remains.
func TestFormerTenantsDomainDoesNotHoldFromName(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	former := f.addVerifiedDomain(1, "shop.test", "zeta", "shop.test")
	f.mustApply(f.newDNSCheck(former, health.Bad))
	id := f.addDelegatedDomain(2, "send.shop.test", "acme")
	f.mustApply(newSetFromNames(id, "shop.test"))
	f.verifyDomain(id)
	f.checkSending("acme", "shop.test", "send")
	f.mustApply(DeleteDomain{ID: former})
	f.checkSending("acme", "shop.test", "send")
}

func TestMailServersSignWithApprovedDomain(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.addVerifiedDomain(1, "shop.test", "acme", "shop.test")
	id := f.addVerifiedDomain(2, "send.news.shop.test", "acme", "news.shop.test")
	f.mustApply(newSetFromNames(id, "news.shop.test"))
	f.verifyDomain(id)
	f.checkSending("acme", "news.shop.test", "send")
	f.checkSigningDomain("news.shop.test", TenantDomainFilter("acme"), id)
}

func TestOnlyRecordsThatThePoolUsesAreRequired(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(f.newDNSCheck(id, health.Good, health.Good, health.Good, health.Good, health.Bad))
	f.settle()
	f.checkHealth(id, "needs_customer record-missing")
	spec := testPoolSpec()
	spec.TrackingAddresses = nil
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	f.settle()
	f.checkHealth(id, "ready")
	if got := f.st.RequiredRecords(f.domain(id)); len(got) != 4 {
		t.Errorf("RequiredRecords = %v, want three keys and the bounce host", got)
	}
	f.mustApply(platform.PutPool{ID: "default", Spec: testPoolSpec()})
	f.settle()
	f.checkHealth(id, "ready not-checked-yet") // a newly required record is only a tip
	f.runFor(hour)
	f.checkHealth(id, "ready check-delayed")
}

// Whichever change requires a further record, and whether the sweep or a check comes first, a customer
// who has changed nothing is not asked for a repair.
func TestNewlyRequiredRecordIsATip(t *testing.T) {
	const good, bad = health.Good, health.Bad
	id := testID(1)
	bare := platform.PoolSpec{SPFAll: "~all", RotationPolicy: keys.DefaultPolicy()}
	withLinks := bare
	withLinks.TrackingAddresses = testPoolSpec().TrackingAddresses
	withBounces := bare
	withBounces.MX = testPoolSpec().MX
	run := func(t *testing.T, change Command, sweepsFirst bool) {
		f := newFixtureRequiringVerification(t)
		f.mustApply(platform.PutPool{ID: "default", Spec: bare})
		f.mustApply(platform.PutPool{ID: "other", Spec: testPoolSpec()})
		f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
		f.verifyDomain(id)
		f.settle()
		expect := func(when string, isReady, needsRepair bool) {
			t.Helper()
			if d := f.domain(id); (d.Status() == health.Ready) != isReady || d.NeedsRepair() != needsRepair {
				t.Errorf("%s: status %s, NeedsRepair = %t; want ready: %t, and %t",
					when, d.Status(), d.NeedsRepair(), isReady, needsRepair)
			}
		}
		f.mustApply(change)
		if sweepsFirst {
			f.runFor(2 * hour)
			expect("before a check", true, false)
		}
		f.mustApply(f.newDNSCheck(id, good, good, good, bad))
		f.settle()
		expect("while the record is missing", true, false)
		if p := f.domain(id).Problems(); len(p) == 0 || p[0].Code != health.CodeRecordMissing {
			t.Errorf("problems = %v, want the record to be offered", p)
		}
		f.mustApply(f.newDNSCheck(id))
		expect("once it is found", true, false)
		f.mustApply(f.newDNSCheck(id, good, good, good, bad))
		expect("once it is removed", false, true)
	}
	for name, change := range map[string]Command{
		"links":   platform.PutPool{ID: "default", Spec: withLinks},
		"bounces": platform.PutPool{ID: "default", Spec: withBounces},
		"move":    PatchDomain{ID: id, Pool: new("other")},
		"policy":  PatchDomain{ID: id, DMARC: new("v=DMARC1; p=none")},
	} {
		t.Run(name+"/sweep", func(t *testing.T) { run(t, change, true) })
		t.Run(name+"/check", func(t *testing.T) { run(t, change, false) })
	}
}

// If the customer's zone is signed with NSEC, a resolver may deny names that it has never queried
// (RFC 8198).
func TestFirstKeyWaitsForAggressiveNSECCaches(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		id := f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme")).ID
		c := f.newDNSCheck(id)
		c.Check.NSECTTL = 900
		f.mustApply(c)
		f.runFor(880)
		f.checkActiveSlot(id, -1)
		f.checkHealth(id, "waiting key-not-ready")
		f.runFor(40 + keys.ClockSkewMargin)
		f.checkHealth(id, "ready")
	}
}

func TestPastedKey(t *testing.T) {
	const good, bad = health.Good, health.Bad
	f := newFixtureRequiringVerification(t)
	id := f.mustApply(withImportedKey(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))).ID
	f.checkSending("acme", "customer.test", "send")
	f.checkHealth(id, "waiting not-checked-yet")

	// It keeps ownership, and depends on no platform zone.
	for _, isDown := range []bool{true, false} {
		f.mustApply(platform.RecordZoneStatus{Apex: mustName("p-dns.test"), Unresolvable: isDown})
		f.runFor(health.LostAfter)
		f.mustApply(f.newDNSCheck(id, bad, bad, bad, good))
		f.checkSending("acme", "customer.test", "send")
		f.checkHealth(id, "needs_operator import-unfinished record-missing")
	}
	f.verifyDomain(id)
	f.checkHealth(id, "ready")

	f.entryTemplate.Reason = "stolen"
	f.mustApply(StartRotation{testID(9), RotationSpec{Scope: RotationScope{Domains: []ID{id}}, StolenKeys: StolenSigned}})
	hasty := *f // deletes the copy before the next key can sign
	hasty.mustApply(f.newDNSCheck(id, good, good, good, good, good, bad))
	hasty.checkHealth(id, "waiting key-not-ready")
	f.runFor(30 * day)
	f.verifyDomain(id)
	f.checkActiveSlot(id, 0)
	f.checkHealth(id, "needs_customer stolen-key-published")
	f.mustApply(f.newDNSCheck(id, good, good, good, good, good, bad))
	f.runFor(day)
	f.checkHealth(id, "ready")
	f.checkInvariants()
}

func TestUnresolvablePlatformZones(t *testing.T) {
	f, cname := newFixtureWithPendingCNAMEDomain(t)
	delegated := f.addDelegatedDomain(2, "send.other.test", "acme")
	f.verifyDomain(cname)
	f.verifyDomain(delegated)
	f.runFor(day)
	for _, step := range []struct {
		apex   string
		isDown bool
		want   string
	}{
		{"p-dns.test", true, "ready"},
		{"p-dns.example", true, "needs_operator platform-zone-down"},
		{"p-dns.example", false, "ready"},
	} {
		c := platform.RecordZoneStatus{Apex: mustName(step.apex), Unresolvable: step.isDown}
		if !f.mustApply(c).Changed || f.mustApply(c).Changed {
			t.Errorf("%+v twice: want only the first to change the state", c)
		}
		f.checkInvariants()
		f.settle()
		f.checkHealth(cname, step.want)
		f.checkHealth(delegated, step.want)
		f.checkActiveSlot(cname, 1) // the only one in the second zone
		f.checkActiveSlot(delegated, 0)
	}
	f.mustReject(platform.RecordZoneStatus{Apex: mustName("elsewhere.test")}, apply.KindNotFound, "zone")
	f.mustReject(platform.RecordZoneStatus{Apex: "\x07"}, apply.KindNotFound, "zone")
}

// The sweep works in batches, between which other commands are applied.
func TestOutageOfAllZonesCostsTwoEventsPerDomain(t *testing.T) {
	const batches, numDomains = 2, 2 * maxDomainsStoredPerSweep
	f := newFixture(t)
	var entries []Entry
	for i := range uint64(numDomains) {
		c := newAddDomain(testID(i+1), fmt.Sprintf("c%d.test", i), zone.ModeCNAME, "acme")
		entries = append(entries, Entry{At: f.now, Command: c})
	}
	f.mustApplyBatch(entries)
	for _, isDown := range []bool{true, false} {
		for p := range f.st.PlatformConfig().AllZones() {
			f.mustApply(platform.RecordZoneStatus{Apex: p.Apex, Unresolvable: isDown})
		}
		before := f.st
		for f.st.IsRescheduling() {
			f.mustApply(Reschedule{})
		}
		commands, events := f.st.Index()-before.Index(), lastEventSeq(f.st)-lastEventSeq(before)
		if commands != batches || events != numDomains {
			t.Errorf("down = %t: %d commands, %d events; want %d, %d", isDown, commands, events, batches, numDomains)
		}
	}
}

// No key signs behind a record that is missing, partial or a copy. The rotation resumes by itself.
func TestRotationWaitsForCustomersRecord(t *testing.T) {
	for _, result := range []health.Result{health.Bad, health.Partial, health.Good} {
		f, id := newFixtureWithPendingCNAMEDomain(t)
		f.verifyDomain(id)
		f.runFor(day)
		c := f.newDNSCheck(id, health.Good, result, health.Bad)
		if standby := f.domain(id).Rings[0].Slots[1]; result == health.Good && standby.Stage == keys.NextKey {
			c.Check.Findings[1].CopyOf = health.HashKey(standby.Key.Payload)
		}
		f.mustApply(c)
		f.runFor(400 * day)
		f.checkActiveSlot(id, 0)
		f.checkSending("acme", "customer.test", "send")
		f.verifyDomain(id)
		f.runFor(day)
		f.checkActiveSlot(id, 1)
		f.checkHealth(id, "ready")
	}
}

const hour = 3600

// newFixtureWithPendingCNAMEDomain returns a verifying fixture and the ID of acme's domain
// customer.test, which is in CNAME mode and has had no DNS check.
func newFixtureWithPendingCNAMEDomain(t testing.TB) (*fixture, ID) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	return f, testID(1)
}

func (f *fixture) mustHaveState(id ID, want DomainState) {
	f.t.Helper()
	if got := f.domain(id).State; got != want {
		f.t.Fatalf("state of domain %s = %s, want %s", id, got, want)
	}
}

func TestTwoKeyRecordsVerifyDomain(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainPending)
	bounce := f.newDNSCheck(id, health.Bad, health.Bad, health.Bad, health.Good, health.Good)
	f.mustApply(bounce)
	f.mustHaveState(id, DomainPending)
	f.advanceClock(hour)
	f.mustApply(f.newDNSCheck(id, health.Bad, health.Good, health.Bad, health.Good, health.Good))
	f.mustHaveState(id, DomainPending)
	f.mustApply(f.newDNSCheck(id, health.Bad, health.Good))
	if d := f.domain(id); d.State != DomainVerified || d.VerifiedAt != f.now || d.DeleteAt != 0 {
		t.Errorf("domain = %+v, want verified now with no DeleteAt", d)
	}
	f.checkInvariants()
}

// A copy of a key proves nothing, because any tenant can refer to another's public key.
func TestCopiedKeyDoesNotVerify(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	c := f.newDNSCheck(id, health.Good, health.Bad)
	c.Check.Findings[0].CopyOf = health.HashKey(f.domain(id).Rings[0].Slots[0].Key.Payload)
	f.mustApply(c)
	f.mustHaveState(id, DomainPending)
	f.verifyDomain(id)
	f.mustApply(c)
	f.runFor(100 * day)
	f.mustApply(c)
	f.checkSending("acme", "customer.test", "send")
}

func TestDomainLostAfterThreeDaysWithoutRecords(t *testing.T) {
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		f := newFixtureRequiringVerification(t)
		f.mustApply(newAddDomain(testID(1), "send.customer.test", mode, "acme"))
		id := testID(1)
		f.verifyDomain(id)
		f.advanceClock(day)
		missingSince := f.now
		f.mustApply(f.newDNSCheck(id, health.Bad))
		f.mustHaveState(id, DomainVerified)
		f.advanceClock(2 * day)
		f.mustApply(f.newDNSCheck(id, health.Bad)) // the records were not found in between
		f.now = missingSince + health.LostAfter - 1
		if changes, _ := f.st.PreviewDNSCheck(f.newDNSCheck(id, health.Bad), f.now); changes {
			t.Fatal("PreviewDNSCheck = true a second before health.LostAfter, want false")
		}
		f.advanceClock(1)
		f.mustApply(f.newDNSCheck(id, health.Bad))
		f.mustHaveState(id, DomainLost)
		if d := f.domain(id); f.st.Sending().CanSign(d) || d.DeleteAt != 0 {
			t.Errorf("lost domain = %+v, want it unable to sign and with no DeleteAt", d)
		}
		if mode == zone.ModeDelegated {
			if _, ok := f.servedRRset(id, "send.customer.test", dnsdata.TypeMX); !ok {
				t.Error("lost domain's zone is not served, although no other domain owns it")
			}
		}
		f.checkInvariants()
		f.advanceClock(day)
		f.verifyDomain(id)
		if d := f.domain(id); d.State != DomainVerified || d.VerifiedAt != startTime {
			t.Errorf("domain after its records returned = %+v, want verified with its original VerifiedAt", d)
		}
		f.checkInvariants()
	}
}

func TestFoundRecordResetsLostTimeout(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.advanceClock(2 * day)
	f.mustApply(f.newDNSCheck(id, health.Bad, health.Bad, health.Good, health.Bad, health.Bad))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(2 * day)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(health.LostAfter - 1)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainVerified)
	f.advanceClock(1)
	f.mustApply(f.newDNSCheck(id, health.Bad))
	f.mustHaveState(id, DomainLost)
}

func TestDomainLostWhenRecordsPointToOtherTenant(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	dnsCheck := f.newDNSCheck(id, health.Bad)
	dnsCheck.Check.PointsToOtherTenant = true
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainPending) // it was never verified
	f.verifyDomain(id)
	partial := f.newDNSCheck(id, health.Bad, health.Good)
	partial.Check.PointsToOtherTenant = true
	f.mustApply(partial)
	f.mustHaveState(id, DomainVerified)
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainLost)
}

func TestSilenceStopsMailButKeepsOwnership(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	silent := health.Finding{Subject: health.Servers, Result: health.Bad, Advice: health.Advice{Code: "silent"}}
	c := NewDNSCheck(f.domain(id), health.Check{Findings: []health.Finding{silent}, CountsAtOnce: true})
	f.mustApply(c)
	f.runFor(day - 60)
	f.checkSending("acme", "customer.test", "send")
	f.runFor(60)
	f.checkSending("acme", "customer.test", "defer silent")
	f.runFor(100 * day)
	f.mustApply(c)
	f.mustHaveState(id, DomainVerified)
	f.verifyDomain(id)
	f.checkHealth(id, "ready")
}

func TestInconclusiveDNSCheckChangesNothing(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	for _, before := range []health.Result{health.Bad, health.Good, health.Partial, health.Bad, health.Good} {
		f.mustApply(f.newDNSCheck(id, before))
		f.advanceClock(2 * hour)
		if f.mustApply(NewDNSCheck(f.domain(id), health.Check{MayConfirm: true})).Changed {
			t.Errorf("inconclusive DNS check after %v changed the domain", before)
		}
	}
}

func TestLostDomainDoesNotBlockSubzones(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	old := f.addDelegatedDomain(1, "send.customer.test", "acme")
	f.verifyDomain(old)
	f.mustApply(f.newDNSCheck(old, health.Bad))
	x := f.addDelegatedDomain(2, "x.send.customer.test", "zeta")
	y := f.addDelegatedDomain(3, "y.send.customer.test", "zeta")
	f.advanceClock(health.LostAfter)
	f.mustApply(f.newDNSCheck(old, health.Bad))
	f.verifyDomain(x)
	f.verifyDomain(y)
	f.checkInvariants()
	f.verifyDomain(old) // its delegation is back, which hides those below it
	f.mustHaveState(x, DomainLost)
	f.mustHaveState(y, DomainLost)
}

func TestDeleteAndRestoreDomainInEachState(t *testing.T) {
	type steps []func(*fixture, ID)
	find := func(f *fixture, id ID) { f.verifyDomain(id) }
	miss := func(f *fixture, id ID) { f.mustApply(f.newDNSCheck(id, health.Bad)) }
	wait := func(f *fixture, _ ID) { f.advanceClock(health.LostAfter) }
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, c := range []struct {
			name          string
			before        steps
			whileDeleting func(*fixture, ID)
			want          DomainState
		}{
			{"pending", nil, nil, DomainPending},
			{"pending, found meanwhile", nil, find, DomainPending},
			{"verified", steps{find}, nil, DomainVerified},
			{"verified, missing meanwhile", steps{find}, miss, DomainVerified},
			{"verified, missing for long", steps{find, miss}, wait, DomainVerified},
			{"missing, found meanwhile", steps{find, miss}, find, DomainVerified},
			{"lost", steps{find, miss, wait, miss}, nil, DomainPending},
		} {
			t.Run(fmt.Sprint(mode, " ", c.name), func(t *testing.T) {
				f := newFixtureRequiringVerification(t)
				id := testID(1)
				f.mustApply(newAddDomain(id, "send.customer.test", mode, "acme"))
				for _, step := range c.before {
					step(f, id)
				}
				f.mustApply(DeleteDomain{ID: id})
				f.checkInvariants()
				if c.whileDeleting != nil {
					c.whileDeleting(f, id)
					f.mustHaveState(id, DomainDeleting)
					f.checkInvariants()
				}
				f.advanceClock(undoDeletionPeriod + 1)
				f.mustApply(RestoreDomain{ID: id})
				f.mustHaveState(id, c.want)
				if d := f.domain(id); d.Problems().CanSend() || d.health.HasProof() {
					t.Errorf("problems before the next check = %v, want a blocking one, and no proof", d.Problems())
				}
				f.checkInvariants()
				f.verifyDomain(id)
				f.mustHaveState(id, DomainVerified)
				f.checkInvariants()
			})
		}
	}
}

// Mail flows right after an admin has undone a recent deletion. Any other restore waits for a DNS
// check, and so does one that could revive a proof which no longer holds.
func TestUndoOfRecentDeletion(t *testing.T) {
	const name = "send.customer.test"
	id, rival := testID(1), testID(2)
	verifyRival := func(f *fixture) {
		f.mustApply(newAddDomain(rival, name, f.domain(id).Mode, "zeta"))
		f.verifyDomain(rival)
	}
	claim := func(f *fixture) { f.mustApply(newAddDomain(rival, name, f.domain(id).Mode, "zeta")) }
	wait := func(seconds int64) func(*fixture) { return func(f *fixture) { f.advanceClock(seconds) } }
	breakRecords := func(f *fixture) { f.mustApply(f.newDNSCheck(id, health.Bad)) }
	loseDomain := func(f *fixture) {
		breakRecords(f)
		f.advanceClock(health.LostAfter)
		breakRecords(f)
	}
	nothing := func(*fixture) {}
	for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
		for _, c := range []struct {
			name           string
			before, during func(*fixture)
			role           accounts.Role
			wantSend       bool
		}{
			{"at once", nothing, nothing, accounts.RoleAdmin, true},
			{"after an hour", nothing, wait(hour), accounts.RoleAdmin, true},
			{"claimed meanwhile", nothing, claim, accounts.RoleAdmin, true},
			{"too late", nothing, wait(hour + 1), accounts.RoleAdmin, false},
			{"by the application", nothing, nothing, accounts.RoleApp, false},
			{"verified by another tenant meanwhile", nothing, verifyRival, accounts.RoleAdmin, false},
			{"broken before", breakRecords, nothing, accounts.RoleAdmin, false},
			{"lost before", loseDomain, nothing, accounts.RoleAdmin, false},
		} {
			t.Run(fmt.Sprint(mode, " ", c.name), func(t *testing.T) {
				f := newFixtureRequiringVerification(t)
				token := accounts.AccessToken{ID: "restorer", Hash: [32]byte{1}, Role: c.role}
				f.mustApply(accounts.AddAccessToken{Token: token})
				f.mustApply(newAddDomain(id, name, mode, "acme"))
				f.verifyDomain(id)
				f.runFor(day)
				f.checkSending("acme", name, "send")
				c.before(f)
				f.mustApply(DeleteDomain{ID: id})
				c.during(f)

				f.entryTemplate = Entry{Actor: token.ID, ActorKind: ActorToken}
				f.mustApply(RestoreDomain{ID: id})
				f.checkInvariants()
				decision := f.st.Sending().Decide(SendQuery{Tenant: "acme", From: mustName(name)}, f.now)
				if got := decision.Action == ActionSend; got != c.wantSend {
					t.Errorf("Decide = %s (%s), want send: %t", decision.Action, decision.Problem.Code, c.wantSend)
				}
				if got := len(f.domain(id).SigningKeys()) > 0; got != c.wantSend {
					t.Errorf("domain has an active key: %t, want %t", got, c.wantSend)
				}
				if c.wantSend {
					f.checkSigningDomain(name, AllDomainsFilter(), id)
				}
				if d, ok := f.st.Domain(rival); ok && !d.WasNeverVerified() {
					f.checkSigningDomain(name, AllDomainsFilter(), rival)
				}
			})
		}
	}
}

// The leader proposes a DNS check only if PreviewDNSCheck predicts a change, so the
// prediction must be exact.
func TestPreviewDNSCheckAgreesWithApply(t *testing.T) {
	changed, unchanged := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		st := Empty()
		at, index := int64(startTime), uint64(0)
		apply := func(c Command) Result {
			index++
			next, results, _ := st.Apply(index, []Entry{{At: at, Actor: "leader", Reason: "drawn", Command: c}})
			st = next
			return results[0]
		}
		apply(SetStorageVersion{newestVersion})
		for _, c := range bootstrapCommands() {
			apply(c)
		}
		apply(SetSettings{Settings: Settings{ClusterID: "test"}})
		apply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
		apply(newAddDomain(testID(2), "send.customer.test", zone.ModeDelegated, "zeta"))
		g := commandGenerator{t: t}
		for range 20 {
			at += rapid.SampledFrom([]int64{1, hour, day, 3 * day}).Draw(t, "later")
			c := g.dnsCheck(st).(RecordDNSCheck)
			want, confirmsFailure := st.PreviewDNSCheck(c, at)
			old, _ := st.Domain(c.ID)
			if r := apply(c); r.Rejection == nil && r.Changed != want {
				t.Fatalf("PreviewDNSCheck = %t, but Apply returned: %s", want, r.describe())
			} else if r.Rejection != nil && want {
				t.Fatalf("PreviewDNSCheck = true, but Apply rejected the check: %s", r.describe())
			}
			if want {
				changed++
			} else {
				unchanged++
			}
			// Failures need confirmation only while there is mail to lose. If this check has stopped
			// the mail, the next one confirms those that are left.
			if d, _ := st.Domain(c.ID); want {
				isNewlyLost := old.State == DomainVerified && d.State == DomainLost
				serversAnswer := d.Health().CountsAsWorking(health.Servers)
				if isNewlyLost || confirmsFailure && !serversAnswer {
					apply(c)
				}
			}
			if again, _ := st.PreviewDNSCheck(c, at); again {
				t.Fatalf("PreviewDNSCheck = true after applying the same check %+v", c)
			}
		}
	})
	if changed == 0 || unchanged == 0 {
		t.Errorf("%d DNS checks changed the domain and %d did not, want some of each", changed, unchanged)
	}
}

// A former agency deletes its domain, and restores it after the customer has moved to another
// tenant. The old observations may be outdated, and must not let the agency's key sign the
// customer's mail.
func TestUndeletedDomainNeedsNewDNSCheck(t *testing.T) {
	f, agency := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(agency)
	f.advanceClock(day)
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "zeta"))
	f.verifyDomain(testID(2))
	f.mustApply(DeleteDomain{ID: agency})
	f.advanceClock(10 * day)
	f.mustApply(RestoreDomain{ID: agency})
	f.mustHaveState(agency, DomainVerified)
	f.checkSigningDomain("customer.test", AllDomainsFilter(), testID(2))
	f.verifyDomain(agency)
	f.mustHaveState(agency, DomainVerified)
	if !f.domain(agency).SignaturesVerifiable() {
		t.Error("SignaturesVerifiable() = false after a new DNS check, want true")
	}
	f.checkInvariants()
}

func TestKeySwitchesWhenLossOfActiveRecordIsConfirmed(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.verifyDomain(id)
	f.runFor(day)
	c := f.newDNSCheck(id, health.Bad, health.Good)
	c.Check.CountsAtOnce, c.Check.MayConfirm = false, true
	for slot, wantConfirms := range []bool{false, true} {
		if changes, confirms := f.st.PreviewDNSCheck(c, f.now); !changes || confirms != wantConfirms {
			t.Errorf("PreviewDNSCheck = %t, %t; want true, %t", changes, confirms, wantConfirms)
		}
		f.mustApply(c)
		f.checkSending("acme", "customer.test", "send")
		f.runFor(health.ConfirmAfter)
		f.checkActiveSlot(id, slot)
	}
	f.checkInvariants()
}

// A newer release may define more results. Storing one would make the domain undecodable.
func TestMalformedDNSCheckIsRejected(t *testing.T) {
	f, id := newFixtureWithPendingCNAMEDomain(t)
	f.mustReject(f.newDNSCheck(id, health.Bad+1), apply.KindInvalid, "check")
	c := f.newDNSCheck(id, health.Bad)
	c.Check.Findings[0].Advice.Code = ""
	f.mustReject(c, apply.KindInvalid, "check")
	c.ID = testID(9)
	f.mustReject(c, apply.KindNotFound, "domain")
}
