package state

import (
	"testing"

	"authd/keys"
	"authd/zone"
)

// signingSelector returns the selector of the key that signs for the domain, or "" if none does.
func (f *fixture) signingSelector(id ID) string {
	d := f.domain(id)
	if k, ok := d.Ring().ActiveKey(keys.RSA2048); ok && f.st.CanSign(d) {
		return d.Selector(k)
	}
	return ""
}

// If the customer's zone is signed with NSEC, a resolver may answer NXDOMAIN from its cache for
// names that it has never queried (RFC 8198).
func TestFirstKeyWaitsForAggressiveNSECCaches(t *testing.T) {
	found := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	for name, c := range map[string]struct {
		mode          zone.Mode
		nsecTTL, wait uint32
	}{
		"delegated":                  {zone.ModeDelegated, 600, 600},
		"CNAME":                      {zone.ModeCNAME, 600, 600},
		"delegated, long TTL":        {zone.ModeDelegated, 7 * day, 3 * hour},
		"CNAME, long TTL":            {zone.ModeCNAME, 7 * day, 3 * hour},
		"delegated, no NSEC":         {zone.ModeDelegated, 0, 0},
		"CNAME, no NSEC":             {zone.ModeCNAME, 0, 0},
		"delegated, TTL of one hour": {zone.ModeDelegated, hour, hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			id := testID(1)
			f.mustApply(newAddDomain(id, "send.customer.test", c.mode, "acme"))
			f.advanceClock(hour)
			f.applyDueStepsInOneBatch()
			dnsCheck := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, f.domain(id).NumRecordsToCheck()), AggressiveNSECTTL: c.nsecTTL}
			for i := range dnsCheck.Records {
				dnsCheck.Records[i] = found
			}
			f.mustApply(dnsCheck)
			f.mustHaveState(id, DomainVerified)
			foundAt := f.now
			if c.wait == 0 {
				if f.signingSelector(id) == "" || f.domain(id).VisibleAt() != 0 {
					t.Fatalf("signing selector = %q, VisibleAt() = %d; want a selector and 0", f.signingSelector(id), f.domain(id).VisibleAt())
				}
				return
			}
			visible := foundAt + int64(c.wait) + keys.ClockSkewMargin
			if got := f.domain(id).VisibleAt(); got != visible {
				t.Errorf("VisibleAt() is %d s after the DNS check, want %d", got-foundAt, visible-foundAt)
			}
			f.applyDueStepsInOneBatch()
			f.advanceClock(visible - f.now - 1)
			f.applyDueStepsInOneBatch()
			if selector := f.signingSelector(id); selector != "" {
				t.Errorf("%s signs before VisibleAt, want no key", selector)
			}
			f.advanceClock(1)
			f.applyDueStepsInOneBatch()
			if f.signingSelector(id) == "" {
				t.Errorf("no key signs at VisibleAt; keys: %+v", f.domain(id).Ring().Keys)
			}
			f.checkInvariants()
		})
	}
}

// A resolver that has cached the absence of the delegation finds no key at all, so a rotation need
// not wait for it. In CNAME mode, a resolver may have one key's record and a negative answer for
// the other.
func TestNewDelegatedDomainRotatesImmediately(t *testing.T) {
	found := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	for mode, wantRotate := range map[zone.Mode]bool{zone.ModeDelegated: true, zone.ModeCNAME: false} {
		f := newFixtureRequiringVerification(t)
		id := testID(1)
		added := newAddDomain(id, "send.customer.test", mode, "acme")
		added.StandbyKeys = nil // as if key generation had fallen behind
		f.mustApply(added)
		for range 2 {
			// Publish and confirm the standby key before the customer creates the records.
			f.advanceClock(1)
			f.applyDueStepsInOneBatch()
		}
		f.observeKeyRecords(id, found, found, found)
		first := f.signingSelector(id)
		r := f.apply(RotateKeys{Domain: id, To: RotateToNext})
		if rejected := r.Rejection != nil; rejected == wantRotate || first == "" || (f.signingSelector(id) != first) != wantRotate {
			t.Errorf("mode %d: selector went from %q to %q, rejection = %v; want rotated = %t", mode, first, f.signingSelector(id), r.Rejection, wantRotate)
		}
		// The delegation disappears briefly. Resolvers may now have both an earlier key and a
		// negative answer in their caches.
		if mode == zone.ModeDelegated {
			f.observeKeyRecords(id, ObservedRecord{Status: StatusMissing, CacheTTL: 600})
			f.observeKeyRecords(id, found)
			if expiry := f.domain(id).Observed[0].CacheExpiry; expiry < f.now+600 {
				t.Errorf("CacheExpiry is in %d s, want at least 600", expiry-f.now)
			}
		}
	}
}

// A key that an emergency rotation replaced before the customer created the records must not become
// the first key that signs.
func TestKeyReplacedBeforeVerificationNeverSigns(t *testing.T) {
	for name, c := range map[string]RotateKeys{
		"revoke": {To: RotateEmergency, OldKeyAction: keys.ActionRevoke},
		"retire": {To: RotateEmergency, OldKeyAction: keys.ActionRetire},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			id := testID(1)
			f.mustApply(newAddDomain(id, "send.customer.test", zone.ModeDelegated, "acme"))
			stolen, _ := f.domain(id).Ring().ActiveKey(keys.RSA2048)
			c.Domain = id
			f.mustApply(c)
			f.mustApply(RecordDNSCheck{ID: id, Records: []ObservedRecord{{Status: StatusFound, ProvesOwnership: true}}, AggressiveNSECTTL: 600})
			for range 4 {
				f.applyDueStepsInOneBatch()
				f.advanceClock(hour)
			}
			if k, ok := f.domain(id).Ring().ActiveKey(keys.RSA2048); !ok || k.ID == stolen.ID {
				t.Errorf("active key = %+v, want one other than the stolen %s", k, stolen.Selector)
			}
			f.checkInvariants()
		})
	}
}
