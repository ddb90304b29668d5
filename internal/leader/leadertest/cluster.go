package leadertest

import (
	"encoding/binary"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"authd/internal/dnscheck"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
)

// A Cluster is a [Node] with customers, whose DNS it simulates.
type Cluster struct {
	*Node
	T           testing.TB
	CustomerDNS *CustomerDNS
	// Prober is what the DNS checks of the next term should use. At first, it is CustomerDNS.
	Prober dnscheck.Prober
	// HasTerm must be set once jobs run, which then share a synctest bubble with the test.
	HasTerm bool
}

// NewCluster returns a cluster with two platform zones, a pool and no domains.
func NewCluster(t testing.TB) *Cluster {
	t.Helper()
	n := NewNode(t, state.MaxStorageVersion)
	n.Apply(
		state.SetSettings{Settings: state.Settings{ClusterID: "test", Brand: "acme"}},
		platform.PutZone{Apex: parseName(t, "p-dns.example."), Contact: parseName(t, "hostmaster.p-dns.test.")},
		platform.PutPool{ID: "default", Spec: platform.PoolSpec{
			SPF: []string{"ip4:192.0.2.0/24"}, SPFAll: "~all", RotationPolicy: keys.DefaultPolicy(),
			MX: []zone.MX{{Preference: 10, Host: parseName(t, "mx.p-dns.test.")}},
		}},
	)
	dns := newCustomerDNS(1)
	return &Cluster{Node: n, T: t, CustomerDNS: dns, Prober: dns}
}

// AddDomains adds count domains in CNAME mode to tenant, each below its own registrable domain. If
// verified is set, they are verified and have all their records.
func (tc *Cluster) AddDomains(tenant string, count int, verified bool) (ids []state.ID) {
	tc.T.Helper()
	return tc.AddNamedDomains(tenant, count, verified, func(i int) string {
		return fmt.Sprintf("send.%s%d.test.", tenant, i)
	})
}

// AddNamedDomains is like AddDomains, with names chosen by nameOf. The IDs are spread evenly, as in
// production.
func (tc *Cluster) AddNamedDomains(tenant string, count int,
	verified bool, nameOf func(i int) string) (ids []state.ID) {
	tc.T.Helper()
	if tc.HasTerm {
		synctest.Wait() // the leader must not see the temporary settings
	}
	if _, ok := tc.State().Accounts().Tenant(tenant); !ok {
		tc.Apply(accounts.AddTenant{ID: tenant, Name: tenant})
	}
	// Without verification, a new domain's records count as found, and its key signs at once.
	settings := tc.State().Settings()
	defer tc.Apply(state.SetSettings{Settings: settings})
	settings.VerificationDisabled = verified
	tc.Apply(state.SetSettings{Settings: settings})
	for i := range count {
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(tc.State().DomainCount()+1)*0x9e3779b97f4a7c15)
		binary.BigEndian.PutUint64(id[8:], uint64(i)+1)
		name := parseName(tc.T, nameOf(i))
		tc.Apply(state.AddDomain{
			ID: id, Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
			RegisteredDomain: RegistrableDomainOf(name), PurchasedDomain: RegistrableDomainOf(name),
			Keys: []keys.Key{{Payload: "v=DKIM1; k=rsa; p=" + id.String(), SealedPrivateKey: []byte("sealed")}},
		})
		ids = append(ids, id)
		if verified {
			tc.AddCustomerRecords(id)
			answered := []health.Finding{{Subject: health.Servers, Result: health.Good}, {Subject: health.Policy, Result: health.Good}}
			tc.Apply(state.NewDNSCheck(tc.Domain(id), health.Check{Findings: answered}))
		}
	}
	return ids
}

// AddCustomerRecords simulates the customer adding all required records.
func (tc *Cluster) AddCustomerRecords(id state.ID) {
	d, _ := tc.State().Domain(id)
	tc.CustomerDNS.Locked(func() {
		for _, r := range d.CustomerRecords() {
			tc.CustomerDNS.CnameTargetByName[r.Owner] = r.Target
		}
		delete(tc.CustomerDNS.ZonesWithRecordsRemoved, RegistrableDomainOf(d.Name))
	})
}

func (tc *Cluster) Domain(id state.ID) *state.Domain {
	d, _ := tc.State().Domain(id)
	return d
}

// RemoveCustomerRecords simulates the customer removing all records.
func (tc *Cluster) RemoveCustomerRecords(id state.ID) {
	d, _ := tc.State().Domain(id)
	tc.CustomerDNS.Locked(func() { tc.CustomerDNS.ZonesWithRecordsRemoved[RegistrableDomainOf(d.Name)] = true })
}

func (tc *Cluster) StateOf(id state.ID) state.DomainState {
	d, ok := tc.State().Domain(id)
	if !ok {
		return 0
	}
	return d.State
}

func (tc *Cluster) CanSend(id state.ID) bool { return tc.Domain(id).Problems().CanSend() }

// WaitFor fails the test unless done reports true within the limit.
func (tc *Cluster) WaitFor(limit time.Duration, what string, done func() bool) time.Duration {
	tc.T.Helper()
	start := time.Now()
	for !done() {
		if time.Since(start) > limit {
			tc.T.Fatalf("waited more than %s for %s", limit, what)
		}
		time.Sleep(time.Second)
	}
	return time.Since(start)
}

// NumScaledDomains returns the size of the tests with many domains.
func NumScaledDomains() int {
	quick := 3000
	if !testenv.Integration {
		quick = 1000
	}
	return testenv.Size(quick, 100_000)
}

func (tc *Cluster) SetSuspended(tenant string, isSuspended bool) {
	tc.Apply(accounts.PatchTenant{ID: tenant, Suspended: &isSuspended})
}
