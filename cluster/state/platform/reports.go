package platform

import (
	"slices"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Receivers send DMARC reports to one host in a platform zone, if an operator wants that (Settings.Reports). Its records follow from the
// setting. Mail for it goes to the public name servers, unless they are not nodes. Customers without a DMARC policy can lead theirs to
// one that is there.
//
// Receivers ask <domain>._report._dmarc.<host> whether a host in another zone wants reports about a domain (RFC 9990 section 4). One wildcard
// answers for all domains. With a record for each, signed zones would let anybody find out who the customers are: NSEC3 records have
// hashes of all names, and it is quick to guess a domain by its hash.

// ReportsPolicy has the name of a DMARC policy, to which customers without one can lead theirs, and the address that gets the reports. Both
// are empty if no host takes reports, or if no record says where mail for it goes.
func (z *Config) SharedDMARCPolicy() (policy zone.Name, address string) {
	host := z.settings.DMARCReportHost
	if host == "" {
		return "", ""
	}
	if p := z.EnclosingZone(host); p == nil || !mailChosen(p, host) && len(z.reportServers(p)) == 0 {
		return "", ""
	}
	policy, _ = host.Child("_dmarc") // checkReports has made a longer name
	return policy, reportsAddress(host)
}

func reportsAddress(host zone.Name) string { return "dmarc@" + host.Host() }

// mailChosen says whether an operator's record says where mail for the host goes.
func mailChosen(p *Zone, host zone.Name) bool {
	return slices.ContainsFunc(p.Records, func(s zone.RRset) bool {
		return s.Owner == host && (s.Type == zone.TypeMX || s.Type == zone.TypeCNAME)
	})
}

// reportServers are the values of the host's MX record: the nodes, if strangers reach them.
func (z *Config) reportServers(p *Zone) (servers [][]byte) {
	if z.NodesHidden() {
		return nil
	}
	for _, s := range z.serversInOrder() {
		if n, err := p.Apex.Child(s.Label); err == nil {
			servers = append(servers, append([]byte{0, 10}, n...))
		}
	}
	slices.SortFunc(servers, slices.Compare)
	return servers
}

// reportsTTL is the TTL of these records.
const reportsTTL = 3600

// withReports adds the host's records to those of an operator. An MX record or alias that the operator chose stays.
func (z *Config) withReports(p *Zone) []zone.RRset {
	all := slices.Clone(p.Records)
	for _, host := range z.takeReports(p) {
		if below, err := host.Child("*", "_report", "_dmarc"); err == nil && !p.cuts(below) {
			all = append(all, zone.RRset{Owner: below, Type: zone.TypeTXT, TTL: reportsTTL, Data: [][]byte{[]byte("\x08v=DMARC1")}})
		}
	}
	slices.SortFunc(all, apply.CompareRRsets)
	host := z.settings.DMARCReportHost
	if host == "" || !host.In(p.Apex) {
		return all
	}
	if policy := reportsPolicy(p, host); policy != nil {
		all = append(all, *policy)
	}
	if servers := z.reportServers(p); len(servers) > 0 && !mailChosen(p, host) {
		all = append(all, zone.RRset{Owner: host, Type: zone.TypeMX, TTL: reportsTTL, Data: servers})
	}
	slices.SortFunc(all, apply.CompareRRsets)
	return all
}

// takeReports are the hosts in a platform zone that take DMARC reports about any domain: that of the settings, those with an operator's MX
// record, and those of pools' policies.
func (z *Config) takeReports(p *Zone) (hosts []zone.Name) {
	add := func(host zone.Name) {
		if host != "" && host.In(p.Apex) && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	add(z.settings.DMARCReportHost)
	for _, s := range p.Records {
		if s.Type == zone.TypeMX && s.Owner.FirstLabel() != "*" {
			add(s.Owner)
		}
	}
	z.pools.Scan(func(_ string, pool *Pool) bool {
		for _, host := range reportHosts(pool.DMARC) {
			add(host)
		}
		return true
	})
	return hosts
}

// reportsPolicy is the policy to which customers lead theirs; nil: an operator chose another.
func reportsPolicy(p *Zone, host zone.Name) *zone.RRset {
	owner, err := host.Child("_dmarc")
	if err != nil || slices.ContainsFunc(p.Records, func(s zone.RRset) bool { return s.Owner == owner }) {
		return nil
	}
	text := "v=DMARC1; p=none; rua=mailto:" + reportsAddress(host)
	return &zone.RRset{Owner: owner, Type: zone.TypeTXT, TTL: reportsTTL, Data: [][]byte{append([]byte{byte(len(text))}, text...)}}
}

// keepPolicy makes the policy at a host that takes no more reports a record of the operator: customers' records point to it, and nobody
// knows which. It gives the platform zone as it was, and renders nothing.
func (z *Config) keepPolicy(host zone.Name) (was *Zone, r *apply.Rejection) {
	if host == "" {
		return nil, nil
	}
	p := z.EnclosingZone(host) // it is there: DropPlatform refuses
	policy := reportsPolicy(p, host)
	if policy == nil {
		return nil, nil
	}
	next, size := *p, apply.TotalRRsetSize(p.Records)
	if _, r := apply.UpdateRRsets(&next.Records, &size, *policy, MaxZoneRRsets, maxPlatformSize); r != nil {
		return nil, r
	}
	z.platforms.Set(next.Number, &next)
	return p, nil
}

// checkReports refuses a host that cannot have these records.
func (z *Config) checkReports(w Writer, host zone.Name) *apply.Rejection {
	if host == "" {
		return nil
	}
	if r := apply.CheckHost("reports", host); r != nil {
		return r
	}
	p := z.EnclosingZone(host)
	if p == nil || host == p.Apex {
		return apply.Invalid("reports", "%s is not below a platform zone: authd zone list shows them", apply.QuoteName(host))
	}
	_, err := host.Child("*", "_report", "_dmarc")
	policy, _ := host.Child("_dmarc") // is shorter
	if err != nil || reserved(host, p.Apex) || z.SecondaryOwningName(host, p.Apex) != nil || w.DomainsBoundTo(host, false) != nil || w.DomainsBoundTo(policy, false) != nil {
		return apply.Conflict("reports", "%s is used for something else: choose another name, such as reports.%s", apply.QuoteName(host), p.Apex.Host())
	}
	return nil
}

// maxReportHosts bounds the report authorisations of one policy; receivers are
// only obliged to send to two.
const maxReportHosts = 8

// reportHosts are the hosts that a policy wants aggregate or failure reports
// sent to by mail, without duplicates, in the order of the text.
func reportHosts(policy string) (hosts []zone.Name) {
	for _, tag := range zone.ParseTagList(policy) {
		if tag[0] != "rua" && tag[0] != "ruf" {
			continue
		}
		for uri := range strings.SplitSeq(tag[1], ",") {
			scheme, address, _ := strings.Cut(strings.TrimSpace(uri), ":")
			if !strings.EqualFold(scheme, "mailto") {
				continue
			}
			address, _, _ = strings.Cut(address, "?") // header fields (RFC 6068 section 2)
			host := address[strings.LastIndexByte(address, '@')+1:]
			host, _, _ = strings.Cut(host, "!")
			n, err := zone.ParseHost(host)
			if err != nil || len(hosts) == maxReportHosts || slices.Contains(hosts, n) {
				continue
			}
			hosts = append(hosts, n)
		}
	}
	return hosts
}

// StrangeReportHost finds a host in a policy that lies in a platform zone, and takes no reports; false: there is none.
func (z *Config) UnauthorizedReportHost(policy string) (host zone.Name, ok bool) {
	for _, host := range reportHosts(policy) {
		if p := z.EnclosingZone(host); p != nil && !slices.Contains(z.takeReports(p), host) {
			return host, true
		}
	}
	return "", false
}
