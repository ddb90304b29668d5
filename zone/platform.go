package zone

import (
	"fmt"
	"slices"
)

// Platform is what RenderPlatform makes of a PlatformPlan. Immutable.
type Platform struct {
	number  uint32
	apex    Name
	labels  int    // of the apex
	hash    uint64 // of the apex
	contact Name
	mname   Name
	// Octets in front of the apex in mname and contact; 0 where it is not in them.
	mnameCut, contactCut int
	serial               uint32
	block                block
	servers              []serverAnswers
}

// serverAnswers are the addresses of one name server, for every name it has.
type serverAnswers struct {
	label   string
	a, aaaa records
}

// server finds a name server by its label. There are a handful.
func (p *Platform) server(label string) *serverAnswers {
	for i := range p.servers {
		if p.servers[i].label == label {
			return &p.servers[i]
		}
	}
	return nil
}

// RenderPlatform checks a platform zone's plan and makes its answers. It refuses
// operator's records at reserved names (the apex SOA and NS, ns1…, dkim, bounce,
// click, dmarc, spf and what lies below them).
func RenderPlatform(p PlatformPlan) (*Platform, error) {
	if p.Apex == "" || p.Apex.NumLabels() < 2 {
		return nil, fmt.Errorf("rendering %q: a platform zone needs at least two labels", p.Apex)
	}
	if n, ok := nameIn([]byte(p.Contact)); !ok || n != p.Contact {
		return nil, fmt.Errorf("rendering %s: contact %q is no name", p.Apex, p.Contact)
	}
	out := &Platform{number: p.Number, apex: p.Apex, labels: p.Apex.NumLabels(),
		contact: p.Contact, mname: p.Apex, serial: p.Serial}
	if len(p.NS) > 0 {
		out.mname = p.NS[0]
	}
	if out.mname.In(p.Apex) {
		out.mnameCut = len(out.mname) - len(p.Apex)
		if p.Contact.In(p.Apex) {
			out.contactCut = len(p.Contact) - len(p.Apex)
		}
	}
	var apex path
	apex.setName(string(p.Apex))
	out.hash = apex.hash[apex.count]

	b := builder{serial: p.Serial}
	b.anchorAt(anchorPlatform, p.Number, p.Apex).flags |= nodeApex
	for _, step := range []func(*builder, *PlatformPlan) error{renderSerial, out.renderServers, renderIncludes, renderPolicy, renderOperators} {
		if err := step(&b, &p); err != nil {
			return nil, fmt.Errorf("rendering %s: %w", p.Apex, err)
		}
	}
	var err error
	if out.block, err = b.build(); err != nil {
		return nil, fmt.Errorf("rendering %s: %w", p.Apex, err)
	}
	return out, nil
}

// renderSerial adds the name of the zone's serial.
func renderSerial(b *builder, plan *PlatformPlan) error {
	n, err := SerialName(plan.Apex)
	if err != nil {
		return err
	}
	b.node(0, n).flags |= nodeSerial | nodeBelow
	return nil
}

// renderServers adds NS and the name servers' names.
func (p *Platform) renderServers(b *builder, plan *PlatformPlan) error {
	if len(plan.NS) > 0 {
		if err := b.nodes.at(plan.Apex).add(namesRRset(plan.Apex, TypeNS, TTLNS, plan.NS)); err != nil {
			return err
		}
	}
	for _, s := range plan.Servers {
		if !serverLabel(s.Label) || p.server(s.Label) != nil {
			return fmt.Errorf("name server %s: a label ns1, ns2, …, each once", quote(s.Label))
		}
		n, err := plan.Apex.Child(s.Label)
		if err != nil {
			return err
		}
		four, six, err := addressData(s.Addresses)
		if err != nil {
			return fmt.Errorf("name server %s: %w", s.Label, err)
		}
		all := serverAnswers{label: s.Label}
		if all.a, all.aaaa, err = addressRecords(TTLNameServer, slices.Concat(s.Addresses, plan.DelegatedSecondaryAddrs)); err != nil {
			return fmt.Errorf("name server %s with secondaries for delegated domains: %w", s.Label, err)
		}
		p.servers = append(p.servers, all)
		b.node(0, n).flags |= nodeBelow
		if err := b.addresses(n, four, six); err != nil {
			return err
		}
	}
	return renderSecondaries(b, plan)
}

// renderSecondaries adds the hosts that other software runs.
func renderSecondaries(b *builder, plan *PlatformPlan) error {
	for _, s := range plan.Secondaries {
		if reservedLabel(s.Label) {
			return fmt.Errorf("secondary %s: this label is reserved", quote(s.Label))
		}
		n, err := plan.Apex.Child(s.Label)
		if err != nil {
			return err
		}
		four, six, err := addressData(s.Addresses)
		if err != nil {
			return fmt.Errorf("secondary %s: %w", s.Label, err)
		}
		if err := b.addresses(n, four, six); err != nil {
			return err
		}
	}
	return nil
}

// addresses adds the addresses of a name server to its name.
func (b *builder) addresses(n Name, four, six [][]byte) error {
	at := b.node(0, n)
	if err := at.add(RRset{Owner: n, Type: TypeA, TTL: TTLNameServer, Data: four}); err != nil {
		return err
	}
	return at.add(RRset{Owner: n, Type: TypeAAAA, TTL: TTLNameServer, Data: six})
}

func renderIncludes(b *builder, plan *PlatformPlan) error {
	base, err := plan.Apex.Child("spf")
	if err != nil {
		return err
	}
	for _, s := range plan.Includes {
		if !s.Owner.In(base) {
			return fmt.Errorf("include %s: not below %s", s.Owner, base)
		}
		if err := b.extra(0, s); err != nil {
			return err
		}
	}
	return nil
}

// renderPolicy adds the shared DMARC policy. A domain's own one stands at the domain's name, and hides the wildcard there.
func renderPolicy(b *builder, plan *PlatformPlan) error {
	if plan.DefaultDMARCTarget == "" {
		return nil
	}
	n, err := plan.Apex.Child("*", "dmarc")
	if err != nil {
		return err
	}
	return b.extra(0, namesRRset(n, TypeCNAME, TTLDMARC, []Name{plan.DefaultDMARCTarget}))
}

func renderOperators(b *builder, plan *PlatformPlan) error {
	for _, s := range plan.Records {
		if err := checkOperators(plan.Apex, s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
		if err := b.extra(0, s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
	}
	return b.checkCuts(plan.Records)
}

// checkOperators refuses an operator's record at a reserved name.
func checkOperators(apex Name, s RRset) error {
	if !s.Owner.In(apex) {
		return fmt.Errorf("%s %s lies outside %s", s.Owner, s.Type, apex)
	}
	if s.Owner == apex {
		if s.Type == TypeNS || s.Type == TypeCNAME || s.Type == TypeDS {
			return fmt.Errorf("%s %s: not at the apex of a platform zone", s.Owner, s.Type)
		}
		return nil
	}
	first := s.Owner // the name directly below the apex
	for first.Parent() != apex {
		first = first.Parent()
	}
	if reservedLabel(first.FirstLabel()) {
		return fmt.Errorf("%s %s: %s and what lies below it is reserved", s.Owner, s.Type, first)
	}
	return nil
}
