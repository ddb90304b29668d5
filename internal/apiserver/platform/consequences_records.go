package platform

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// compareDelegatedZone warns of harmful changes to the records that an operator has added to a
// delegated domain.
func (p *prediction) compareDelegatedZone(id state.ID) {
	if old, ok := p.before.Domain(id); ok && mayHaveMail(old) {
		d, _ := p.after.Domain(id)
		p.compareSending(old)
		p.compareHosts(harmReplies, old.Name.Host(), replyHosts(p.before, old), replyHosts(p.after, d),
			replyMX(p.before, old).TTL)
		p.compareRecords(old.Records, d.Records)
	}
}

// replyMX returns the MX records at the apex of a delegated domain: its own, or else the pool's.
func replyMX(st state.State, d *state.Domain) dnsdata.RRset {
	for _, s := range st.ServedRRsets(d) {
		if s.Owner == d.Name && s.Type == dnsdata.TypeMX {
			return s
		}
	}
	return dnsdata.RRset{}
}

// replyHosts returns the hosts in [replyMX], without a null MX.
func replyHosts(st state.State, d *state.Domain) (hosts []string) {
	for _, data := range replyMX(st, d).Data {
		if host := dnsdata.Name(data[2:]); host != dnsdata.Root { // after the preference
			hosts = append(hosts, host.Host())
		}
	}
	return hosts
}

// comparePlatformZone warns of harmful changes to the records of a platform zone. It also compares
// the records that authd generates, because a record that an operator adds can take their place.
func (p *prediction) comparePlatformZone(apex dnsdata.Name) {
	old, ok := p.before.PlatformConfig().ZoneByApex(apex)
	if !ok || len(surveyPools(p.before)) == 0 {
		return
	}
	if next, ok := p.after.PlatformConfig().ZoneByApex(apex); ok {
		p.compareRecords(old.Answers().RRsets(0), next.Answers().RRsets(0))
	} else {
		p.compareRecords(old.Records, nil)
	}
}

// compareRecords adds a warning for each DNS answer that can change when the records old become
// next, because authd does not know what depends on an answer. There is no warning for ACME
// challenges, which programs edit, or for new names on which nothing can depend yet.
func (p *prediction) compareRecords(old, next []dnsdata.RRset) {
	const risk = "Make sure that no mail, bounce or link depends on it"
	added := map[zone.Question]dnsdata.RRset{}
	for _, set := range next {
		added[zone.Question{Name: set.Owner, Type: set.Type}] = set
	}
	oldNames := map[dnsdata.Name]bool{}
	for _, set := range old {
		for n := range set.Owner.Suffixes() {
			oldNames[n] = oldNames[n] || n == set.Owner
		}
		key := zone.Question{Name: set.Owner, Type: set.Type}
		if !slices.EqualFunc(set.Data, added[key].Data, bytes.Equal) && !isChallenge(set) {
			p.add(harmRecord, "%s %s: the old answer ends. %s. Caches keep it for %s, so wait that long before you "+
				"rely on a new one", set.Owner.Host(), set.Type, risk, formatTTL(set.TTL))
		}
		delete(added, key)
	}
	isPoolHost := hostsOfAllPools(p.before)
	for _, set := range next {
		switch _, isNew := added[zone.Question{Name: set.Owner, Type: set.Type}]; {
		case !isNew:
		case canOverride(set, oldNames):
			p.add(harmRecord, "%s %s: this can override a wildcard, a parent name or a default. %s",
				set.Owner.Host(), set.Type, risk)
		case set.Type != dnsdata.TypeTXT && isPoolHost[set.Owner]:
			p.add(harmRecord, "%s %s: a pool uses this host, so bounces, replies or links go to the new address "+
				"as caches expire. Make sure that it is ready for them", set.Owner.Host(), set.Type)
		}
	}
}

// hostsOfAllPools returns the hosts to which a pool sends bounces, replies or links.
func hostsOfAllPools(st state.State) map[dnsdata.Name]bool {
	hosts := map[dnsdata.Name]bool{}
	for pool := range st.PlatformConfig().Pools() {
		for _, host := range poolHosts(pool.PoolSpec) {
			hosts[host] = true
		}
	}
	return hosts
}

func isChallenge(s dnsdata.RRset) bool { return s.Owner.FirstLabel() == "_acme-challenge" }

