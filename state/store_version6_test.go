package state

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/testenv"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// newPlatformFixtureAt returns a fixture that requires verification, and in which zeta owns the
// fallback domain. The pool has the given DMARC policy.
func newPlatformFixtureAt(t *testing.T, version uint16, policy string) *fixture {
	f := newFixtureAt(t, version)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", Brand: "acme"}})
	f.addVerifiedDomain(100, "notify.test", "zeta", "notify.test")
	spec := testPoolSpec()
	spec.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName("notify.test"), Owner: "zeta"}
	spec.DMARC = policy
	f.mustApply(platform.PutPool{ID: "default", Spec: spec})
	f.settle()
	return f
}

// eventTypesAfter returns the types of the events that follow seq.
func (f *fixture) eventTypesAfter(seq uint64) (types []string) {
	for e := range f.st.AuditLog().EventsAfter(seq) {
		types = append(types, e.Type)
	}
	return types
}

func TestWildcardNeedsVersion7(t *testing.T) {
	f := newFixtureAt(t, 6)
	add := newAddDomain(testID(1), "desk.test", zone.ModeCNAME, "acme")
	f.mustApply(add)
	list := newSetFromNames(add.ID, "desk.test", "*.desk.test")
	add.ID, add.Tenant, add.FromNames = testID(2), "zeta", list.Names
	for _, c := range []Command{list, add} {
		f.mustReject(c, apply.KindInvalid, "from_domains", "storage version 7")
	}
	f.mustApply(SetStorageVersion{newestVersion})
	f.mustApply(list)
	f.mustApply(add)
}

func TestPlatformSignsUnlistedNamesOnlyUntilVersion7(t *testing.T) {
	for version, want := range map[uint16]ID{6: testID(100), 7: {}} {
		f := newPlatformFixtureAt(t, version, "")
		f.checkSigningDomain("a.notify.test", AllDomainsFilter(), want)
		f.checkSigningDomain("a.notify.test", TenantDomainFilter("acme"), ID{})
	}
}

func TestOnlyRaiseToVersion7ListsWildcards(t *testing.T) {
	f := newPlatformFixtureAt(t, 5, "")
	raiseTo := func(version uint16, want string) {
		t.Helper()
		f.mustApply(SetStorageVersion{StorageVersion{Number: version}})
		if got := f.domain(testID(100)).fields()["from_domains"]; got != want {
			t.Errorf("at version %d, From names = %s, want %s", version, got, want)
		}
	}
	raiseTo(6, "notify.test")
	raiseTo(7, "notify.test, *.notify.test")

	// A later raise must not bring back a wildcard that an admin has removed.
	f.mustApply(newSetFromNames(testID(100), "notify.test"))
	w := f.st.fork()
	if r := w.raiseStorageVersion(StorageVersion{Number: 8}); r != nil {
		t.Fatal(r.Message)
	}
	if d, _ := w.Domain(testID(100)); len(d.FromNames) != 1 {
		t.Errorf("at version 8, From names = %v, want no wildcard", d.FromNames)
	}
}

