package state

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// The names that customers copied stay, and get the addresses of secondaries while the nodes are hidden.
func TestHiddenNodesAreInNoAnswer(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.a.test", zone.ModeDelegated, "acme"))
	hide := Settings{ClusterID: w.m.Settings().ClusterID, VerificationDisabled: true, Settings: platform.Settings{HiddenNodes: true}}
	show := hide
	show.HiddenNodes = false
	face := func(label, address string) {
		add := secondaryOf(label, address)
		add.ServesDelegated = true
		w.must(add)
		w.must(platform.RecordSecondaryStatus{Name: label, Listed: new(true)})
	}
	face("face1", "203.0.113.1")
	w.refuse(SetSettings{Settings: hide}, apply.KindConflict, "hidden_nodes", "2 other name servers first, and there are 1")
	face("face2", "203.0.113.2")
	signs := secondaryOf("face1", "203.0.113.1")
	signs.ServesDelegated, signs.SignsZones = true, true
	w.must(signs)
	signs.Name, signs.Addresses, signs.Secret = "face2", []netip.Addr{netip.MustParseAddr("203.0.113.2")}, nil
	w.refuse(signs, apply.KindConflict, "signs", "signs the zones already")
	customers := w.domain(tok(1)).Servers
	check := func(when, ns, ns1, ns2 string, copied ...string) {
		t.Helper()
		if got := platformSet(t, w.m, "p-dns.test", "p-dns.test", zone.TypeNS); got != ns {
			t.Errorf("%s: NS records %s, want %s", when, got, ns)
		}
		for host, want := range map[string]string{"ns1.p-dns.test": ns1, "ns2.p-dns.test": ns2} {
			if got := platformSet(t, w.m, "p-dns.test", host, zone.TypeA); got != want {
				t.Errorf("%s: %s has %s, want %s", when, host, got, want)
			}
		}
		var all []string
		for _, s := range customers {
			all = append(all, answered(t, zone.NewResponder(w.m.BuildIndex(), ""), s.Name, zone.TypeA)...)
		}
		slices.Sort(all)
		if all = slices.Compact(all); !slices.Equal(all, copied) {
			t.Errorf("%s: the names that the customer copied have %q, want %q", when, all, copied)
		}
		checkZones(t, w.m, w.m.BuildIndex())
	}
	const faces = "face1.p-dns.test. face2.p-dns.test."
	const own = "ns1.p-dns.test. ns2.p-dns.test. "
	const face1, face2 = "3600 203.0.113.1", "3600 203.0.113.2"
	public := func(when string) {
		t.Helper()
		check(when, own+faces, "192.0.2.53", "198.51.100.53", "3600 192.0.2.53", "3600 198.51.100.53", face1, face2)
	}
	public("public")
	before := w.m
	w.must(SetSettings{Settings: hide})
	check("hidden", faces, "203.0.113.1", "203.0.113.2", face1, face2)
	if _, _, ok := w.m.ZoneChanges(before, name("p-dns.test")); ok {
		t.Error("secondaries get a difference without the customers' name servers")
	}
	w.must(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}})
	check("a node moved", faces, "203.0.113.1", "203.0.113.2", face1, face2)
	w.must(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}})

	w.must(platform.RemoveSecondary{Name: "face1"})
	check("one face leaves", "face2.p-dns.test.", "203.0.113.2", "203.0.113.2", face2)
	w.refuse(platform.RemoveSecondary{Name: "face2"}, apply.KindConflict, "name", "show the nodes again")
	w.refuse(platform.RecordSecondaryStatus{Name: "face2", MarkedDown: new(true)}, apply.KindConflict, "name", "show the nodes again")
	face("face1", "203.0.113.1")
	w.must(SetSettings{Settings: show})
	public("public again")
}

// The name servers of a DNS company are one secondary, and have no delegated zones.
func TestCustomersWithCNAMEsNeedNoDelegatedZones(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "a.test", zone.ModeCNAME, "acme"))
	company := secondaryOf("company", "203.0.113.1")
	company.Addresses = append(company.Addresses, netip.MustParseAddr("198.18.0.1"))
	w.must(company)
	w.must(platform.RecordSecondaryStatus{Name: "company", Listed: new(true)})
	hide := Settings{ClusterID: w.m.Settings().ClusterID, VerificationDisabled: true, Settings: platform.Settings{HiddenNodes: true}}
	w.must(domainOf(tok(2), "send.b.test", zone.ModeDelegated, "acme"))
	w.refuse(SetSettings{Settings: hide}, apply.KindConflict, "hidden_nodes", "there are 0")
	for _, s := range w.domain(tok(2)).Servers {
		if got := answered(t, zone.NewResponder(w.m.BuildIndex(), ""), s.Name, zone.TypeA); len(got) != 1 || strings.Contains(got[0], "203.0.113.1") {
			t.Errorf("the name that the customer copied leads to %q, and the company does not have the customer's zone", got)
		}
	}
	w.who.Reason = "gone"
	w.must(DeleteDomain{ID: tok(2), Immediate: true})
	w.must(SetSettings{Settings: hide})
	if got := platformSet(t, w.m, "p-dns.test", "p-dns.test", zone.TypeNS); !w.m.PlatformConfig().NodesHidden() || got != "company.p-dns.test." {
		t.Errorf("hidden: %t, NS records %s", w.m.PlatformConfig().NodesHidden(), got)
	}
	w.refuse(domainOf(tok(3), "send.c.test", zone.ModeDelegated, "acme"), apply.KindConflict, "mode", "use CNAMEs")
	w.must(domainOf(tok(4), "c.test", zone.ModeCNAME, "acme"))
	w.refuse(platform.RemoveSecondary{Name: "company"}, apply.KindConflict, "name", "show the nodes again")
	own := secondaryOf("face1", "203.0.113.2")
	own.ServesDelegated = true
	w.must(own)
	w.must(platform.RecordSecondaryStatus{Name: "face1", Listed: new(true)})
	w.must(domainOf(tok(3), "send.c.test", zone.ModeDelegated, "acme"))
	w.refuse(platform.RemoveSecondary{Name: "face1"}, apply.KindConflict, "name", "show the nodes again")
}
