package state

import (
	"testing"

	"authd/keys"
	"authd/zone"
)

// signing is the selector of the key that signs for a domain; empty: none does.
func (w *world) signing(id ID) string {
	d := w.domain(id)
	if k, ok := d.Ring().ActiveKey(keys.RSA2048); ok && w.m.CanSign(d) {
		return d.Selector(k)
	}
	return ""
}

// Where the customer's zone is signed with NSEC, receivers deny names that they never asked for.
func TestTheFirstKeyWaitsForCachesThatDenyNewNames(t *testing.T) {
	found := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	for name, c := range map[string]struct {
		mode         zone.Mode
		denied, wait uint32
	}{
		"a delegation":                    {zone.ModeDelegated, 600, 600},
		"CNAMEs":                          {zone.ModeCNAME, 600, 600},
		"a delegation, for days":          {zone.ModeDelegated, 7 * day, 3 * hour},
		"CNAMEs, for days":                {zone.ModeCNAME, 7 * day, 3 * hour},
		"a delegation, no NSEC records":   {zone.ModeDelegated, 0, 0},
		"CNAMEs, and no NSEC records":     {zone.ModeCNAME, 0, 0},
		"a delegation, for a single hour": {zone.ModeDelegated, hour, hour},
	} {
		t.Run(name, func(t *testing.T) {
			w := unverified(t)
			id := tok(1)
			w.must(domainOf(id, "send.customer.test", c.mode, "acme"))
			w.later(hour)
			w.dueAll()
			dnsCheck := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, w.domain(id).ObservedCount()), AggressiveNSECTTL: c.denied}
			for i := range dnsCheck.Records {
				dnsCheck.Records[i] = found
			}
			w.must(dnsCheck)
			w.requireState(id, DomainVerified)
			begun := w.at
			if c.wait == 0 {
				if w.signing(id) == "" || w.domain(id).VisibleAt() != 0 {
					t.Fatalf("%q signs; visible at %d", w.signing(id), w.domain(id).VisibleAt())
				}
				return
			}
			visible := begun + int64(c.wait) + keys.ClockMargin
			if got := w.domain(id).VisibleAt(); got != visible {
				t.Errorf("all receivers see the records %d s after they were found, want %d", got-begun, visible-begun)
			}
			w.dueAll()
			w.later(visible - w.at - 1)
			w.dueAll()
			if signs := w.signing(id); signs != "" {
				t.Errorf("%s signs, and caches may deny its name", signs)
			}
			w.later(1)
			w.dueAll()
			if w.signing(id) == "" {
				t.Errorf("no key signs, and all receivers see the records: %+v", w.domain(id).Ring().Keys)
			}
			w.checkIndexes()
		})
	}
}

// A cache that denies the delegation finds no key at all, so the next key need not wait for it. With CNAMEs, a cache may
// deny one key's record and have the other's.
func TestANewDelegatedDomainCanRotateAtOnce(t *testing.T) {
	found := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	for mode, at := range map[zone.Mode]bool{zone.ModeDelegated: true, zone.ModeCNAME: false} {
		w := unverified(t)
		id := tok(1)
		added := domainOf(id, "send.customer.test", mode, "acme")
		added.Standby = nil // no second key was ready
		w.must(added)
		for range 2 { // it is published and confirmed before the customer adds the records
			w.later(1)
			w.dueAll()
		}
		w.saw(id, found, found, found)
		first := w.signing(id)
		r := w.do(RotateKeys{Domain: id, To: RotateToNext})
		if refused := r.Rejection != nil; refused == at || first == "" || (w.signing(id) != first) != at {
			t.Errorf("mode %d: %s signed, then %s; refused: %v", mode, first, w.signing(id), r.Rejection)
		}
		// The delegation was away for a moment. Caches have keys of before, and may deny it.
		if mode == zone.ModeDelegated {
			w.saw(id, ObservedRecord{Status: StatusMissing, CacheTTL: 600})
			w.saw(id, found)
			if clear := w.domain(id).Observed[0].CacheExpiry; clear < w.at+600 {
				t.Errorf("the next key may sign after %d s, and caches that have the present one may deny it for 600 s", clear-w.at)
			}
		}
	}
}

// Somebody replaces the key before the customer has added the records. Then it must not become the first one that signs.
func TestAKeyThatWasToBeReplacedDoesNotWaitForCaches(t *testing.T) {
	for name, c := range map[string]RotateKeys{
		"stolen":            {To: RotateEmergency, OldKeyAction: keys.ActionRevoke},
		"stolen, and waits": {To: RotateEmergency, OldKeyAction: keys.ActionRetire},
	} {
		t.Run(name, func(t *testing.T) {
			w := unverified(t)
			id := tok(1)
			w.must(domainOf(id, "send.customer.test", zone.ModeDelegated, "acme"))
			stolen, _ := w.domain(id).Ring().ActiveKey(keys.RSA2048)
			c.Domain = id
			w.must(c)
			w.must(RecordDNSCheck{ID: id, Records: []ObservedRecord{{Status: StatusFound, ProvesOwnership: true}}, AggressiveNSECTTL: 600})
			for range 4 {
				w.dueAll()
				w.later(hour)
			}
			if k, ok := w.domain(id).Ring().ActiveKey(keys.RSA2048); !ok || k.ID == stolen.ID {
				t.Errorf("%+v signs, and %s was stolen", k, stolen.Selector)
			}
			w.checkIndexes()
		})
	}
}
