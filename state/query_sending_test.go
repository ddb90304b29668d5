package state

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Caches do not age when the cluster's clock jumps, and each move starts the wait again.
func TestReturnPathWaitsAfterEachMove(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	f.mustApply(platform.PutPool{ID: "bulk", Spec: testPoolSpec()})
	id := f.addVerifiedDomain(1, "shop.test", "acme", "shop.test")
	check := func(when string, want bool) {
		t.Helper()
		if host := f.st.Sending().Route(f.domain(id), f.now).ReturnPathDomain; (host != "") != want {
			t.Errorf("%s: return path = %q, want one: %t", when, host, want)
		}
	}
	check("before the move", true)
	f.mustApply(PatchDomain{ID: id, Pool: new("bulk")})
	check("after the move", false)

	f.now += 30 * 60
	f.mustApply(PatchDomain{ID: id, Pool: new("default")})
	f.mustApply(AdvanceTime{To: f.now + secondsPerDay})
	f.now += secondsPerDay + 60*60
	check("an hour and a jump after the move back", false)
	f.now += 60
	check("a minute later", true)
}

func newDMARCIdentifiers(from, mailFrom dnsdata.Name) DMARCIdentifiers {
	return DMARCIdentifiers{From: from, FromOrgDomain: lastTwoLabels(from), MailFrom: mailFrom}
}

func TestCheckAlignment(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	check := func(tenant, from, mailFrom string, want AlignmentResult) {
		t.Helper()
		mail := newDMARCIdentifiers(mustName(from), "")
		if mailFrom != "" {
			mail.MailFrom = mustName(mailFrom)
		}
		if got := f.st.Sending().CheckAlignment(tenant, mail); got != want {
			t.Errorf("CheckAlignment(%q, From %s, MAIL FROM %q) = %d, want %d", tenant, from, mailFrom, got, want)
		}
	}
	bank := testID(1)
	f.mustApply(newAddDomain(bank, "send.bank.test", zone.ModeDelegated, "acme"))
	f.mustApply(SetFromNames{bank, []dnsdata.Name{mustName("bank.test")}})
	f.verifyDomain(bank)
	shop := f.addVerifiedDomain(2, "shop.test", "zeta", "shop.test")

	// A delegated subdomain aligns with its parent and its siblings.
	check("acme", "bank.test", "bounce.send.bank.test", AlignmentOwnFrom)
	check("acme", "news.bank.test", "bounce.send.bank.test", AlignmentForeignFrom)
	check("acme", "bank.test", "news.bank.test", AlignmentForeignMailFrom)
	check("acme", "bank.test", "old.send.bank.test", AlignmentOwnFrom)
	for _, tenant := range []string{"zeta", "nobody", ""} {
		for _, domain := range []string{"bank.test", "send.bank.test", "news.bank.test", "a.send.bank.test"} {
			check(tenant, domain, "", AlignmentForeignFrom)
			check(tenant, "unknown.test", domain, AlignmentForeignMailFrom)
		}
		check(tenant, "unknown.test", "unknown.test", AlignmentUnknownFrom)
		check(tenant, "p-dns.test", "", AlignmentForeignFrom)
	}

	// A bounce target in a platform zone belongs to its domain's tenant.
	target := f.domain(shop).Targets.Bounce.Name.Host()
	check("zeta", "shop.test", target, AlignmentOwnFrom)
	check("zeta", target, target, AlignmentForeignFrom)
	check("acme", "bank.test", target, AlignmentForeignMailFrom)

	// A claim neither blocks the owner nor helps the claimant.
	f.mustApply(newAddDomain(testID(3), "news.bank.test", zone.ModeCNAME, "zeta"))
	f.mustApply(newAddDomain(testID(4), "unknown.test", zone.ModeCNAME, "zeta"))
	check("acme", "bank.test", "bounce.send.bank.test", AlignmentOwnFrom)
	check("zeta", "news.bank.test", "", AlignmentForeignFrom)
	check("acme", "unknown.test", "", AlignmentUnknownFrom)

	// A bounce record alone proves nothing, so it protects no domain that is still pending.
	claimWithBounce := func(id ID, domain, tenant string) {
		f.mustApply(newAddDomain(id, domain, zone.ModeCNAME, tenant))
		f.mustApply(f.newDNSCheck(id, health.Bad, health.Bad, health.Bad, health.Good, health.Bad))
	}
	claimWithBounce(testID(5), "half.test", "acme")
	claimWithBounce(testID(7), "send.bank.test", "zeta")
	check("acme", "bank.test", "bounce.send.bank.test", AlignmentOwnFrom)
	check("zeta", "half.test", "", AlignmentUnknownFrom)
	check("acme", "half.test", "", AlignmentAwaitedFrom)

	// A former tenant's removed domain does not lift that protection: its mail waits for a signature.
	f.mustApply(DeleteDomain{ID: f.addVerifiedDomain(8, "old.half.test", "zeta", "half.test")})
	check("zeta", "half.test", "", AlignmentAwaitedFrom)
	f.checkUnsigned("half.test", TenantDomainFilter("zeta"), UnsignedAwaitingRecords)
	check("zeta", "news.half.test", "", AlignmentForeignFrom)

	// In a shared organizational domain, each tenant has its own names.
	f.addVerifiedDomain(6, "team.shop.test", "acme", "shop.test")
	check("acme", "team.shop.test", "b.team.shop.test", AlignmentOwnFrom)
	check("acme", "shop.test", "b.team.shop.test", AlignmentForeignFrom)
	check("zeta", "team.shop.test", "", AlignmentForeignFrom)
	check("zeta", "news.shop.test", "shop.test", AlignmentAwaitedFrom)

	// The SPF record outlasts a suspension and a removal.
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	check("zeta", "bank.test", "", AlignmentForeignFrom)
	check("acme", "news.bank.test", "bounce.send.bank.test", AlignmentSuspended)
	check("acme", "stranger.test", "", AlignmentSuspended)
	f.mustApply(DeleteDomain{ID: bank})
	check("zeta", "bank.test", "", AlignmentForeignFrom)
	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: bank, Immediate: true})
	check("zeta", "other.bank.test", "", AlignmentUnknownFrom) // although its bounce-only claim remains
}

