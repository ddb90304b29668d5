package platform

import (
	"slices"
	"strings"

	"authd/internal/mailauth"
	"authd/state/apply"
	"authd/state/internal/cow"
	"authd/zone"
	"authd/zone/dnsdata"
)

// renderZone renders and stores a platform zone whose records changed. A rejection names field as
// the offending field.
func (cfg *Config) renderZone(w Writer, next *Zone, field string) *apply.Rejection {
	answers, err := zone.RenderPlatform(cfg.zonePlan(next, w.StorageVersion()))
	if err != nil {
		return apply.RejectionFromRenderError(field, err)
	}
	next.answers = answers
	cfg.storeZones(w, next)
	return nil
}

// renderAllZones renders and stores all platform zones after a change to data that they share.
func (cfg *Config) renderAllZones(w Writer, field string) *apply.Rejection {
	cfg.setPublishedNodes(w, cfg.publishedNodes)
	next := cfg.zones.Values()
	for i, p := range next {
		answers, err := zone.RenderPlatform(cfg.zonePlan(p, w.StorageVersion()))
		if err != nil {
			return apply.Invalid(field, "%v", err)
		}
		n := *p
		n.answers, next[i] = answers, &n
	}
	cfg.storeZones(w, next...)
	return nil
}

func (cfg *Config) storeZones(w Writer, next ...*Zone) {
	for _, p := range next {
		old, _ := cow.Put(&cfg.zones, p.Number, p)
		w.ZoneChanged(old, p)
	}
}

// zonePlan returns the records of p, excluding those of domains. It omits the serial, which changes
// with every domain and is published separately.
func (cfg *Config) zonePlan(p *Zone, version uint16) zone.PlatformPlan {
	plan := zone.PlatformPlan{
		StorageVersion:     version,
		Number:             p.Number,
		Apex:               p.Apex,
		Contact:            p.SOAContact,
		Records:            cfg.withSetupAndAPIRecords(p, cfg.withDMARCReportRecords(p, version)),
		DefaultDMARCTarget: cfg.settings.DMARCPolicyName,
	}
	plan.Servers, plan.DelegatedSecondaryAddrs = cfg.publishedNameServers()
	for _, s := range plan.Servers {
		if n, err := p.Apex.Child(s.Label); err == nil && !cfg.NodesHidden() {
			// PutZone ensures that the label fits.
			plan.NS = append(plan.NS, n)
		}
	}
	for _, s := range cfg.secondaries {
		if n, err := p.Apex.Child(s.Name); err == nil && cfg.IsInNSRRset(&s, p.Apex) {
			plan.NS = append(plan.NS, n)
		}
		plan.Secondaries = append(plan.Secondaries, zone.NameServer{Label: s.Name, Addresses: s.Addresses})
	}
	if first, ok := cfg.FirstZone(); !ok || first.Number == p.Number {
		for pool := range cfg.Pools() {
			plan.Includes = append(plan.Includes, pool.answers.Includes()...)
		}
		if d := cfg.settings.DomainConnect; d.PublicKey != "" {
			plan.Records = append(plan.Records, d.keyRecord(p.Apex))
		}
	}
	slices.SortFunc(plan.Records, apply.CompareRRsets)
	if plan.ReducedServers = cfg.reducedServers(); plan.ReducedServers != nil {
		unreduced := *cfg
		unreduced.publishedNodes = nil
		plan.WhileStale = new(unreduced.zonePlan(p, version))
	}
	return plan
}

// RaiseStorageVersion renders all pools and platform zones again under the new storage version. A
// node that restarts renders them that way too, so running nodes must do so now to serve the same
// answers. A rejection may leave cfg partly updated, so the caller must work on a copy that it can
// discard.
func (cfg *Config) RaiseStorageVersion(w Writer) *apply.Rejection {
	base, _ := cfg.FirstZone()
	for _, p := range cfg.pools.Values() {
		next := *p
		if cfg.catalogSerial != 0 {
			next.Serial++ // makes secondaries transfer the delegated zones again
		}
		if r := next.render(base.Apex, w.StorageVersion()); r != nil {
			return r
		}
		cow.Put(&cfg.pools, p.ID, &next)
		w.PoolChanged(p, &next)
	}
	return cfg.renderAllZones(w, "storage_version")
}