// canOverride reports whether adding s to a zone can change an answer that receivers rely on, for
// example by hiding a wildcard. old has the names that existed in the zone before. Its value is
// true for a name with records, and false for one that only has names below it.
func canOverride(s dnsdata.RRset, old map[dnsdata.Name]bool) bool {
	name := s.Owner
	switch {
	case isChallenge(s):
		name = name.Parent() // which exists from now on, even without records
	case !slices.Contains([]dnsdata.Type{dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeTXT, dnsdata.TypeCNAME}, s.Type),
		strings.ContainsAny(name.FirstLabel()[:1], "_*"):
		return true // such as MX, NS, CAA or _dmarc, whose absence has a meaning
	}
	// A wildcard matches only names that do not exist (RFC 4592, section 2.2.2).
	if _, exists := old[name]; exists {
		return false
	}
	for n := range name.Suffixes() {
		if old["\x01*"+n] {
			return true
		}
	}
	return false
}

// reportAddresses returns the addresses at which the nodes receive DMARC reports for host.
func reportAddresses(st state.State, host dnsdata.Name) []string {
	z := st.PlatformConfig().EnclosingZone(host)
	if host != st.Settings().DMARCReportHost || z.HasOperatorMailRecord(host) {
		return nil
	}
	return request.Strings(st.PlatformConfig().PublishedAddresses())
}

// nameServerAddresses returns the addresses to which resolvers are, or will be, referred.
func nameServerAddresses(st state.State) []string {
	addresses := st.PlatformConfig().PublishedAddresses()
	for s := range st.PlatformConfig().Secondaries() {
		if s.IsListedInNS() {
			addresses = append(addresses, s.DesiredAddresses()...)
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return request.Strings(slices.Compact(addresses))
}

func mxNames(list []zone.MX) (hosts []string) {
	for _, mx := range list {
		hosts = append(hosts, mx.Host.Host())
	}
	return hosts
}

// mailHosts is like mxNames, but omits a null MX.
func mailHosts(list []zone.MX) []string {
	return slices.DeleteFunc(mxNames(list), func(host string) bool { return host == "." })
}

// spfMechanisms returns the mechanisms in a part of a pool's SPF record.
func spfMechanisms(part dnsdata.RRset) []string {
	terms := strings.Fields(dnsdata.JoinTXTStrings(string(part.Data[0])))
	return terms[1 : len(terms)-1] // without v=spf1 and -all
}

// movedBetweenSPFParts returns the SPF mechanisms that both old and next authorize, but in
// different parts. A long SPF record is split into several DNS records, which expire from caches
// one by one. A receiver that has an old and a new part may therefore find a moved mechanism in
// neither.
func movedBetweenSPFParts(old, next *platform.Pool) (moved []string) {
	if slices.Equal(old.SPF, next.SPF) {
		return nil
	}
	// The last record is not a part, but includes the others.
	oldParts, parts := old.Answers().Includes(), next.Answers().Includes()
	for i := range len(oldParts) - 1 {
		var kept []string
		if i < len(parts)-1 {
			kept = spfMechanisms(parts[i])
		}
		moved = append(moved, uncovered(spfMechanisms(oldParts[i]), kept)...)
	}
	return uncovered(moved, uncovered(old.SPF, next.SPF))
}

// uncovered returns the entries of list that are neither in other, nor inside one of its SPF ranges.
func uncovered(list, other []string) []string {
	entries, ranges := map[string]bool{}, map[netip.Prefix]bool{}
	for _, entry := range other {
		entries[entry] = true
		ranges[spfRange(entry).Masked()] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(entry string) bool {
		r := spfRange(entry)
		for bits := r.Bits(); bits >= 0; bits-- {
			if ranges[netip.PrefixFrom(r.Addr(), bits).Masked()] {
				return true
			}
		}
		return entries[entry]
	})
}

// spfRange returns the addresses of an ip4 or ip6 mechanism. For other text, it is invalid.
func spfRange(mechanism string) netip.Prefix {
	kind, text, _ := strings.Cut(mechanism, ":")
	if kind != "ip4" && kind != "ip6" {
		return netip.Prefix{}
	}
	prefix, _ := netip.ParsePrefix(text)
	address, _ := netip.ParseAddr(text)
	return cmp.Or(prefix, netip.PrefixFrom(address, address.BitLen()))
}
