package state

import (
	"cmp"
	"fmt"
	"slices"

	"authd/keys"
	"authd/state/apply"
	"authd/zone"
	"authd/zone/dnsdata"
)

// renderAnswers returns the DNS records of d in wire format. Rendering a domain from a snapshot
// reproduces the same answers.
func (st State) renderAnswers(d *Domain) (zone.Answers, error) {
	tenant, ok := st.accounts.Tenant(d.Tenant)
	if !ok {
		return "", fmt.Errorf("domain %s: no tenant %s", d.ID, apply.Quote(d.Tenant))
	}
	pool, ok := st.platformConfig.Pool(d.Pool)
	if !ok {
		return "", fmt.Errorf("domain %s: no pool %s", d.ID, apply.Quote(d.Pool))
	}
	p := zone.Plan{
		StorageVersion: st.storageVersion(),
		Mode:           d.Mode,
		Tenant:         tenant.Number,
		Pool:           pool.Number,
		Serial:         d.Serial,
		DMARC:          d.DMARC,
		Targets:        d.Targets,
		NoSPF:          !d.hasSPF(),
	}
	if d.Mode == zone.ModeDelegated {
		p.Zone = d.Name
		p.Servers = d.Servers
		p.Proven = d.VerifiedAt != 0
		p.Records = d.Records
		if d.DMARC != "" {
			p.Targets.DMARC = d.dmarcTarget()
		}
	}
	ttl := max(st.KeyTiming().TTL(), dnsdata.MinTTL) // The demo's waits are shorter, but it has no cache.
	for _, r := range d.Rings {
		for _, s := range r.Slots {
			if owner, ok := d.KeyRecordName(s.Selector); ok {
				k := zone.KeyRecord{Owner: owner, TTL: ttl}
				k.Payload = cmp.Or(s.Key.Payload, keys.RevokedPayload(r.Algorithm))
				if s.Key.Payload == "" && !r.Used {
					k.TTL = 0 // A first key does not wait for caches, so none may keep the empty record.
				}
				p.Keys = append(p.Keys, k)
			}
		}
	}
	return zone.Render(p)
}

// checkRenders returns an error unless d renders with every selector that it may get, because
// adding an algorithm to its pool must not fail.
func (st State) checkRenders(d *Domain) error {
	full := d.clone()
	for _, selector := range d.reservedSelectors() {
		if _, ok := full.SlotBySelector(selector); !ok {
			full.Rings[0].Slots = append(full.Rings[0].Slots, keys.Slot{Selector: selector})
		}
	}
	_, err := st.renderAnswers(full)
	return err
}

// checkEditRenders rejects d, a later version of old, unless it renders.
func (st State) checkEditRenders(old, d *Domain) *apply.Rejection {
	if d.hasSameSettings(old) {
		return nil
	}
	switch err := st.checkRenders(d); {
	case err == nil:
		return nil
	case d.DMARC != old.DMARC || d.Pool != old.Pool:
		return apply.Invalid("dmarc_policy", "%v", err)
	default:
		return apply.RejectionFromRenderError("values", err)
	}
}

// hasSameSettings reports whether d and old agree in those inputs of renderAnswers that clients
// choose.
func (d *Domain) hasSameSettings(old *Domain) bool {
	return d.Pool == old.Pool && d.DMARC == old.DMARC && slices.EqualFunc(d.Records, old.Records, apply.EqualRRsets)
}

// rendersLike reports whether renderAnswers has the same result for d and for old, an earlier
// version of it. In particular, a switch between two keys changes no record.
func (d *Domain) rendersLike(old *Domain) bool {
	sameKey := func(a, b keys.Slot) bool { return a.Selector == b.Selector && a.Key.Payload == b.Key.Payload }
	sameKeys := func(a, b Ring) bool { return a.Used == b.Used && slices.EqualFunc(a.Slots, b.Slots, sameKey) }
	sameProof := (d.VerifiedAt == 0) == (old.VerifiedAt == 0)
	if d.Mode == zone.ModeCNAME {
		sameProof = d.hasSPF() == old.hasSPF()
	}
	return sameProof && d.Serial == old.Serial && d.hasSameSettings(old) &&
		slices.EqualFunc(d.Rings, old.Rings, sameKeys)
}

