package state

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"authd/keys"
	"authd/zone"
	"authd/zone/dnsdata"
)

// refreshResolverCaches has every resolver query its server for every key name.
func (sim *simulation) refreshResolverCaches() {
	for _, n := range sim.nodes {
		if !n.up {
			continue
		}
		st := sim.stateAt(n.appliedIndex)
		for _, d := range sim.domainsOf(st) {
			if zoneAnswersRefused(d) {
				continue
			}
			if n.cacheSources[d.ID] != d.Answers || len(sim.keyNamesByDomain[d.ID]) != n.numCachedNames(d.ID, sim) {
				n.cacheSources[d.ID] = d.Answers
				firstAnswer := d.Mode == zone.ModeDelegated && n.numCachedNames(d.ID, sim) == 0
				sim.fillResolverCache(n, st, d)
				for _, name := range sim.keyNamesByDomain[d.ID] {
					if firstAnswer {
						// Until now the node answered REFUSED, which resolvers do not cache.
						n.resolverCache[name].unexpiredOldAnswers = nil
					}
				}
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
	answers := map[dnsdata.Name]resolverCacheEntry{}
	for _, set := range st.ServedRRsets(d) {
		if set.Type != dnsdata.TypeTXT ||
			!strings.Contains(set.Owner.String(), "_domainkey") && !strings.Contains(set.Owner.String(), ".dkim.") {
			continue
		}
		answers[set.Owner] = resolverCacheEntry{value: string(set.Data[0]), ttl: 2*int64(set.TTL) - simSkew}
		if !slices.Contains(sim.keyNamesByDomain[d.ID], set.Owner) {
			sim.keyNamesByDomain[d.ID] = append(sim.keyNamesByDomain[d.ID], set.Owner)
		}
	}
	for _, name := range sim.keyNamesByDomain[d.ID] {
		current, ok := answers[name]
		if !ok {
			current = resolverCacheEntry{ttl: zone.TTLNegative} // a negative answer
		}
		r := n.resolverCache[name]
		if r == nil {
			// Resolvers also query a name before it exists.
			r = &resolverCacheEntry{ttl: zone.TTLNegative}
			n.resolverCache[name] = r
		}
		if r.value != current.value || r.ttl != current.ttl {
			r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, staleAnswer{r.value, sim.trueTime + r.ttl})
			r.value, r.ttl = current.value, current.ttl
		}
	}
}

// notePublications updates sim.keys after old has become d in the latest state.
func (sim *simulation) notePublications(old, d *Domain) {
	for s := range d.Slots() {
		k := sim.keys[s.Key.Payload]
		if k == nil {
			k = &simKey{domain: d}
			k.name, _ = d.KeyRecordName(s.Selector)
			sim.keys[s.Key.Payload] = k
		}
		reachesSecondaryNow := zoneAnswersRefused(old) &&
			sim.latestState().PlatformConfig().HasSecondaryForDelegatedZones()
		if k.lateServers == nil || reachesSecondaryNow {
			k.publishedAt, k.publishedIndex = sim.trueTime, sim.latestState().Index()
			k.lateServers = map[int]bool{}
		}
		if s.Stage == keys.Active {
			k.verifyUntil = sim.trueTime + simLease + simTransit
		}
	}
	for s := range old.Slots() {
		if d.slotWithKey(s.Key.Payload) == nil {
			sim.counts["revokedKeys"]++
			if !s.Leaked {
				sim.counts["drainedKeys"]++
			}
		}
	}
}

// noteElapsedTime records what signers and servers did while time passed.
func (sim *simulation) noteElapsedTime() {
	for _, d := range sim.domainsOf(sim.latestState()) {
		for _, s := range d.SigningKeys() {
			k := sim.keys[s.Key.Payload]
			k.verifyUntil = max(k.verifyUntil, sim.trueTime+simLease+simTransit)
		}
	}
	for _, s := range sim.secondaries {
		s.durableIndex = s.appliedIndex
	}
	for _, n := range sim.allServers() {
		for _, k := range sim.keys {
			if n.durableIndex < k.publishedIndex && sim.trueTime > k.publishedAt+simTimeout {
				k.lateServers[n.id] = true
			}
		}
	}
}

// checkInvariants checks all mail in transit, and the claims that nodes make about new mail.
func (sim *simulation) checkInvariants() {
	for _, payload := range slices.Sorted(maps.Keys(sim.keys)) {
		if k := sim.keys[payload]; !k.leaked && k.verifyUntil > sim.trueTime {
			sim.checkSignature(k, payload)
		}
	}
	for _, reader := range sim.nodes {
		for _, d := range sim.domainsOf(sim.stateAt(reader.appliedIndex)) {
			if reader.up && d.SignaturesVerifiable() {
				sim.counts["verifiableSignatures"]++
				sim.checkCustomerRecord(reader, d, d.SigningKeys()[0])
			}
		}
	}
	for _, d := range sim.domainsOf(sim.latestState()) {
		sim.checkSwitchPlanned(d)
	}
	checkQueues(sim.t, sim.latestState())
}

// checkSignature checks that a signature with k verifies through every cache.
func (sim *simulation) checkSignature(k *simKey, payload string) {
	d := k.domain
	servers := slices.DeleteFunc(slices.Clone(sim.nodes), func(n *simNode) bool {
		stored, _ := sim.stateAt(n.appliedIndex).domains.Get(d.ID.tableKey())
		return d.Mode == zone.ModeDelegated && stored.answers.Zone() == "" // it answers REFUSED
	})
	for _, s := range sim.secondaries {
		isQueried := s.servesDomain(d) && s.nsCachedUntil > sim.trueTime
		if isQueried && (s.up || s.resolverCache[k.name] != nil) {
			servers = append(servers, &s.simNode)
		}
	}
	for _, n := range servers {
		switch err := sim.checkVerifiable(n, k.name, payload); {
		case err == nil:
		case k.wasUrgent && k.lateServers[n.id]:
			sim.counts["excusedFailures"]++
		default:
			sim.t.Fatalf("mail signed with %s must verify for another %d s, but %v",
				k.name, k.verifyUntil-sim.trueTime, err)
		}
	}
}

// checkVerifiable returns an error if a receiver behind server n may fail to verify a signature
// made with the key whose record is payload.
func (sim *simulation) checkVerifiable(n *simNode, name dnsdata.Name, payload string) error {
	r := n.resolverCache[name]
	if r == nil {
		return fmt.Errorf("the cache behind server %d has no entry for the name", n.id)
	}
	sim.counts["cacheChecks"]++
	if n.up && !strings.Contains(r.value, payload) {
		return fmt.Errorf("server %d answers %.40q", n.id, r.value)
	}
	for _, a := range r.unexpiredOldAnswers {
		if a.expiresAt > sim.trueTime && !strings.Contains(a.value, payload) {
			return fmt.Errorf("the cache behind server %d may return %.40q for another %d s",
				n.id, a.value, a.expiresAt-sim.trueTime)
		}
	}
	return nil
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
