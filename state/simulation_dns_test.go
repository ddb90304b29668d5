package state

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/state/health"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file models the customers' DNS. Customers add, remove and change their records at any time.
// The leader checks the records occasionally, and may query an outdated server. A value that no DNS
// check observed could break a signature without authd being able to know, so the model's resolvers
// cache only observed values. Each value stays cached until a check sees it replaced, and for its
// TTL after that.

// These are the values of a customer's record. The remaining value, "pasted", stands for a key in a
// TXT record.
const (
	customerRecordCorrect = "a correct CNAME or delegation"
	customerRecordAbsent  = "nothing"
	customerRecordWrong   = "something else"
	// customerRecordPartial means that only some of the customer's name servers have the record.
	customerRecordPartial = "a correct record at some servers"
)

// A simRecordValue is the content of one record in a customer's DNS.
type simRecordValue struct {
	value     string
	pastedKey string // set if value is "pasted"
	ttl       int64
}

// A simCustomerRecord is one record in a customer's DNS.
type simCustomerRecord struct {
	current, previous simRecordValue     // the actual values
	observedValues    []valueObservation // the values that DNS checks observed, oldest first
}

// A valueObservation is a value that DNS checks observed, starting at some log index.
type valueObservation struct {
	simRecordValue
	firstLogIndex uint64 // the first state that reflects the observation
	expiresAt     int64  // when caches drop the value, or 0 if it has not been replaced
}

// editCustomerDNS changes one or all of a random customer's records.
func (sim *simulation) editCustomerDNS() {
	d := sim.randomDomain()
	if prev, ok := sim.latestState().Domain(sim.lastEditedDomain); ok && rapid.Bool().Draw(sim.t, "again") {
		d = prev // a customer who tries several things in a row
	}
	sim.lastEditedDomain = d.ID
	sim.counts["customerDNSEdits"]++
	editAll := rapid.IntRange(0, 3).Draw(sim.t, "all records") == 0
	to := rapid.SampledFrom([]string{customerRecordCorrect, customerRecordCorrect,
		customerRecordCorrect, customerRecordAbsent, customerRecordWrong, "pasted",
		customerRecordPartial}).Draw(sim.t, "to")
	ttl := rapid.SampledFrom([]int64{60, 3600, 86400}).Draw(sim.t, "customer's ttl")
	records := sim.customerRecords[d.ID]
	chosen := rapid.IntRange(0, len(records)-1).Draw(sim.t, "record")
	for i, r := range records {
		if i != chosen && !editAll {
			continue
		}
		next := simRecordValue{to, "", ttl}
		if to == customerRecordAbsent {
			next.ttl = sim.negativeTTL(d.ID, ttl)
		}
		if to == "pasted" {
			k := d.Rings[0].Slots[i].Key
			if d.Mode != zone.ModeCNAME || k.Payload == "" {
				continue
			}
			next.pastedKey = k.Payload
		}
		if next != r.current {
			r.previous, r.current = r.current, next
		}
	}
}

// negativeTTL returns how long resolvers cache the absence of one of the customer's records.
func (sim *simulation) negativeTTL(id ID, defaultTTL int64) int64 {
	if sim.nsecTTLs[id] != 0 {
		return sim.nsecTTLs[id]
	}
	return defaultTTL
}

