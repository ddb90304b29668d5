package platform

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"authd/api/english"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/internal/dnscheck"
	"authd/zone"
)

// Something depends on a record if a pool's settings lead to it, or if it is a mail record, which
// the DNS of unknown customers may point to.

// comparePlatformZones compares the records that no pool needs to name.
func (p *prediction) comparePlatformZones() {
	for z := range p.before.PlatformConfig().AllZones() {
		poolRecords, _ := z.Apex.Child(platform.LabelSPF) // PutZone ensures that the label fits
		for _, set := range z.ServedRRsets() {
			if !set.Owner.In(poolRecords) {
				p.compareMailRecord(set, p.after.find(set.Owner))
			}
		}
	}
}

// compareDelegatedZone compares the extra records of a domain.
func (p *prediction) compareDelegatedZone(id state.ID) {
	old, ok := p.before.Domain(id)
	if !ok || !mayHaveMail(old) {
		return
	}
	d, _ := p.after.Domain(id)
	p.compareSending(old)
	next := map[zone.Name][]zone.RRset{}
	for _, set := range d.Records {
		next[set.Owner] = append(next[set.Owner], set)
	}
	hasVendor := slices.ContainsFunc(old.Records, func(s zone.RRset) bool { return isKeyName(s.Owner) })
	for _, set := range old.Records {
		p.compareMailRecord(set, next[set.Owner])
		isHostAlias := set.Type == zone.TypeCNAME && !strings.Contains(set.Owner.Host(), "_")
		if hasVendor && isHostAlias && len(uncovered(set.Values(), valuesOfType(next[set.Owner], set.Type))) > 0 {
			p.add(harmDNS, "if %s is a vendor's bounce or link host, mail that was already sent needs it. "+
				"Keep it for as long as those bounces and links must work", set.Owner.Host())
		}
	}
}

// compareMailRecord compares old with the records that its name has after the change. It ignores a
// record that has nothing to do with mail.
func (p *prediction) compareMailRecord(old zone.RRset, next []zone.RRset) {
	name := old.Owner.Host()
	was := []zone.RRset{old}
	isLost := func() bool { return len(uncovered(old.Values(), valuesOfType(next, old.Type))) > 0 }
	switch {
	case old.Type == zone.TypeMX:
		h := harmReplies
		if old.Owner == p.before.Settings().DMARCReportHost {
			h = harmReports
		}
		p.compareHosts(h, name, p.before.addresses(old.TTL, targets(was, zone.TypeMX)...),
			p.after.addresses(0, slices.Concat(targets(next, zone.TypeMX), targets(next, zone.TypeCNAME))...))
	case isKeyName(old.Owner) || findText(was, "v=dkim1") != "":
		if isLost() {
			p.add(harmDKIM, "mail that is signed with the key at %s fails DKIM. "+
				"Unless the key was stolen, stop signing with it, and wait 15 days for mail in transit", name)
		}
	case strings.HasPrefix(name, "*._report._dmarc."):
		if isLost() {
			p.add(harmReports, "receivers stop sending DMARC reports to %s, which policies may still name. "+
				"To keep them, first give it an MX record that leads to a mail server of yours",
				old.Owner.Parent().Parent().Parent().Host())
		}
	case findText(was, "v=dmarc1") != "":
		policy := findText(next, "v=dmarc1")
		tags := uncovered(state.AlignmentTags(policy), state.AlignmentTags(findText(was, "v=dmarc1")))
		if isLost() {
			p.comparePolicies(name, findText(was, "v=dmarc1"), policy)
		}
		if len(tags) > 0 {
			p.add(harmStopped, "with %s, mail of domains that use the policy at %s can fail DMARC", joinFew(tags), name)
		}
	case findText(was, "v=spf1") != "":
		if lost := uncovered(spfMechanisms(was), spfMechanisms(next)); len(lost) > 0 {
			p.add(harmSPFRemoved, "%s: mail from %s fails SPF from now on. "+
				"If you trust those servers, list them until their queues are empty", name, joinFew(lost))
		}
		p.addNewSenders(name, uncovered(spfMechanisms(next), spfMechanisms(was)), old.TTL)
	}
}

