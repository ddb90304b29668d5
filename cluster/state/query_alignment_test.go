package state

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/cluster/state/health"
	"authd/zone"
)

func newDMARCIdentifiers(from, mailFrom zone.Name) DMARCIdentifiers {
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
		if got := f.st.CheckAlignment(tenant, mail); got != want {
			t.Errorf("CheckAlignment(%q, From %s, MAIL FROM %q) = %d, want %d", tenant, from, mailFrom, got, want)
		}
	}
	bank := testID(1)
	f.mustApply(newAddDomain(bank, "send.bank.test", zone.ModeDelegated, "acme"))
	f.verifyDomain(bank)
	shop := f.addVerifiedDomain(2, "shop.test", "zeta", "shop.test")

	// A delegated subdomain aligns with its parent and its siblings.
	check("acme", "bank.test", "bounce.send.bank.test", AlignmentOwnFrom)
	check("acme", "news.bank.test", "bounce.send.bank.test", AlignmentUnknownFrom)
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
	check("acme", "news.bank.test", "", AlignmentUnknownFrom)
	check("zeta", "news.bank.test", "", AlignmentForeignFrom)
	check("acme", "unknown.test", "", AlignmentUnknownFrom)

	// A bounce record alone makes SPF pass, so it protects a domain that is still pending.
	claimWithBounce := func(id ID, domain, tenant string) {
		f.mustApply(newAddDomain(id, domain, zone.ModeCNAME, tenant))
		f.mustApply(f.newDNSCheck(id, health.Bad, health.Bad, health.Bad, health.Good, health.Bad))
	}
	claimWithBounce(testID(5), "half.test", "acme")
	claimWithBounce(testID(7), "send.bank.test", "zeta")
	check("acme", "news.bank.test", "", AlignmentUnknownFrom)
	check("zeta", "half.test", "", AlignmentForeignFrom)
	check("acme", "half.test", "", AlignmentUnknownFrom)

	// A former tenant's removed domain does not lift that protection.
	f.mustApply(DeleteDomain{ID: f.addVerifiedDomain(8, "old.half.test", "zeta", "half.test")})
	check("zeta", "half.test", "", AlignmentForeignFrom)

	// In a shared organizational domain, the closest domain decides.
	f.addVerifiedDomain(6, "team.shop.test", "acme", "shop.test")
	check("acme", "team.shop.test", "b.team.shop.test", AlignmentOwnFrom)
	check("acme", "shop.test", "b.team.shop.test", AlignmentForeignFrom)
	check("zeta", "team.shop.test", "", AlignmentForeignFrom)
	check("zeta", "news.shop.test", "shop.test", AlignmentOwnFrom)

	// The SPF record outlasts a suspension and a removal.
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	check("zeta", "bank.test", "", AlignmentForeignFrom)
	check("acme", "news.bank.test", "bounce.send.bank.test", AlignmentSuspended)
	check("acme", "stranger.test", "", AlignmentSuspended)
	f.mustApply(DeleteDomain{ID: bank})
	check("zeta", "bank.test", "", AlignmentForeignFrom)
	f.entryTemplate.Reason = "test"
	f.mustApply(DeleteDomain{ID: bank, Immediate: true})
	check("zeta", "bank.test", "", AlignmentUnknownFrom)
}

