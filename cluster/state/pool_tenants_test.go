package state

import (
	"fmt"
	"slices"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// dedicated is a pool for some tenants.
func dedicated(tenants ...string) platform.PutPool {
	s := spec()
	s.Tenants = tenants
	return platform.PutPool{ID: "dedicated", Spec: s}
}

// into is a domain with a name in the dedicated pool.
func into(n uint64, tenant string) AddDomain {
	c := domainOf(tok(n), fmt.Sprintf("send.customer%d.example", n), zone.ModeCNAME, tenant)
	c.Pool = "dedicated"
	return c
}

func TestAPoolTakesDomainsOfItsTenantsAlone(t *testing.T) {
	w := newWorld(t)
	pool := "dedicated"
	w.must(dedicated("acme"))
	w.must(into(1, "acme"))
	w.refuse(into(2, "zeta"), apply.KindInvalid, "pool", `"dedicated" is limited`, `"zeta"`, "authd pool set dedicated --add-tenant zeta")

	w.must(domainOf(tok(3), "send.customer3.example", zone.ModeCNAME, "zeta"))
	w.must(domainOf(tok(4), "send.customer4.example", zone.ModeCNAME, "acme"))
	w.refuse(PatchDomain{ID: tok(3), Pool: &pool}, apply.KindInvalid, "pool", "is limited")
	w.must(PatchDomain{ID: tok(4), Pool: &pool})

	w.must(dedicated()) // all again
	w.must(PatchDomain{ID: tok(3), Pool: &pool})
	w.checkIndexes()
}

func TestATenantsTokenDoesNotLearnWhichPoolsThereAre(t *testing.T) {
	w := newWorld(t)
	w.must(dedicated("acme"))
	w.must(accounts.AddAccessToken{Token: accounts.AccessToken{ID: "own", Hash: [32]byte{1}, Scope: "tenant:zeta"}})
	w.must(domainOf(tok(3), "send.customer3.example", zone.ModeCNAME, "zeta"))
	w.who = Entry{Actor: "own"}
	for _, pool := range []string{"dedicated", "nothing"} {
		want := fmt.Sprintf(`there is no pool %q for tenant "zeta": ask the operator which pools it can use`, pool)
		c := into(1, "zeta")
		c.Pool = pool
		for _, command := range []Command{c, PatchDomain{ID: tok(3), Pool: &pool}} {
			if r := w.refuse(command, apply.KindInvalid, "pool"); r.Message != want {
				t.Errorf("%T: %s", command, r.Message)
			}
		}
	}
}

func TestDomainsStayInAPoolThatIsLimitedLater(t *testing.T) {
	w := newWorld(t)
	w.must(dedicated())
	w.must(into(1, "acme"))
	w.must(into(2, "zeta"))
	w.must(into(3, "zeta"))
	w.must(dedicated("acme"))
	outsiders := func() (names []string) {
		pool, _ := w.m.PlatformConfig().Pool("dedicated")
		for d := range w.m.DomainsOfUnlistedTenants(pool) {
			names = append(names, d.Name.Host()+" of "+d.Tenant)
		}
		slices.Sort(names)
		return names
	}
	if got := outsiders(); !slices.Equal(got, []string{"send.customer2.example of zeta", "send.customer3.example of zeta"}) {
		t.Errorf("outsiders: %q", got)
	}
	w.must(PatchDomain{ID: tok(2), Labels: &map[string]string{"a": "1"}}) // what is there goes on

	// One that left needs another pool to come back.
	w.must(DeleteDomain{ID: tok(2)})
	back := RestoreDomain{ID: tok(2)}
	w.refuse(back, apply.KindConflict, "pool", `"dedicated" is limited`, "move the domain to another pool")
	other := "default"
	w.must(PatchDomain{ID: tok(2), Pool: &other})
	w.must(back)
	if got := outsiders(); !slices.Equal(got, []string{"send.customer3.example of zeta"}) {
		t.Errorf("outsiders: %q", got)
	}
	w.checkIndexes()
}

func TestADomainWithSlotsComesIntoNoPoolThatRotatesTooFast(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	fast, pool := spec(), "fast"
	fast.Policy.Period = fast.Policy.MaxRetireInterval
	w.must(platform.PutPool{ID: pool, Spec: fast})
	w.refuse(PatchDomain{ID: tok(1), Pool: &pool}, apply.KindInvalid, "pool", "too fast")
	w.refuse(platform.PutPool{ID: "default", Spec: fast}, apply.KindInvalid, "dkim.period", "slots")
}

// Customers of a mail vendor send already, and may add authd's records when they like.
func TestPoolKeepsDomainsWithoutRecords(t *testing.T) {
	w := unverified(t)
	keeps := dedicated("acme")
	keeps.Spec.KeepPending = true
	anybody := dedicated()
	anybody.Spec.KeepPending = true
	w.refuse(anybody, apply.KindInvalid, "keep_pending")
	w.must(keeps)
	w.must(into(1, "acme"))
	for range 3 {
		w.later(pendingFor)
		w.must(ExpireDomain{tok(1)})
		if d := w.domain(tok(1)); d.State != DomainPending || d.DeleteAt != w.at+pendingFor {
			t.Fatalf("the domain is %s, and ends at %d", d.State, d.DeleteAt)
		} else if at := w.m.ExpiryTime(d); at != 0 {
			t.Fatalf("people read that the domain ends at %d, and it stays", at)
		}
	}
	w.refuse(ExpireDomain{tok(1)}, apply.KindTooEarly, "domain")
	w.must(dedicated("acme"))
	if d := w.domain(tok(1)); w.m.ExpiryTime(d) != d.DeleteAt {
		t.Error("the pool keeps no domains any more, and nobody reads when this one ends")
	}
	w.later(pendingFor)
	w.must(ExpireDomain{tok(1)})
	if _, ok := w.m.Domain(tok(1)); ok {
		t.Error("the pool keeps no domains any more, and this one is there")
	}
}
