package platform

import (
	"strconv"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestSecondaryIsInTheNSRecordsOnlyWhileItAnswers(t *testing.T) {
	w := newWorld(t)
	const own = "ns1.p-dns.test. ns2.p-dns.test."
	check := func(when, ns, address string) {
		t.Helper()
		if got := w.answers("p-dns.test", "p-dns.test", zone.TypeNS); got != ns {
			t.Errorf("%s: NS records %s, want %s", when, got, ns)
		}
		for _, apex := range []string{"p-dns.test", "p-dns.example"} {
			if got := w.answers(apex, "backup."+apex, zone.TypeA); got != address {
				t.Errorf("%s: backup.%s has %q, want %q", when, apex, got, address)
			}
		}
	}
	w.MustApply(secondaryOf("backup", "203.0.113.53"))
	check("added", own, "203.0.113.53")
	if w.MustApply(secondaryOf("backup", "203.0.113.53")) {
		t.Error("the same secondary again changed something")
	}
	w.MustApply(RecordSecondaryStatus{Name: "backup", Listed: new(true)})
	check("it answers", own+" backup.p-dns.test.", "203.0.113.53")
	w.MustApply(PutSecondary{Name: "backup", Addresses: addresses("203.0.113.54")})
	w.MustApply(RecordSecondaryStatus{Name: "backup", VerifiedAddresses: addresses("203.0.113.54")})
	check("at another address", own+" backup.p-dns.test.", "203.0.113.54")
	hears := func(want string) {
		t.Helper()
		if s, _ := w.z.Secondary("backup"); s.NotifyAddresses()[0].String() != want {
			t.Errorf("it hears of changes at %s, want %s", s.NotifyAddresses(), want)
		}
	}
	hears("203.0.113.54")
	w.MustApply(PutSecondary{Name: "backup", Addresses: addresses("203.0.113.54"), Notify: addresses("203.0.113.99")})
	hears("203.0.113.99")
	check("it hears elsewhere", own+" backup.p-dns.test.", "203.0.113.54")
	w.MustApply(RecordSecondaryStatus{Name: "backup", MarkedDown: new(true)})
	check("declared off", own, "203.0.113.54")
	w.MustApply(RecordSecondaryStatus{Name: "backup", MarkedDown: new(false)})
	check("on again", own+" backup.p-dns.test.", "203.0.113.54")
	w.later(60)
	w.MustApply(RemoveSecondary{Name: "backup"})
	check("leaving", own, "203.0.113.54")
	if s, ok := w.z.Secondary("backup"); !ok || s.DeletingSince != w.Now {
		t.Errorf("%+v: caches still have its NS record", s)
	}
	if w.MustApply(RemoveSecondary{Name: "backup"}) {
		t.Error("leaving twice changed something")
	}
	w.MustApply(RemoveSecondary{Name: "backup", Immediate: true})
	check("ended", own, "")
	if _, ok := w.secrets.Secret(SecondarySecretName("backup")); ok {
		t.Error("its key is still there")
	}
	w.MustReject(RemoveSecondary{Name: "backup"}, apply.KindNotFound, "name")
	w.MustReject(RecordSecondaryStatus{Name: "backup"}, apply.KindNotFound, "name")
	w.MustApply(secondaryOf("backup", "203.0.113.53"))
	w.MustApply(RemoveSecondary{Name: "backup"})
	check("one that was never listed ends at once", own, "")
}

// Resolvers that ask a secondary for a zone which it does not have get REFUSED, and lose time.
func TestNewPlatformZoneNamesASecondaryOnceItAnswersTheZone(t *testing.T) {
	w := newWorld(t)
	listed := func(when, apex string, want bool) {
		t.Helper()
		if ns := w.answers(apex, apex, zone.TypeNS); strings.Contains(ns, "backup."+apex) != want {
			t.Errorf("%s: the NS records of %s are %s", when, apex, ns)
		}
	}
	add := func(apex string) {
		t.Helper()
		w.MustApply(PutZone{Apex: name(apex), Contact: name("hostmaster." + apex)})
	}
	w.MustApply(secondaryOf("backup", "203.0.113.53"))
	w.MustApply(RecordSecondaryStatus{Name: "backup", Listed: new(true)})
	add("new.test")
	add("newer.test")
	listed("it has the old zone", "p-dns.test", true)
	listed("it does not have the new one", "new.test", false)
	w.MustApply(RecordSecondaryStatus{Name: "backup", LoadedZone: name("new.test")})
	listed("it answers the new zone", "new.test", true)
	listed("and not the other one", "newer.test", false)

	w.MustApply(RemoveZone{Apex: name("newer.test")})
	if s, _ := w.z.Secondary("backup"); len(s.PendingZones) != 0 {
		t.Errorf("it awaits %v, which is gone", s.PendingZones)
	}
	add("newer.test")
	listed("the zone is back", "newer.test", false)
	w.MustApply(RecordSecondaryStatus{Name: "backup", Listed: new(false)})
	w.MustApply(RecordSecondaryStatus{Name: "backup", Listed: new(true)})
	listed("it answers all zones", "newer.test", true)
	w.MustApply(secondaryOf("next", "203.0.113.54"))
	w.MustApply(RecordSecondaryStatus{Name: "next", Listed: new(true)})
	w.MustApply(Settings{HiddenNodes: true})
	add("hidden.test")
	listed("the nodes are hidden, and a zone needs NS records", "hidden.test", true)
}

// A typing error in the address of a secondary must not reach resolvers.
func TestSecondaryMovesWhenItAnswersAtItsNextAddresses(t *testing.T) {
	w := newWorld(t)
	move := func(to string) {
		t.Helper()
		w.MustApply(PutSecondary{Name: "backup", Addresses: addresses(to)})
	}
	moved := func(to string) {
		w.MustApply(RecordSecondaryStatus{Name: "backup", VerifiedAddresses: addresses(to)})
	}
	check := func(when, address string, listed bool) {
		t.Helper()
		if got := w.answers("p-dns.test", "backup.p-dns.test", zone.TypeA); got != address {
			t.Errorf("%s: resolvers get the address %q, want %s", when, got, address)
		}
		if ns := w.answers("p-dns.test", "p-dns.test", zone.TypeNS); strings.Contains(ns, "backup") != listed {
			t.Errorf("%s: NS records %s", when, ns)
		}
	}
	w.MustApply(secondaryOf("backup", "203.0.113.35"))
	move("203.0.113.53")
	check("nobody asks it yet", "203.0.113.53", false)
	w.MustApply(RecordSecondaryStatus{Name: "backup", Listed: new(true)})
	had, _ := w.z.Secondary("backup")

	move("203.0.113.45")
	check("a typing error", "203.0.113.53", true)
	w.MustReject(PutNameServer{Label: "ns1", Addresses: addresses("203.0.113.45")}, apply.KindConflict, "addresses", "secondary backup")
	move("203.0.113.54")
	given, _ := w.z.Secondary("backup")
	moved("203.0.113.45")
	check("what answered there is too late", "203.0.113.53", true)
	moved("203.0.113.54")
	check("it answers", "203.0.113.54", true)
	if now, _ := w.z.Secondary("backup"); now.ETag() != given.ETag() || now.ETag() == had.ETag() || len(now.NextAddresses) != 0 {
		t.Errorf("the tag is of what people set, and it has moved: %+v", now)
	}
	move("203.0.113.55")
	move("203.0.113.54")
	moved("203.0.113.55")
	check("an operator changed their mind", "203.0.113.54", true)

	w.MustApply(RemoveSecondary{Name: "backup"})
	move("203.0.113.55")
	check("it is leaving, and comes back elsewhere", "203.0.113.54", false)
	moved("203.0.113.55")
	check("it came back", "203.0.113.55", true)
	move("203.0.113.56")
	w.MustApply(RemoveSecondary{Name: "backup"})
	moved("203.0.113.56")
	check("removed while it moved", "203.0.113.55", false)
}

// Resolvers may remember answers from before, which the keys of the next server do not fit.
func TestADSRecordWaitsAnewWhenAnotherServerSigns(t *testing.T) {
	w := newWorld(t)
	apex := name("p-dns.test")
	covered := func() bool { p, _ := w.z.ZoneByApex(apex); return p.FullySignedSince != 0 }
	put := func(signs bool) {
		c := secondaryOf("signer", "203.0.113.53")
		c.SignsZones = signs
		w.MustApply(c)
	}
	put(true)
	w.MustApply(RecordParentStatus{Apex: apex, FullySigned: true})
	put(true)
	if !covered() {
		t.Error("the same server goes on signing, and a DS record waits anew")
	}
	put(false)
	put(true)
	if covered() {
		t.Error("signatures ended and began again, and a DS record does not wait")
	}
}

func TestSecondaryHasANameOfItsOwn(t *testing.T) {
	w := newWorld(t)
	w.MustApply(records{name("p-dns.example"), []zone.RRset{rrset("www.p-dns.example", zone.TypeA, 300, "192.0.2.1")}})
	w.MustApply(records{name("p-dns.test"), []zone.RRset{rrset("a.b.p-dns.test", zone.TypeA, 300, "192.0.2.1")}})
	w.bound[name("rp.mail.p-dns.test")] = "its-id"
	w.ended = []zone.Name{name("old.p-dns.test")}
	w.MustApply(secondaryOf("backup", "203.0.113.53"))

	for label, says := range map[string]string{
		"ns3": "managed", "ns100": "managed", "dkim": "managed", "spf": "managed", "": "a-z", "a.b": "a-z", "Backup": "a-z",
		strings.Repeat("a", maxSecondaryName+1): "at most 50", strings.Repeat("a", 26): "ID",
	} {
		w.MustReject(secondaryOf(label, "203.0.113.54"), apply.KindInvalid, "name", says)
	}
	for label, says := range map[string]string{"www": "www.p-dns.example", "b": "a.b.p-dns.test", "mail": "its-id", "old": "domain that ended"} {
		w.MustReject(secondaryOf(label, "203.0.113.54"), apply.KindConflict, "name", says, "choose another name")
	}
	for _, owner := range []string{"backup.p-dns.test", "x.y.backup.p-dns.test"} {
		w.MustReject(records{name("p-dns.test"), []zone.RRset{rrset(owner, zone.TypeTXT, 300, "x")}}, apply.KindConflict, "name", "secondary backup")
	}
	clear(w.bound)
	w.ended = []zone.Name{name("rp.mail.p-dns.test")}
	w.MustApply(secondaryOf("mail", "203.0.113.54")) // rp.mail was bound, mail was not
}

func TestSecondaryHasAddressesOfItsOwn(t *testing.T) {
	w := newWorld(t)
	w.MustReject(secondaryOf("backup", "192.0.2.53"), apply.KindConflict, "addresses", "ns1")
	w.MustReject(PutSecondary{Name: "backup", Secret: secretOf("backup")}, apply.KindInvalid, "addresses")
	w.MustReject(PutSecondary{Name: "backup", Addresses: addresses("203.0.113.53")}, apply.KindNotFound, "name")
	w.MustReject(PutSecondary{Name: "backup", Addresses: addresses("203.0.113.53"), Secret: secretOf("other")}, apply.KindInvalid, "secret", "secondary-backup")
	w.MustApply(secondaryOf("backup", "203.0.113.53"))
	w.MustReject(PutNameServer{Label: "ns1", Addresses: addresses("203.0.113.53")}, apply.KindConflict, "addresses", "secondary backup")
	for n := range maxSecondaries - 1 {
		w.MustApply(secondaryOf("s"+strconv.Itoa(n), "203.0.113.60"))
	}
	w.MustReject(secondaryOf("more", "203.0.113.61"), apply.KindInvalid, "name", "at most 8")
}
