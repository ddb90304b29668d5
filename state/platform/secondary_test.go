package platform

import (
	"strconv"
	"strings"
	"testing"

	"authd/state/apply"
	"authd/zone/dnsdata"
)

func TestSecondaryLifecycleUpdatesNSRecords(t *testing.T) {
	f := newFixture(t)
	const nodeNS = "ns1.p-dns.test. ns2.p-dns.test."
	check := func(step, ns, address string) {
		t.Helper()
		if got := f.lookup("p-dns.test", "p-dns.test", dnsdata.TypeNS); got != ns {
			t.Errorf("%s: NS records = %s, want %s", step, got, ns)
		}
		for _, apex := range []string{"p-dns.test", "p-dns.example"} {
			if got := f.lookup(apex, "backup."+apex, dnsdata.TypeA); got != address {
				t.Errorf("%s: A record of backup.%s = %q, want %q", step, apex, got, address)
			}
		}
	}
	f.MustApply(newPutSecondary("backup", "203.0.113.53"))
	check("added", nodeNS, "203.0.113.53")
	if f.MustApply(newPutSecondary("backup", "203.0.113.53")) {
		t.Error("repeating PutSecondary reported a change")
	}
	f.MustApply(RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)})
	check("listed", nodeNS+" backup.p-dns.test.", "203.0.113.53")
	f.MustApply(PutSecondary{Name: "backup", Addresses: mustAddresses("203.0.113.54")})
	f.MustApply(RecordSecondaryStatus{Name: "backup", VerifiedAddresses: mustAddresses("203.0.113.54")})
	check("moved", nodeNS+" backup.p-dns.test.", "203.0.113.54")
	checkNotify := func(want string) {
		t.Helper()
		if s, _ := f.cfg.Secondary("backup"); s.NotifyAddresses()[0].String() != want {
			t.Errorf("NotifyAddresses() = %s, want %s", s.NotifyAddresses(), want)
		}
	}
	checkNotify("203.0.113.54")
	f.MustApply(PutSecondary{
		Name:          "backup",
		Addresses:     mustAddresses("203.0.113.54"),
		NotifyTargets: mustAddresses("203.0.113.99"),
	})
	checkNotify("203.0.113.99")
	check("separate NOTIFY address", nodeNS+" backup.p-dns.test.", "203.0.113.54")
	f.MustApply(RecordSecondaryStatus{Name: "backup", MarkedDown: new(true)})
	check("marked down", nodeNS, "203.0.113.54")
	f.MustApply(RecordSecondaryStatus{Name: "backup", MarkedDown: new(false)})
	check("marked up", nodeNS+" backup.p-dns.test.", "203.0.113.54")
	f.advanceClock(60)
	f.MustApply(RemoveSecondary{Name: "backup"})
	check("being deleted", nodeNS, "203.0.113.54")
	if s, ok := f.cfg.Secondary("backup"); !ok || s.DeletingSince != f.Now {
		t.Errorf("after RemoveSecondary: secondary = %+v, want it kept with DeletingSince = %d", s, f.Now)
	}
	if f.MustApply(RemoveSecondary{Name: "backup"}) {
		t.Error("repeating RemoveSecondary reported a change")
	}
	f.MustApply(RemoveSecondary{Name: "backup", Immediate: true})
	check("deleted", nodeNS, "")
	if _, ok := f.secrets.Secret(SecondarySecretName("backup")); ok {
		t.Error("the TSIG key still exists after the secondary was deleted")
	}
	f.MustReject(RemoveSecondary{Name: "backup"}, apply.KindNotFound, "name")
	f.MustReject(RecordSecondaryStatus{Name: "backup"}, apply.KindNotFound, "name")
	f.MustApply(newPutSecondary("backup", "203.0.113.53"))
	f.MustApply(RemoveSecondary{Name: "backup"})
	check("deleted before it was listed", nodeNS, "")
}