// runDNSChecks sometimes has the leader check all domains and propose the results that changed.
func (sim *simulation) runDNSChecks() {
	if sim.leader == nil || rapid.IntRange(0, 2).Draw(sim.t, "no DNS check") > 0 {
		return
	}
	for d := range sim.latestState().Domains(ID{}) {
		check := health.Check{CountsAtOnce: true, NSECTTL: uint32(sim.nsecTTLs[d.ID])}
		observed := map[*simCustomerRecord]simRecordValue{}
		for i, r := range sim.customerRecords[d.ID] {
			value := r.current
			switch rapid.IntRange(0, 19).Draw(sim.t, "server") {
			case 0: // the server is unreachable
				continue
			case 1: // the server is outdated
				value = cmp.Or(r.previous, r.current)
			case 2:
				if value.value == customerRecordCorrect && r.lastObserved().value == customerRecordCorrect {
					value = simRecordValue{customerRecordPartial, "", 3600}
				}
			}
			observed[r] = value
			for j, record := range d.CustomerRecords() {
				if j == i || d.Mode == zone.ModeDelegated {
					check.Findings = append(check.Findings, observeRecordValue(d, record, value))
				}
			}
		}
		c, index := NewDNSCheck(d, check), sim.latestState().Index()
		changes, _ := sim.latestState().PreviewDNSCheck(c, sim.proposalTime())
		if changes {
			index++
		}
		for r, value := range observed {
			r.recordObservation(value, index, sim.trueTime)
		}
		if changes {
			sim.mustCommit(c)
		}
	}
}

func (r *simCustomerRecord) lastObserved() valueObservation {
	return r.observedValues[len(r.observedValues)-1]
}

// leadsTo reports whether at least some receivers find the key in s through v.
func (v simRecordValue) leadsTo(s keys.Slot) bool {
	return v.value == customerRecordCorrect || v.value == customerRecordPartial || v.pastedKey == s.Key.Payload
}

// recordObservation records that a DNS check observed value.
func (r *simCustomerRecord) recordObservation(value simRecordValue, index uint64, now int64) {
	last := &r.observedValues[len(r.observedValues)-1]
	if last.simRecordValue == value {
		return
	}
	last.expiresAt = now + last.ttl
	r.observedValues = append(r.observedValues, valueObservation{value, index, 0})
}

// observeRecordValue returns the result of a DNS check that finds value, as package dnscheck would.
func observeRecordValue(d *Domain, r CustomerRecord, value simRecordValue) health.Finding {
	found := health.Finding{Subject: r.Subject, Result: health.Good, TTL: uint32(value.ttl)}
	switch hash := health.HashKey(value.pastedKey); {
	case value.value == customerRecordCorrect:
	case d.IsKeyCopy(r, hash):
		found.CopyOf = hash
	case value.value == customerRecordPartial:
		found.Result, found.Advice.Code = health.Partial, health.CodeRecordMissing
	default:
		found.Result, found.Advice.Code = health.Bad, health.CodeRecordMissing
	}
	return found
}

// cachedValues returns the values that resolvers may have cached for the customer's i'th record, as
// known to the state at index.
func (sim *simulation) cachedValues(id ID, i int, index uint64) (list []valueObservation) {
	history := sim.customerRecords[id][i].observedValues
	for n, s := range history {
		if s.firstLogIndex > index {
			break
		}
		if n+1 == len(history) || history[n+1].firstLogIndex > index {
			s.expiresAt = 0 // still current, as far as that state knows
		}
		if s.expiresAt != 0 && history[n+1].firstLogIndex <= sim.firstActivationIndex[id] {
			continue // it was replaced before any receiver had a reason to query it
		}
		if s.expiresAt == 0 || s.expiresAt > sim.trueTime {
			list = append(list, s)
		}
	}
	return list
}

// customerRecordIndexOf returns the index of the customer record through which receivers find s.
func (d *Domain) customerRecordIndexOf(s keys.Slot) int {
	return max(slices.Index(d.CustomerNames.DKIMSelectors, s.Selector), 0)
}

// checkCustomerRecord checks that every value that resolvers may have cached for the customer's
// record leads to the active key in s. While the domain warns of caches, only the current value must.
func (sim *simulation) checkCustomerRecord(reader *simNode, d *Domain, s keys.Slot) {
	for _, v := range sim.cachedValues(d.ID, d.customerRecordIndexOf(s), reader.appliedIndex) {
		if !v.leadsTo(s) && (v.expiresAt == 0 || !d.warnsOfCaches()) {
			sim.t.Fatalf("%s signs with %s according to node %d, but caches may have %s %.40q there for another %d s",
				d.Name, s.Selector, reader.id, v.value, v.pastedKey, v.expiresAt-sim.trueTime)
		}
	}
}

