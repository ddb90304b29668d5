package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/health"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// checkHealth compares the domain's status and distinct problem codes with want.
func (f *fixture) checkHealth(id ID, want string) {
	f.t.Helper()
	d := f.domain(id)
	codes := strings.ReplaceAll(strings.Join(d.problemCodes(), " "), "_", "-")
	if got := strings.TrimSpace(d.Status().String() + " " + codes); got != want {
		f.t.Errorf("health of %s = %q, want %q", d.Name, got, want)
	}
}

// checkSending compares the action and the problem's code in the sender's answer with want.
func (f *fixture) checkSending(tenant, from, want string) SendDecision {
	f.t.Helper()
	s := f.st.DecideSending(SendQuery{Tenant: tenant, From: mustName(from)}, f.now)
	if got := strings.TrimSpace(string(s.Action) + " " + s.Problem.Code); got != want {
		f.t.Errorf("DecideSending(%s, %s) = %q, want %q", tenant, from, got, want)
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
				wasOwner := existed && old.State == DomainVerified && old.Tenant == d.Tenant
				isNewlyLost := existed && old.State != DomainLost && d.State == DomainLost
				for typ, isDue := range map[string]bool{
					"domain.verified":         d.State == DomainVerified && !wasOwner,
					"domain.problems_changed": isNewlyLost || existed && old.Problems().Differs(d.Problems()),
				} {
					if n := events[d.ID.String()+typ]; n > 1 || isDue != (n == 1) {
						t.Fatalf("%T emitted %s %d times for %s, want once: %t", e.Command, typ, n, d.Name, isDue)
					}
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
	fresh.Assess(st.tables().healthEnv(d, st.Time()))
	isDue := d.healthDeadline() != 0 && d.healthDeadline() <= st.Time()
	if !isDue && fresh.Problems().Differs(d.Problems()) {
		return fmt.Errorf("stored problems = %v, want %v", d.Problems(), fresh.Problems())
	}
	for _, from := range append(slices.Clip(d.FromNames), d.Name, d.Name.Parent()) {
		s := st.DecideSending(SendQuery{Tenant: d.Tenant, From: from}, st.Time())
		signer, _ := st.SigningDomainFor(from, TenantDomainFilter(d.Tenant))
		isOwn := st.CheckAlignment(d.Tenant, newDMARCIdentifiers(from, "")) == AlignmentOwnFrom
		switch {
		case s.Action == ActionSend && (!isOwn || signer == nil || len(signer.SigningKeys()) == 0):
			return fmt.Errorf("mail from %s is sent, but the milter refuses it or has no key", from)
		case s.Action != ActionSend && d.lists(from) && d.Problems().CanSend():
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
	f.checkHealth(testID(2), "needs_operator tenant-suspended")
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
	f.mustReject(strict, apply.KindStale, "domain", "check again")
	f.checkSending("acme", "bank.test", "defer dmarc-strict-alignment")
	f.checkSending("acme", "x.send.bank.test", "send")
	f.verifyDomain(id)

	// Another tenant's closer domain takes a name for as long as it is verified.
	f.entryTemplate.Reason = "test"
	for n, name := range []string{"bank.test", "x.send.bank.test"} {
		other := f.addVerifiedDomain(uint64(2+n), name, "zeta", "bank.test")
		f.checkHealth(id, "needs_operator from-of-another-tenant")
		f.checkSending("acme", name, "defer from-of-another-tenant")
		f.checkSending("zeta", "send.bank.test", "defer from-of-another-tenant")
		f.mustApply(DeleteDomain{ID: other, Immediate: true})
		f.checkHealth(id, "ready")
	}

	// A new zone cut counts once it is confirmed.
	cut := f.newDNSCheck(id)
	cut.Check.SigningScopeLabelCount = 3
	cut.Check.Requested, cut.Check.MayConfirm = false, true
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
	f.mustApply(NewDNSCheck(f.domain(id), health.Check{Findings: []health.Finding{failed}, Requested: true}))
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
			SetRecords{Domain: id, RRsets: []zone.RRset{mustRRset("_dmarc."+from, zone.TypeTXT, 300, `"`+policy+`"`)}},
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

// The remedy for a customer who has changed both tenant and mode is to delete the former domain.
func TestDeletingFormerTenantsDomainFreesFromName(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	former := f.addVerifiedDomain(1, "shop.test", "zeta", "shop.test")
	f.mustApply(f.newDNSCheck(former, health.Bad))
	id := f.addDelegatedDomain(2, "send.shop.test", "acme")
	f.mustApply(newSetFromNames(id, "shop.test"))
	f.verifyDomain(id)
	f.checkHealth(id, "needs_operator from-of-another-tenant")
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
	f.checkHealth(id, "waiting not-checked-yet")
	f.runFor(hour)
	f.checkHealth(id, "needs_operator check-delayed")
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
		f.checkHealth(id, "needs_customer record-missing")
	}
	f.verifyDomain(id)
	f.checkHealth(id, "ready")

	f.entryTemplate.Reason = "stolen"
	f.mustApply(StartRotation{testID(9), RotationSpec{Scope: RotationScope{Domains: []ID{id}}, Leak: LeakSigned}})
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
		if standby := f.domain(id).Rings[0].Slots[1]; result == health.Good && standby.Stage == keys.Standby {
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
