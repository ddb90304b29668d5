package state

import (
	"fmt"
	"slices"
	"strings"

	"authd/keys"
	"authd/zone"
)

// refreshResolverCaches has every resolver query its server for every key name.
func (sim *simulation) refreshResolverCaches() {
	for _, n := range sim.nodes {
		if !n.up {
			continue
		}
		st := sim.stateAt(n.appliedIndex)
		for d := range st.Domains(ID{}) {
			if zoneAnswersRefused(d) {
				continue
			}
			source := n.cacheSources[d.ID]
			if source.answers != d.Answers || len(sim.keyNamesByDomain[d.ID]) != n.numCachedNames(d.ID, sim) {
				active, _ := d.Ring().ActiveKey(keys.RSA2048)
				source = cachedDomainVersion{d.Answers, active.ID}
				n.cacheSources[d.ID] = source
				firstAnswer := d.Mode == zone.ModeDelegated && n.numCachedNames(d.ID, sim) == 0
				sim.fillResolverCache(n, st, d)
				for _, name := range sim.keyNamesByDomain[d.ID] {
					if firstAnswer {
						// Until now the node answered REFUSED, which resolvers do not cache.
						n.resolverCache[name].unexpiredOldAnswers = nil
					}
				}
			}
			if d.State != DomainPending {
				n.lastDeliveryByKey[domainKeyID{d.ID, source.activeKeyID}] = sim.trueTime
			}
		}
	}
	sim.refreshSecondaryCaches()
}

// zoneAnswersRefused reports whether a node answers REFUSED for the domain's zone. A resolver then
// queries another node.
func zoneAnswersRefused(d *Domain) bool { return d.Mode == zone.ModeDelegated && d.VerifiedAt == 0 }

// numCachedNames returns how many of the domain's key names are in the node's cache.
func (n *simNode) numCachedNames(id ID, sim *simulation) (count int) {
	for _, name := range sim.keyNamesByDomain[id] {
		if n.resolverCache[name] != nil {
			count++
		}
	}
	return count
}

// fillResolverCache updates the cache behind n with the domain's key records in st.
func (sim *simulation) fillResolverCache(n *simNode, st State, d *Domain) {
	answers := map[zone.Name]resolverCacheEntry{}
	for _, set := range st.ServedRRsets(d) {
		if set.Type != zone.TypeTXT || !strings.Contains(set.Owner.String(), "_domainkey") && !strings.Contains(set.Owner.String(), ".dkim.") {
			continue
		}
		answers[set.Owner] = resolverCacheEntry{value: string(set.Data[0]), ttl: int64(set.TTL)}
		if !slices.Contains(sim.keyNamesByDomain[d.ID], set.Owner) {
			sim.keyNamesByDomain[d.ID] = append(sim.keyNamesByDomain[d.ID], set.Owner)
		}
	}
	for _, name := range sim.keyNamesByDomain[d.ID] {
		current, ok := answers[name]
		if !ok {
			current = resolverCacheEntry{ttl: keys.TTLNegative} // a negative answer
		}
		r := n.resolverCache[name]
		if r == nil {
			// Resolvers also query a name before it exists.
			r = &resolverCacheEntry{ttl: keys.TTLNegative}
			n.resolverCache[name] = r
		}
		if r.value != current.value || r.ttl != current.ttl {
			r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, staleAnswer{r.value, sim.trueTime + r.ttl})
			r.value, r.ttl = current.value, current.ttl
		}
	}
}

// checkInvariants checks the signatures made with each node's active keys, and the latest key
// rings.
func (sim *simulation) checkInvariants() {
	for _, reader := range sim.nodes {
		if !reader.up {
			continue
		}
		for d := range sim.stateAt(reader.appliedIndex).Domains(ID{}) {
			sim.checkSignature(reader, d)
		}
	}
	for d := range sim.latestState().Domains(ID{}) {
		sim.checkRing(d)
		sim.checkSwitchPlanned(d)
	}
}

