package zone

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"authd/zone/dnsdata"
)

// Render validates a plan and compiles it into [Answers]. It rejects records that are outside the
// zone, at managed names or beside a CNAME (RFC 1034, section 3.6.2), and records whose TTL differs
// from that of a managed record in the same RRset. The result depends only on p.
//
// Never make Render stricter. The state machine calls it, so nodes of two releases apply the same
// commands during an upgrade, and later releases must be able to render all stored data. Its
// validation, like its output, is therefore tied to [Plan.StorageVersion]: an existing version must
// never reject more, and a new version must accept everything that older ones did. The same applies
// to [RenderPool] and [RenderPlatform].
//
// Rules for user input belong in [dnsdata.CheckRecord] or [dnsdata.CheckDMARCPolicy], which the API
// calls before it proposes a command.
func Render(p Plan) (Answers, error) {
	b := blockBuilder{tenantNumber: p.Tenant, poolNumber: p.Pool, serial: p.Serial}
	var err error
	switch p.Mode {
	case ModeDelegated:
		err = b.addDelegatedDomain(&p)
	case ModeCNAME:
		err = b.addCNAMEDomain(&p)
	default:
		err = fmt.Errorf("mode %d is neither delegated nor CNAME", p.Mode)
	}
	if err != nil {
		return "", fmt.Errorf("rendering %s: %w", p.displayName(), err)
	}
	out, err := b.build()
	if err != nil {
		return "", fmt.Errorf("rendering %s: %w", p.displayName(), err)
	}
	return Answers(out), nil
}

// displayName returns the name by which error messages refer to p.
func (p *Plan) displayName() string {
	switch {
	case p.Zone != "":
		return p.Zone.String()
	case len(p.Targets.Keys) > 0:
		return p.Targets.Keys[0].Name.String()
	}
	return "a plan"
}

// maxNameServersPerDelegation limits the name servers of a delegated domain.
const maxNameServersPerDelegation = 4

func (b *blockBuilder) addDelegatedDomain(p *Plan) error {
	switch {
	case p.Zone.NumLabels() < 2:
		return fmt.Errorf("the zone %q needs at least two labels", p.Zone)
	case len(p.Servers) == 0 || len(p.Servers) > maxNameServersPerDelegation:
		return fmt.Errorf("got %d name servers, but a delegated domain needs 1 to %d",
			len(p.Servers), maxNameServersPerDelegation)
	case len(p.Targets.Keys) > 0 || p.Targets.Bounce.Name != "" || p.Targets.Tracking.Name != "":
		return fmt.Errorf("a delegated domain cannot have CNAME targets other than the DMARC target")
	}
	kind := anchorUnprovenZone
	if p.Proven {
		kind = anchorDelegatedZone
	}
	apex := b.addAnchor(kind, p.Servers[0].Platform, p.Zone)
	apex.flags |= nodeFlagApex | nodeFlagPoolMail
	names := make([]dnsdata.Name, 0, maxNameServersPerDelegation)
	for _, s := range p.Servers {
		if s.Name == "" || s.Name.In(p.Zone) || !isNameServerLabel(s.Server) {
			return fmt.Errorf("server name %q for %q: "+
				"must be in a platform zone and refer to a name server ns1, ns2, …", s.Name, s.Server)
		}
		bn := b.addAnchor(anchorCNAMETarget, s.Platform, s.Name)
		if bn.flags&nodeFlagNameServer != 0 {
			return fmt.Errorf("server name %s appears twice", s.Name)
		}
		bn.flags |= nodeFlagNameServer | nodeFlagAlwaysExists // a name server always has addresses
		bn.nameServerLabel = s.Server
		names = append(names, s.Name)
	}
	if err := apex.add(newNameRRset(p.Zone, dnsdata.TypeNS, TTLNS, names)); err != nil {
		return err
	}
	managed, err := b.addManagedNames(p)
	if err != nil {
		return err
	}
	if p.Targets.DMARC.Name != "" {
		if err := b.addDMARCTarget(p); err != nil {
			return err
		}
	}
	return b.addPlanRecords(p, managed)
}

