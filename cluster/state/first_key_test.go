package state

import (
	"slices"
	"testing"

	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// firstKeys is what became of a new domain in mode cname, whose keys are at the first two selectors.
func (w *world) firstKeys(id ID) (signs []string, told []string) {
	w.t.Helper()
	d := w.domain(id)
	for _, k := range d.Ring().Keys {
		if k.Stage == keys.Active {
			signs = append(signs, d.Selector(k))
		}
	}
	for e := range w.m.AuditLog().EventsOfDomain(id.String()) {
		if e.Type == "domain.verified" {
			told = append(told, e.Type)
		}
	}
	return signs, told
}

// No mail was signed before, so no cache can mix anything up: the first key signs at once, and it is one that
// receivers find.
func TestTheFirstKeyThatSignsIsOneWhoseRecordIsFound(t *testing.T) {
	alias, none := ObservedRecord{Status: StatusFound, ProvesOwnership: true}, ObservedRecord{Status: StatusMissing}
	for name, c := range map[string]struct {
		records []ObservedRecord
		signs   string
	}{
		"all records":                        {[]ObservedRecord{alias, alias, alias}, "acme1-cxas"},
		"the first is missing":               {[]ObservedRecord{none, alias, alias}, "acme2-cxas"},
		"another sender has the first":       {[]ObservedRecord{{Status: StatusWrong, CacheTTL: day}, alias, alias}, "acme2-cxas"},
		"the second key is pasted":           {[]ObservedRecord{none, pasted(2)}, "acme2-cxas"},
		"the first is pasted, and an alias":  {[]ObservedRecord{pasted(1), alias}, "acme1-cxas"},
		"only the third, which has no key":   {[]ObservedRecord{none, none, alias}, "acme3-cxas"},
		"the second text at the first place": {[]ObservedRecord{{Status: StatusWrong, CacheTTL: hour}, none, alias}, "acme3-cxas"},
	} {
		t.Run(name, func(t *testing.T) {
			w := unverified(t)
			id := tok(1)
			w.must(domainOf(id, "customer.test", zone.ModeCNAME, "acme"))
			if signs, _ := w.firstKeys(id); signs != nil {
				t.Errorf("nobody has checked, and %s signs", signs)
			}
			w.saw(id, c.records...)
			for range 3 { // a key is made, confirmed and activated
				if signs, told := w.firstKeys(id); len(signs) != len(told) {
					t.Errorf("%s signs, and it is told as verified %d times", signs, len(told))
				}
				w.dueAll()
			}
			if signs, told := w.firstKeys(id); len(signs) != 1 || signs[0] != c.signs || len(told) != 1 || !w.domain(id).IsVerifiableAt(w.domain(id).Ring(), w.at) {
				t.Errorf("%s signs, want %s; told %s", signs, c.signs, told)
			}
			w.checkIndexes()
		})
	}
}

func TestTheFirstKeyWaitsUntilAllNodesAnswerIt(t *testing.T) {
	w := unverified(t)
	id := tok(1)
	w.must(domainOf(id, "customer.test", zone.ModeCNAME, "acme"))
	dnsCheck := RecordDNSCheck{ID: id, Records: make([]ObservedRecord, w.domain(id).ObservedCount())}
	dnsCheck.Records[1] = ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	w.must(dnsCheck)
	w.requireState(id, DomainVerified)
	if signs, told := w.firstKeys(id); signs != nil || told != nil {
		t.Errorf("no node has confirmed a key, and %s signs; told %s", signs, told)
	}
	w.confirm(id)
	w.dueAll()
	if signs, told := w.firstKeys(id); len(signs) != 1 || signs[0] != "acme2-cxas" || len(told) != 1 {
		t.Errorf("all nodes answer, and %s signs; told %s", signs, told)
	}
}

// Each algorithm signs only with a key of its own that is found.
func TestTheSecondAlgorithmSignsWhenItsRecordIsFound(t *testing.T) {
	w := unverified(t)
	both := spec()
	both.Policy.Algorithms = append(both.Policy.Algorithms, keys.Ed25519)
	w.must(platform.PutPool{ID: "both", Spec: both})
	c := domainOf(tok(1), "customer.test", zone.ModeCNAME, "acme")
	c.Pool, c.Standby = "both", nil
	c.Active = append(c.Active, keys.Material{Algorithm: keys.Ed25519, ID: 2, Payload: "v=DKIM1; k=ed25519; p=E", Sealed: []byte("sealed")})
	w.must(c)
	alias := ObservedRecord{Status: StatusFound, ProvesOwnership: true}
	w.saw(c.ID, alias)
	if signs, _ := w.firstKeys(c.ID); !slices.Equal(signs, []string{"acme1-cxas"}) {
		t.Errorf("%s sign, and only the RSA key's record is there", signs)
	}
	w.saw(c.ID, alias, ObservedRecord{}, ObservedRecord{}, alias)
	if signs, told := w.firstKeys(c.ID); !slices.Equal(signs, []string{"acme1-cxas", "acme-ed1-cxas"}) || len(told) != 1 {
		t.Errorf("%s sign, and both records are there; told %s", signs, told)
	}
}

// The store of keys leaks before the first key signs. A key that was made afterwards signs at once, also if the
// customer has the record of one selector only.
func TestEmergencyBeforeTheFirstKeySigns(t *testing.T) {
	w := unverified(t)
	id := tok(1)
	w.must(domainOf(id, "customer.test", zone.ModeCNAME, "acme"))
	w.confirm(id)
	w.later(hour)
	w.must(RotateKeys{Domain: id, To: RotateEmergency, OldKeyAction: keys.ActionRevoke, StoreCompromised: true})
	leaked := w.at
	w.later(1)
	w.dueAll()
	w.saw(id, ObservedRecord{}, ObservedRecord{Status: StatusFound, ProvesOwnership: true})
	for range 3 {
		w.dueAll()
	}
	k, ok := w.domain(id).Ring().ActiveKey(keys.RSA2048)
	if !ok || k.CreatedAt <= leaked || w.domain(id).Selector(k) != "acme2-cxas" {
		t.Errorf("after the leak, %+v signs", k)
	}
	w.checkIndexes()
}
