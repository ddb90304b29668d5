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
func (cfg *Config) SharedDMARCPolicy() (policy zone.Name, address string) {
	host := cfg.settings.DMARCReportHost
	if host == "" {
		return "", ""
	}
	if p := cfg.EnclosingZone(host); p == nil || !hasOperatorMailRecord(p, host) && len(cfg.reportMXData(p)) == 0 {
		return "", ""
	}
	policy, _ = host.Child("_dmarc") // checkReports has made a longer name
	return policy, reportAddress(host)
}

func reportAddress(host zone.Name) string { return "dmarc@" + host.Host() }

// mailChosen says whether an operator's record says where mail for the host goes.
func hasOperatorMailRecord(p *Zone, host zone.Name) bool {
	return slices.ContainsFunc(p.Records, func(s zone.RRset) bool {
		return s.Owner == host && (s.Type == zone.TypeMX || s.Type == zone.TypeCNAME)
	})
}

// reportServers are the values of the host's MX record: the nodes, if strangers reach them.
func (cfg *Config) reportMXData(p *Zone) (servers [][]byte) {
	if cfg.NodesHidden() {
		return nil
	}
	for _, s := range cfg.sortedServers() {
		if n, err := p.Apex.Child(s.Label); err == nil {
			servers = append(servers, append([]byte{0, 10}, n...))
		}
	}
	slices.SortFunc(servers, slices.Compare)
	return servers
}

// reportsTTL is the TTL of these records.
const reportRecordTTL = 3600

// withReports adds the host's records to those of an operator. An MX record or alias that the operator chose stays.
func (cfg *Config) withReportRecords(p *Zone) []zone.RRset {
	sets := slices.Clone(p.Records)
	for _, host := range cfg.authorizedReportHosts(p) {
		if wildcard, err := host.Child("*", "_report", "_dmarc"); err == nil && !p.isBelowCut(wildcard) {
			sets = append(sets, zone.RRset{Owner: wildcard, Type: zone.TypeTXT, TTL: reportRecordTTL, Data: [][]byte{[]byte("\x08v=DMARC1")}})
		}
	}
	slices.SortFunc(sets, apply.CompareRRsets)
	host := cfg.settings.DMARCReportHost
	if host == "" || !host.In(p.Apex) {
		return sets
	}
	if policy := sharedPolicyRRset(p, host); policy != nil {
		sets = append(sets, *policy)
	}
	if servers := cfg.reportMXData(p); len(servers) > 0 && !hasOperatorMailRecord(p, host) {
		sets = append(sets, zone.RRset{Owner: host, Type: zone.TypeMX, TTL: reportRecordTTL, Data: servers})
	}
	slices.SortFunc(sets, apply.CompareRRsets)
	return sets
}

// takeReports are the hosts in a platform zone that take DMARC reports about any domain: that of the settings, those with an operator's MX
// record, and those of pools' policies.
func (cfg *Config) authorizedReportHosts(p *Zone) (hosts []zone.Name) {
	add := func(host zone.Name) {
		if host != "" && host.In(p.Apex) && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	add(cfg.settings.DMARCReportHost)
	for _, s := range p.Records {
		if s.Type == zone.TypeMX && s.Owner.FirstLabel() != "*" {
			add(s.Owner)
		}
	}
	cfg.pools.Scan(func(_ string, pool *Pool) bool {
		for _, host := range parseReportHosts(pool.DMARC) {
			add(host)
		}
		return true
	})
	return hosts
}

// reportsPolicy is the policy to which customers lead theirs; nil: an operator chose another.
func sharedPolicyRRset(p *Zone, host zone.Name) *zone.RRset {
	owner, err := host.Child("_dmarc")
	if err != nil || slices.ContainsFunc(p.Records, func(s zone.RRset) bool { return s.Owner == owner }) {
		return nil
	}
	text := "v=DMARC1; p=none; rua=mailto:" + reportAddress(host)
	return &zone.RRset{Owner: owner, Type: zone.TypeTXT, TTL: reportRecordTTL, Data: [][]byte{append([]byte{byte(len(text))}, text...)}}
}

// keepPolicy makes the policy at a host that takes no more reports a record of the operator: customers' records point to it, and nobody
// knows which. It gives the platform zone as it was, and renders nothing.
func (cfg *Config) preserveSharedPolicy(host zone.Name) (old *Zone, r *apply.Rejection) {
	if host == "" {
		return nil, nil
	}
	p := cfg.EnclosingZone(host) // it is there: DropPlatform refuses
	policy := sharedPolicyRRset(p, host)
	if policy == nil {
		return nil, nil
	}
	next, size := *p, apply.TotalRRsetSize(p.Records)
	if _, r := apply.UpdateRRsets(&next.Records, &size, *policy, MaxZoneRRsets, maxZoneSize); r != nil {
		return nil, r
	}
	cfg.zones.Set(next.Number, &next)
	return p, nil
}

// checkReports refuses a host that cannot have these records.
func (cfg *Config) checkReportHost(w Writer, host zone.Name) *apply.Rejection {
	if host == "" {
		return nil
	}
	if r := apply.CheckHost("reports", host); r != nil {
		return r
	}
	p := cfg.EnclosingZone(host)
	if p == nil || host == p.Apex {
		return apply.Invalid("reports", "%s is not below a platform zone: authd zone list shows them", apply.QuoteName(host))
	}
	_, err := host.Child("*", "_report", "_dmarc")
	policy, _ := host.Child("_dmarc") // is shorter
	if err != nil || isReservedName(host, p.Apex) || cfg.SecondaryOwningName(host, p.Apex) != nil || w.DomainsBoundTo(host, false) != nil || w.DomainsBoundTo(policy, false) != nil {
		return apply.Conflict("reports", "%s is used for something else: choose another name, such as reports.%s", apply.QuoteName(host), p.Apex.Host())
	}
	return nil
}

// maxReportHosts bounds the report authorisations of one policy; receivers are
// only obliged to send to two.
const maxReportHosts = 8

// reportHosts are the hosts that a policy wants aggregate or failure reports
// sent to by mail, without duplicates, in the order of the text.
func parseReportHosts(policy string) (hosts []zone.Name) {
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
func (cfg *Config) UnauthorizedReportHost(policy string) (host zone.Name, ok bool) {
	for _, host := range parseReportHosts(policy) {
		if p := cfg.EnclosingZone(host); p != nil && !slices.Contains(cfg.authorizedReportHosts(p), host) {
			return host, true
		}
	}
	return "", false
}
