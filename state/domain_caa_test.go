package state

import (
	"testing"

	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

func TestPoolCAAServedForTrackingHosts(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	s := testPoolSpec()
	s.CAA = []string{"other.example", "ca.example; accounturi=https://ca.example/1"}
	f.mustApply(platform.PutPool{ID: "default", Spec: s})
	target := f.domain(testID(1)).Targets.Tracking.Name.String()
	if set, ok := f.servedRRset(testID(1), target, dnsdata.TypeCAA); !ok || len(set.Data) != 2 {
		t.Errorf("CAA at the tracking host = %v, want two records", set)
	}
	if f.apply(platform.PutPool{ID: "default", Spec: s}).Changed {
		t.Error("repeated PutPool: Changed = true, want false")
	}
}