// A resolver that queries a secondary for a zone that it has not loaded gets REFUSED and loses
// time.
func TestNewZoneListsSecondaryOnceLoaded(t *testing.T) {
	f := newFixture(t)
	checkListed := func(step, apex string, want bool) {
		t.Helper()
		if ns := f.lookup(apex, apex, dnsdata.TypeNS); strings.Contains(ns, "backup."+apex) != want {
			t.Errorf("%s: NS records of %s = %s, want secondary listed = %t", step, apex, ns, want)
		}
	}
	add := func(apex string) {
		t.Helper()
		f.MustApply(PutZone{Apex: mustName(apex), Contact: mustName("hostmaster." + apex)})
	}
	f.MustApply(newPutSecondary("backup", "203.0.113.53"))
	f.MustApply(RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)})
	add("new.test")
	add("newer.test")
	checkListed("existing zone", "p-dns.test", true)
	checkListed("new zone not loaded", "new.test", false)
	f.MustApply(RecordSecondaryStatus{Name: "backup", LoadedZone: mustName("new.test")})
	checkListed("new zone loaded", "new.test", true)
	checkListed("other new zone not loaded", "newer.test", false)

	f.MustApply(RemoveZone{Apex: mustName("newer.test")})
	if s, _ := f.cfg.Secondary("backup"); len(s.ZonesNotYetLoaded) != 0 {
		t.Errorf("ZonesNotYetLoaded = %v after the zone was removed, want none", s.ZonesNotYetLoaded)
	}
	add("newer.test")
	checkListed("zone added again", "newer.test", false)
	f.MustApply(RecordSecondaryStatus{Name: "backup", ListedInNS: new(false)})
	f.MustApply(RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)})
	checkListed("listed again with all zones", "newer.test", true)
	f.MustApply(newPutSecondary("next", "203.0.113.54"))
	f.MustApply(RecordSecondaryStatus{Name: "next", ListedInNS: new(true)})
	f.MustApply(Settings{HideNodesBehindSecondaries: true})
	add("hidden.test")
	checkListed("new zone with hidden nodes", "hidden.test", true)
}

// A typo in the address of a secondary must not reach resolvers.
func TestSecondaryAddressChangeAwaitsVerification(t *testing.T) {
	f := newFixture(t)
	move := func(to string) {
		t.Helper()
		f.MustApply(PutSecondary{Name: "backup", Addresses: mustAddresses(to)})
	}
	verify := func(to string) {
		f.MustApply(RecordSecondaryStatus{Name: "backup", VerifiedAddresses: mustAddresses(to)})
	}
	check := func(step, address string, listed bool) {
		t.Helper()
		if got := f.lookup("p-dns.test", "backup.p-dns.test", dnsdata.TypeA); got != address {
			t.Errorf("%s: published address = %q, want %s", step, got, address)
		}
		if ns := f.lookup("p-dns.test", "p-dns.test", dnsdata.TypeNS); strings.Contains(ns, "backup") != listed {
			t.Errorf("%s: NS records = %s, want secondary listed = %t", step, ns, listed)
		}
	}
	f.MustApply(newPutSecondary("backup", "203.0.113.35"))
	move("203.0.113.53")
	check("not listed yet", "203.0.113.53", false)
	f.MustApply(RecordSecondaryStatus{Name: "backup", ListedInNS: new(true)})
	original, _ := f.cfg.Secondary("backup")

	move("203.0.113.45")
	check("mistyped address", "203.0.113.53", true)
	f.MustReject(PutNameServer{Label: "ns1", Addresses: mustAddresses("203.0.113.45")},
		apply.KindConflict, "addresses", "secondary backup")
	move("203.0.113.54")
	configured, _ := f.cfg.Secondary("backup")
	verify("203.0.113.45")
	check("superseded address verified", "203.0.113.53", true)
	verify("203.0.113.54")
	check("new address verified", "203.0.113.54", true)
	got, _ := f.cfg.Secondary("backup")
	if got.ETag() != configured.ETag() || got.ETag() == original.ETag() || len(got.PendingAddresses) != 0 {
		t.Errorf("after the move: secondary = %+v, want no PendingAddresses and the ETag from when the move was requested", got)
	}
	move("203.0.113.55")
	move("203.0.113.54")
	verify("203.0.113.55")
	check("move canceled", "203.0.113.54", true)

	f.MustApply(RemoveSecondary{Name: "backup"})
	move("203.0.113.55")
	check("moved while being deleted", "203.0.113.54", false)
	verify("203.0.113.55")
	check("move verified and deletion canceled", "203.0.113.55", true)
	move("203.0.113.56")
	f.MustApply(RemoveSecondary{Name: "backup"})
	verify("203.0.113.56")
	check("removed during a move", "203.0.113.55", false)
}