// If Settings.ACMEDirectoryURL is set, the names setup and api in each platform zone resolve to the
// nodes. An operator's addresses at these names, such as those of a proxy, take precedence.
// Secondaries and domains cannot use the names.

const (
	setupHostLabel = "setup"
	apiHostLabel   = "api"
	// setupAndAPIRecordTTL is the TTL of the setup and api records, in seconds. It is short because
	// nodes come and go.
	setupAndAPIRecordTTL = 300
)

// SetupAndAPIHosts returns the host names of the setup pages and the API in the platform zone apex.
func SetupAndAPIHosts(apex dnsdata.Name) (names []dnsdata.Name) {
	for _, label := range []string{setupHostLabel, apiHostLabel} {
		if n, err := apex.Child(label); err == nil {
			// PutZone ensures that the label fits.
			names = append(names, n)
		}
	}
	return names
}

// withSetupAndAPIRecords adds the address records of the [SetupAndAPIHosts] of p to sets.
func (cfg *Config) withSetupAndAPIRecords(p *Zone, sets []dnsdata.RRset) []dnsdata.RRset {
	if cfg.settings.ACMEDirectoryURL == "" || cfg.NodesHidden() {
		return sets
	}
	a, aaaa := cfg.nodeAddresses()
	for _, n := range SetupAndAPIHosts(p.Apex) {
		overridden := slices.ContainsFunc(p.Records, func(s dnsdata.RRset) bool {
			return s.Owner == n && (s.Type == dnsdata.TypeA || s.Type == dnsdata.TypeAAAA || s.Type == dnsdata.TypeCNAME)
		})
		if overridden || p.isBelowCut(n) {
			continue
		}
		for _, s := range []dnsdata.RRset{
			{Owner: n, Type: dnsdata.TypeA, TTL: setupAndAPIRecordTTL, Data: a},
			{Owner: n, Type: dnsdata.TypeAAAA, TTL: setupAndAPIRecordTTL, Data: aaaa},
		} {
			if len(s.Data) > 0 {
				sets = append(sets, s)
			}
		}
	}
	return sets
}

// nodeAddresses returns the nodes' public addresses as the RDATA of A and AAAA records. It omits
// the nodes that the leader has taken out of DNS because they have failed.
func (cfg *Config) nodeAddresses() (a, aaaa [][]byte) {
	for _, address := range cfg.offeredAddresses() {
		data := address.AsSlice()
		if address.Is4() {
			a = append(a, data)
		} else {
			aaaa = append(aaaa, data)
		}
	}
	return a, aaaa
}

// If Settings.DMARCReportHost is set, receivers send DMARC reports to that host in a platform zone,
// and authd generates its records. Its MX records point to the name servers, unless the nodes are
// hidden. It also has a DMARC policy to which customers without their own can point a CNAME.
//
// Receivers query <domain>._report._dmarc.<host> to check that a host in another zone accepts
// reports about a domain (RFC 9990, section 4). One wildcard answers for all domains. With one
// record for each domain, a signed zone would reveal the list of customers, because domain names
// are easy to guess from their NSEC3 hashes.

// SharedDMARCPolicy returns the name of the DMARC policy to which customers can point a CNAME, and
// the email address that receives the reports. Both are empty if there is no report host or it
// cannot receive mail.
func (cfg *Config) SharedDMARCPolicy() (policy dnsdata.Name, address string) {
	host := cfg.settings.DMARCReportHost
	if host == "" {
		return "", ""
	}
	p := cfg.EnclosingZone(host)
	receivesMail := p != nil && (p.HasOperatorMailRecord(host) || len(cfg.reportHostMXData(p)) > 0)
	if !receivesMail {
		return "", ""
	}
	policy, _ = host.Child("_dmarc") // checkReportHost has verified that a longer name fits
	return policy, dmarcReportAddress(host)
}

