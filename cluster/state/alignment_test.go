package state

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/zone"
)

func mailDomains(from, mailFrom zone.Name) MailDomains {
	return MailDomains{From: from, FromOrg: registrable(from), MailFrom: mailFrom}
}

func TestCheckAlignment(t *testing.T) {
	w := unverified(t)
	check := func(tenant, from, mailFrom string, want Alignment) {
		t.Helper()
		mail := mailDomains(name(from), "")
		if mailFrom != "" {
			mail.MailFrom = name(mailFrom)
		}
		if got := w.m.CheckAlignment(tenant, mail); got != want {
			t.Errorf("CheckAlignment(%q, From %s, MAIL FROM %q) = %d, want %d", tenant, from, mailFrom, got, want)
		}
	}
	bank := tok(1)
	w.must(domainOf(bank, "send.bank.test", zone.Delegated, "acme"))
	w.prove(bank)
	shop := w.domainAt(2, "shop.test", "zeta", "shop.test")

	// A delegated subdomain aligns with its parent and its siblings.
	check("acme", "bank.test", "bounce.send.bank.test", OwnFrom)
	check("acme", "news.bank.test", "bounce.send.bank.test", UnknownFrom)
	for _, tenant := range []string{"zeta", "nobody", ""} {
		for _, domain := range []string{"bank.test", "send.bank.test", "news.bank.test", "a.send.bank.test"} {
			check(tenant, domain, "", ForeignFrom)
			check(tenant, "unknown.test", domain, ForeignMailFrom)
		}
		check(tenant, "unknown.test", "unknown.test", UnknownFrom)
		check(tenant, "p-dns.test", "", ForeignFrom)
	}

	// A bounce target in a platform zone belongs to its domain's tenant.
	target := w.domain(shop).Targets.Bounce.Name.Host()
	check("zeta", "shop.test", target, OwnFrom)
	check("zeta", target, target, ForeignFrom)
	check("acme", "bank.test", target, ForeignMailFrom)

	// A claim neither blocks the owner nor helps the claimant.
	w.must(domainOf(tok(3), "news.bank.test", zone.CNAME, "zeta"))
	w.must(domainOf(tok(4), "unknown.test", zone.CNAME, "zeta"))
	check("acme", "news.bank.test", "", UnknownFrom)
	check("zeta", "news.bank.test", "", ForeignFrom)
	check("acme", "unknown.test", "", UnknownFrom)

	// A bounce record alone makes SPF pass, so it protects a domain that is still pending.
	claimWithBounce := func(id ID, domain, tenant string) {
		w.must(domainOf(id, domain, zone.CNAME, tenant))
		seen := w.seen(id, Wrong)
		seen.Records[len(w.domain(id).Targets.Keys)] = SeenRecord{Status: Found}
		w.must(seen)
	}
	claimWithBounce(tok(5), "half.test", "acme")
	claimWithBounce(tok(7), "send.bank.test", "zeta")
	check("acme", "news.bank.test", "", UnknownFrom)
	check("zeta", "half.test", "", ForeignFrom)
	check("acme", "half.test", "", UnknownFrom)

	// A former tenant's removed domain does not lift that protection.
	w.must(LeaveDomain{ID: w.domainAt(8, "old.half.test", "zeta", "half.test")})
	check("zeta", "half.test", "", ForeignFrom)

	// In a shared organizational domain, the closest domain decides.
	w.domainAt(6, "team.shop.test", "acme", "shop.test")
	check("acme", "team.shop.test", "b.team.shop.test", OwnFrom)
	check("acme", "shop.test", "b.team.shop.test", ForeignFrom)
	check("zeta", "team.shop.test", "", ForeignFrom)
	check("zeta", "news.shop.test", "shop.test", OwnFrom)

	// The SPF record outlasts a suspension and a removal.
	w.must(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	check("zeta", "bank.test", "", ForeignFrom)
	check("acme", "news.bank.test", "bounce.send.bank.test", ForeignFrom)
	w.must(LeaveDomain{ID: bank})
	check("zeta", "bank.test", "", ForeignFrom)
	w.who.Reason = "test"
	w.must(LeaveDomain{ID: bank, Now: true})
	check("zeta", "bank.test", "", UnknownFrom)
}

// A customer who changes tenants withdraws the former tenant's right to send.
func TestCheckAlignmentAfterChangeOfTenant(t *testing.T) {
	w := unverified(t)
	former := w.domainAt(1, "shop.test", "acme", "shop.test")
	bounce, _ := w.domain(w.domainAt(2, "shop.test", "zeta", "shop.test")).UsedHost(PurposeBounce)
	mail := mailDomains(name("shop.test"), name(bounce))
	check := func(when, tenant string, want Alignment) {
		t.Helper()
		if got := w.m.CheckAlignment(tenant, mail); got != want {
			t.Errorf("%s: CheckAlignment(%q) with the new tenant's bounce host = %d, want %d", when, tenant, got, want)
		}
	}
	check("both verified", "acme", ForeignMailFrom)
	check("both verified", "zeta", OwnFrom)
	w.must(LeaveDomain{ID: former})
	w.must(RestoreDomain{ID: former})
	check("removed and restored", "acme", ForeignFrom)
	check("removed and restored", "zeta", OwnFrom)
}

// alignmentByScan is the oracle for CheckAlignment. It looks at every domain and uses no index.
func alignmentByScan(m Machine, all []*Domain, tenant string, mail MailDomains) Alignment {
	if who, ok := m.Accounts().Tenant(tenant); !ok || who.Suspended {
		tenant = "no tenant"
	}
	org := func(d *Domain) zone.Name { return cmp.Or(d.Registrable, d.Name) }
	judge := func(n zone.Name) (own, foreign bool) {
		const far = 1000
		best := far
		for _, d := range all {
			_, hasBounce := d.UsedHost(PurposeBounce)
			isActiveBeside := func(o *Domain) bool { return (o.State == Verified || o.State == Degraded) && org(o) == org(d) }
			protects := d.ProvenAt != 0 || d.Mode == zone.CNAME && hasBounce && !slices.ContainsFunc(all, isActiveBeside)
			if protects && d.Tenant != tenant && n.In(org(d)) {
				foreign = true
			}
			distance := far
			switch {
			case d.State != Verified && d.State != Degraded:
			case n.In(d.Name):
				distance = 2 * (n.Labels() - d.Name.Labels())
			case d.Sender == "" && d.Name.In(n) && n.In(d.SignsUpTo()):
				distance = 1
			}
			if distance < far {
				distance = 2*distance + either(d.State == Degraded, 1, 0)
			}
			isOwn := d.Sender == tenant || d.Sender == "" && d.Tenant == tenant
			if distance < best {
				best, own = distance, isOwn
			} else if distance == best && best < far {
				own = own || isOwn
			}
		}
		return own, !own && (foreign || best < far)
	}
	own, foreign := judge(mail.From)
	for p := range m.Zones().Platforms() {
		foreign = foreign || !own && registrable(p.Apex) == mail.FromOrg
	}
	if foreign {
		return ForeignFrom
	}
	if mail.MailFrom != "" {
		_, foreign = judge(mail.MailFrom)
		var users []string
		for _, d := range all {
			host, isFound := d.UsedHost(PurposeBounce)
			if d.Mode == zone.CNAME && (d.State == Verified || d.State == Degraded) && isFound && host == mail.MailFrom.Host() {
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
		return ForeignMailFrom
	case own:
		return OwnFrom
	}
	return UnknownFrom
}

// TestCheckAlignmentMatchesScan applies random commands, and then asks about every name at, above,
// below and beside each domain.
func TestCheckAlignmentMatchesScan(t *testing.T) {
	results := map[Alignment]int{}
	rapid.Check(t, func(t *rapid.T) {
		r := newRun(t)
		for range 6 {
			r.batch()
		}
		m := r.machines[1] // it may have been restored from a snapshot
		all := slices.Collect(m.Domains(ID{}))
		tenants, names := []string{"", "acme", "zeta"}, []zone.Name{name("unknown.test")}
		for _, d := range all {
			tenants = append(tenants, d.Tenant)
			if target := d.Targets.Bounce.Name; target != "" {
				names = append(names, target, name(d.Names.Bounce+"."+d.Name.Host()))
			}
			for n := d.Name; n.Labels() >= 2; n = n.Parent() {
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
				for _, mail := range []MailDomains{mailDomains(n, ""), mailDomains(n, n), mailDomains(name("unknown.test"), n)} {
					got, want := m.CheckAlignment(tenant, mail), alignmentByScan(m, all, tenant, mail)
					if got != want {
						t.Fatalf("CheckAlignment(%q, From %s, MAIL FROM %q) = %d, want %d", tenant, mail.From, mail.MailFrom, got, want)
					}
					results[got]++
				}
			}
		}
	})
	if len(results) != 4 {
		t.Errorf("results = %v, want all four kinds", results)
	}
}

// A tenant cannot hide another tenant's domain behind many of its own.
func TestCheckAlignmentSkipsOwnDomains(t *testing.T) {
	w := unverified(t)
	for i := range uint64(5) {
		domain := fmt.Sprintf("d%d.uni.test", i)
		w.domainAt(i+1, domain, "acme", domain)
	}
	mail := mailDomains(name("uni.test"), "")
	if got := w.m.CheckAlignment("acme", mail); got != UnknownFrom {
		t.Errorf("CheckAlignment as the only tenant = %d, want %d", got, UnknownFrom)
	}
	w.domainAt(9, "law.uni.test", "zeta", "law.uni.test")
	for _, tenant := range []string{"acme", "zeta"} {
		if got := w.m.CheckAlignment(tenant, mail); got != ForeignFrom {
			t.Errorf("CheckAlignment(%q) = %d, want %d", tenant, got, ForeignFrom)
		}
	}
}