// Labels of the managed names in a delegated zone.
const (
	labelBounce   = "bounce"
	labelTracking = "click"
)

// managedNames holds the names in a delegated zone whose records authd manages.
type managedNames struct{ bounce, tracking, dmarc, domainKeyParent dnsdata.Name }

// newManagedNames returns the managed names of the zone at apex. A name that would be too long is
// left empty; [Render] rejects such a zone.
func newManagedNames(apex dnsdata.Name) (m managedNames) {
	m.bounce, _ = apex.Child(labelBounce)
	m.tracking, _ = apex.Child(labelTracking)
	m.dmarc, _ = apex.Child(dnsdata.LabelDMARC)
	m.domainKeyParent, _ = apex.Child(dnsdata.LabelDomainKey)
	return m
}

// addManagedNames adds the names that every delegated zone has: the bounce and link hosts, the
// DMARC policy and the DKIM keys.
func (b *blockBuilder) addManagedNames(p *Plan) (m managedNames, err error) {
	if _, err := p.Zone.Child(dnsdata.LabelDomainKey); err != nil { // the longest label
		return m, err
	}
	m = newManagedNames(p.Zone)
	b.ensureNode(0, m.bounce).flags |= nodeFlagPoolMail
	b.ensureNode(0, m.tracking).flags |= nodeFlagPoolTracking
	b.ensureNode(0, m.dmarc).flags |= nodeFlagPoolDMARC
	b.ensureNode(0, m.domainKeyParent).flags |= nodeFlagAlwaysExists
	if p.DMARC != "" {
		if err := b.addDMARC(b.ensureNode(0, m.dmarc), p.DMARC); err != nil {
			return m, err
		}
	}
	for _, k := range p.Keys {
		if k.Owner == m.domainKeyParent || !k.Owner.In(m.domainKeyParent) {
			return m, fmt.Errorf("key %s: not below %s", k.Owner, m.domainKeyParent)
		}
		if err := b.addDKIMKey(b.ensureNode(0, k.Owner), k); err != nil {
			return m, err
		}
	}
	return m, nil
}

// addDMARC publishes the domain's own DMARC policy at bn, instead of the pool's.
func (b *blockBuilder) addDMARC(bn *draftNode, text string) error {
	if err := dnsdata.CheckDMARCLength(text); err != nil {
		return err
	}
	bn.flags &^= nodeFlagPoolDMARC
	return bn.add(dnsdata.TextRRset(bn.name, TTLDMARC, text))
}

// addDKIMKey publishes the DKIM key record k at bn.
func (b *blockBuilder) addDKIMKey(bn *draftNode, k KeyRecord) error {
	s := dnsdata.TextRRset(k.Owner, cmp.Or(k.TTL, dnsdata.MinTTL), k.Payload)
	if k.Payload == "" {
		return fmt.Errorf("key %s: no payload", k.Owner)
	}
	if err := dnsdata.CheckStoredRRset(s); err != nil {
		return err
	}
	s.TTL = k.TTL // Unlike other records, it may be 0.
	bn.flags |= nodeFlagDKIMKey
	return bn.add(s)
}