func isKeyName(n zone.Name) bool { return strings.Contains(n.Host(), "_domainkey.") }

// A dnsView resolves names in the platform zones of one state. It sends no queries, so a name that
// others serve stands for itself.
type dnsView struct {
	state.State
	rrsets map[zone.Name][]zone.RRset // built on first use; includes empty non-terminals
}

// An answer holds addresses, names or SPF mechanisms.
type answer struct {
	values []string
	ttl    uint32 // the longest of the records that lead to them, in seconds
}

// find returns the RRsets at n, or those of the wildcard that matches it. Below a zone cut, it
// returns only the cut's NS records.
func (v *dnsView) find(n zone.Name) []zone.RRset {
	z := v.PlatformConfig().EnclosingZone(n)
	if z == nil {
		return nil
	}
	if v.rrsets == nil {
		v.indexRRsets()
	}
	for ancestor := range n.SuffixesBelow(z.Apex) {
		if cut := ofType(v.rrsets[ancestor], zone.TypeNS); len(cut) > 0 {
			return cut
		}
	}
	for encloser := range n.Suffixes() {
		if sets, exists := v.rrsets[encloser]; exists && encloser == n {
			return sets
		} else if exists {
			wildcard, _ := encloser.Child("*") // no longer than n
			return v.rrsets[wildcard]
		}
	}
	return nil
}

func (v *dnsView) indexRRsets() {
	v.rrsets = map[zone.Name][]zone.RRset{}
	for z := range v.PlatformConfig().AllZones() {
		for _, set := range z.ServedRRsets() {
			v.rrsets[set.Owner] = append(v.rrsets[set.Owner], set)
			for n := range set.Owner.SuffixesBelow(z.Apex) {
				if _, exists := v.rrsets[n]; !exists {
					v.rrsets[n] = nil
				}
			}
		}
	}
}

// resolve follows aliases from n, raises a.ttl, and returns the RRsets at the end. If it reaches a
// name that others serve, it adds that to a.values instead, after the prefix.
func (v *dnsView) resolve(a *answer, n zone.Name, prefix string) []zone.RRset {
	const maxAliases = 8
	for range maxAliases {
		sets := v.find(n)
		if v.PlatformConfig().EnclosingZone(n) == nil || len(sets) == 1 && sets[0].Type == zone.TypeNS {
			a.values = append(a.values, prefix+n.Host())
			return nil
		}
		aliases := targets(sets, zone.TypeCNAME)
		if len(aliases) == 0 {
			return sets
		}
		a.ttl = max(a.ttl, sets[0].TTL)
		n = aliases[0]
	}
	return nil
}

// addresses returns the addresses of hosts, which records with the given TTL name.
func (v *dnsView) addresses(ttl uint32, hosts ...zone.Name) answer {
	a := answer{ttl: ttl}
	for _, host := range hosts {
		if host == zone.Root {
			continue // a null MX
		}
		for _, set := range v.resolve(&a, host, "") {
			if set.Type == zone.TypeA || set.Type == zone.TypeAAAA {
				a.values = append(a.values, set.Values()...)
				a.ttl = max(a.ttl, set.TTL)
			}
		}
	}
	slices.Sort(a.values)
	a.values = slices.Compact(a.values)
	return a
}

func (v *dnsView) mailHosts(list []zone.MX) answer {
	var hosts []zone.Name
	for _, mx := range list {
		hosts = append(hosts, mx.Host)
	}
	return v.addresses(zone.TTLMail, hosts...)
}

func (v *dnsView) linkHosts(pool *platform.Pool) answer {
	if pool.TrackingCNAME != "" {
		return v.addresses(zone.TTLTracking, pool.TrackingCNAME)
	}
	return answer{pool.Tracking(), zone.TTLTracking}
}

