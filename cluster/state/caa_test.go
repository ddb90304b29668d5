package state

import (
	"testing"

	"authd/cluster/state/platform"
	"authd/zone"
)

func TestPoolNamesCAsForItsLinkHosts(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme"))
	s := spec()
	s.CAA = []string{"other.example", "ca.example; accounturi=https://ca.example/1"}
	w.must(platform.PutPool{ID: "default", Spec: s})
	target := w.domain(tok(1)).Targets.Tracking.Name.String()
	if set, ok := w.served(tok(1), target, zone.TypeCAA); !ok || len(set.Data) != 2 {
		t.Errorf("the link host has %v", set)
	}
	if w.do(platform.PutPool{ID: "default", Spec: s}).Changed {
		t.Error("the same CAs are a change")
	}
}
