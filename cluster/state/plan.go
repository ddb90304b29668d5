package state

import (
	"fmt"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// typicalRingSize and typicalDomainMetadataSize are buffer sizes, in bytes, that the encoded keys
// and the other fields of a domain rarely exceed.
const typicalRingSize, typicalDomainMetadataSize = 768, 256

// recordPlan returns the DNS records of d. It depends only on d, its ring, and the numbers of its
// tenant and pool, so rendering a domain from a snapshot reproduces the same answers.
func (d *Domain) recordPlan(tenant, pool uint32, ring keys.Ring) (zone.Plan, error) {
	p := d.recordPlanWithoutKeys(tenant, pool)
	p.Attachment = ring.AppendEncoded(make([]byte, 0, typicalRingSize))
	records := ring.Records(d.Algorithms)
	p.Keys = make([]zone.KeyRecord, 0, len(records))
	for _, r := range records {
		owner, err := d.keyOwnerName(r.Selector)
		if err != nil {
			return zone.Plan{}, err
		}
		ttl := uint32(zone.TTLKey)
		if r.ShortTTL {
			ttl = zone.TTLKeyShort
		}
		p.Keys = append(p.Keys, zone.KeyRecord{Owner: owner, TTL: ttl, Payload: r.Payload})
	}
	return p, nil
}

func (d *Domain) recordPlanWithoutKeys(tenant, pool uint32) zone.Plan {
	p := zone.Plan{
		Mode:   d.Mode,
		Tenant: tenant,
		Pool:   pool,
		Serial: d.Serial,
		DMARC:  d.DMARC,
	}
	if d.Mode == zone.ModeDelegated {
		p.Zone = d.Name
		p.Servers = d.Servers
		p.Proven = d.VerifiedAt != 0
		p.Records = d.Records
		if d.DMARC != "" {
			p.Targets.DMARC = d.dmarcTarget()
		}
	} else {
		p.Targets = d.Targets
	}
	return p
}

// keyOwnerName returns the owner name of the TXT record for a selector or slot label in the ring of
// d.
func (d *Domain) keyOwnerName(selector string) (zone.Name, error) {
	if d.Mode == zone.ModeDelegated {
		if !strings.Contains(selector, ".") {
			return d.Name.Child(selector, "_domainkey")
		}
		// An imported selector may have several labels (RFC 6376, section 3.1).
		return d.Name.Child(append(strings.Split(selector, "."), "_domainkey")...)
	}
	if i := d.slotIndex(selector); i >= 0 {
		return d.Targets.Keys[i].Name, nil
	}
	return "", fmt.Errorf("no target for selector %s", apply.Quote(selector))
}

// KeyRecordName returns the name at which authd serves the TXT record of k, a key of d.
func (d *Domain) KeyRecordName(k keys.Key) (zone.Name, error) { return d.keyOwnerName(k.Selector) }

// selectorMode returns how the ring of d assigns selectors: fixed slots in CNAME mode, and unique
// selectors otherwise.
func (d *Domain) selectorMode() keys.SelectorMode {
	if d.Mode == zone.ModeCNAME {
		return keys.FixedSlots
	}
	return keys.UniqueSelectors
}

// Ring decodes and returns the keys of d, which takes a few microseconds.
func (d *Domain) Ring() keys.Ring {
	r, err := keys.DecodeRing(d.Answers.Attachment(), d.servedKeyPayload)
	if err != nil {
		panic(fmt.Sprintf("decode keys of domain %s: %v: stop this node and restore it from a snapshot", d.ID, err))
	}
	r.CustomerDNS = d.observedForRing(r)
	return r
}

// servedKeyPayload returns the TXT payload that is served for a selector or slot label, or "" if
// there is none.
func (d *Domain) servedKeyPayload(selector string) string {
	owner, err := d.keyOwnerName(selector)
	if err != nil {
		return ""
	}
	text, _ := d.Answers.LookupTXT(owner)
	return text
}

// renderAnswers returns the answers of d with the keys in ring, in wire format.
func (t *tables) renderAnswers(d *Domain, ring keys.Ring) (zone.Answers, error) {
	return t.renderFromPlan(d, func(tenant, pool uint32) (zone.Plan, error) { return d.recordPlan(tenant, pool, ring) })
}

// renderKeepingCurrentKeys is like renderAnswers, but copies the keys from the current answers of d
// without decoding them.
func (t *tables) renderKeepingCurrentKeys(d *Domain) (zone.Answers, error) {
	return t.renderFromPlan(d, func(tenant, pool uint32) (zone.Plan, error) {
		p := d.recordPlanWithoutKeys(tenant, pool)
		p.KeysFrom = d.Answers
		return p, nil
	})
}

func (t *tables) renderFromPlan(d *Domain, plan func(tenant, pool uint32) (zone.Plan, error)) (zone.Answers, error) {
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

// RotationPolicy returns the key rotation policy that applies to d.
func (st State) RotationPolicy(d *Domain) keys.Policy { return st.tables().rotationPolicy(d) }

// rotationPolicy returns the policy of the pool of d, but with the algorithms of d.
func (t *tables) rotationPolicy(d *Domain) keys.Policy {
	pool, _ := t.platformConfig.Pool(d.Pool)
	p := pool.RotationPolicy
	p.Algorithms = d.Algorithms
	p.StorageVersion = t.storageVersion()
	return p
}
