package leadertest

import (
	"context"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"authd/zone"
	"authd/zone/dnsdata"
)

const DefaultDelegation = "ns1=192.0.2.53 ns2=192.0.2.54"

// ParentServerWith returns a server of the zone "test." with the given delegation. That is a list
// of name servers and their addresses, such as "ns1=192.0.2.53 ns2=192.0.2.54".
func ParentServerWith(t testing.TB, delegation string) zone.ParentServer {
	t.Helper()
	s := zone.ParentServer{Server: "a.nic.test./192.0.2.11"}
	for field := range strings.FieldsSeq(delegation) {
		host, addresses, _ := strings.Cut(field, "=")
		if !strings.Contains(host, ".") {
			host += ".p-dns.test."
		}
		name := parseName(t, host)
		s.NS = append(s.NS, name)
		for a := range strings.SplitSeq(addresses, ",") {
			if a != "" {
				s.Glue = append(s.Glue, zone.Glue{Name: name, Address: netip.MustParseAddr(a)})
			}
		}
	}
	return s
}

// ParentZones simulates the parents of the platform zones, and the servers to which they
// delegate.
type ParentZones struct {
	mu        sync.Mutex
	DownZones map[dnsdata.Name]bool
}

func (f *ParentZones) SetDown(apex dnsdata.Name, down bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.DownZones[apex] = down
}

func (f *ParentZones) QueryParent(_ context.Context, apex dnsdata.Name) (zone.ParentView, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := zone.ParentView{Parent: apex.Parent(), Servers: []zone.ParentServer{{Server: "a.nic.test./192.0.2.11"}}}
	if f.DownZones[apex] {
		return v, nil
	}
	ns, err := apex.Child("ns1")
	if err != nil {
		return v, err
	}
	addr := netip.MustParseAddr("192.0.2.53")
	v.Servers[0].NS = []dnsdata.Name{ns}
	v.Servers[0].Glue = []zone.Glue{{Name: ns, Address: addr}}
	v.Hosts = []zone.ParentHost{{Address: addr, Primary: ns}}
	return v, nil
}
