package zone

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"authd/zone/dnsdata"
)

// A Platform is a rendered platform zone, as returned by [RenderPlatform]. It is immutable.
type Platform struct {
	number     uint32
	apex       dnsdata.Name
	apexDepth  int // number of labels in apex
	apexHash   uint64
	soaContact dnsdata.Name
	mname      dnsdata.Name
	// These are the numbers of bytes that precede the apex in mname and soaContact, or 0 if the
	// name cannot be compressed.
	mnamePrefixLen, contactPrefixLen int
	serial                           uint32
	block                            recordBlock
	nameServers                      []nameServerRRsets
	whileStale                       *Platform // see PlatformPlan.WhileStale
}

// nameServerRRsets holds the address records that every [ServerName] of one name server serves.
type nameServerRRsets struct {
	label   string
	a, aaaa wireRRset
}

// findNameServer returns the name server with the given label, or nil if there is none. A linear
// search suffices, because there are only a few.
func (p *Platform) findNameServer(label string) *nameServerRRsets {
	for i := range p.nameServers {
		if p.nameServers[i].label == label {
			return &p.nameServers[i]
		}
	}
	return nil
}

// RenderPlatform validates and compiles the plan of a platform zone. It rejects operator records
// that conflict with managed ones: NS, CNAME and DS at the apex, and any record at or below a
// reserved label (see [IsReservedLabel]).
func RenderPlatform(p PlatformPlan) (*Platform, error) {
	if p.Apex.NumLabels() < 2 {
		return nil, fmt.Errorf("rendering %q: a platform zone needs at least two labels", p.Apex)
	}
	if !p.Contact.IsCanonical() {
		return nil, fmt.Errorf("rendering %s: contact %q is not a valid name", p.Apex, p.Contact)
	}
	out := &Platform{number: p.Number, apex: p.Apex, apexDepth: p.Apex.NumLabels(),
		soaContact: p.Contact, mname: p.Apex, serial: p.Serial}
	if len(p.NS) > 0 {
		out.mname = p.NS[0]
	}
	if out.mname.In(p.Apex) {
		out.mnamePrefixLen = len(out.mname) - len(p.Apex)
		if p.Contact.In(p.Apex) {
			out.contactPrefixLen = len(p.Contact) - len(p.Apex)
		}
	}
	var apex hashedName
	apex.setName(string(p.Apex))
	out.apexHash = apex.hash()

	b := blockBuilder{serial: p.Serial, nodesByName: make(map[dnsdata.Name]*draftNode, len(p.Records)+len(p.Includes))}
	b.addAnchor(anchorPlatformZone, p.Number, p.Apex).flags |= nodeFlagApex
	for _, step := range []func(*blockBuilder, *PlatformPlan) error{
		renderSerialTXT, out.renderNameServers, renderSPFIncludes, renderDefaultDMARC, renderOperatorRecords,
	} {
		if err := step(&b, &p); err != nil {
			return nil, fmt.Errorf("rendering %s: %w", p.Apex, err)
		}
	}
	var err error
	if out.block, err = b.build(); err != nil {
		return nil, fmt.Errorf("rendering %s: %w", p.Apex, err)
	}
	if p.WhileStale != nil {
		if out.whileStale, err = RenderPlatform(*p.WhileStale); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// renderSerialTXT adds the node that serves the zone's serial as a TXT record.
func renderSerialTXT(b *blockBuilder, plan *PlatformPlan) error {
	n, err := SerialName(plan.Apex)
	if err != nil {
		return err
	}
	b.ensureNode(0, n).flags |= nodeFlagSerialTXT | nodeFlagAlwaysExists
	return nil
}

// renderNameServers adds the apex NS RRset and the addresses of the name servers and secondaries.
func (p *Platform) renderNameServers(b *blockBuilder, plan *PlatformPlan) error {
	if len(plan.NS) > 0 {
		if err := b.nodesByName[plan.Apex].add(newNameRRset(plan.Apex, dnsdata.TypeNS, TTLNS, plan.NS)); err != nil {
			return err
		}
	}
	for _, s := range plan.Servers {
		if !isNameServerLabel(s.Label) || p.findNameServer(s.Label) != nil {
			return fmt.Errorf("name server %s: the label must be unique and of the form ns1, ns2, …",
				dnsdata.QuoteInput(s.Label))
		}
		bn, err := b.addServerAddresses(plan.Apex, s)
		if err != nil {
			return fmt.Errorf("name server %s: %w", s.Label, err)
		}
		bn.flags |= nodeFlagAlwaysExists
		if i := slices.IndexFunc(plan.ReducedServers, func(r NameServer) bool { return r.Label == s.Label }); i >= 0 {
			s = plan.ReducedServers[i]
		}
		a, aaaa, err := newAddressRRsets(TTLNameServer, slices.Concat(s.Addresses, plan.DelegatedSecondaryAddrs))
		if err != nil {
			return fmt.Errorf("name server %s with secondaries for delegated domains: %w", s.Label, err)
		}
		p.nameServers = append(p.nameServers, nameServerRRsets{s.Label, a, aaaa})
	}
	for _, s := range plan.Secondaries {
		if IsReservedLabel(s.Label) {
			return fmt.Errorf("secondary %s: this label is reserved", dnsdata.QuoteInput(s.Label))
		}
		if _, err := b.addServerAddresses(plan.Apex, s); err != nil {
			return fmt.Errorf("secondary %s: %w", s.Label, err)
		}
	}
	return nil
}

// addServerAddresses adds the A and AAAA records of s below apex, and returns their node.
func (b *blockBuilder) addServerAddresses(apex dnsdata.Name, s NameServer) (*draftNode, error) {
	n, err := apex.Child(s.Label)
	if err != nil {
		return nil, err
	}
	ipv4, ipv6, err := addressesToRDATA(s.Addresses)
	if err != nil {
		return nil, err
	}
	bn := b.ensureNode(0, n)
	return bn, cmp.Or(
		bn.add(dnsdata.RRset{Owner: n, Type: dnsdata.TypeA, TTL: TTLNameServer, Data: ipv4}),
		bn.add(dnsdata.RRset{Owner: n, Type: dnsdata.TypeAAAA, TTL: TTLNameServer, Data: ipv6}),
	)
}

func renderSPFIncludes(b *blockBuilder, plan *PlatformPlan) error {
	base, err := plan.Apex.Child("spf")
	if err != nil {
		return err
	}
	for _, s := range plan.Includes {
		if !s.Owner.In(base) {
			return fmt.Errorf("include %s: not below %s", s.Owner, base)
		}
		if err := b.addUserRRset(s); err != nil {
			return err
		}
	}
	return nil
}

// renderDefaultDMARC adds the wildcard CNAME to the default DMARC policy. A domain's own policy
// takes precedence, because its target is an exact match.
func renderDefaultDMARC(b *blockBuilder, plan *PlatformPlan) error {
	if plan.DefaultDMARCTarget == "" {
		return nil
	}
	n, err := plan.Apex.Child("*", "dmarc")
	if err != nil {
		return err
	}
	return b.addUserRRset(newNameRRset(n, dnsdata.TypeCNAME, TTLDMARC, []dnsdata.Name{plan.DefaultDMARCTarget}))
}

func renderOperatorRecords(b *blockBuilder, plan *PlatformPlan) error {
	for _, s := range plan.Records {
		if err := checkOperatorRecord(plan.Apex, s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
		if err := b.addUserRRset(s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
	}
	return b.checkCuts(plan.Records)
}

// checkOperatorRecord returns an error if an operator's RRset is outside the zone or at a reserved
// name.
func checkOperatorRecord(apex dnsdata.Name, s dnsdata.RRset) error {
	if !s.Owner.In(apex) {
		return fmt.Errorf("%s %s is outside %s", s.Owner, s.Type, apex)
	}
	if s.Owner == apex {
		if s.Type == dnsdata.TypeNS || s.Type == dnsdata.TypeCNAME || s.Type == dnsdata.TypeDS {
			return fmt.Errorf("%s %s: not allowed at the apex of a platform zone", s.Owner, s.Type)
		}
		return nil
	}
	child := s.Owner.Suffix(apex.NumLabels() + 1)
	if IsReservedLabel(child.FirstLabel()) {
		return fmt.Errorf("%s %s: %s and its subdomains are reserved", s.Owner, s.Type, child)
	}
	return nil
}

// A signing secondary assigns its own SOA serials to a platform zone, and so does a DNS provider
// that edits its copy. The SOA record therefore does not show how current such a copy is, so authd
// also publishes its own serial in a TXT record.

// SerialName returns the name of the TXT record that holds the serial of the platform zone at apex.
// Its label begins with an underscore, so that it does not collide with a name to which a
// customer's existing CNAME points.
func SerialName(apex dnsdata.Name) (dnsdata.Name, error) { return apex.Child("_serial", "dkim") }

// SerialRRset returns the TXT RRset that publishes serial in the platform zone.
func (p *Platform) SerialRRset(serial uint32) dnsdata.RRset {
	n, _ := SerialName(p.apex) // RenderPlatform has checked it
	return dnsdata.TextRRset(n, TTLSerial, fmt.Sprint(serial))
}

// ParseSerial parses the text of the TXT record that holds a zone's serial.
func ParseSerial(text string) (uint32, error) {
	serial, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("invalid serial %s", dnsdata.QuoteInput(text))
	}
	return uint32(serial), nil
}
