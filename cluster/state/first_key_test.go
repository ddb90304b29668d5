package state

import (
	"slices"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// activeSelectorsAndVerifiedEvents returns the selectors of the domain's active keys, and its
// domain.verified events.
func (f *fixture) activeSelectorsAndVerifiedEvents(id ID) (active []string, events []string) {
	f.t.Helper()
	d := f.domain(id)
	for _, k := range d.Ring().Keys {
		if k.Stage == keys.Active {
			active = append(active, d.Selector(k))
		}
	}
	for e := range f.st.AuditLog().EventsOfDomain(id.String()) {
		if e.Type == "domain.verified" {
			events = append(events, e.Type)
		}
	}
	return active, events
}

// No mail has been signed yet, so no resolver can have a stale key in its cache. The first key
// signs immediately, and it must be one whose record receivers can find.
func TestFirstActiveKeyHasObservedRecord(t *testing.T) {
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	missing := ObservedRecord{Status: StatusMissing}
	for name, c := range map[string]struct {
		records []ObservedRecord
		want    string
	}{
		"all records":                         {[]ObservedRecord{alias, alias, alias}, "acme1-cxas"},
		"the first is missing":                {[]ObservedRecord{missing, alias, alias}, "acme2-cxas"},
		"another sender has the first":        {[]ObservedRecord{{Status: StatusWrong, CacheTTL: day}, alias, alias}, "acme2-cxas"},
		"the second key is pasted":            {[]ObservedRecord{missing, txtKeyObservation(2)}, "acme2-cxas"},
		"the first is pasted, and an alias":   {[]ObservedRecord{txtKeyObservation(1), alias}, "acme1-cxas"},
		"only the third, which has no key":    {[]ObservedRecord{missing, missing, alias}, "acme3-cxas"},
		"second key pasted in the first slot": {[]ObservedRecord{{Status: StatusWrong, CacheTTL: hour}, missing, alias}, "acme3-cxas"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixtureRequiringVerification(t)
			id := testID(1)
			f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
			if active, _ := f.activeSelectorsAndVerifiedEvents(id); active != nil {
				t.Errorf("active selectors before any DNS check = %s, want none", active)
			}
			f.observeKeyRecords(id, c.records...)
			for range 3 {
				// Publish, confirm and activate a key.
				if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != len(events) {
					t.Errorf("active selectors = %s with %d domain.verified events, want one event as soon as a key is active", active, len(events))
				}
				f.applyDueStepsInOneBatch()
			}
			if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != 1 || active[0] != c.want || len(events) != 1 || !f.domain(id).SignaturesVerifiableAt(f.domain(id).Ring(), f.now) {
				t.Errorf("active selectors = %s, want %s, verifiable, with one domain.verified event; events = %s", active, c.want, events)
			}
			f.checkInvariants()
		})
	}
}

func TestFirstKeyWaitsForConfirmation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := testID(1)
	f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
	dnsCheck := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, f.domain(id).NumRecordsToCheck())}
	dnsCheck.Records[1] = ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainVerified)
	if active, events := f.activeSelectorsAndVerifiedEvents(id); active != nil || events != nil {
		t.Errorf("before confirmation: active selectors = %s, events = %s; want none", active, events)
	}
	f.confirmKeysPropagated(id)
	f.applyDueStepsInOneBatch()
	if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != 1 || active[0] != "acme2-cxas" || len(events) != 1 {
		t.Errorf("after confirmation: active selectors = %s, events = %s; want acme2-cxas and one event", active, events)
	}
}

// Each algorithm signs only once the record of one of its own keys has been found.
func TestEachAlgorithmActivatesWithItsOwnRecord(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	both := testPoolSpec()
	both.RotationPolicy.Algorithms = append(both.RotationPolicy.Algorithms, keys.Ed25519)
	f.mustApply(platform.PutPool{ID: "both", Spec: both})
	c := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
	c.Pool, c.StandbyKeys = "both", nil
	c.ActiveKeys = append(c.ActiveKeys, keys.Material{Algorithm: keys.Ed25519, SealedForKeyID: 2, Payload: "v=DKIM1; k=ed25519; p=E", SealedPrivateKey: []byte("sealed")})
	f.mustApply(c)
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	f.observeKeyRecords(c.ID, alias)
	if active, _ := f.activeSelectorsAndVerifiedEvents(c.ID); !slices.Equal(active, []string{"acme1-cxas"}) {
		t.Errorf("active selectors with only the RSA record = %s, want acme1-cxas", active)
	}
	f.observeKeyRecords(c.ID, alias, ObservedRecord{}, ObservedRecord{}, alias)
	if active, events := f.activeSelectorsAndVerifiedEvents(c.ID); !slices.Equal(active, []string{"acme1-cxas", "acme-ed1-cxas"}) || len(events) != 1 {
		t.Errorf("with both records: active selectors = %s, events = %s; want both algorithms and one event", active, events)
	}
}

// The key store leaks before the first key signs. A key generated after the leak signs immediately,
// even if the customer has created the record of only one selector.
func TestEmergencyBeforeFirstActivation(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	id := testID(1)
	f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
	f.confirmKeysPropagated(id)
	f.advanceClock(hour)
	f.mustApply(RotateKeys{Domain: id, To: RotateEmergency, OldKeyAction: keys.ActionRevoke, KeyStoreCompromised: true})
	leakedAt := f.now
	f.advanceClock(1)
	f.applyDueStepsInOneBatch()
	f.observeKeyRecords(id, ObservedRecord{}, ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	for range 3 {
		f.applyDueStepsInOneBatch()
	}
	k, ok := f.domain(id).Ring().ActiveKey(keys.RSA2048)
	if !ok || k.CreatedAt <= leakedAt || f.domain(id).Selector(k) != "acme2-cxas" {
		t.Errorf("active key = %+v, want one created after the leak, at acme2-cxas", k)
	}
	f.checkInvariants()
}