// A customer who changes tenants withdraws the former tenant's right to send.
func TestCheckAlignmentAfterChangeOfTenant(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	former := f.addVerifiedDomain(1, "shop.test", "acme", "shop.test")
	bounce, _ := f.domain(f.addVerifiedDomain(2, "shop.test", "zeta", "shop.test")).WorkingHostFor(PurposeBounce)
	mail := newDMARCIdentifiers(mustName("shop.test"), mustName(bounce))
	check := func(when, tenant string, want AlignmentResult) {
		t.Helper()
		if got := f.st.Sending().CheckAlignment(tenant, mail); got != want {
			t.Errorf("%s: CheckAlignment(%q) with the new tenant's bounce host = %d, want %d", when, tenant, got, want)
		}
	}
	check("both verified", "acme", AlignmentForeignMailFrom)
	check("both verified", "zeta", AlignmentOwnFrom)
	f.mustApply(DeleteDomain{ID: former})
	f.mustApply(RestoreDomain{ID: former})
	check("removed and restored", "acme", AlignmentForeignFrom)
	check("removed and restored", "zeta", AlignmentOwnFrom)
}

// The customer's own SPF record may include the pool, and then aligns with all of their names. A
// former tenant must lose that name in MAIL FROM as it does in From, or it could list a sibling
// and send as that.
func TestFormerTenantLosesMailFromThatSuccessorLists(t *testing.T) {
	for _, c := range []struct{ successor, mailFrom string }{
		{"bank.test", "bank.test"},
		{"send.bank.test", "bank.test"},
		{"mail.bank.test", "mail.bank.test"},
		{"send.mail.bank.test", "mail.bank.test"},
	} {
		f := newFixtureRequiringVerification(t)
		former := f.addVerifiedDomain(1, "bank.test", "acme", "bank.test", "hr.bank.test")
		successor := f.addVerifiedDomain(2, c.successor, "zeta", "bank.test", c.mailFrom)
		check := func(when, tenant, from string, want AlignmentResult) {
			t.Helper()
			mail := newDMARCIdentifiers(mustName(from), mustName(c.mailFrom))
			if got := f.st.Sending().CheckAlignment(tenant, mail); got != want {
				t.Errorf("beside %s, %s: CheckAlignment(%q, From %s, MAIL FROM %s) = %d, want %d",
					c.successor, when, tenant, from, c.mailFrom, got, want)
			}
		}
		f.mustApply(f.newDNSCheck(former, health.Bad, health.Bad, health.Bad, health.Bad, health.Bad))
		f.mustHaveState(former, DomainVerified)
		check("only the successor has records", "acme", "hr.bank.test", AlignmentForeignMailFrom)
		check("only the successor has records", "zeta", c.mailFrom, AlignmentOwnFrom)

		f.mustApply(f.newDNSCheck(successor, health.Bad, health.Bad, health.Bad, health.Bad, health.Bad))
		check("neither has records", "zeta", c.mailFrom, AlignmentOwnFrom)
		if c.mailFrom != "bank.test" { // A parent does not stop mail from a name that it does not list.
			f.verifyDomain(former)
			check("only the parent has records", "zeta", c.mailFrom, AlignmentOwnFrom)
		}
	}
}