func (d *Domain) warnsOfCaches() bool {
	return slices.ContainsFunc(d.Problems(), func(p health.Problem) bool { return p.Code == health.CodeOldAnswerCached })
}

// checkKeySwitch checks a change of the active key from old to d against the customer's DNS.
func (sim *simulation) checkKeySwitch(old, d *Domain, c Command) {
	before, after := old.SigningKeys(), d.SigningKeys()
	hadSecretKey := len(before) > 0 && !sim.keys[before[0].Key.Payload].stolen
	if len(after) == 0 && hadSecretKey {
		sim.t.Fatalf("%s: %T left the domain without an active key", d.Name, c)
	}
	if len(after) == 0 || len(before) > 0 && before[0].Key.Payload == after[0].Key.Payload {
		return
	}
	sim.counts["keySwitches"]++
	s, k := after[0], sim.keys[after[0].Key.Payload]
	if k.stolen {
		sim.t.Fatalf("%s: %T activated the leaked key at %s", d.Name, c, s.Selector)
	}
	records := sim.customerRecords[d.ID]
	isUrgent := !hadSecretKey || !records[d.customerRecordIndexOf(before[0])].lastObserved().leadsTo(before[0])
	k.wasUrgent = k.wasUrgent || isUrgent
	// Only if mail has no better way may a key start where some of the servers lack the record.
	needsPartial := isUrgent && !slices.ContainsFunc(records, func(r *simCustomerRecord) bool {
		return r.lastObserved().value == customerRecordCorrect
	})
	if needsPartial {
		sim.counts["lastResorts"]++
	}
	if !old.Rings[0].Used {
		k.isFirst = true
		sim.noteNodesWithRevokedKey(d, k)
	}
	if _, startedPending := sim.nsecTTLs[d.ID]; startedPending && sim.firstActivationIndex[d.ID] == 0 {
		sim.checkFirstActivation(d, s, c)
	}
	for _, v := range sim.cachedValues(d.ID, d.customerRecordIndexOf(s), sim.latestState().Index()) {
		if !v.leadsTo(s) || v.value == customerRecordPartial && !needsPartial {
			sim.t.Fatalf("%s: %T switched to %s, where caches may have %s for another %d s",
				d.Name, c, s.Selector, v.value, v.expiresAt-sim.trueTime)
		}
	}
}

// noteNodesWithRevokedKey counts a node as late for k, the first key of d to sign, if it still has
// an earlier key that was reported as stolen and has been revoked. Even a stale node serves such a
// key, which is a limit that docs/reference/guarantees.md lists.
func (sim *simulation) noteNodesWithRevokedKey(d *Domain, k *simKey) {
	for _, n := range sim.nodes {
		old, _ := sim.stateAt(n.durableIndex).Domain(d.ID)
		for s := range old.Slots() {
			if sim.keys[s.Key.Payload].stolen && d.slotWithKey(s.Key.Payload) == nil {
				k.lateServers[n.id] = true
			}
		}
	}
}

// checkFirstActivation checks a domain's first active key. No mail has been signed yet, so no
// receiver has queried the key's name. However, a resolver that has cached NSEC records of the
// customer's zone answers NXDOMAIN without a query.
func (sim *simulation) checkFirstActivation(d *Domain, s keys.Slot, c Command) {
	sim.counts["firstActivations"]++
	sim.firstActivationIndex[d.ID] = sim.latestState().Index()
	for _, v := range sim.customerRecords[d.ID][d.customerRecordIndexOf(s)].observedValues {
		if sim.nsecTTLs[d.ID] != 0 && v.value == customerRecordAbsent && v.expiresAt > sim.trueTime {
			sim.t.Fatalf("%s: %T activated the first key, but cached NSEC records may deny its name for another %d s",
				d.Name, c, v.expiresAt-sim.trueTime)
		}
	}
	for _, n := range sim.allServers() {
		for _, name := range sim.keyNamesByDomain[d.ID] {
			if r := n.resolverCache[name]; r != nil {
				r.unexpiredOldAnswers = nil
			}
		}
	}
}