// A customer who changes tenants withdraws the former tenant's right to send.
func TestCheckAlignmentAfterChangeOfTenant(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	former := f.addVerifiedDomain(1, "shop.test", "acme", "shop.test")
	bounce, _ := f.domain(f.addVerifiedDomain(2, "shop.test", "zeta", "shop.test")).WorkingHostFor(PurposeBounce)
	mail := newDMARCIdentifiers(mustName("shop.test"), mustName(bounce))
	check := func(when, tenant string, want AlignmentResult) {
		t.Helper()
		if got := f.st.CheckAlignment(tenant, mail); got != want {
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

// alignmentByScan is the oracle for CheckAlignment. It looks at every domain and uses no index.
func alignmentByScan(st State, all []*Domain, tenant string, mail DMARCIdentifiers) AlignmentResult {
	if account, ok := st.Accounts().Tenant(tenant); !ok {
		tenant = "no tenant"
	} else if account.Suspended {
		return AlignmentSuspended
	}
	org := func(d *Domain) zone.Name { return cmp.Or(d.RegisteredDomain, d.Name) }
	classify := func(n zone.Name) (own, foreign bool) {
		const far = 1000
		best := far
		for _, d := range all {
			_, hasBounce := d.WorkingHostFor(PurposeBounce)
			isActiveBeside := func(o *Domain) bool {
				return o.State == DomainVerified && org(o) == org(d)
			}
			protects := !d.IsClaim() ||
				d.Mode == zone.ModeCNAME && hasBounce && !slices.ContainsFunc(all, isActiveBeside)
			if protects && d.Tenant != tenant && n.In(org(d)) {
				foreign = true
			}
			distance := far
			switch {
			case d.State != DomainVerified:
			case n.In(d.Name):
				distance = 2 * (n.NumLabels() - d.Name.NumLabels())
			case d.Name.In(n) && n.In(d.SigningScope()):
				distance = 1
			}
			if distance < far {
				distance *= 2
				if !d.health.HasProof() {
					distance++
				}
			}
			isOwn := d.Tenant == tenant
			if distance < best {
				best, own = distance, isOwn
			} else if distance == best && best < far {
				own = own || isOwn
			}
		}
		return own, !own && (foreign || best < far)
	}
	own, foreign := classify(mail.From)
	for p := range st.PlatformConfig().AllZones() {
		foreign = foreign || !own && lastTwoLabels(p.Apex) == mail.FromOrgDomain
	}
	if foreign {
		return AlignmentForeignFrom
	}
	if mail.MailFrom != "" {
		_, foreign = classify(mail.MailFrom)
		var users []string
		for _, d := range all {
			host, isFound := d.WorkingHostFor(PurposeBounce)
			if d.Mode == zone.ModeCNAME && d.State == DomainVerified && isFound && host == mail.MailFrom.Host() {
				users = append(users, d.Tenant)
			}
		}
		if len(users) > 0 {
			foreign = !slices.Contains(users, tenant)
		}
		if i := slices.IndexFunc(all, func(d *Domain) bool { return d.Targets.Bounce.Name == mail.MailFrom }); i >= 0 {
			foreign = all[i].Tenant != tenant
		}
	}
	switch {
	case foreign:
		return AlignmentForeignMailFrom
	case own:
		return AlignmentOwnFrom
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
		names := []zone.Name{mustName("unknown.test")}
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
					got := st.CheckAlignment(tenant, mail)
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
	if len(results) != 5 {
		t.Errorf("results = %v, want all five kinds that involve no fallback address", results)
	}
}

// A tenant cannot hide another tenant's domain behind many of its own.
func TestAlignmentFindsForeignDomainAmongManyOwn(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	for i := range uint64(5) {
		domain := fmt.Sprintf("d%d.uni.test", i)
		f.addVerifiedDomain(i+1, domain, "acme", domain)
	}
	mail := newDMARCIdentifiers(mustName("uni.test"), "")
	if got := f.st.CheckAlignment("acme", mail); got != AlignmentUnknownFrom {
		t.Errorf("CheckAlignment as the only tenant = %d, want %d", got, AlignmentUnknownFrom)
	}
	f.addVerifiedDomain(9, "law.uni.test", "zeta", "law.uni.test")
	for _, tenant := range []string{"acme", "zeta"} {
		if got := f.st.CheckAlignment(tenant, mail); got != AlignmentForeignFrom {
			t.Errorf("CheckAlignment(%q) = %d, want %d", tenant, got, AlignmentForeignFrom)
		}
	}
}
