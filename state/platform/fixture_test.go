package platform

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/keys"
	"authd/state/apply"
	"authd/state/apply/applytest"
	"authd/state/internal/cow"
	"authd/state/nodes"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A fixture is a Config together with a fake Writer. newFixture adds the zones p-dns.test and
// p-dns.example, the name servers ns1 and ns2, and the pool "default".
type fixture struct {
	*applytest.Env
	cfg     *Config
	secrets nodes.Nodes
	// domainIDByName maps domain names to IDs, and domainIDByBoundName maps names in platform zones
	// to the IDs of the domains to which they are bound.
	domainIDByName, domainIDByBoundName map[dnsdata.Name]string
	// tombstonedNames lists the names that were bound to deleted domains.
	tombstonedNames []dnsdata.Name
}

// putRecordsCommand is a test command that calls Config.PutRecords.
type putRecordsCommand struct {
	apex dnsdata.Name
	sets []dnsdata.RRset
}

func newFixture(t *testing.T) *fixture {
	f := newEmptyFixture(t)
	f.MustApply(PutZone{Apex: mustName("p-dns.test"), Contact: mustName("hostmaster.p-dns.test")})
	f.MustApply(PutZone{Apex: mustName("p-dns.example"), Contact: mustName("hostmaster.p-dns.test")})
	f.MustApply(PutNameServer{Label: "ns1", Addresses: mustAddresses("192.0.2.53", "2001:db8::53")})
	f.MustApply(PutNameServer{Label: "ns2", Addresses: mustAddresses("198.51.100.53")})
	f.MustApply(PutPool{ID: "default", Spec: defaultPoolSpec()})
	return f
}

func newEmptyFixture(t *testing.T) *fixture {
	f := &fixture{cfg: new(Config), domainIDByName: map[dnsdata.Name]string{}, domainIDByBoundName: map[dnsdata.Name]string{}}
	f.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: f.apply, Checksum: f.checksum}
	return f
}

func (f *fixture) checksum() apply.Checksum {
	return f.cfg.Checksum() + apply.HashObject(apply.SeedHeader, f.cfg.SnapshotHeader()) +
		apply.HashObject(apply.SeedHeader, f.secrets.SnapshotHeader())
}

func (f *fixture) apply(_ *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	saved := *f.cfg
	*f.cfg = saved.Fork(new(cow.ForkID))
	defer func() {
		if r != nil {
			*f.cfg = saved // as package state does
		}
	}()
	switch c := c.(type) {
	case PutZone:
		return f.cfg.PutZone(f, c)
	case RemoveZone:
		return f.cfg.RemoveZone(f, c)
	case RecordParentStatus:
		return f.cfg.RecordParentStatus(f, c)
	case RecordPublishedNodes:
		return f.cfg.RecordPublishedNodes(f, c)
	case PutNameServer:
		return f.cfg.PutNameServer(f, c)
	case RemoveNameServer:
		return f.cfg.RemoveNameServer(f, c)
	case PutSecondary:
		return f.cfg.PutSecondary(f, c)
	case RemoveSecondary:
		return f.cfg.RemoveSecondary(f, c)
	case RecordSecondaryStatus:
		return f.cfg.RecordSecondaryStatus(f, c)
	case PutPool:
		return f.cfg.PutPool(f, c)
	case RemovePool:
		return f.cfg.RemovePool(f, c)
	case putRecordsCommand:
		return f.cfg.PutRecords(f, c.apex, c.sets...)
	case Settings:
		r = f.cfg.SetSettings(f, c.WithDerivedDMARCPolicyName(f.cfg.Settings()))
		return r == nil, r
	}
	panic(fmt.Sprintf("unknown command type %T", c))
}

