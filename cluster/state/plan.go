package state

import (
	"fmt"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// usualRing and usualMeta are the bytes that the encoded keys of a domain, and the
// rest of what is kept of it, hardly ever exceed.
const typicalRingSize, typicalMetaSize = 768, 256

// plan is what a domain should have in DNS. It depends on the domain, its ring and
// two numbers that never change while the domain lives, so that a branch made
// again from a snapshot is the branch that was.
func (d *Domain) plan(tenant, pool uint32, ring keys.Ring) (zone.Plan, error) {
	p := d.planWithoutKeys(tenant, pool)
	p.Attachment = ring.AppendEncoded(make([]byte, 0, typicalRingSize))
	records := ring.Records(d.Algorithms)
	p.Keys = make([]zone.KeyRecord, 0, len(records))
	for _, r := range records {
		owner, err := d.keyOwner(r.Selector)
		if err != nil {
			return zone.Plan{}, err
		}
		ttl := uint32(zone.TTLKey)
		if r.ShortTTL {
			ttl = zone.TTLKeyShort
		}
		p.Keys = append(p.Keys, zone.KeyRecord{Owner: owner, TTL: ttl, Payload: r.Payload, CountQueries: r.CountQueries})
	}
	return p, nil
}

func (d *Domain) planWithoutKeys(tenant, pool uint32) zone.Plan {
	p := zone.Plan{
		Mode:   d.Mode,
		Tenant: tenant,
		Pool:   pool,
		Serial: d.Serial,
		DMARC:  d.DMARC,
	}
	if d.Mode == zone.ModeDelegated {
		p.Zone, p.Servers, p.Proven, p.Records = d.Name, d.Servers, d.VerifiedAt != 0, d.Records
		if d.DMARC != "" {
			p.Targets.DMARC = d.dmarcTarget()
		}
	} else {
		p.Targets = d.Targets
	}
	return p
}

// keyOwner is the name at which DNS answers for a selector of the ring.
func (d *Domain) keyOwner(selector string) (zone.Name, error) {
	if d.Mode == zone.ModeDelegated {
		if !strings.Contains(selector, ".") {
			return d.Name.Child(selector, "_domainkey")
		}
		// An imported selector may have several labels (RFC 6376 section 3.1).
		return d.Name.Child(append(strings.Split(selector, "."), "_domainkey")...)
	}
	if i := d.slotIndex(selector); i >= 0 {
		return d.Targets.Keys[i].Name, nil
	}
	return "", fmt.Errorf("no target for selector %s", apply.Quote(selector))
}

// KeyName is the name at which DNS answers a key of the domain.
func (d *Domain) KeyName(k keys.Key) (zone.Name, error) { return d.keyOwner(k.Selector) }

// ringMode is how selectors are named in a domain's mode.
func (d *Domain) keyRingMode() keys.SelectorMode {
	if d.Mode == zone.ModeCNAME {
		return keys.FixedSlots
	}
	return keys.UniqueSelectors
}

// Ring decodes the domain's keys. It costs a few microseconds.
func (d *Domain) Ring() keys.Ring {
	r, err := keys.DecodeRing(d.Answers.Attachment(), d.servedPayload)
	if err != nil {
		panic(fmt.Sprintf("the keys of domain %s do not decode: %v: stop this node and restore it from a snapshot", d.ID, err))
	}
	r.Observed = d.observedForRing(r)
	return r
}

// payload is the TXT payload served for a selector of the ring.
func (d *Domain) servedPayload(selector string) string {
	owner, err := d.keyOwner(selector)
	if err != nil {
		return ""
	}
	text, _ := d.Answers.LookupTXT(owner)
	return text
}

// render makes a domain's branch.
func (t *tables) render(d *Domain, ring keys.Ring) (zone.Answers, error) {
	return t.renderWith(d, func(tenant, pool uint32) (zone.Plan, error) { return d.plan(tenant, pool, ring) })
}

// renderWithKeys is render with the keys as they are in the domain's branch, which spares
// decoding them.
func (t *tables) renderWithKeys(d *Domain) (zone.Answers, error) {
	return t.renderWith(d, func(tenant, pool uint32) (zone.Plan, error) {
		p := d.planWithoutKeys(tenant, pool)
		p.KeysFrom = d.Answers
		return p, nil
	})
}

func (t *tables) renderWith(d *Domain, plan func(tenant, pool uint32) (zone.Plan, error)) (zone.Answers, error) {
	tenant, ok := t.accounts.Tenant(d.Tenant)
	if !ok {
		return "", fmt.Errorf("domain %s: no tenant %s", d.ID, apply.Quote(d.Tenant))
	}
	pool, ok := t.platformConfig.Pool(d.Pool)
	if !ok {
		return "", fmt.Errorf("domain %s: no pool %s", d.ID, apply.Quote(d.Pool))
	}
	p, err := plan(tenant.Number, pool.Number)
	if err != nil {
		return "", err
	}
	p.StorageVersion = t.storageVersion()
	return zone.Render(p)
}

// Policy is the rotation policy of a domain, by which its ring decides.
func (st State) Policy(d *Domain) keys.Policy { return st.tables().policy(d) }

// policy is Policy. Its algorithms were fixed with the domain, because slots were.
func (t *tables) policy(d *Domain) keys.Policy {
	pool, _ := t.platformConfig.Pool(d.Pool)
	p := pool.Policy
	p.Algorithms, p.StorageVersion = d.Algorithms, t.storageVersion()
	return p
}