// Random clusters of version 6 are raised, in place and by a restore. Each name keeps the tenant that
// signs for it, except below a name that a customer lists, and each approved name stays approved.
func TestRaiseToVersion7StopsNoMail(t *testing.T) {
	hosts := []string{"desk.test", "eu.desk.test", "send.eu.desk.test", "a.eu.desk.test", "vip.desk.test",
		"send.vip.desk.test"}
	var observed []dnsdata.Name
	for _, host := range hosts {
		observed = append(observed, mustName(host), mustName("x."+host), mustName("y.x."+host), mustName("n3."+host))
	}
	numKept := 0
	first := testenv.Get(t, 0)
	for seed := first; seed < first+testenv.Size[uint64](30, 1000); seed++ {
		r := rand.New(rand.NewPCG(seed, 0))
		f := newPlatformFixtureAt(t, 6, []string{"", "v=DMARC1; p=none; psd=n"}[r.IntN(2)])
		var customerNames []dnsdata.Name
		for i := range uint64(4) {
			tenant := []string{"zeta", "zeta", "acme"}[r.IntN(3)]
			add := newAddDomain(testID(i+1), hosts[r.IntN(len(hosts))], zone.ModeCNAME, tenant)
			if add.Name != add.RegisteredDomain {
				add.Mode = []zone.Mode{zone.ModeCNAME, zone.ModeDelegated}[r.IntN(2)]
				add.FromNames = []dnsdata.Name{add.Name, add.Name.Parent()}[:1+r.IntN(2)]
			}
			for isFull := r.IntN(3) == 0; isFull && len(add.FromNames) < maxExactFromNames; {
				add.FromNames = append(add.FromNames, mustName(fmt.Sprintf("n%d.%s", len(add.FromNames), add.Name)))
			}
			if f.apply(add).Rejection != nil || r.IntN(8) == 0 {
				continue
			}
			f.verifyDomain(add.ID)
			if tenant == "acme" {
				customerNames = append(customerNames, add.FromNames...)
			}
			if r.IntN(8) == 0 {
				f.mustApply(DeleteDomain{ID: add.ID})
			}
		}
		f.settle()

		before := f.st
		seq, _ := before.AuditLog().Head()
		restored, err := before.ForNewCluster(f.now, newestVersion)
		if err != nil {
			t.Fatal(err)
		}
		f.mustApply(SetStorageVersion{newestVersion})
		raised := f.st
		f.settle()
		f.checkInvariants()
		for how, after := range map[string]State{"the raise": raised, "its sweep": f.st, "a restore": restored} {
			for _, n := range observed {
				for _, s := range []DomainFilter{AllDomainsFilter(), TenantDomainFilter("zeta"), TenantDomainFilter("acme")} {
					was, is := before.Sending().ChooseDomain(n, s).Signer, after.Sending().ChooseDomain(n, s).Signer
					yields := is == nil && slices.ContainsFunc(customerNames, n.Parent().In)
					if (was == nil) != (is == nil) && !yields || is != nil && was.Tenant != is.Tenant {
						t.Fatalf("AUTHD_SEED=%d: after %s, %s signs for %s with %v, want %s",
							seed, how, idOrNone(is), n, s, idOrNone(was))
					}
					if is != nil && !is.lists(n) {
						numKept++
					}
					q := SendQuery{Tenant: s.Tenant, From: n}
					wasApproved := before.Sending().Decide(q, f.now).Action == ActionSend
					if got := after.Sending().Decide(q, f.now); wasApproved && got.Action != ActionSend {
						t.Fatalf("AUTHD_SEED=%d: after %s, Decide(%v) = %s (%s), want send",
							seed, how, q, got.Action, got.Problem.Code)
					}
				}
			}
		}
		if types := f.eventTypesAfter(seq); slices.Contains(types, api.EventDomainNeedsRepair) {
			t.Fatalf("AUTHD_SEED=%d: events of the raise = %v, want no needs_repair", seed, types)
		}
	}
	if numKept == 0 {
		t.Error("no wildcard has signed, so the runs show nothing")
	}
}

// Nobody has asked for the wildcard of a raise, so nobody is asked for a repair if DMARC forbids it.
func TestWildcardOfRaiseNeedsNoRepair(t *testing.T) {
	f := newPlatformFixtureAt(t, 6, "")
	var names []string
	for i := range maxExactFromNames {
		names = append(names, fmt.Sprintf("n%d.desk.test", i))
	}
	id := f.addVerifiedDomain(1, "desk.test", "zeta", "desk.test", names...)
	seq, _ := f.st.AuditLog().Head()
	f.mustApply(SetStorageVersion{newestVersion})
	if got, want := f.domain(id).fields()["from_domains"], strings.Join(names, ", ")+", *.desk.test"; got != want {
		t.Fatalf("From names = %s, want %s", got, want)
	}
	check := func(result health.Result, want SendAction, wantRepair bool) {
		t.Helper()
		f.mustApply(withFromNameResult(f.newDNSCheck(id), maxExactFromNames, result))
		f.checkSigningDomain("acme.desk.test", AllDomainsFilter(), id)
		if got := f.st.Sending().Decide(SendQuery{"zeta", mustName("acme.desk.test")}, f.now).Action; got != want {
			t.Errorf("Decide(acme.desk.test) = %s, want %s", got, want)
		}
		if got := slices.Contains(f.eventTypesAfter(seq), api.EventDomainNeedsRepair); got != wantRepair {
			t.Errorf("needs_repair was sent: %t, want %t", got, wantRepair)
		}
		f.checkInvariants()
	}
	check(health.Bad, ActionFallback, false)
	check(health.Good, ActionSend, false)
	check(health.Bad, ActionFallback, true) // Now the customer has broken something that worked.
}

func TestAdminsSuspensionNeedsVersion7(t *testing.T) {
	suspend := accounts.PatchTenant{ID: "acme", Suspended: new(true), ByAdmin: true}
	if got := RequiredStorageVersion([]Entry{{Command: suspend}}); got != 7 {
		t.Errorf("RequiredStorageVersion(%+v) = %d, want 7", suspend, got)
	}
	// A backup whose version is pinned must stay readable for the release that wrote it.
	later := newFixture(t)
	later.mustApply(suspend)
	for version, want := range map[uint16]bool{6: false, 7: true} {
		backup := newFixtureAt(t, version).st
		restored := backup.WithEndings(later.st.EndedSince(backup))
		if got, _ := restored.Accounts().Tenant("acme"); !got.Suspended || got.SuspendedByAdmin != want {
			t.Errorf("restored at version %d: tenant = %+v, want it suspended, by an admin: %t", version, got, want)
		}
	}
}