func dmarcReportAddress(host dnsdata.Name) string { return "dmarc@" + host.Host() }

// HasOperatorMailRecord reports whether the operator has added an MX or CNAME record at host.
func (z *Zone) HasOperatorMailRecord(host dnsdata.Name) bool {
	return slices.ContainsFunc(z.Records, func(s dnsdata.RRset) bool {
		return s.Owner == host && (s.Type == dnsdata.TypeMX || s.Type == dnsdata.TypeCNAME)
	})
}

// reportHostMXData returns the RDATA of the MX records of the host that receives DMARC reports.
// They point to the nodes. It returns nil if the nodes are hidden behind secondaries.
func (cfg *Config) reportHostMXData(p *Zone) (servers [][]byte) {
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

// dmarcReportRecordTTL is the TTL of the records generated for the report host, in seconds.
const dmarcReportRecordTTL = 3600

// reportAuthorization is the RDATA of the TXT record at *._report._dmarc, which tells receivers
// that a host accepts DMARC reports about any domain. The final semicolon is optional, but public
// checking tools expect it.
const reportAuthorization = "\x09v=DMARC1;"

// withDMARCReportRecords returns the operator's records of p together with those generated for
// DMARC reports. An operator's MX or CNAME record takes precedence.
func (cfg *Config) withDMARCReportRecords(p *Zone, version uint16) []dnsdata.RRset {
	sets := slices.Clone(p.Records)
	for _, host := range cfg.authorizedReportHosts(p) {
		if wildcard, err := host.Child("*", "_report", "_dmarc"); err == nil && !p.isBelowCut(wildcard) {
			sets = append(sets, dnsdata.RRset{
				Owner: wildcard,
				Type:  dnsdata.TypeTXT,
				TTL:   dmarcReportRecordTTL,
				Data:  [][]byte{[]byte(reportAuthorizationAt(version))},
			})
		}
	}
	host := cfg.settings.DMARCReportHost
	if host == "" || !host.In(p.Apex) {
		return sets
	}
	if policy := sharedDMARCPolicyRRset(p, host); policy != nil {
		sets = append(sets, *policy)
	}
	if servers := cfg.reportHostMXData(p); len(servers) > 0 && !p.HasOperatorMailRecord(host) {
		sets = append(sets, dnsdata.RRset{Owner: host, Type: dnsdata.TypeMX, TTL: dmarcReportRecordTTL, Data: servers})
	}
	return sets
}

// authorizedReportHosts returns the hosts in p that accept DMARC reports about any domain: the
// configured report host, hosts with an operator's MX record, and hosts named in pools' policies.
func (cfg *Config) authorizedReportHosts(p *Zone) (hosts []dnsdata.Name) {
	add := func(host dnsdata.Name) {
		if host != "" && host.In(p.Apex) && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	add(cfg.settings.DMARCReportHost)
	for _, s := range p.Records {
		if s.Type == dnsdata.TypeMX && s.Owner.FirstLabel() != "*" {
			add(s.Owner)
		}
	}
	for pool := range cfg.Pools() {
		for _, host := range parseReportHosts(pool.DMARC) {
			add(host)
		}
	}
	return hosts
}

// sharedDMARCPolicyRRset returns the generated DMARC policy at _dmarc.<host>, or nil if the
// operator has a record there.
func sharedDMARCPolicyRRset(p *Zone, host dnsdata.Name) *dnsdata.RRset {
	owner, err := host.Child("_dmarc")
	if err != nil || slices.ContainsFunc(p.Records, func(s dnsdata.RRset) bool { return s.Owner == owner }) {
		return nil
	}
	text := "v=DMARC1; p=none; rua=mailto:" + dmarcReportAddress(host)
	return &dnsdata.RRset{
		Owner: owner,
		Type:  dnsdata.TypeTXT,
		TTL:   dmarcReportRecordTTL,
		Data:  [][]byte{append([]byte{byte(len(text))}, text...)},
	}
}

// preserveSharedDMARCPolicy is called when host ceases to be the host for DMARC reports. authd has
// generated a DMARC policy at _dmarc.<host>, and customers' CNAMEs of which it does not know may
// point there. So the function keeps that policy, by turning it into a record of the operator. It
// does not render the zone.
func (cfg *Config) preserveSharedDMARCPolicy(host dnsdata.Name) *apply.Rejection {
	if host == "" {
		return nil
	}
	p := cfg.EnclosingZone(host) // never nil: RemoveZone rejects the report host's zone
	policy := sharedDMARCPolicyRRset(p, host)
	if policy == nil {
		return nil
	}
	editor := apply.EditRRsets(p.Records, MaxZoneRRsets, maxZoneSize)
	if _, r := editor.Update(*policy); r != nil {
		return r
	}
	next := *p
	next.Records = editor.RRsets()
	cow.Put(&cfg.zones, next.Number, &next)
	return nil
}

// checkReportHost rejects a report host that is not below a platform zone, or whose names are in
// use.
func (cfg *Config) checkReportHost(w Writer, host dnsdata.Name) *apply.Rejection {
	if host == "" {
		return nil
	}
	if r := apply.CheckHost("dmarc_report_host", host); r != nil {
		return r
	}
	p := cfg.EnclosingZone(host)
	if p == nil || host == p.Apex {
		return apply.Invalid("dmarc_report_host",
			"%s is not below a platform zone. To list the zones, run: authd zone list", apply.QuoteName(host))
	}
	_, err := host.Child("*", "_report", "_dmarc")
	policy, _ := host.Child("_dmarc") // shorter than the name above
	isBound := err == nil && (w.DomainsBoundTo(host, false) != nil || w.DomainsBoundTo(policy, false) != nil)
	if err != nil || isReservedName(host, p.Apex) || cfg.SecondaryOwningName(host, p.Apex) != nil || isBound {
		return apply.Conflict("dmarc_report_host", "%s is already in use: choose another name, such as reports.%s",
			apply.QuoteName(host), p.Apex.Host())
	}
	return nil
}

// maxReportHosts limits the report hosts taken from one policy. Receivers are only required to send
// to two.
const maxReportHosts = 8

// parseReportHosts returns the hosts of the mailto URIs in the rua and ruf tags of a DMARC policy,
// in order and without duplicates.
func parseReportHosts(policy string) (hosts []dnsdata.Name) {
	for _, tag := range mailauth.DMARCTags(policy) {
		if tag.Name != "rua" && tag.Name != "ruf" {
			continue
		}
		for uri := range strings.SplitSeq(tag.Value, ",") {
			scheme, address, _ := strings.Cut(strings.TrimSpace(uri), ":")
			if !strings.EqualFold(scheme, "mailto") {
				continue
			}
			address, _, _ = strings.Cut(address, "?") // drop header fields (RFC 6068, section 2)
			host := address[strings.LastIndexByte(address, '@')+1:]
			host, _, _ = strings.Cut(host, "!")
			n, err := dnsdata.ParseHost(host)
			if err != nil || len(hosts) == maxReportHosts || slices.Contains(hosts, n) {
				continue
			}
			hosts = append(hosts, n)
		}
	}
	return hosts
}

// UnauthorizedReportHost returns a report host of the DMARC policy that is in a platform zone but
// does not accept reports. It reports false if there is none.
func (cfg *Config) UnauthorizedReportHost(policy string) (host dnsdata.Name, ok bool) {
	for _, host := range parseReportHosts(policy) {
		if p := cfg.EnclosingZone(host); p != nil && !slices.Contains(cfg.authorizedReportHosts(p), host) {
			return host, true
		}
	}
	return "", false
}
