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

func fakeTSIGSecret(label string, fill byte) *nodes.Secret {
	return &nodes.Secret{
		Name:   platform.SecondarySecretName(label),
		Sealed: bytes.Repeat([]byte{fill}, keys.SealedOverhead+32),
	}
}

func newPutSecondary(label, address string) platform.PutSecondary {
	return platform.PutSecondary{
		Name:                 label,
		Addresses:            []netip.Addr{netip.MustParseAddr(address)},
		Secret:               fakeTSIGSecret(label, 1),
		ServesDelegatedZones: false,
		SignsZones:           false,
		NotifyTargets:        nil,
	}
}

// platformRRsetText returns the values of an RRset in a platform zone, separated by spaces.
func platformRRsetText(t *testing.T, st State, apex, owner string, typ zone.Type) string {
	t.Helper()
	p, ok := st.PlatformConfig().ZoneByApex(mustName(apex))
	if !ok {
		t.Fatalf("platform zone %s not found", apex)
	}
	for _, s := range p.ServedRRsets() {
		if s.Owner == mustName(owner) && s.Type == typ {
			return strings.Join(s.Values(), " ")
		}
	}
	return ""
}

// A restore keeps the current secondaries, because they are still running and registrars still list
// them. A new cluster has none of its own, so it takes those of the backup.
func TestRestoreKeepsSecondaries(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newPutSecondary("removed", "203.0.113.53"))
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []zone.RRset{mustRRset("www.p-dns.test", zone.TypeA, 300, "192.0.2.1")},
	})
	backup := f.st
	f.mustApply(platform.RecordParentStatus{Apex: mustName("p-dns.test"), HasDS: true, AllServersSign: true})
	f.mustApply(platform.RemoveSecondary{Name: "removed", Immediate: true})
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []zone.RRset{{Owner: mustName("www.p-dns.test"), Type: zone.TypeA}},
	})
	f.mustApply(newPutSecondary("www", "203.0.113.54"))
	f.mustApply(newPutSecondary("added", "203.0.113.55"))
	f.mustApply(platform.RecordSecondaryStatus{Name: "added", ListedInNS: new(true)})
	names := func(st State) (all []string) {
		for s := range st.PlatformConfig().Secondaries() {
			all = append(all, s.Name)
			if _, ok := st.Nodes().Secret(platform.SecondarySecretName(s.Name)); !ok {
				t.Errorf("secondary %s has no TSIG secret", s.Name)
			}
		}
		if want := len(all); want != len(st.Nodes().Secrets()) {
			t.Errorf("got %d secrets, want %d, one per secondary", len(st.Nodes().Secrets()), want)
		}
		return all
	}
	next := mustRestore(t, backup, f.st, f.st)
	if got := names(next); !slices.Equal(got, []string{"added"}) {
		t.Errorf("secondaries after a restore in the same cluster = %v, want [added]", got)
	}
	got := platformRRsetText(t, next, "p-dns.test", "p-dns.test", zone.TypeNS)
	if !strings.HasSuffix(got, " added.p-dns.test.") {
		t.Errorf("NS records = %s, want added.p-dns.test. last", got)
	}
	dnssecStatus := func(st State) [2]bool {
		p, _ := st.PlatformConfig().ZoneByApex(mustName("p-dns.test"))
		return [2]bool{p.HasDS && p.DSChangedAt != 0, p.AllServersSignSince != 0}
	}
	if got := dnssecStatus(next); got != [2]bool{true, true} {
		t.Errorf("DS and fully signed status after the restore = %v, want both kept", got)
	}
	fresh := Empty()
	if got := names(mustRestore(t, backup, fresh, fresh)); !slices.Equal(got, []string{"removed"}) {
		t.Errorf("secondaries after a restore in a new cluster = %v, want [removed]", got)
	}
}

func TestBoundTargetCannotOverlapSecondary(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newPutSecondary("backup", "203.0.113.53"))
	for _, owner := range []string{"backup.p-dns.test", "x.y.backup.p-dns.test"} {
		c := newAddDomain(testID(1), "first.test", zone.ModeCNAME, "acme")
		c.BoundTargets.Bounce = mustName(owner)
		f.mustReject(c, apply.KindConflict, "cname_targets.bounce", "secondary backup")
	}
	bound := newAddDomain(testID(1), "first.test", zone.ModeCNAME, "acme")
	bound.BoundTargets.Bounce = mustName("rp.mail.p-dns.test")
	f.mustApply(bound)
	f.mustReject(newPutSecondary("mail", "203.0.113.54"), apply.KindConflict, "name", testID(1).String())
	f.mustReject(newPutSecondary(testID(7).String(), "203.0.113.54"), apply.KindInvalid, "name", "ID")
}

func TestRaiseSerial(t *testing.T) {
	f := newFixture(t)
	serial := func() uint32 { p, _ := f.st.PlatformConfig().ZoneByApex(mustName("p-dns.test")); return p.Serial }
	initial := serial()
	if f.mustApply(RaiseSerial{mustName("p-dns.test"), initial - 1}).Changed || serial() != initial {
		t.Error("RaiseSerial with an older serial changed the zone")
	}
	f.mustApply(RaiseSerial{mustName("p-dns.test"), initial})
	if serial() != initial+1 {
		t.Errorf("serial = %d, want %d", serial(), initial+1)
	}
	far := serial() + 1<<31 - 1
	f.mustApply(RaiseSerial{mustName("p-dns.test"), far})
	f.mustApply(RaiseSerial{mustName("p-dns.test"), far})
	if serial() != far+1 {
		t.Errorf("serial = %d, want %d", serial(), far+1)
	}
	f.mustReject(RaiseSerial{mustName("nowhere.test"), 1}, apply.KindNotFound, "zone")
}