// A stopped domain's mail waits even among other tenants' domains, until one of those lists its name.
func TestCheckAlignmentDefersStoppedNames(t *testing.T) {
	for _, neighbor := range []string{"corp.test", "hr.corp.test"} {
		for _, stop := range []DomainState{DomainLost, DomainDeleting} {
			f := newFixtureRequiringVerification(t)
			from := mustName("news.corp.test")
			id := f.addVerifiedDomain(1, "send.news.corp.test", "acme", "corp.test", from.Host())
			other := f.domain(f.addVerifiedDomain(2, neighbor, "zeta", "corp.test"))
			if stop == DomainDeleting {
				f.mustApply(DeleteDomain{ID: id})
			} else {
				f.mustApply(f.newDNSCheck(id, health.Bad))
				f.advanceClock(4 * 24 * 3600)
				f.mustApply(f.newDNSCheck(id, health.Bad))
			}
			if got := f.domain(id).State; got != stop {
				t.Fatalf("state = %s, want %s", got, stop)
			}
			check := func(from, mailFrom dnsdata.Name, want AlignmentResult) {
				t.Helper()
				if got := f.st.Sending().CheckAlignment("acme", newDMARCIdentifiers(from, mailFrom)); got != want {
					t.Errorf("%s beside %s: From %s, MAIL FROM %s = %d, want %d",
						stop, neighbor, from, mailFrom, got, want)
				}
			}
			for _, mailFrom := range []dnsdata.Name{"", from, f.domain(id).ReturnPathDomain()} {
				check(from, mailFrom, AlignmentAwaitedFrom)
			}
			f.checkUnsigned(from.Host(), TenantDomainFilter("acme"), UnsignedAwaitingRecords)
			check(from, other.ReturnPathDomain(), AlignmentForeignMailFrom)
			check(mustName("corp.test"), "", AlignmentForeignFrom)
			f.addVerifiedDomain(3, from.Host(), "zeta", "corp.test")
			check(from, "", AlignmentForeignFrom)
		}
	}
}

// alignmentByScan is the oracle for CheckAlignment. It looks at every domain and uses no index.
func alignmentByScan(st State, all []*Domain, tenant string, mail DMARCIdentifiers) AlignmentResult {
	if st.Accounts().IsDeletedTenant(tenant) {
		return AlignmentSuspended
	}
	if account, ok := st.Accounts().Tenant(tenant); !ok {
		tenant = "no tenant"
	} else if account.Suspended {
		return AlignmentSuspended
	}
	org := func(d *Domain) dnsdata.Name { return cmp.Or(d.RegisteredDomain, d.Name) }
	spfAround := func(n dnsdata.Name) (exists, isForeign bool) {
		for _, d := range all {
			if (!d.WasNeverVerified() || d.Imported) && n.In(org(d)) {
				exists = true
				isForeign = isForeign || d.Tenant != tenant
			}
		}
		return exists, isForeign
	}
	// signsFor reports whether d may sign for n, and lists that name or the wildcard that applies to it.
	signsFor := func(d *Domain, n dnsdata.Name) bool {
		entry, listers := listersByScan(all, n)
		return slices.Contains(listers, d) && d.SignsFor(entry.WithoutWildcard())
	}
	listing := func(n dnsdata.Name) []string {
		return ownersByScan(all, func(d *Domain) bool { return signsFor(d, n) })
	}
	nearest := func(n dnsdata.Name) (list []*Domain) {
		for ; len(list) == 0 && n != dnsdata.Root; n = n.Parent() {
			list = slices.DeleteFunc(slices.Clone(all), func(d *Domain) bool {
				return d.State != DomainVerified || d.Name != n
			})
		}
		return list
	}
	enclosing := func(n dnsdata.Name) []string { return ownersByScan(nearest(n), func(*Domain) bool { return true }) }

	owners := listing(mail.From)
	signer, reason := signingDomainByScan(st, all, mail.From, TenantDomainFilter(tenant))
	if signer != nil && !signer.lists(mail.From) {
		owners = []string{tenant}
	}
	isOwner := slices.Contains(owners, tenant)
	isStopped := false
	if len(owners) == 0 && signer == nil {
		owners = enclosing(mail.From)
		_, listers := listersByScan(all, mail.From)
		isStopped = slices.ContainsFunc(all, func(d *Domain) bool {
			lists := d.lists(mail.From) || slices.Contains(listers, d)
			return d.Tenant == tenant && !d.WasNeverVerified() && d.State != DomainVerified && lists
		})
	}
	hasSPF, foreign := spfAround(mail.From)
	for p := range st.PlatformConfig().AllZones() {
		foreign = foreign || lastTwoLabels(p.Apex) == mail.FromOrgDomain
	}
	own := isStopped || slices.Contains(owners, tenant) || !foreign && reason != UnsignedNoDomain
	if !own && (hasSPF || foreign) {
		return AlignmentForeignFrom
	}

	if n := mail.MailFrom; n != "" {
		var users []string
		isWithinOwn := false
		for _, d := range all {
			host, isFound := d.WorkingHostFor(PurposeBounce)
			if d.State == DomainVerified && isFound && host == n.Host() {
				users = append(users, d.Tenant)
			}
			if d.Targets.Bounce.Name == n {
				users = append(users, d.Tenant)
			}
			isWithinOwn = isWithinOwn || d.Tenant == tenant && n.In(d.Name) && (!d.WasNeverVerified() || d.Imported)
		}
		if users == nil && !(isStopped && n == mail.From) {
			users = listing(n)
			isDisplacing := slices.ContainsFunc(all, func(d *Domain) bool {
				return d.State == DomainVerified && signsFor(d, n) && d.health.HasProof()
			})
			for _, d := range nearest(n) {
				if slices.Contains(enclosing(n), d.Tenant) && (d.health.HasProof() || !isDisplacing) {
					users = append(users, d.Tenant)
				}
			}
		}
		hasSPF, foreign = spfAround(n)
		isFree := len(users) == 0 && (n == mail.From || !hasSPF || isWithinOwn && !foreign)
		if !isFree && !slices.Contains(users, tenant) {
			return AlignmentForeignMailFrom
		}
	}
	switch {
	case isOwner:
		return AlignmentOwnFrom
	case own:
		return AlignmentAwaitedFrom
	}
	return AlignmentUnknownFrom
}

