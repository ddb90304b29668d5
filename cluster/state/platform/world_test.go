package platform

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/cluster/state/apply/applytest"
	"authd/cluster/state/nodes"
	"authd/keys"
	"authd/zone"
)

// world has platform zones p-dns.test and p-dns.example, ns1 and ns2, and the pool "default". It is the Writer of the rules.
type world struct {
	*applytest.Env
	z       *Config
	secrets nodes.Nodes
	tenants []string
	// domains have IDs by their names, and bound by the names in platform zones that an admin bound to them.
	domains, bound map[zone.Name]string
	// ended are names that were bound to domains that ended.
	ended []zone.Name
}

// records are what an operator sets in a platform zone.
type records struct {
	apex zone.Name
	sets []zone.RRset
}

func newWorld(t *testing.T) *world {
	w := emptyWorld(t)
	w.MustApply(PutZone{Apex: name("p-dns.test"), Contact: name("hostmaster.p-dns.test")})
	w.MustApply(PutZone{Apex: name("p-dns.example"), Contact: name("hostmaster.p-dns.test")})
	w.MustApply(PutNameServer{Label: "ns1", Addresses: addresses("192.0.2.53", "2001:db8::53")})
	w.MustApply(PutNameServer{Label: "ns2", Addresses: addresses("198.51.100.53")})
	w.MustApply(PutPool{ID: "default", Spec: spec()})
	return w
}

func emptyWorld(t *testing.T) *world {
	w := &world{z: new(Config), tenants: []string{"acme", "zeta"}, domains: map[zone.Name]string{}, bound: map[zone.Name]string{}}
	w.Env = &applytest.Env{T: t, Now: applytest.StartTime, Apply: w.apply, Checksum: w.sum}
	return w
}

func (w *world) sum() apply.Checksum {
	return w.z.Checksum() + apply.HashObject(apply.SeedHeader, w.z.SnapshotHeader()) + apply.HashObject(apply.SeedHeader, w.secrets.SnapshotHeader())
}

func (w *world) apply(_ *applytest.Env, c any) (changed bool, r *apply.Rejection) {
	switch c := c.(type) {
	case PutZone:
		return w.z.PutZone(w, c)
	case RemoveZone:
		return w.z.RemoveZone(w, c)
	case RecordParentStatus:
		return w.z.RecordParentStatus(w, c)
	case PutNameServer:
		return w.z.PutNameServer(w, c)
	case RemoveNameServer:
		return w.z.RemoveNameServer(w, c)
	case PutSecondary:
		return w.z.PutSecondary(w, c)
	case RemoveSecondary:
		return w.z.RemoveSecondary(w, c)
	case RecordSecondaryStatus:
		return w.z.RecordSecondaryStatus(w, c)
	case PutPool:
		return w.z.PutPool(w, c)
	case SetPoolTenant:
		return w.z.SetPoolTenant(w, c)
	case RemovePool:
		return w.z.RemovePool(w, c)
	case records:
		return w.z.PutRecords(w, c.apex, c.sets...)
	case Settings:
		r = w.z.SetSettings(w, c.WithDerivedPolicy(w.z.Settings()))
		return r == nil, r
	}
	panic(fmt.Sprintf("no command: %T", c))
}

func (w *world) HasTenant(id string) bool     { return slices.Contains(w.tenants, id) }
func (w *world) Secrets() *nodes.Nodes        { return &w.secrets }
func (w *world) IsDomainID(label string) bool { return len(label) == 26 }
func (w *world) WasBound(n zone.Name) bool    { return slices.Contains(w.ended, n) }
func (w *world) ZoneChanged(_, _ *Zone)       {}
func (w *world) PoolChanged(_, _ *Pool)       {}
func (w *world) OverlappingDomains(apex zone.Name) (in []string) {
	for n, id := range w.domains {
		if n.In(apex) || apex.In(n) {
			in = append(in, id)
		}
	}
	return in
}

func (w *world) DomainsBoundTo(n zone.Name, below bool) (to []string) {
	for b, id := range w.bound {
		if b == n || below && b.In(n) {
			to = append(to, id)
		}
	}
	return to
}

func (w *world) later(seconds int64) { w.Now += seconds }

// check reads the data as a node that starts would, and compares all answers.
func (w *world) check() {
	w.T.Helper()
	var again Config
	ok := again.LoadHeader(w.z.SnapshotHeader())
	for p := range w.z.AllZones() {
		next := *p
		ok = ok && again.LoadZone(&next)
	}
	for s := range w.z.NameServers() {
		ok = ok && again.LoadNameServer(s)
	}
	for p := range w.z.Pools() {
		next := *p
		ok = ok && again.LoadPool(&next)
	}
	if err := again.Render(w.StorageVersion()); !ok || err != nil || again.Checksum() != w.z.Checksum() {
		w.T.Fatalf("a snapshot is read as other data, or refused: %t, %v", ok, err)
	}
	for p := range w.z.AllZones() {
		if read, _ := again.ZoneByApex(p.Apex); fmt.Sprint(read.ServedRRsets()) != fmt.Sprint(p.ServedRRsets()) {
			w.T.Errorf("%s has other answers after a snapshot", p.Apex)
		}
	}
}

// answers are what a platform zone has for a name and type, as text.
func (w *world) answers(apex, owner string, typ zone.Type) string {
	w.T.Helper()
	p, ok := w.z.ZoneByApex(name(apex))
	if !ok {
		w.T.Fatalf("no platform zone %s", apex)
	}
	for _, s := range p.ServedRRsets() {
		if s.Owner == name(owner) && s.Type == typ {
			return strings.Join(s.Values(), " ")
		}
	}
	return ""
}

// recordsAt shows the records of p-dns.test at a name and below it.
func (w *world) recordsAt(host string) string {
	w.T.Helper()
	p, _ := w.z.ZoneByApex(name("p-dns.test"))
	var list []string
	for _, s := range p.ServedRRsets() {
		if s.Owner.In(name(host)) {
			for _, data := range s.Data {
				list = append(list, fmt.Sprintf("%s %s %q", s.Owner.Host(), s.Type, data))
			}
		}
	}
	slices.Sort(list)
	return strings.Join(list, "\n")
}

func spec() PoolSpec {
	return PoolSpec{
		SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all",
		MX:                []zone.MX{{Preference: 10, Host: name("mx1.p-dns.test")}},
		TrackingAddresses: addresses("192.0.2.80"),
		Policy:            keys.DefaultPolicy(),
	}
}

func secondaryOf(label, address string) PutSecondary {
	return PutSecondary{Name: label, Addresses: addresses(address), Secret: secretOf(label)}
}

func secretOf(label string) *nodes.Secret {
	return &nodes.Secret{Name: SecondarySecretName(label), Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32)}
}

func addresses(texts ...string) (list []netip.Addr) {
	for _, text := range texts {
		list = append(list, netip.MustParseAddr(text))
	}
	return list
}

func name(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}

func rrset(owner string, typ zone.Type, ttl uint32, values ...string) zone.RRset {
	s, err := zone.ParseRRset(name(owner), typ, ttl, values)
	if err != nil {
		panic(err)
	}
	return s
}
