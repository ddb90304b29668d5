package state

import (
	"cmp"
	"fmt"
	"slices"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// renderAnswers returns the DNS records of d in wire format. Rendering a domain from a snapshot
// reproduces the same answers.
func (t *tables) renderAnswers(d *Domain) (zone.Answers, error) {
	tenant, ok := t.accounts.Tenant(d.Tenant)
	if !ok {
		return "", fmt.Errorf("domain %s: no tenant %s", d.ID, apply.Quote(d.Tenant))
	}
	pool, ok := t.platformConfig.Pool(d.Pool)
	if !ok {
		return "", fmt.Errorf("domain %s: no pool %s", d.ID, apply.Quote(d.Pool))
	}
	p := zone.Plan{
		StorageVersion: t.storageVersion(),
		Mode:           d.Mode,
		Tenant:         tenant.Number,
		Pool:           pool.Number,
		Serial:         d.Serial,
		DMARC:          d.DMARC,
		Targets:        d.Targets,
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
	ttl := max(t.keyTiming().TTL(), zone.MinTTL) // The demo's waits are shorter, but it has no cache.
	for _, r := range d.Rings {
		for _, s := range r.Slots {
			if owner, ok := d.KeyRecordName(s.Selector); ok {
				payload := cmp.Or(s.Key.Payload, keys.RevokedPayload(r.Algorithm))
				p.Keys = append(p.Keys, zone.KeyRecord{Owner: owner, TTL: ttl, Payload: payload})
			}
		}
	}
	return zone.Render(p)
}

// checkRenders returns an error unless d renders with every selector that it may get, because
// adding an algorithm to its pool must not fail.
func (t *tables) checkRenders(d *Domain) error {
	full := d.clone()
	for _, selector := range d.reservedSelectors() {
		if _, ok := full.SlotBySelector(selector); !ok {
			full.Rings[0].Slots = append(full.Rings[0].Slots, keys.Slot{Selector: selector})
		}
	}
	_, err := t.renderAnswers(full)
	return err
}

// rendersLike reports whether renderAnswers has the same result for d and for old, an earlier
// version of it. In particular, a switch between two keys changes no record.
func (d *Domain) rendersLike(old *Domain) bool {
	sameKey := func(a, b keys.Slot) bool { return a.Selector == b.Selector && a.Key.Payload == b.Key.Payload }
	sameKeys := func(a, b Ring) bool { return slices.EqualFunc(a.Slots, b.Slots, sameKey) }
	sameProof := d.Mode == zone.ModeCNAME || (d.VerifiedAt == 0) == (old.VerifiedAt == 0)
	return sameProof && d.Tenant == old.Tenant && d.Pool == old.Pool &&
		d.Serial == old.Serial && d.DMARC == old.DMARC &&
		slices.EqualFunc(d.Rings, old.Rings, sameKeys) && slices.EqualFunc(d.Records, old.Records, apply.EqualRRsets)
}