// TestCheckAlignmentMatchesScan applies random commands, and then checks every name at, above,
// below and beside each domain.
func TestCheckAlignmentMatchesScan(t *testing.T) {
	results := map[AlignmentResult]int{}
	rapid.Check(t, func(t *rapid.T) {
		r := newRandomLogRun(t)
		for range 6 {
			r.applyRandomBatch()
		}
		st := r.replicas[1]                        // it may have been restored from a snapshot
		st, _, _ = st.Apply(st.Index()+1, []Entry{ // not every seed suspends a tenant
			{At: st.Time(), Command: accounts.AddTenant{ID: "debtor", Name: "Debtor"}},
			{At: st.Time(), Command: accounts.PatchTenant{ID: "debtor", Suspended: new(true)}},
		})
		all := slices.Collect(st.Domains(ID{}))
		tenants := []string{"", "acme", "zeta", "debtor"}
		names := []dnsdata.Name{mustName("unknown.test")}
		for _, d := range all {
			tenants = append(tenants, d.Tenant)
			if target := d.Targets.Bounce.Name; target != "" {
				names = append(names, target, mustName(d.CustomerNames.Bounce+"."+d.Name.Host()))
			}
			for n := d.Name; n.NumLabels() >= 2; n = n.Parent() {
				names = append(names, n)
				if child, err := n.Child("other"); err == nil {
					names = append(names, child)
				}
			}
		}
		slices.Sort(tenants)
		slices.Sort(names)
		names = slices.Compact(names)
		for _, tenant := range slices.Compact(tenants) {
			for _, n := range names {
				for _, mail := range []DMARCIdentifiers{newDMARCIdentifiers(n, ""),
					newDMARCIdentifiers(n, n), newDMARCIdentifiers(mustName("unknown.test"), n)} {
					got := st.Sending().CheckAlignment(tenant, mail)
					want := alignmentByScan(st, all, tenant, mail)
					if got != want {
						t.Fatalf("CheckAlignment(%q, From %s, MAIL FROM %q) = %d, want %d",
							tenant, mail.From, mail.MailFrom, got, want)
					}
					results[got]++
				}
			}
		}
	})
	if len(results) != 6 {
		t.Errorf("results = %v, want all six kinds that involve no fallback address", results)
	}
}

// A tenant cannot hide another tenant's domain behind many of its own.
func TestAlignmentFindsForeignDomainAmongManyOwn(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	for i := range uint64(5) {
		domain := fmt.Sprintf("d%d.uni.test", i)
		f.addVerifiedDomain(i+1, domain, "acme", "uni.test")
	}
	mail := newDMARCIdentifiers(mustName("uni.test"), "")
	if got := f.st.Sending().CheckAlignment("acme", mail); got != AlignmentAwaitedFrom {
		t.Errorf("CheckAlignment as the only tenant = %d, want %d", got, AlignmentAwaitedFrom)
	}
	f.addVerifiedDomain(9, "law.uni.test", "zeta", "law.uni.test")
	for _, tenant := range []string{"acme", "zeta"} {
		if got := f.st.Sending().CheckAlignment(tenant, mail); got != AlignmentForeignFrom {
			t.Errorf("CheckAlignment(%q) = %d, want %d", tenant, got, AlignmentForeignFrom)
		}
	}
}