func (b *blockBuilder) addCNAMEDomain(p *Plan) error {
	if p.Zone != "" || len(p.Servers) > 0 || len(p.Records) > 0 {
		return fmt.Errorf("a domain in CNAME mode cannot have a zone, name servers or custom records")
	}
	for _, t := range p.Targets.Keys {
		if t.Name == "" {
			return fmt.Errorf("a DKIM selector has no CNAME target")
		}
		if _, err := b.addTarget(t); err != nil {
			return err
		}
	}
	for _, k := range p.Keys {
		bn := b.nodesByName[k.Owner]
		if bn == nil || !slices.ContainsFunc(p.Targets.Keys, func(t Target) bool { return t.Name == k.Owner }) {
			return fmt.Errorf("key %s: not one of the targets", k.Owner)
		}
		if err := b.addDKIMKey(bn, k); err != nil {
			return err
		}
	}
	for _, c := range []struct {
		target Target
		flags  int
	}{{p.Targets.Bounce, nodeFlagPoolMail}, {p.Targets.Tracking, nodeFlagPoolTracking}} {
		if c.target.Name == "" {
			continue
		}
		bn, err := b.addTarget(c.target)
		if err != nil {
			return err
		}
		bn.flags |= c.flags
		if p.NoSPF && c.flags == nodeFlagPoolMail {
			// Resolvers would cache the lack of a record, and fail the first message.
			bn.flags |= nodeFlagNoPoolSPF
			if err := bn.add(dnsdata.TextRRset(bn.name, 0, NeutralSPF)); err != nil {
				return err
			}
		}
	}
	if p.DMARC == "" {
		return nil
	}
	if p.Targets.DMARC.Name == "" {
		return fmt.Errorf("the DMARC policy has no CNAME target")
	}
	return b.addDMARCTarget(p)
}

// addDMARCTarget publishes the domain's own DMARC policy at its target in the platform zone, to
// which the customer's _dmarc record points.
func (b *blockBuilder) addDMARCTarget(p *Plan) error {
	bn, err := b.addTarget(p.Targets.DMARC)
	if err != nil {
		return err
	}
	return b.addDMARC(bn, p.DMARC)
}

// addTarget adds the node for a CNAME target. The targets of a domain's keys share one [anchor],
// their parent <id>.dkim.<platform zone>, under which the index finds them all. Any other target is
// an anchor of its own.
func (b *blockBuilder) addTarget(t Target) (*draftNode, error) {
	if b.nodesByName[t.Name] != nil || t.Name.NumLabels() < 3 {
		return nil, fmt.Errorf("target %s: used twice, or not below a platform zone", t.Name)
	}
	parent := t.Name.Parent()
	if !isDomainIDLabel([]byte(parent.FirstLabel())) || parent.Parent().FirstLabel() != "dkim" {
		return b.addAnchor(anchorCNAMETarget, t.Platform, t.Name), nil
	}
	b.addAnchor(anchorCNAMETarget, t.Platform, parent)
	return b.ensureNode(b.nodesByName[parent].anchorIndex, t.Name), nil
}

// An RRsetError identifies the RRset that made [Render] or [RenderPlatform] reject a plan.
type RRsetError struct {
	Owner dnsdata.Name
	Type  dnsdata.Type
	Err   error
}

func (e *RRsetError) Error() string { return e.Err.Error() }
func (e *RRsetError) Unwrap() error { return e.Err }

