package zone

import (
	"fmt"
	"slices"
)

// An RRsetError identifies the RRset that made [Render] or [RenderPlatform] reject a plan.
type RRsetError struct {
	Owner Name
	Type  Type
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
func CheckManagedConflict(apex Name, s RRset) error {
	return newManagedNames(apex).checkConflict(apex, s)
}

// checkConflict returns an error if s conflicts with the managed records of the zone at apex.
func (m managedNames) checkConflict(apex Name, s RRset) error {
	switch {
	case m.isReserved(apex, s.Owner, s.Type):
		return fmt.Errorf("%s %s is managed by authd, which generates it from the pool and the keys: "+
			"change the pool, or choose another name", s.Owner, s.Type)
	case s.Owner == apex && (s.Type == TypeCNAME || s.Type == TypeDS):
		return fmt.Errorf("%s %s: not allowed at the apex of a zone", s.Owner, s.Type)
	case s.Owner == apex && s.Type == TypeTXT:
		return checkTXTBesideSPF(s)
	case s.Owner.In(m.domainKeyParent):
		return checkThirdPartyDKIMRecord(s)
	}
	return nil
}

// checkThirdPartyDKIMRecord validates an RRset below _domainkey, where the customer's other mail
// services may publish their keys. It rejects wildcards, which would answer for managed selectors
// that are not published yet, and resolvers would cache those answers.
func checkThirdPartyDKIMRecord(s RRset) error {
	if s.Type != TypeTXT && s.Type != TypeCNAME {
		return fmt.Errorf("%s %s: only DKIM keys (TXT or CNAME records) are allowed below %s",
			s.Owner, s.Type, labelDomainKey)
	}
	if s.Owner.FirstLabel() == "*" {
		return fmt.Errorf("%s %s: a wildcard would match every selector: use a specific selector", s.Owner, s.Type)
	}
	return nil
}

// isReserved reports whether the zone's managed records exclude user-supplied records of type t at
// owner.
func (m managedNames) isReserved(apex, owner Name, t Type) bool {
	switch {
	case owner == apex:
		return t == TypeNS || t == TypeMX
	case owner == m.bounce:
		return slices.Contains([]Type{TypeMX, TypeTXT, TypeCNAME, TypeNS}, t)
	}
	return owner == m.tracking || owner == m.dmarc || owner == m.domainKeyParent
}

// checkTXTBesideSPF validates TXT records that will share an RRset with the pool's SPF record.
func checkTXTBesideSPF(s RRset) error {
	if s.TTL != TTLMail {
		return fmt.Errorf("%s TXT: TTL %d must match the SPF record at the same name, "+
			"whose TTL is %d (RFC 2181 section 5.2)", s.Owner, s.TTL, TTLMail)
	}
	for _, d := range s.Data {
		// Receivers treat two SPF records as a permanent error (RFC 7208, section 4.5).
		if IsSPF(joinTXTStrings(string(d))) {
			return fmt.Errorf("%s TXT: an SPF record already exists, and only one is allowed (RFC 7208 section 4.5)",
				s.Owner)
		}
	}
	return nil
}

// addUserRRset adds a user-supplied RRset, after the checks that do not need the complete zone. If
// it returns an error, it may leave an empty node for the owner name.
func (b *blockBuilder) addUserRRset(s RRset) error {
	if err := checkStoredRRset(s); err != nil {
		return err
	}
	if err := b.checkNameLimit(); err != nil {
		return fmt.Errorf("%s %s: %w", s.Owner, s.Type, err)
	}
	bn := b.ensureNode(0, s.Owner)
	if s.Owner.FirstLabel() == "*" && (s.Type == TypeNS || s.Type == TypeDS) {
		return fmt.Errorf("%s %s: a wildcard cannot be delegated (RFC 4592 sections 4.2 and 4.4)", s.Owner, s.Type)
	}
	if bn.flags&nodeFlagDKIMKey != 0 {
		return fmt.Errorf("%s %s: conflicts with a DKIM key managed by authd: "+
			"omit the record, or use another selector", s.Owner, s.Type)
	}
	if len(bn.rrsets) > 0 && (s.Type == TypeCNAME || bn.hasType(TypeCNAME)) && !bn.hasType(s.Type) {
		return fmt.Errorf("%s: a CNAME cannot coexist with other records (RFC 1034 section 3.6.2)", s.Owner)
	}
	if err := bn.add(s); err != nil {
		return err
	}
	if s.Type == TypeNS && string(s.Owner) != b.anchors[0].name {
		bn.flags |= nodeFlagZoneCut
		b.hasCuts = true
	}
	return nil
}

// checkCuts returns an error if a zone cut occludes any record, or if a DS record is not at a cut.
// All nodes must have been added.
func (b *blockBuilder) checkCuts(sets []RRset) error {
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
func (b *blockBuilder) checkCut(s RRset) error {
	bn := b.nodesByName[s.Owner]
	isAddress := s.Type == TypeA || s.Type == TypeAAAA
	switch {
	case s.Type == TypeDS && bn.flags&nodeFlagZoneCut == 0:
		return fmt.Errorf("%s DS: requires a delegation (NS records) at the same name (RFC 4035 section 2.4)", s.Owner)
	case bn.flags&nodeFlagZoneCut != 0 && s.Type != TypeNS && s.Type != TypeDS && !isAddress:
		return fmt.Errorf("%s %s: hidden by the delegation at the same name", s.Owner, s.Type)
	case bn.flags&nodeFlagZoneCut != 0 && s.Type == TypeNS:
		return checkReferralLimits(s)
	}
	return nil
}

// checkReferralLimits returns an error if the NS RRset s exceeds the lookup limits, because its
// referral would then lack required glue (RFC 9471, section 3.1).
func checkReferralLimits(s RRset) error {
	labels := 0
	for _, d := range s.Data {
		labels += Name(d).NumLabels()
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
func (b *blockBuilder) checkNotHiddenByCut(s RRset) error {
	apex := b.anchors[b.nodesByName[s.Owner].anchorIndex].name
	for ancestor := range s.Owner.Parent().SuffixesBelow(Name(apex)) {
		if b.nodesByName[ancestor].flags&nodeFlagZoneCut != 0 && s.Type != TypeA && s.Type != TypeAAAA {
			return fmt.Errorf("%s %s: hidden by the delegation at %s", s.Owner, s.Type, ancestor)
		}
	}
	return nil
}