// checkSwitchPlanned checks that a switch is planned soon if the domain has no good active key, but
// half of the customer's servers have the record of a slot. The longest TTL of a customer is a day.
func (sim *simulation) checkSwitchPlanned(d *Domain) {
	isReachable, numCorrect := false, 0
	for _, s := range d.Rings[0].Slots {
		v := sim.customerRecords[d.ID][d.customerRecordIndexOf(s)].lastObserved()
		if s.Stage == keys.Active && v.leadsTo(s) && !sim.keys[s.Key.Payload].stolen {
			return
		}
		if v.value == customerRecordCorrect {
			numCorrect++
		}
		// A partial record does not prove ownership.
		isReachable = isReachable || v.value == customerRecordPartial && d.State == DomainVerified
	}
	isSignUp := d.Mode == zone.ModeCNAME && d.State == DomainPending && !d.Imported
	isReachable = isReachable || numCorrect > 1 || numCorrect == 1 && !isSignUp
	now := sim.trueTime + sim.jumps
	if at, wait := sim.latestState().KeyStatus().NextSwitch(d, &d.Rings[0], now); isReachable && (at == 0 || at > now+day+2*hour) {
		sim.t.Fatalf("%s has no good key, and plans no switch soon: at %d, wait %d, %+v", d.Name, at, wait, d.Rings)
	}
}

// The simulation also has secondaries. Each transfers the platform zones from a random node, and
// one also transfers the delegated zones. Secondaries stall, stop, and restart with their old data.
// Operators mark them down, remove them and add them again. Resolvers query a secondary for as long
// as they may have cached an NS record that names it, from any server.

// simSecondaries holds the secondaries of a simulation.
//
// The model omits one case: a crashed server that restarts with an older copy from disk, and serves
// it for the few seconds until its next zone transfer. authd cannot detect that, so
// docs/how-to/runbook.md tells operators what to do.
type simSecondaries struct {
	secondaries []*simSecondary
}

// A simSecondary is a secondary and the resolver cache behind it. Its applied field is the log
// index of its copy of the zones.
type simSecondary struct {
	simNode
	name             string
	transfersStalled bool  // makes no zone transfers
	nsCachedUntil    int64 // when the last cached NS record that names it expires

	// The following fields are the leader's knowledge, which a new leader does not inherit.
	trackingLeader        *simNode
	indexNeededForListing uint64 // index that it must reach to be listed, or 0
	unlistedSince         int64  // since when no server has served an NS record for it
}

var simSecondaryNames = [...]string{"backup1", delegatedSecondaryName}

// delegatedSecondaryName names the secondary that also serves the delegated zones.
const delegatedSecondaryName = "backup2"

func putSimSecondary(name string) Command {
	secret := &nodes.Secret{
		Name:   platform.SecondarySecretName(name),
		Sealed: bytes.Repeat([]byte{1}, keys.SealedOverhead+32),
	}
	return platform.PutSecondary{
		Name:                 name,
		Addresses:            []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, name[len(name)-1]})},
		Secret:               secret,
		ServesDelegatedZones: name == delegatedSecondaryName,
	}
}

// initialSecondaryCommands returns commands that add the secondaries and list them in the NS
// records.
func initialSecondaryCommands() (list []Command) {
	for _, name := range simSecondaryNames {
		list = append(list, putSimSecondary(name), platform.RecordSecondaryStatus{Name: name, ListedInNS: new(true)})
	}
	return list
}

func (sim *simulation) initSecondaries() {
	for i, name := range simSecondaryNames {
		if _, exists := sim.latestState().PlatformConfig().Secondary(name); !exists {
			continue
		}
		s := &simSecondary{name: name, simNode: simNode{id: 101 + i, up: true, appliedIndex: sim.latestState().Index()}}
		s.clearCache()
		sim.secondaries = append(sim.secondaries, s)
	}
}