// senders returns a pool's SPF mechanisms, in which includes of platform zones are expanded.
func (v *dnsView) senders(mechanisms []string) answer {
	a := answer{ttl: zone.TTLMail}
	lookups := 0
	for queue := slices.Clone(mechanisms); len(queue) > 0; queue = queue[1:] {
		host, isInclude := strings.CutPrefix(queue[0], "include:")
		if !isInclude || lookups == dnscheck.MaxSPFLookups {
			a.values = append(a.values, queue[0])
		} else if n, err := zone.ParseName(host); err == nil {
			lookups++
			if sets := ofType(v.resolve(&a, n, "include:"), zone.TypeTXT); len(sets) > 0 {
				queue = append(queue, spfMechanisms(sets)...)
				a.ttl = max(a.ttl, sets[0].TTL)
			}
		}
	}
	return a
}

// nameServerAddresses returns the addresses to which resolvers are, or will be, referred.
func (v *dnsView) nameServerAddresses() (list []string) {
	var addresses []netip.Addr
	for s := range v.PlatformConfig().PublicServers() {
		addresses = append(addresses, s.Addresses...)
	}
	for s := range v.PlatformConfig().Secondaries() {
		if s.IsListedInNS() {
			addresses = append(addresses, s.DesiredAddresses()...)
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	for _, a := range slices.Compact(addresses) {
		list = append(list, a.String())
	}
	return list
}

func ofType(sets []zone.RRset, t zone.Type) (found []zone.RRset) {
	for _, set := range sets {
		if set.Type == t {
			found = append(found, set)
		}
	}
	return found
}

func valuesOfType(sets []zone.RRset, t zone.Type) (values []string) {
	for _, set := range ofType(sets, t) {
		values = append(values, set.Values()...)
	}
	return values
}

// targets returns the names to which the records of type t, which is MX or CNAME, point.
func targets(sets []zone.RRset, t zone.Type) (names []zone.Name) {
	for _, value := range valuesOfType(sets, t) {
		if n, err := zone.ParseName(value[strings.LastIndexByte(value, ' ')+1:]); err == nil {
			names = append(names, n)
		}
	}
	return names
}

func mxNames(list []zone.MX) (hosts []string) {
	for _, mx := range list {
		hosts = append(hosts, mx.Host.Host())
	}
	return hosts
}

// findText returns, in lower case, the TXT record that begins with prefix. It returns "" unless
// there is exactly one, because receivers then use none.
func findText(sets []zone.RRset, prefix string) (found string) {
	for _, set := range ofType(sets, zone.TypeTXT) {
		for _, data := range set.Data {
			var joined []byte
			for ; len(data) > 0 && int(data[0]) < len(data); data = data[1+int(data[0]):] {
				joined = append(joined, data[1:1+int(data[0])]...)
			}
			switch text := strings.ToLower(string(joined)); {
			case !strings.HasPrefix(text, prefix):
			case found != "":
				return ""
			default:
				found = text
			}
		}
	}
	return found
}

// spfMechanisms returns the terms that authorize senders in the SPF record among sets.
func spfMechanisms(sets []zone.RRset) (list []string) {
	const maxLen = len("include:") + 253
	for term := range strings.FieldsSeq(findText(sets, "v=spf1")) {
		if term != "v=spf1" && !strings.ContainsAny(term[:1], "-~?") && apply.IsPrintableASCII(term) {
			term = strings.Replace(strings.TrimPrefix(term, "+"), "redirect=", "include:", 1)
			list = append(list, english.Truncate(term, maxLen))
		}
	}
	return list
}

// movedBetweenSPFParts returns the mechanisms that stay authorized, but leave their part of a split
// record. Parts expire from caches one by one, so a receiver may find them in none.
func movedBetweenSPFParts(old, next *platform.Pool) (moved []string) {
	if slices.Equal(old.SPF, next.SPF) {
		return nil
	}
	// The last record is not a part, but includes the others.
	oldParts, parts := old.Answers().Includes(), next.Answers().Includes()
	for i := range len(oldParts) - 1 {
		var kept []string
		if i < len(parts)-1 {
			kept = spfMechanisms(parts[i : i+1])
		}
		moved = append(moved, uncovered(spfMechanisms(oldParts[i:i+1]), kept)...)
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