func (f *fixture) HoldsPrivateKeys(string) bool { return true }
func (f *fixture) Secrets() *nodes.Nodes        { return &f.secrets }
func (f *fixture) IsDomainID(label string) bool { return len(label) == 26 }
func (f *fixture) WasBound(n dnsdata.Name) bool { return slices.Contains(f.tombstonedNames, n) }
func (f *fixture) ZoneChanged(_, _ *Zone)       {}
func (f *fixture) PoolChanged(_, _ *Pool)       {}
func (f *fixture) OverlappingDomains(apex dnsdata.Name) (ids []string) {
	for n, id := range f.domainIDByName {
		if n.In(apex) || apex.In(n) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (f *fixture) DomainsBoundTo(n dnsdata.Name, below bool) (ids []string) {
	for b, id := range f.domainIDByBoundName {
		if b == n || below && b.In(n) {
			ids = append(ids, id)
		}
	}
	return ids
}

func (f *fixture) advanceClock(seconds int64) { f.Now += seconds }

// checkSnapshotRoundTrip verifies that the data and all answers survive a round trip through a
// snapshot.
func (f *fixture) checkSnapshotRoundTrip() {
	f.T.Helper()
	var loaded Config
	ok := loaded.LoadHeader(f.cfg.SnapshotHeader())
	for p := range f.cfg.AllZones() {
		next := *p
		ok = ok && loaded.LoadZone(&next)
	}
	for s := range f.cfg.NameServers() {
		ok = ok && loaded.LoadNameServer(s)
	}
	for p := range f.cfg.Pools() {
		next := *p
		ok = ok && loaded.LoadPool(&next)
	}
	if err := loaded.Render(f.StorageVersion()); !ok || err != nil || loaded.Checksum() != f.cfg.Checksum() {
		f.T.Fatalf("snapshot round trip: valid = %t, Render() = %v, want true, nil and an unchanged checksum", ok, err)
	}
	for p := range f.cfg.AllZones() {
		if got, _ := loaded.ZoneByApex(p.Apex); fmt.Sprint(got.ServedRRsets()) != fmt.Sprint(p.ServedRRsets()) {
			f.T.Errorf("RRsets of %s after snapshot round trip = %v, want %v",
				p.Apex, got.ServedRRsets(), p.ServedRRsets())
		}
	}
}

// lookup returns the space-separated values of an RRset in the platform zone apex.
func (f *fixture) lookup(apex, owner string, typ dnsdata.Type) string {
	f.T.Helper()
	p, ok := f.cfg.ZoneByApex(mustName(apex))
	if !ok {
		f.T.Fatalf("no platform zone %s", apex)
	}
	for _, s := range p.ServedRRsets() {
		if s.Owner == mustName(owner) && s.Type == typ {
			return strings.Join(s.Values(), " ")
		}
	}
	return ""
}

// recordsAtOrBelow returns the records of p-dns.test at and below host, one per line.
func (f *fixture) recordsAtOrBelow(host string) string {
	f.T.Helper()
	p, _ := f.cfg.ZoneByApex(mustName("p-dns.test"))
	var list []string
	for _, s := range p.ServedRRsets() {
		if s.Owner.In(mustName(host)) {
			for _, data := range s.Data {
				list = append(list, fmt.Sprintf("%s %s %q", s.Owner.Host(), s.Type, data))
			}
		}
	}
	slices.Sort(list)
	return strings.Join(list, "\n")
}

func defaultPoolSpec() PoolSpec {
	return PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: mustName("mx1.p-dns.test")}},
		TrackingAddresses: mustAddresses("192.0.2.80"),
		RotationPolicy:    keys.DefaultPolicy(),
	}
}

func newPutSecondary(label, address string) PutSecondary {
	return PutSecondary{Name: label, Addresses: mustAddresses(address), Secret: tsigSecret(label)}
}

func tsigSecret(label string) *nodes.Secret {
	return &nodes.Secret{Name: SecondarySecretName(label), Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)}
}

func mustAddresses(texts ...string) (list []netip.Addr) {
	for _, text := range texts {
		list = append(list, netip.MustParseAddr(text))
	}
	return list
}

func mustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

func mustRRset(owner string, typ dnsdata.Type, ttl uint32, values ...string) dnsdata.RRset {
	s, err := dnsdata.ParseRRset(mustName(owner), typ, ttl, values)
	if err != nil {
		panic(err)
	}
	return s
}
