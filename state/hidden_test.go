package state

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// While the nodes are hidden, the name server names that customers have copied remain, and resolve
// to the addresses of secondaries.
func TestHiddenNodesAppearInNoAnswer(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.a.test", zone.ModeDelegated, "acme"))
	hide := Settings{
		ClusterID:            f.st.Settings().ClusterID,
		VerificationDisabled: true,
		Settings:             platform.Settings{HideNodesBehindSecondaries: true},
	}
	show := hide
	show.HideNodesBehindSecondaries = false
	addListedSecondary := func(label, address string) {
		add := newPutSecondary(label, address)
		add.ServesDelegatedZones = true
		f.mustApply(add)
		f.mustApply(platform.RecordSecondaryStatus{Name: label, ListedInNS: new(true)})
	}
	addListedSecondary("face1", "203.0.113.1")
	f.mustReject(SetSettings{Settings: hide}, apply.KindConflict,
		"hidden_primaries", "2 public name servers, but the cluster has 1")
	addListedSecondary("face2", "203.0.113.2")
	signing := newPutSecondary("face1", "203.0.113.1")
	signing.ServesDelegatedZones = true
	signing.SignsZones = true
	f.mustApply(signing)
	signing.Name = "face2"
	signing.Addresses = []netip.Addr{netip.MustParseAddr("203.0.113.2")}
	signing.Secret = nil
	f.mustReject(signing, apply.KindConflict, "signs_zones", "already signs the zones")
	domainServers := f.domain(testID(1)).Servers
	check := func(when, ns, ns1, ns2 string, wantAddrs ...string) {
		t.Helper()
		if got := platformRRsetText(t, f.st, "p-dns.test", "p-dns.test", dnsdata.TypeNS); got != ns {
			t.Errorf("%s: NS records = %s, want %s", when, got, ns)
		}
		for host, want := range map[string]string{"ns1.p-dns.test": ns1, "ns2.p-dns.test": ns2} {
			if got := platformRRsetText(t, f.st, "p-dns.test", host, dnsdata.TypeA); got != want {
				t.Errorf("%s: addresses of %s = %s, want %s", when, host, got, want)
			}
		}
		var all []string
		for _, s := range domainServers {
			all = append(all, queryValues(t, zone.NewResponder(f.st.BuildDNSIndex(), ""), s.Name, dnsdata.TypeA)...)
		}
		slices.Sort(all)
		all = slices.Compact(all)
		if !slices.Equal(all, wantAddrs) {
			t.Errorf("%s: addresses of the domain's name servers = %q, want %q", when, all, wantAddrs)
		}
		checkZoneTransferMatchesAnswers(t, f.st, f.st.BuildDNSIndex())
	}
	const secondaryNS = "face1.p-dns.test. face2.p-dns.test."
	const nodeNS = "ns1.p-dns.test. ns2.p-dns.test. "
	const addr1, addr2 = "3600 203.0.113.1", "3600 203.0.113.2"
	checkPublic := func(when string) {
		t.Helper()
		check(when, nodeNS+secondaryNS, "192.0.2.53", "198.51.100.53",
			"3600 192.0.2.53", "3600 198.51.100.53", addr1, addr2)
	}
	checkPublic("public")
	before := f.st
	f.mustApply(SetSettings{Settings: hide})
	check("hidden", secondaryNS, "203.0.113.1", "203.0.113.2", addr1, addr2)
	if _, _, ok := f.st.PlatformZoneChanges(before, mustName("p-dns.test")); ok {
		t.Error("PlatformZoneChanges returned a diff, want a full transfer because the domains' name servers changed")
	}
	f.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}})
	check("a node moved", secondaryNS, "203.0.113.1", "203.0.113.2", addr1, addr2)
	f.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}})

	f.mustApply(platform.RemoveSecondary{Name: "face1"})
	check("one secondary dropped", "face2.p-dns.test.", "203.0.113.2", "203.0.113.2", addr2)
	f.mustReject(platform.RemoveSecondary{Name: "face2"}, apply.KindConflict, "name", "make the nodes public again")
	f.mustReject(platform.RecordSecondaryStatus{Name: "face2", MarkedDown: new(true)},
		apply.KindConflict, "name", "make the nodes public again")
	addListedSecondary("face1", "203.0.113.1")
	f.mustApply(SetSettings{Settings: show})
	checkPublic("public again")
}