// clearCache empties the resolver cache behind s.
func (s *simSecondary) clearCache() {
	s.resolverCache = map[dnsdata.Name]*resolverCacheEntry{}
	s.cacheSources = map[ID]zone.Answers{}
}

// allServers returns the nodes and secondaries that resolvers may query.
func (sim *simulation) allServers() (all []*simNode) {
	all = slices.Clone(sim.nodes)
	for _, s := range sim.secondaries {
		all = append(all, &s.simNode)
	}
	return all
}

// disturbRandomSecondary applies a random fault or operator action to a random secondary.
func (sim *simulation) disturbRandomSecondary() {
	if len(sim.secondaries) == 0 {
		return
	}
	s := sim.secondaries[rapid.IntRange(0, len(sim.secondaries)-1).Draw(sim.t, "secondary")]
	config, exists := sim.latestState().PlatformConfig().Secondary(s.name)
	switch action := rapid.IntRange(0, 59).Draw(sim.t, "secondary action"); {
	case action == 0 && s.up:
		s.stop(sim.trueTime)
		sim.counts["stops"]++
	case action < 3:
		s.transfersStalled = true
	case sim.leader == nil:
	case action == 3 && exists && !s.up && !config.MarkedDown:
		// The operator knows that it is not answering.
		sim.mustCommit(platform.RecordSecondaryStatus{Name: s.name, MarkedDown: new(true)})
		sim.counts["markDowns"]++
	case (action == 4 || action > 30) && exists && config.IsListedInNS() && !config.MarkedDown:
		sim.mustCommit(platform.RemoveSecondary{Name: s.name})
		sim.counts["removals"]++
	case action < 20 && !exists && sim.trueTime >= s.nsCachedUntil:
		// Add a new server with the same name.
		sim.mustCommit(putSimSecondary(s.name))
		s.startEmpty(sim)
	case action < 20 && exists && config.MarkedDown:
		// The operator deleted its old zone data before restarting it.
		s.startEmpty(sim)
		sim.mustCommit(platform.RecordSecondaryStatus{Name: s.name, MarkedDown: new(false)})
	case action < 30 && exists && !config.MarkedDown:
		s.up, s.transfersStalled = true, false
	}
}

// stop stops the secondary. Its answers stay cached for their TTL.
func (s *simSecondary) stop(now int64) {
	for _, r := range s.resolverCache {
		r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, oldAnswer{r.value, now + r.ttl})
	}
	s.up, s.cacheSources = false, map[ID]zone.Answers{}
}

// startEmpty starts the secondary without zone data, so that it answers only after a fresh zone
// transfer.
func (s *simSecondary) startEmpty(sim *simulation) {
	s.up = true
	s.transfersStalled = false
	s.appliedIndex = sim.leader.appliedIndex
	oldAnswers := make(map[dnsdata.Name][]oldAnswer) // cached before it stopped
	for name, r := range s.resolverCache {
		oldAnswers[name] = r.unexpiredOldAnswers
	}
	sim.fillSecondaryCache(s)
	for name, r := range s.resolverCache {
		r.unexpiredOldAnswers = oldAnswers[name]
	}
}

// transferZones lets each secondary transfer the zones from a random node, with some probability.
func (sim *simulation) transferZones() {
	for _, s := range sim.secondaries {
		if _, exists := sim.latestState().PlatformConfig().Secondary(s.name); !exists || !s.up {
			continue
		}
		from := sim.randomNode("copies from")
		if !s.transfersStalled && from.up && from.appliedIndex > s.appliedIndex &&
			rapid.IntRange(0, 3).Draw(sim.t, "copies") > 0 {
			s.appliedIndex = from.appliedIndex
			sim.counts["transfers"]++
		}
	}
}

