package state

import (
	"slices"
	"strings"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// wildcardTarget returns the first label of the name to which the customer must point
// *._domainkey, or "" if the customer is not asked for that record.
func wildcardTarget(d *Domain) string {
	for _, r := range d.CustomerRecords() {
		if strings.HasPrefix(r.Owner.Host(), "*._domainkey.") {
			return r.Target.FirstLabel()
		}
	}
	return ""
}

func TestWildcardTarget(t *testing.T) {
	enable := func(s *platform.PoolSpec) { s.AskForDKIMWildcard = true }
	tests := []struct {
		name      string
		pool      func(*platform.PoolSpec)
		mode      zone.Mode
		selectors []string
		want      string
	}{
		{"default", func(*platform.PoolSpec) {}, zone.ModeCNAME, nil, ""},
		{"enabled", enable, zone.ModeCNAME, nil, "ext"},
		{"three chosen selectors", enable, zone.ModeCNAME, []string{"a", "b", "c"}, "ext"},
		{"two chosen selectors", enable, zone.ModeCNAME, []string{"a", "b"}, "ext"},
		{"delegated", enable, zone.ModeDelegated, nil, ""},
		{"two algorithms", func(s *platform.PoolSpec) {
			s.AskForDKIMWildcard = true
			s.RotationPolicy.Algorithms = []keys.Algorithm{keys.RSA2048, keys.Ed25519}
		}, zone.ModeCNAME, nil, "ext"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			pool := testPoolSpec()
			tt.pool(&pool)
			f.mustApply(platform.PutPool{ID: "other", Spec: pool})
			c := newAddDomain(testID(1), "mail.customer.test", tt.mode, "acme")
			c.Pool = "other"
			c.CustomerNames.DKIMSelectors = tt.selectors
			if len(pool.RotationPolicy.Algorithms) > 1 {
				c.StandbyKeys = nil
				c.ActiveKeys = append(c.ActiveKeys, keys.Material{Algorithm: keys.Ed25519, SealedForKeyID: 2, Payload: "v=DKIM1; k=ed25519; p=E", SealedPrivateKey: []byte("sealed")})
			}
			f.mustApply(c)
			if got := wildcardTarget(f.domain(c.ID)); got != tt.want {
				t.Errorf("wildcard target = %q, want %q", got, tt.want)
			}
		})
	}
}

// Moving to another pool adds or removes only the wildcard. The other records and the domain's
// state do not change.
func TestPoolMoveAddsOrRemovesDKIMWildcard(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	pool := testPoolSpec()
	pool.AskForDKIMWildcard = true
	f.mustApply(platform.PutPool{ID: "wild", Spec: pool})
	c := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
	f.mustApply(c)
	f.mustApply(f.newDNSCheck(c.ID, StatusFound, StatusFound, StatusFound, StatusFound, StatusFound))
	named := f.domain(c.ID).CustomerRecords()

	check := func(step string, want ...RecordStatus) {
		t.Helper()
		d := f.domain(c.ID)
		records := d.CustomerRecords()
		var got []RecordStatus
		for _, r := range records {
			got = append(got, d.Observation(r).Status)
		}
		if !slices.Equal(got, want) || !slices.Equal(records[:len(named)], named) {
			t.Errorf("%s: records %v have the statuses %v, want %v", step, OwnerNames(records), got, want)
		}
		if d.State != DomainVerified || !d.isValid() {
			t.Errorf("%s: state = %s, isValid() = %t; want verified, true", step, d.State, d.isValid())
		}
	}
	f.mustApply(PatchDomain{ID: c.ID, Pool: new("wild")})
	check("moved in", StatusFound, StatusFound, StatusFound, StatusFound, StatusFound, StatusUnknown)
	f.mustApply(f.newDNSCheck(c.ID, StatusFound, StatusFound, StatusFound, StatusFound, StatusFound, StatusMissing))
	check("checked", StatusFound, StatusFound, StatusFound, StatusFound, StatusFound, StatusMissing)
	f.mustApply(PatchDomain{ID: c.ID, Pool: &c.Pool})
	check("moved out", StatusFound, StatusFound, StatusFound, StatusFound, StatusFound)
	f.mustApply(f.newDNSCheck(c.ID, StatusFound, StatusFound, StatusFound, StatusMissing, StatusFound))
	check("checked again", StatusFound, StatusFound, StatusFound, StatusMissing, StatusFound)
	f.mustApply(platform.PutPool{ID: c.Pool, Spec: pool})
	check("pool changed", StatusFound, StatusFound, StatusFound, StatusMissing, StatusFound, StatusUnknown)
}
