package state

import (
	"bytes"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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
func platformRRsetText(t *testing.T, st State, apex, owner string, typ dnsdata.Type) string {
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

// Secondaries change nothing after a restore.
func TestRestoreKeepsSecondaries(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newPutSecondary("backup1", "203.0.113.53"))
	f.mustApply(platform.RecordSecondaryStatus{Name: "backup1", ListedInNS: new(true)})
	f.mustApply(platform.RecordParentStatus{Apex: mustName("p-dns.test"), HasDS: true, AllServersSign: true})
	next := mustRestore(t, f.st, f.now)
	want, _ := f.st.Nodes().Secret(platform.SecondarySecretName("backup1"))
	if got, ok := next.Nodes().Secret(want.Name); !ok || !slices.Equal(got.Sealed, want.Sealed) {
		t.Errorf("TSIG secret after the restore = %v, want %v", got, want)
	}
	got := platformRRsetText(t, next, "p-dns.test", "p-dns.test", dnsdata.TypeNS)
	if !strings.HasSuffix(got, " backup1.p-dns.test.") {
		t.Errorf("NS records = %s, want backup1.p-dns.test. last", got)
	}
	if p, _ := next.PlatformConfig().ZoneByApex(mustName("p-dns.test")); !p.HasDS || p.AllServersSignSince == 0 {
		t.Errorf("zone after the restore = %+v, want its DNSSEC status kept", p)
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
