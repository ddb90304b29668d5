package leader

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
)

// addNestedZones adds a delegated domain and count others inside it, and returns the outer one first.
// All count as found, but the customer's DNS has no delegation.
func (tc *testCluster) addNestedZones(tenant string, count int) (ids []state.ID) {
	tc.apply(accounts.AddTenant{ID: tenant, Name: tenant})
	for i := range count + 1 {
		name := parseName(tc.t, "send."+tenant+".test.")
		if i > 0 {
			name = parseName(tc.t, fmt.Sprintf("n%d.send.%s.test.", i, tenant))
		}
		var id state.ID
		binary.BigEndian.PutUint64(id[:8], uint64(tc.State().DomainCount()+1)*0x9e3779b97f4a7c15)
		tc.apply(state.AddDomain{
			ID: id, Name: name, Mode: zone.ModeDelegated, Tenant: tenant, Pool: "default",
			RegisteredDomain: registrableDomainOf(name), PurchasedDomain: registrableDomainOf(name),
			Keys: []keys.Key{{Payload: "v=DKIM1; k=rsa; p=" + id.String(), SealedPrivateKey: []byte("sealed")}},
		})
		tc.recordDelegation(id, health.Good)
		ids = append(ids, id)
	}
	return ids
}

// recordDelegation stores a requested check that has the same result for all NS records.
func (tc *testCluster) recordDelegation(id state.ID, result health.Result) {
	d := tc.domain(id)
	check := health.Check{Requested: true, Findings: []health.Finding{{Subject: health.Servers, Result: health.Good}}}
	for i := range d.Servers {
		found := health.Finding{Subject: health.Delegation(i), Result: result}
		found.Advice.Code = health.CodeRecordMissing
		check.Findings = append(check.Findings, found)
	}
	tc.apply(state.NewDNSCheck(d, check))
}

// A tenant removes and restores its delegation again and again, in less time than a scheduled check
// needs to confirm a failure.
func TestChecksOfInnerZonesAreChargedToTenant(t *testing.T) {
	withTestCluster(t, func(t *testing.T, tc *testCluster) {
		const numInner = 40
		tc.apply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.53")}},
			platform.PutNameServer{Label: "ns2", Addresses: []netip.Addr{netip.MustParseAddr("198.51.100.53")}})
		flapping, bystander := tc.addNestedZones("flapping", numInner), tc.addNestedZones("bystander", 2)
		time.Sleep(day)
		tc.startTerm()
		time.Sleep(time.Second / 2) // between two rounds
		removeDelegation := func(ids []state.ID) (numNoticed int) {
			for _, id := range ids {
				tc.recordDelegation(id, health.Good)
			}
			time.Sleep(time.Second)
			tc.recordDelegation(ids[0], health.Bad)
			time.Sleep(2 * time.Second)
			for _, id := range ids[1:] {
				if !tc.domain(id).Health().HasProof() {
					numNoticed++
				}
			}
			return numNoticed
		}
		start, total := time.Now(), 0
		for range innerCheckBurst/numInner + 5 {
			total += removeDelegation(flapping)
		}
		limit := innerCheckBurst + int(time.Since(start).Seconds())/innerCheckInterval
		if total < innerCheckBurst || total > limit {
			t.Errorf("%d checks of inner zones counted at once, want %d to %d", total, innerCheckBurst, limit)
		}
		if n := removeDelegation(bystander); n != 2 {
			t.Errorf("%d inner zones of another tenant were checked at once, want 2", n)
		}
		time.Sleep(numInner * innerCheckInterval * time.Second)
		if n := removeDelegation(flapping); n != numInner {
			t.Errorf("%d inner zones were checked at once after a pause, want %d", n, numInner)
		}
	})
}