// An AnswersDelta identifies the domains, pools and platform zones whose answers changed in one or
// more calls of Apply. [State.PublishChangesToIndex] takes the answers themselves from the old and
// new states.
type AnswersDelta struct {
	domains                   map[ID]struct{}
	poolIDByNumber            map[uint32]string // pool IDs by number
	recordsChangedByZone      map[uint32]bool   // by number; false if only the serial changed
	consistencyCheckRequested bool              // a CheckConsistency was applied
}

// DomainCount returns the number of domains whose answers changed.
func (d AnswersDelta) DomainCount() int { return len(d.domains) }

func (d *AnswersDelta) addDomain(id ID) { put(&d.domains, id, struct{}{}) }

func (d *AnswersDelta) addPool(number uint32, id string) { put(&d.poolIDByNumber, number, id) }

func (d *AnswersDelta) addZone(number uint32, recordsChanged bool) {
	put(&d.recordsChangedByZone, number, recordsChanged || d.recordsChangedByZone[number])
}

// put stores a value in *m, which may be nil.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = make(map[K]V)
	}
	(*m)[key] = value
}

// Merge adds the changes in other to d. It may take over the memory of other, which must not be
// used afterward.
func (d *AnswersDelta) Merge(other AnswersDelta) {
	d.consistencyCheckRequested = d.consistencyCheckRequested || other.consistencyCheckRequested
	if d.domains == nil {
		d.domains, other.domains = other.domains, nil
	}
	for id := range other.domains {
		d.addDomain(id)
	}
	for number, id := range other.poolIDByNumber {
		d.addPool(number, id)
	}
	for number, recordsChanged := range other.recordsChangedByZone {
		d.addZone(number, recordsChanged)
	}
}

// PublishChangesToIndex writes the changes d between old and st to the index that DNS queries read.
// The caller must commit e.
func (st State) PublishChangesToIndex(e *zone.Editor, old State, d AnswersDelta) {
	// Add shared answers before the domains that refer to them, and remove them afterward.
	for number, id := range d.poolIDByNumber {
		if p, ok := st.platformConfig.Pool(id); ok && p.Number == number {
			e.SetPool(number, p.Answers())
		}
	}
	for number, recordsChanged := range d.recordsChangedByZone {
		if p, ok := st.platformConfig.ZoneByNumber(number); ok {
			if recordsChanged {
				e.SetPlatform(number, p.Answers())
			}
			e.SetSerial(number, p.Serial)
		}
	}
	for id := range d.domains {
		before, _ := old.domains.Get(id.tableKey())
		after, _ := st.domains.Get(id.tableKey())
		if before.answers != after.answers {
			e.Put(before.answers, after.answers)
		}
	}
	for number := range d.recordsChangedByZone {
		if _, ok := st.platformConfig.ZoneByNumber(number); !ok {
			e.SetPlatform(number, nil)
		}
	}
	for number, id := range d.poolIDByNumber {
		if p, ok := st.platformConfig.Pool(id); !ok || p.Number != number {
			e.SetPool(number, nil)
		}
	}
}

// BuildDNSIndex returns a new DNS index with all answers in st.
func (st State) BuildDNSIndex() *zone.Index {
	index := zone.NewIndex()
	e := index.Edit()
	for p := range st.platformConfig.Pools() {
		e.SetPool(p.Number, p.Answers())
	}
	for p := range st.platformConfig.AllZones() {
		e.SetPlatform(p.Number, p.Answers())
		e.SetSerial(p.Number, p.Serial)
	}
	answers := make([]zone.Answers, 0, st.domains.Len())
	st.domains.Scan(func(_ string, r storedDomain) bool {
		answers = append(answers, r.answers)
		return true
	})
	e.BulkLoad(answers)
	e.Commit()
	return index
}