func TestExposureHasNoEndUntilASecondaryHasNewKeys(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "a.test", zone.ModeCNAME, "acme"))
	provider := newPutSecondary("company", "203.0.113.1")
	provider.Addresses = append(provider.Addresses, netip.MustParseAddr("198.18.0.1"))
	f.mustApply(provider)
	f.mustApply(platform.RecordSecondaryStatus{Name: "company", ListedInNS: new(true)})
	settings := f.st.Settings()
	settings.HideNodesBehindSecondaries = true
	f.mustApply(SetSettings{Settings: settings})
	f.startRotation(emergencyFor(testID(1), LeakSigned))
	f.applyTasks(dueTasks(f.st, f.now))
	for _, hasKeys := range []bool{false, true} {
		if until := f.st.SummarizeExposures(f.now, 10).Until; (until != 0) != hasKeys {
			t.Errorf("secondary has the keys = %t: Until = %d", hasKeys, until)
		}
		f.recordWatermarks()
	}
}

// A DNS provider's name servers count as one secondary, and do not serve delegated zones. That
// suffices to hide the nodes only if all domains are in CNAME mode.
func TestHiddenNodesWithCNAMEOnlySecondary(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "a.test", zone.ModeCNAME, "acme"))
	provider := newPutSecondary("company", "203.0.113.1")
	provider.Addresses = append(provider.Addresses, netip.MustParseAddr("198.18.0.1"))
	f.mustApply(provider)
	f.mustApply(platform.RecordSecondaryStatus{Name: "company", ListedInNS: new(true)})
	hide := Settings{
		ClusterID:            f.st.Settings().ClusterID,
		VerificationDisabled: true,
		Settings:             platform.Settings{HideNodesBehindSecondaries: true},
	}
	f.mustApply(newAddDomain(testID(2), "send.b.test", zone.ModeDelegated, "acme"))
	f.mustReject(SetSettings{Settings: hide}, apply.KindConflict, "hidden_primaries", "the cluster has 0")
	for _, s := range f.domain(testID(2)).Servers {
		got := queryValues(t, zone.NewResponder(f.st.BuildDNSIndex(), ""), s.Name, dnsdata.TypeA)
		if len(got) != 1 || strings.Contains(got[0], "203.0.113.1") {
			t.Errorf("addresses of the domain's name server = %q, want only the node's, because the provider does not serve the zone", got)
		}
	}
	f.entryTemplate.Reason = "gone"
	f.mustApply(DeleteDomain{ID: testID(2), Immediate: true})
	f.mustApply(SetSettings{Settings: hide})
	got := platformRRsetText(t, f.st, "p-dns.test", "p-dns.test", dnsdata.TypeNS)
	if !f.st.PlatformConfig().NodesHidden() || got != "company.p-dns.test." {
		t.Errorf("NodesHidden() = %t, NS records = %s; want true, company.p-dns.test.",
			f.st.PlatformConfig().NodesHidden(), got)
	}
	f.mustReject(newAddDomain(testID(3), "send.c.test", zone.ModeDelegated, "acme"),
		apply.KindConflict, "mode", "use CNAME mode")
	f.mustApply(newAddDomain(testID(4), "c.test", zone.ModeCNAME, "acme"))
	f.mustReject(platform.RemoveSecondary{Name: "company"}, apply.KindConflict, "name", "make the nodes public again")
	full := newPutSecondary("face1", "203.0.113.2")
	full.ServesDelegatedZones = true
	f.mustApply(full)
	f.mustApply(platform.RecordSecondaryStatus{Name: "face1", ListedInNS: new(true)})
	f.mustApply(newAddDomain(testID(3), "send.c.test", zone.ModeDelegated, "acme"))
	f.mustReject(platform.RemoveSecondary{Name: "face1"}, apply.KindConflict, "name", "make the nodes public again")
}