// checkSignature checks that a signature with the key that reader reports as active verifies
// through every cache.
func (sim *simulation) checkSignature(reader *simNode, d *Domain) {
	ring := d.Ring()
	active, ok := ring.ActiveKey(keys.RSA2048)
	if !ok {
		// The domain is new. checkKeySwitches catches a domain that loses its active key.
		return
	}
	if sim.forcedRevocations[domainKeyID{d.ID, active.ID}] {
		return
	}
	// If the customer's record disappeared and came back, caches may have the gap until
	// CacheExpiry.
	if at := ring.VerifiableAt(active); at == 0 || max(at, d.ObservationForKey(active).CacheExpiry) > sim.trueTime {
		sim.counts.unverifiableSignatures++
		return // authd does not claim that the key is verifiable
	}
	sim.counts.verifiableSignatures++
	if !sim.checkCustomerRecord(reader, d, active) {
		return // no receiver queries authd for this key
	}
	name, err := d.KeyRecordName(active)
	if err != nil {
		sim.t.Fatal(err)
	}
	for _, n := range sim.nodes {
		if nodeDomain, _ := sim.stateAt(n.appliedIndex).Domain(d.ID); zoneAnswersRefused(nodeDomain) {
			continue
		}
		if err := sim.checkVerifiable(n, name, active); err != nil {
			sim.t.Fatalf("%s signs with %s according to node %d, but %v", d.Name, name, reader.id, err)
		}
	}
	sim.checkSecondaries(reader, d, name, active)
}

// checkVerifiable returns an error if a receiver behind server n may fail to verify a signature
// made with k.
func (sim *simulation) checkVerifiable(n *simNode, name zone.Name, k keys.Key) error {
	r := n.resolverCache[name]
	if r == nil {
		return fmt.Errorf("the cache behind server %d has no entry for the name", n.id)
	}
	sim.counts.cacheChecks++
	if n.up && !strings.Contains(r.value, k.Payload) {
		return fmt.Errorf("server %d answers %.40q", n.id, r.value)
	}
	for _, a := range r.unexpiredOldAnswers {
		if a.expiresAt > sim.trueTime && !strings.Contains(a.value, k.Payload) {
			return fmt.Errorf("the cache behind server %d may return %.40q for another %d s", n.id, a.value, a.expiresAt-sim.trueTime)
		}
	}
	return nil
}

// checkRing checks that each key has its own slot, and that no key is revoked too soon after its
// last delivery to a signer.
func (sim *simulation) checkRing(d *Domain) {
	ring := d.Ring()
	taken := map[uint8]bool{}
	policy := sim.latestState().RotationPolicy(d)
	for _, k := range ring.Keys {
		if ring.Mode == keys.FixedSlots {
			if k.Slot < 1 || k.Slot > 3 || taken[k.Slot] {
				sim.t.Fatalf("%s: slot %d is out of range or used twice", d.Name, k.Slot)
			}
			taken[k.Slot] = true
			sim.counts.slotUniquenessChecks++
		}
		if k.Stage != keys.Revoked || sim.forcedRevocations[domainKeyID{d.ID, k.ID}] {
			continue
		}
		minDelay := int64((policy.SignerCacheTTL + policy.MinRetireInterval).Seconds()) - keys.ClockSkewMargin
		for _, n := range sim.nodes {
			if deliveredAt, ok := n.lastDeliveryByKey[domainKeyID{d.ID, k.ID}]; ok && k.RevokedAt-deliveredAt < minDelay {
				sim.t.Fatalf("%s: key %s was revoked %d s after node %d last delivered it to a signer, want at least %d", d.Name, k.Selector, k.RevokedAt-deliveredAt, n.id, minDelay)
			}
		}
	}
}

// compactLog drops the states that no node or secondary can serve any more.
func (sim *simulation) compactLog() {
	minIndex := sim.latestState().Index()
	for _, n := range sim.nodes {
		minIndex = min(minIndex, n.appliedIndex, n.durableIndex)
	}
	for _, s := range sim.secondaries {
		minIndex = min(minIndex, s.appliedIndex)
	}
	sim.stateHistory = slices.Clone(sim.stateHistory[minIndex-sim.historyBaseIndex:])
	sim.historyBaseIndex = minIndex
}

// ObservationForKey returns the last observation of the customer's record for k.
func (d *Domain) ObservationForKey(k keys.Key) ObservedRecord {
	i := 0
	if d.Mode == zone.ModeCNAME {
		i = d.slotIndex(k.Selector)
	}
	return d.observationAt(i)
}

// observationAt returns the stored observation of the customer's i'th record, or the zero value if
// i is out of range.
func (d *Domain) observationAt(i int) ObservedRecord {
	if i < 0 || i >= len(d.Observed) {
		return ObservedRecord{}
	}
	return d.Observed[i]
}