// refreshSecondaryCaches has every resolver query its secondary for the keys that the secondary
// serves.
func (sim *simulation) refreshSecondaryCaches() {
	for _, s := range sim.secondaries {
		for _, n := range sim.allServers() {
			config, ok := sim.stateAt(n.appliedIndex).PlatformConfig().Secondary(s.name)
			if ok && n.up && config.IsListedInNS() && !config.MarkedDown {
				s.nsCachedUntil = sim.trueTime + zone.TTLNS
			}
		}
		if s.nsCachedUntil <= sim.trueTime {
			s.clearCache()
			continue
		}
		if !s.up {
			continue
		}
		firstAnswer := len(s.resolverCache) == 0
		sim.fillSecondaryCache(s)
		for _, r := range s.resolverCache {
			if firstAnswer {
				// Resolvers have not queried it before.
				r.unexpiredOldAnswers = nil
			}
		}
	}
}

// fillSecondaryCache updates the cache behind s from its copy of the zones.
func (sim *simulation) fillSecondaryCache(s *simSecondary) {
	st := sim.stateAt(s.appliedIndex)
	for _, d := range sim.domainsOf(st) {
		if !s.servesDomain(d) ||
			s.cacheSources[d.ID] == d.Answers && len(sim.keyNamesByDomain[d.ID]) == s.numCachedNames(d.ID, sim) {
			continue
		}
		s.cacheSources[d.ID] = d.Answers
		sim.fillResolverCache(&s.simNode, st, d)
	}
}

// manageSecondaries lists and removes secondaries as the leader would.
func (sim *simulation) manageSecondaries() {
	if sim.leader == nil {
		return
	}
	for _, s := range sim.secondaries {
		if s.trackingLeader != sim.leader {
			s.trackingLeader = sim.leader
			s.indexNeededForListing = 0
			s.unlistedSince = 0
		}
		config, exists := sim.latestState().PlatformConfig().Secondary(s.name)
		if exists && config.DeletingSince == 0 {
			s.unlistedSince = 0 // it may be that of an earlier secondary with this name
		}
		switch {
		case !exists || config.MarkedDown:
			s.indexNeededForListing, s.unlistedSince = 0, 0
		case config.DeletingSince != 0:
			sim.finishSecondaryRemoval(s, config)
		case config.ListedInNSAt != 0:
		case !s.up:
			s.indexNeededForListing = 0
		case s.indexNeededForListing == 0:
			s.indexNeededForListing = sim.latestState().Index()
		case s.appliedIndex >= s.indexNeededForListing:
			sim.mustCommit(platform.RecordSecondaryStatus{Name: s.name, ListedInNS: new(true)})
			s.indexNeededForListing = 0
			sim.counts["nsListings"]++
		}
	}
}

// finishSecondaryRemoval removes a secondary that is being deleted, once its NS records have
// expired from all caches.
func (sim *simulation) finishSecondaryRemoval(s *simSecondary, config *platform.Secondary) {
	for _, o := range sim.secondaries {
		other, ok := sim.latestState().PlatformConfig().Secondary(o.name)
		if ok && other.MayBeQueried() && sim.stateAt(o.appliedIndex).Time() <= config.DeletingSince &&
			o.appliedIndex != sim.latestState().Index() {
			s.unlistedSince = 0
			return
		}
	}
	switch {
	case s.unlistedSince == 0:
		if sim.allNodesCaughtUp() {
			s.unlistedSince = sim.trueTime
		}
	case sim.trueTime-s.unlistedSince >= 48*3600:
		sim.mustCommit(platform.RemoveSecondary{Name: s.name, Immediate: true})
		sim.counts["finalRemovals"]++
	}
}

// secondariesUpTo returns the watermark of the secondaries that are or are about to be queried.
func (sim *simulation) secondariesUpTo() keys.Time {
	upTo := keys.Never
	for _, s := range sim.secondaries {
		switch config, exists := sim.latestState().PlatformConfig().Secondary(s.name); {
		case !exists || config.MarkedDown || !config.MayBeQueried() && s.indexNeededForListing == 0:
		case !s.up:
			return 0
		default:
			upTo = min(upTo, sim.stateAt(s.appliedIndex).KeyTime())
		}
	}
	return upTo
}

func (s *simSecondary) servesDomain(d *Domain) bool {
	return d.Mode == zone.ModeCNAME || s.name == delegatedSecondaryName
}