// Resolvers may have cached earlier answers that the new signing secondary's keys do not validate.
func TestNewSigningSecondaryResetsFullySigned(t *testing.T) {
	f := newFixture(t)
	apex := mustName("p-dns.test")
	isFullySigned := func() bool { p, _ := f.cfg.ZoneByApex(apex); return p.AllServersSignSince != 0 }
	put := func(signs bool) {
		c := newPutSecondary("signer", "203.0.113.53")
		c.SignsZones = signs
		f.MustApply(c)
	}
	put(true)
	f.MustApply(RecordParentStatus{Apex: apex, AllServersSign: true})
	put(true)
	if !isFullySigned() {
		t.Error("AllServersSignSince was reset although the signing secondary did not change")
	}
	put(false)
	put(true)
	if isFullySigned() {
		t.Error("AllServersSignSince was not reset when signing stopped and started again")
	}
}

func TestSecondaryNameConflicts(t *testing.T) {
	f := newFixture(t)
	f.MustApply(putRecordsCommand{mustName("p-dns.example"),
		[]dnsdata.RRset{mustRRset("www.p-dns.example", dnsdata.TypeA, 300, "192.0.2.1")}})
	f.MustApply(putRecordsCommand{mustName("p-dns.test"),
		[]dnsdata.RRset{mustRRset("a.b.p-dns.test", dnsdata.TypeA, 300, "192.0.2.1")}})
	f.domainIDByBoundName[mustName("rp.mail.p-dns.test")] = "its-id"
	f.tombstonedNames = []dnsdata.Name{mustName("old.p-dns.test")}
	f.MustApply(newPutSecondary("backup", "203.0.113.53"))

	for label, wantText := range map[string]string{
		"ns3":    "managed",
		"ns100":  "managed",
		"dkim":   "managed",
		"spf":    "managed",
		"":       "a-z",
		"a.b":    "a-z",
		"Backup": "a-z",
		strings.Repeat("a", maxSecondaryNameLen+1): "at most 50",
		strings.Repeat("a", 26):                    "ID",
	} {
		f.MustReject(newPutSecondary(label, "203.0.113.54"), apply.KindInvalid, "name", wantText)
	}
	for label, wantText := range map[string]string{
		"www":  "www.p-dns.example",
		"b":    "a.b.p-dns.test",
		"mail": "its-id",
		"old":  "deleted domain",
	} {
		f.MustReject(newPutSecondary(label, "203.0.113.54"),
			apply.KindConflict, "name", wantText, "choose another name")
	}
	for _, owner := range []string{"backup.p-dns.test", "x.y.backup.p-dns.test"} {
		f.MustReject(putRecordsCommand{mustName("p-dns.test"), []dnsdata.RRset{mustRRset(owner, dnsdata.TypeTXT, 300, "x")}},
			apply.KindConflict, "name", "secondary backup")
	}
	clear(f.domainIDByBoundName)
	f.tombstonedNames = []dnsdata.Name{mustName("rp.mail.p-dns.test")}
	f.MustApply(newPutSecondary("mail", "203.0.113.54")) // only rp.mail was bound, not mail itself
}

func TestSecondaryAddressValidation(t *testing.T) {
	f := newFixture(t)
	f.MustReject(newPutSecondary("backup", "192.0.2.53"), apply.KindConflict, "addresses", "ns1")
	f.MustReject(PutSecondary{Name: "backup", Secret: tsigSecret("backup")}, apply.KindInvalid, "addresses")
	f.MustReject(PutSecondary{Name: "backup", Addresses: mustAddresses("203.0.113.53")}, apply.KindNotFound, "name")
	f.MustReject(PutSecondary{Name: "backup", Addresses: mustAddresses("203.0.113.53"), Secret: tsigSecret("other")},
		apply.KindInvalid, "secret", "secondary-backup")
	f.MustApply(newPutSecondary("backup", "203.0.113.53"))
	f.MustReject(PutNameServer{Label: "ns1", Addresses: mustAddresses("203.0.113.53")},
		apply.KindConflict, "addresses", "secondary backup")
	for n := range maxSecondaries - 1 {
		f.MustApply(newPutSecondary("s"+strconv.Itoa(n), "203.0.113.60"))
	}
	f.MustReject(newPutSecondary("more", "203.0.113.61"), apply.KindInvalid, "name", "at most 8")
}
