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
	alias, missing := ObservedRecord{Status: StatusFound, ProvesOwnership: true}, ObservedRecord{Status: StatusMissing}
	for name, c := range map[string]struct {
		records []ObservedRecord
		want    string
	}{
		"all records":                        {[]ObservedRecord{alias, alias, alias}, "acme1-cxas"},
		"the first is missing":               {[]ObservedRecord{missing, alias, alias}, "acme2-cxas"},
		"another sender has the first":       {[]ObservedRecord{{Status: StatusWrong, CacheTTL: day}, alias, alias}, "acme2-cxas"},
		"the second key is pasted":           {[]ObservedRecord{missing, pastedRecord(2)}, "acme2-cxas"},
		"the first is pasted, and an alias":  {[]ObservedRecord{pastedRecord(1), alias}, "acme1-cxas"},
		"only the third, which has no key":   {[]ObservedRecord{missing, missing, alias}, "acme3-cxas"},
		"the second text at the first place": {[]ObservedRecord{{Status: StatusWrong, CacheTTL: hour}, missing, alias}, "acme3-cxas"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newVerifyingFixture(t)
			id := testID(1)
			f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
			if active, _ := f.activeSelectorsAndVerifiedEvents(id); active != nil {
				t.Errorf("nobody has checked, and %s signs", active)
			}
			f.observeKeyRecords(id, c.records...)
			for range 3 {
				// Publish, confirm and activate a key.
				if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != len(events) {
					t.Errorf("%s signs, and it is told as verified %d times", active, len(events))
				}
				f.runDueBatch()
			}
			if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != 1 || active[0] != c.want || len(events) != 1 || !f.domain(id).IsVerifiableAt(f.domain(id).Ring(), f.now) {
				t.Errorf("%s signs, want %s; told %s", active, c.want, events)
			}
			f.checkInvariants()
		})
	}
}

func TestFirstKeyWaitsForConfirmation(t *testing.T) {
	f := newVerifyingFixture(t)
	id := testID(1)
	f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
	dnsCheck := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, f.domain(id).ObservedCount())}
	dnsCheck.Records[1] = ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	f.mustApply(dnsCheck)
	f.mustHaveState(id, DomainVerified)
	if active, events := f.activeSelectorsAndVerifiedEvents(id); active != nil || events != nil {
		t.Errorf("no node has confirmed a key, and %s signs; told %s", active, events)
	}
	f.confirmKeys(id)
	f.runDueBatch()
	if active, events := f.activeSelectorsAndVerifiedEvents(id); len(active) != 1 || active[0] != "acme2-cxas" || len(events) != 1 {
		t.Errorf("all nodes answer, and %s signs; told %s", active, events)
	}
}

// Each algorithm signs only once the record of one of its own keys has been found.
func TestEachAlgorithmActivatesWithItsOwnRecord(t *testing.T) {
	f := newVerifyingFixture(t)
	both := testPoolSpec()
	both.Policy.Algorithms = append(both.Policy.Algorithms, keys.Ed25519)
	f.mustApply(platform.PutPool{ID: "both", Spec: both})
	c := newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme")
	c.Pool, c.Standby = "both", nil
	c.Active = append(c.Active, keys.Material{Algorithm: keys.Ed25519, ID: 2, Payload: "v=DKIM1; k=ed25519; p=E", Sealed: []byte("sealed")})
	f.mustApply(c)
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	f.observeKeyRecords(c.ID, alias)
	if active, _ := f.activeSelectorsAndVerifiedEvents(c.ID); !slices.Equal(active, []string{"acme1-cxas"}) {
		t.Errorf("%s sign, and only the RSA key's record is there", active)
	}
	f.observeKeyRecords(c.ID, alias, ObservedRecord{}, ObservedRecord{}, alias)
	if active, events := f.activeSelectorsAndVerifiedEvents(c.ID); !slices.Equal(active, []string{"acme1-cxas", "acme-ed1-cxas"}) || len(events) != 1 {
		t.Errorf("%s sign, and both records are there; told %s", active, events)
	}
}

// The key store leaks before the first key signs. A key generated after the leak signs immediately,
// even if the customer has created the record of only one selector.
func TestEmergencyBeforeFirstActivation(t *testing.T) {
	f := newVerifyingFixture(t)
	id := testID(1)
	f.mustApply(newAddDomain(id, "customer.test", zone.ModeCNAME, "acme"))
	f.confirmKeys(id)
	f.advanceClock(hour)
	f.mustApply(RotateKeys{Domain: id, To: RotateEmergency, OldKeyAction: keys.ActionRevoke, StoreCompromised: true})
	leakedAt := f.now
	f.advanceClock(1)
	f.runDueBatch()
	f.observeKeyRecords(id, ObservedRecord{}, ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	for range 3 {
		f.runDueBatch()
	}
	k, ok := f.domain(id).Ring().ActiveKey(keys.RSA2048)
	if !ok || k.CreatedAt <= leakedAt || f.domain(id).Selector(k) != "acme2-cxas" {
		t.Errorf("after the leak, %+v signs", k)
	}
	f.checkInvariants()
}
