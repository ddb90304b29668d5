package state

import (
	"bytes"
	"net/netip"
	"slices"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file models secondaries. Each transfers the platform zones from a random node, and one also
// transfers the delegated zones. Secondaries stall, stop, and restart with their old data.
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
		r.unexpiredOldAnswers = append(r.unexpiredOldAnswers, staleAnswer{r.value, now + r.ttl})
	}
	s.up, s.cacheSources = false, map[ID]zone.Answers{}
}

// startEmpty starts the secondary without zone data, so that it answers only after a fresh zone
// transfer.
func (s *simSecondary) startEmpty(sim *simulation) {
	s.up = true
	s.transfersStalled = false
	s.appliedIndex = sim.leader.appliedIndex
	staleAnswers := make(map[dnsdata.Name][]staleAnswer) // cached before it stopped
	for name, r := range s.resolverCache {
		staleAnswers[name] = r.unexpiredOldAnswers
	}
	sim.fillSecondaryCache(s)
	for name, r := range s.resolverCache {
		r.unexpiredOldAnswers = staleAnswers[name]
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
		switch {
		case !exists || config.MarkedDown:
			s.indexNeededForListing, s.unlistedSince = 0, 0
		case config.DeletingSince != 0:
			sim.finishSecondaryRemoval(s, config)
		case config.ListedInNSAt != 0:
			s.unlistedSince = 0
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