// addPlanRecords validates and adds the user-supplied records of a delegated domain.
func (b *blockBuilder) addPlanRecords(p *Plan, m managedNames) error {
	for _, s := range p.Records {
		if !s.Owner.In(p.Zone) {
			return fmt.Errorf("%s %s is outside %s", s.Owner, s.Type, p.Zone)
		}
		if err := m.checkConflict(p.Zone, s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
		if err := b.addUserRRset(s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
	}
	return b.checkCuts(p.Records)
}

// CheckManagedConflict returns an error if s conflicts with the records that authd manages in the
// delegated zone at apex.
func CheckManagedConflict(apex dnsdata.Name, s dnsdata.RRset) error {
	return newManagedNames(apex).checkConflict(apex, s)
}

// checkConflict returns an error if s conflicts with the managed records of the zone at apex.
func (m managedNames) checkConflict(apex dnsdata.Name, s dnsdata.RRset) error {
	switch {
	case m.isReserved(apex, s.Owner, s.Type):
		return fmt.Errorf("%s %s is managed by authd, which generates it from the pool and the keys: "+
			"change the pool, or choose another name", s.Owner, s.Type)
	case s.Owner == apex && (s.Type == dnsdata.TypeCNAME || s.Type == dnsdata.TypeDS):
		return fmt.Errorf("%s %s: not allowed at the apex of a zone", s.Owner, s.Type)
	case s.Owner == apex && s.Type == dnsdata.TypeTXT:
		return checkTXTBesideSPF(s)
	case s.Owner.In(m.domainKeyParent):
		return m.checkThirdPartyDKIMRecord(s)
	}
	return nil
}

// checkThirdPartyDKIMRecord validates an RRset below _domainkey, where the customer's other mail
// services may publish their keys. It rejects a wildcard that could answer for a managed selector
// that is not published yet, because resolvers would cache that answer. No label of a selector
// begins with an underscore, so *._aprf._domainkey is allowed.
func (m managedNames) checkThirdPartyDKIMRecord(s dnsdata.RRset) error {
	if s.Type != dnsdata.TypeTXT && s.Type != dnsdata.TypeCNAME {
		return fmt.Errorf("%s %s: only DKIM keys (TXT or CNAME records) are allowed below %s",
			s.Owner, s.Type, dnsdata.LabelDomainKey)
	}
	parent := s.Owner.Parent()
	isBesideSelectors := parent != m.domainKeyParent && strings.HasPrefix(parent.FirstLabel(), "_")
	if s.Owner.FirstLabel() == "*" && !isBesideSelectors {
		return fmt.Errorf("%s %s: a wildcard would match every selector: use a specific selector", s.Owner, s.Type)
	}
	return nil
}

// isReserved reports whether the zone's managed records exclude user-supplied records of type t at
// owner.
func (m managedNames) isReserved(apex, owner dnsdata.Name, t dnsdata.Type) bool {
	switch {
	case owner == apex:
		return t == dnsdata.TypeNS
	case owner == m.bounce:
		return slices.Contains([]dnsdata.Type{dnsdata.TypeMX, dnsdata.TypeTXT, dnsdata.TypeCNAME, dnsdata.TypeNS}, t)
	}
	return owner == m.tracking || owner == m.dmarc || owner == m.domainKeyParent
}

// checkTXTBesideSPF validates TXT records that will share an RRset with the pool's SPF record.
func checkTXTBesideSPF(s dnsdata.RRset) error {
	if s.TTL != TTLMail {
		return fmt.Errorf("%s TXT: TTL %d must match the SPF record at the same name, "+
			"whose TTL is %d (RFC 2181 section 5.2)", s.Owner, s.TTL, TTLMail)
	}
	for _, d := range s.Data {
		// Receivers treat two SPF records as a permanent error (RFC 7208, section 4.5).
		if dnsdata.IsSPF(dnsdata.JoinTXTStrings(string(d))) {
			return fmt.Errorf("%s TXT: an SPF record already exists, and only one is allowed (RFC 7208 section 4.5)",
				s.Owner)
		}
	}
	return nil
}

// addUserRRset adds a user-supplied RRset, after the checks that do not need the complete zone. If
// it returns an error, it may leave an empty node for the owner name.
func (b *blockBuilder) addUserRRset(s dnsdata.RRset) error {
	if err := dnsdata.CheckStoredRRset(s); err != nil {
		return err
	}
	if err := b.checkNameLimit(); err != nil {
		return fmt.Errorf("%s %s: %w", s.Owner, s.Type, err)
	}
	bn := b.ensureNode(0, s.Owner)
	if s.Owner.FirstLabel() == "*" && (s.Type == dnsdata.TypeNS || s.Type == dnsdata.TypeDS) {
		return fmt.Errorf("%s %s: a wildcard cannot be delegated (RFC 4592 sections 4.2 and 4.4)", s.Owner, s.Type)
	}
	if bn.flags&nodeFlagDKIMKey != 0 {
		return fmt.Errorf("%s %s: conflicts with a DKIM key managed by authd: "+
			"omit the record, or use another selector", s.Owner, s.Type)
	}
	if len(bn.rrsets) > 0 && (s.Type == dnsdata.TypeCNAME || bn.hasType(dnsdata.TypeCNAME)) && !bn.hasType(s.Type) {
		return fmt.Errorf("%s: a CNAME cannot coexist with other records (RFC 1034 section 3.6.2)", s.Owner)
	}
	if err := bn.add(s); err != nil {
		return err
	}
	if s.Type == dnsdata.TypeNS && string(s.Owner) != b.anchors[0].name {
		bn.flags |= nodeFlagZoneCut
		b.hasCuts = true
	}
	return nil
}

// checkCuts returns an error if a zone cut occludes any record, or if a DS record is not at a cut.
// All nodes must have been added.
func (b *blockBuilder) checkCuts(sets []dnsdata.RRset) error {
	for _, s := range sets {
		if err := b.checkCut(s); err != nil {
			return &RRsetError{s.Owner, s.Type, err}
		}
	}
	if !b.hasCuts {
		return nil
	}
	for _, bn := range b.nodes {
		for _, s := range bn.rrsets {
			if err := b.checkNotHiddenByCut(s); err != nil {
				return &RRsetError{s.Owner, s.Type, err}
			}
		}
	}
	return nil
}

// checkCut validates s against the delegation at its owner name, if there is one.
func (b *blockBuilder) checkCut(s dnsdata.RRset) error {
	bn := b.nodesByName[s.Owner]
	isAddress := s.Type == dnsdata.TypeA || s.Type == dnsdata.TypeAAAA
	switch {
	case s.Type == dnsdata.TypeDS && bn.flags&nodeFlagZoneCut == 0:
		return fmt.Errorf("%s DS: requires a delegation (NS records) at the same name (RFC 4035 section 2.4)", s.Owner)
	case bn.flags&nodeFlagZoneCut != 0 && s.Type != dnsdata.TypeNS && s.Type != dnsdata.TypeDS && !isAddress:
		return fmt.Errorf("%s %s: hidden by the delegation at the same name", s.Owner, s.Type)
	case bn.flags&nodeFlagZoneCut != 0 && s.Type == dnsdata.TypeNS:
		return checkReferralLimits(s)
	}
	return nil
}

// checkReferralLimits returns an error if the NS RRset s exceeds the lookup limits, because its
// referral would then lack required glue (RFC 9471, section 3.1).
func checkReferralLimits(s dnsdata.RRset) error {
	labels := 0
	for _, d := range s.Data {
		labels += dnsdata.Name(d).NumLabels()
	}
	if len(s.Data) > maxAdditionalHosts || labels > maxFollowedLabels {
		return fmt.Errorf("%s NS: too many name servers (%d) or labels in their names (%d): "+
			"use at most %d name servers and %d labels", s.Owner, len(s.Data), labels, maxAdditionalHosts,
			maxFollowedLabels)
	}
	return nil
}

// checkNotHiddenByCut returns an error if s lies below a zone cut and is not glue. It considers
// only s, so that the error can be attributed to one line of a zone file.
func (b *blockBuilder) checkNotHiddenByCut(s dnsdata.RRset) error {
	apex := b.anchors[b.nodesByName[s.Owner].anchorIndex].name
	for ancestor := range s.Owner.Parent().SuffixesBelow(dnsdata.Name(apex)) {
		if b.nodesByName[ancestor].flags&nodeFlagZoneCut != 0 && s.Type != dnsdata.TypeA && s.Type != dnsdata.TypeAAAA {
			return fmt.Errorf("%s %s: hidden by the delegation at %s", s.Owner, s.Type, ancestor)
		}
	}
	return nil
}
