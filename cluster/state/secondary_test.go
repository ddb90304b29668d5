package state

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

func secondaryKey(label string, fill byte) *nodes.Secret {
	return &nodes.Secret{Name: platform.SecondarySecretName(label), Sealed: bytes.Repeat([]byte{fill}, keys.SealedOverhead+32)}
}

func secondaryOf(label, address string) platform.PutSecondary {
	return platform.PutSecondary{Name: label, Addresses: []netip.Addr{netip.MustParseAddr(address)}, Secret: secondaryKey(label, 1), ServesDelegated: false, SignsZones: false, Notify: nil}
}

// platformSet is what a platform zone answers for a name and type, as text.
func platformSet(t *testing.T, m State, apex, owner string, typ zone.Type) string {
	t.Helper()
	p, ok := m.PlatformConfig().ZoneByApex(name(apex))
	if !ok {
		t.Fatalf("no platform zone %s", apex)
	}
	for _, s := range p.ServedRRsets() {
		if s.Owner == name(owner) && s.Type == typ {
			return strings.Join(s.Values(), " ")
		}
	}
	return ""
}

// A secondary runs, and registrars list it, whatever an old backup says. In a new cluster, the backup is all
// that is known of it.
func TestRestoreKeepsSecondaries(t *testing.T) {
	w := newWorld(t)
	w.must(secondaryOf("removed", "203.0.113.53"))
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("www.p-dns.test", zone.TypeA, 300, "192.0.2.1")}})
	backup := w.m
	w.must(platform.RecordParentStatus{Apex: name("p-dns.test"), HasDS: true, FullySigned: true})
	w.must(platform.RemoveSecondary{Name: "removed", Immediate: true})
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{{Owner: name("www.p-dns.test"), Type: zone.TypeA}}})
	w.must(secondaryOf("www", "203.0.113.54"))
	w.must(secondaryOf("added", "203.0.113.55"))
	w.must(platform.RecordSecondaryStatus{Name: "added", Listed: new(true)})
	names := func(m State) (all []string) {
		for s := range m.PlatformConfig().Secondaries() {
			all = append(all, s.Name)
			if _, ok := m.Nodes().Secret(platform.SecondarySecretName(s.Name)); !ok {
				t.Errorf("%s has no key", s.Name)
			}
		}
		if want := len(all); want != len(m.Nodes().Secrets()) {
			t.Errorf("%d secrets for %d secondaries", len(m.Nodes().Secrets()), want)
		}
		return all
	}
	next := succeed(t, backup, w.m, w.m)
	if got := names(next); !slices.Equal(got, []string{"added"}) {
		t.Errorf("restored in the same cluster: %v", got)
	}
	if got := platformSet(t, next, "p-dns.test", "p-dns.test", zone.TypeNS); !strings.HasSuffix(got, " added.p-dns.test.") {
		t.Errorf("NS records %s", got)
	}
	above := func(m State) [2]bool {
		p, _ := m.PlatformConfig().ZoneByApex(name("p-dns.test"))
		return [2]bool{p.HasDS && p.DSChangedAt != 0, p.FullySignedSince != 0}
	}
	if got := above(next); got != [2]bool{true, true} {
		t.Errorf("the parent has a DS record, and after the restore that is %v", got)
	}
	fresh := State{t: new(tables)}
	if got := names(succeed(t, backup, fresh, fresh)); !slices.Equal(got, []string{"removed"}) {
		t.Errorf("restored in a new cluster: %v", got)
	}
}

func TestNoDomainIsBoundToTheNameOfASecondary(t *testing.T) {
	w := newWorld(t)
	w.must(secondaryOf("backup", "203.0.113.53"))
	for _, owner := range []string{"backup.p-dns.test", "x.y.backup.p-dns.test"} {
		c := domainOf(tok(1), "first.test", zone.ModeCNAME, "acme")
		c.BoundTargets.Bounce = name(owner)
		w.refuse(c, apply.KindConflict, "targets.bounce", "secondary backup")
	}
	bound := domainOf(tok(1), "first.test", zone.ModeCNAME, "acme")
	bound.BoundTargets.Bounce = name("rp.mail.p-dns.test")
	w.must(bound)
	w.refuse(secondaryOf("mail", "203.0.113.54"), apply.KindConflict, "name", tok(1).String())
	w.refuse(secondaryOf(tok(7).String(), "203.0.113.54"), apply.KindInvalid, "name", "ID")
}

func TestSerialIsRaisedPastAnother(t *testing.T) {
	w := newWorld(t)
	serial := func() uint32 { p, _ := w.m.PlatformConfig().ZoneByApex(name("p-dns.test")); return p.Serial }
	had := serial()
	if w.must(RaiseSerial{name("p-dns.test"), had - 1}).Changed || serial() != had {
		t.Error("raised past an older serial")
	}
	w.must(RaiseSerial{name("p-dns.test"), had})
	if serial() != had+1 {
		t.Errorf("%d, want %d", serial(), had+1)
	}
	far := serial() + 1<<31 - 1
	w.must(RaiseSerial{name("p-dns.test"), far})
	w.must(RaiseSerial{name("p-dns.test"), far})
	if serial() != far+1 {
		t.Errorf("%d, want %d", serial(), far+1)
	}
	w.refuse(RaiseSerial{name("nowhere.test"), 1}, apply.KindNotFound, "zone")
}
