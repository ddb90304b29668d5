package state

import (
	"fmt"
	"slices"
	"strings"

	"authd/keys"
	"authd/zone"
)

// observe lets every cache ask its node for every name.
func (l *life) observe() {
	for _, n := range l.nodes {
		if !n.up {
			continue
		}
		m := l.at(n.applied)
		for d := range m.Domains(ID{}) {
			if refuses(d) {
				continue
			}
			drawn := n.drawn[d.ID]
			if drawn.branch != d.Answers || len(l.names[d.ID]) != n.known(d.ID, l) {
				active, _ := d.Ring().ActiveKey(keys.RSA2048)
				drawn = drawnDomain{d.Answers, active.ID}
				n.drawn[d.ID] = drawn
				first := d.Mode == zone.ModeDelegated && n.known(d.ID, l) == 0
				l.draw(n, m, d)
				for _, name := range l.names[d.ID] {
					if first { // until now it refused, which no cache keeps
						n.cache[name].old = nil
					}
				}
			}
			if d.State != DomainPending {
				n.said[lifeKey{d.ID, drawn.signs}] = l.now
			}
		}
	}
	l.observeSecondaries()
}

// refuses says whether a node refuses questions for a domain's zone. Then receivers ask another node.
func refuses(d *Domain) bool { return d.Mode == zone.ModeDelegated && d.VerifiedAt == 0 }

// known counts the names of a domain that the node's cache has.
func (n *lifeNode) known(id ID, l *life) (count int) {
	for _, name := range l.names[id] {
		if n.cache[name] != nil {
			count++
		}
	}
	return count
}

// draw fills a cache from what a node answers now.
func (l *life) draw(n *lifeNode, m State, d *Domain) {
	answers := map[zone.Name]remembered{}
	for _, set := range m.ServedRRsets(d) {
		if set.Type != zone.TypeTXT || !strings.Contains(set.Owner.String(), "_domainkey") && !strings.Contains(set.Owner.String(), ".dkim.") {
			continue
		}
		answers[set.Owner] = remembered{value: string(set.Data[0]), ttl: int64(set.TTL)}
		if !slices.Contains(l.names[d.ID], set.Owner) {
			l.names[d.ID] = append(l.names[d.ID], set.Owner)
		}
	}
	for _, name := range l.names[d.ID] {
		now, ok := answers[name]
		if !ok {
			now = remembered{ttl: keys.TTLNegative} // absence
		}
		r := n.cache[name]
		if r == nil {
			// A name is asked for before it is there, too.
			r = &remembered{ttl: keys.TTLNegative}
			n.cache[name] = r
		}
		if r.value != now.value || r.ttl != now.ttl {
			r.old = append(r.old, aged{r.value, l.now + r.ttl})
			r.value, r.ttl = now.value, now.ttl
		}
	}
}

// check holds the model to what is promised.
func (l *life) check() {
	for _, reader := range l.nodes {
		if !reader.up {
			continue
		}
		for d := range l.at(reader.applied).Domains(ID{}) {
			l.checkSignature(reader, d)
		}
	}
	for d := range l.last().Domains(ID{}) {
		l.checkRing(d)
		l.checkPlan(d)
	}
}

// checkSignature verifies what the reader's signers sign now through every cache.
func (l *life) checkSignature(reader *lifeNode, d *Domain) {
	ring := d.Ring()
	active, ok := ring.ActiveKey(keys.RSA2048)
	if !ok { // it is new: checkMoves finds one that signed before
		return
	}
	if l.requested[lifeKey{d.ID, active.ID}] {
		return
	}
	// A record that was away and is back is in no cache's way any more at ClearAt.
	if at := ring.VerifiableAt(active); at == 0 || max(at, d.RecordOf(active).CacheExpiry) > l.now {
		l.counts.unclaimed++
		return // nobody says that all receivers can verify it
	}
	l.counts.claimed++
	if !l.checkCustomer(reader, d, active) {
		return // no receiver comes to us
	}
	name, err := d.KeyName(active)
	if err != nil {
		l.t.Fatal(err)
	}
	for _, n := range l.nodes {
		if there, _ := l.at(n.applied).Domain(d.ID); refuses(there) {
			continue
		}
		if why := l.unverified(n, name, active); why != "" {
			l.t.Fatalf("%s signs with %s by node %d, and %s", d.Name, name, reader.id, why)
		}
	}
	l.checkSecondaries(reader, d, name, active)
}

// unverified says why a receiver behind a server cannot verify with a key; empty: it can.
func (l *life) unverified(n *lifeNode, name zone.Name, k keys.Key) string {
	r := n.cache[name]
	if r == nil {
		return fmt.Sprintf("nobody at server %d ever asked for it", n.id)
	}
	l.counts.checks++
	if n.up && !strings.Contains(r.value, k.Payload) {
		return fmt.Sprintf("server %d answers %.40q", n.id, r.value)
	}
	for _, a := range r.old {
		if a.until > l.now && !strings.Contains(a.value, k.Payload) {
			return fmt.Sprintf("a cache at server %d may say %.40q for %d s more", n.id, a.value, a.until-l.now)
		}
	}
	return ""
}

// checkRing holds a ring to its slots and its floor.
func (l *life) checkRing(d *Domain) {
	ring := d.Ring()
	taken := map[uint8]bool{}
	policy := l.last().Policy(d)
	for _, k := range ring.Keys {
		if ring.Mode == keys.FixedSlots {
			if k.Slot < 1 || k.Slot > 3 || taken[k.Slot] {
				l.t.Fatalf("%s: slot %d is taken twice or none", d.Name, k.Slot)
			}
			taken[k.Slot] = true
			l.counts.slots++
		}
		if k.Stage != keys.Revoked || l.requested[lifeKey{d.ID, k.ID}] {
			continue
		}
		floor := int64((policy.SignerCacheTTL + policy.MinRetireInterval).Seconds()) - keys.ClockMargin
		for _, n := range l.nodes {
			if said, ok := n.said[lifeKey{d.ID, k.ID}]; ok && k.RevokedAt-said < floor {
				l.t.Fatalf("%s: key %s was revoked %d s after node %d last gave it to a signer, want %d", d.Name, k.Selector, k.RevokedAt-said, n.id, floor)
			}
		}
	}
}

// forget drops machines that no node has to answer from.
func (l *life) forget() {
	least := l.last().Index()
	for _, n := range l.nodes {
		least = min(least, n.applied, n.synced)
	}
	for _, s := range l.secondaries {
		least = min(least, s.applied)
	}
	l.log = slices.Clone(l.log[least-l.base:])
	l.base = least
}

// RecordOf is what the customer's DNS holds for a key.
func (d *Domain) RecordOf(k keys.Key) ObservedRecord {
	at := 0
	if d.Mode == zone.ModeCNAME {
		at = d.slotAt(k.Selector)
	}
	return d.seenAt(at)
}

// seenAt is the i-th of the records in the customer's DNS, as the last DNS check that changed something found it.
func (d *Domain) seenAt(i int) ObservedRecord {
	if i < 0 || i >= len(d.Observed) {
		return ObservedRecord{}
	}
	return d.Observed[i]
}
