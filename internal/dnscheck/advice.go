package dnscheck

import (
	"context"
	"slices"
	"strings"

	"authd/cluster/state"
	"authd/internal/dnsprobe"
	"authd/internal/i18n"
	"authd/zone"
)

// diagnose looks for the common misconfigurations behind each record that was not found, and sets
// the advice of every record.
func (c *checker) diagnose(ctx context.Context) {
	c.findMisplacedRecords(ctx)
	c.queryConflictingRecords(ctx)
	c.locateMissingRecords(ctx)
	for i := range c.report.Records {
		r := &c.report.Records[i]
		if r.Answer == "" {
			r.Answer, r.verdict.fromWildcard = c.describeExistingRecords(r.Owner)
		}
		if r.Purpose == state.PurposeDelegation {
			c.markPartialDelegation(r)
			c.detectNSAtApex(r)
		}
		r.Fix, r.Advice = c.nonDestructiveAdvice(r)
		if r.Advice.Code != "" && r.Advice.Code != "record-at-wrong-provider" && r.whereToAdd.Zone != r.Owner {
			c.noteOtherZone(r.whereToAdd)
		}
	}
	if c.report.Complete() {
		c.noteLeftoverRecords(ctx)
	}
}

// markPartialDelegation separates r from the other NS records of the delegation. It sets
// r.BlockedBySibling if r is published but another required NS record is not, and removes the
// domain's other name servers from r.Answer.
func (c *checker) markPartialDelegation(r *Record) {
	isPublished := func(o Record) bool { return slices.Contains(r.verdict.ownServers, o.Target) }
	r.BlockedBySibling = r.verdict.misconfig == misconfigForeignNS && isPublished(*r) && slices.ContainsFunc(c.report.Records, func(o Record) bool { return !isPublished(o) })
	r.Answer = strings.Join(slices.DeleteFunc(strings.Split(r.Answer, ", "), func(part string) bool {
		return slices.ContainsFunc(c.domain.Servers, func(s zone.ServerName) bool { return s.Name != r.Target && part == "NS "+s.Name.String() })
	}), ", ")
}

// needsFix reports whether the customer must add or change the record.
func (r *Record) needsFix() bool {
	return r.Observed.Status == state.StatusMissing || r.Observed.Status == state.StatusWrong
}

// conflictingRRTypes lists the record types that a CNAME or a delegation at the same name would
// displace.
var conflictingRRTypes = [...]zone.Type{zone.TypeMX, zone.TypeA, zone.TypeAAAA, zone.TypeTXT}

// queryConflictingRecords queries the conflicting types at each name that exists but lacks its
// required record.
func (c *checker) queryConflictingRecords(ctx context.Context) {
	var questions []zone.Question
	for _, r := range c.report.Records {
		exists := slices.ContainsFunc(c.traces[questionFor(r.CustomerRecord)].Views, func(v dnsprobe.ServerView) bool { return v.Outcome == dnsprobe.OutcomeNoData })
		if r.Observed.Status != state.StatusMissing || !exists {
			continue
		}
		for _, t := range conflictingRRTypes {
			if q := (zone.Question{Name: r.Owner, Type: t}); !slices.Contains(questions, q) {
				questions = append(questions, q)
			}
		}
	}
	if err := c.traceUnresolvedQuestions(ctx, dnsprobe.TraceRequest{Questions: questions, ServersPerZone: 1, DetectWildcards: true}); err != nil {
		c.report.Failures = append(c.report.Failures, "query for conflicting records: "+err.Error())
	}
}

// describeExistingRecords describes the records of conflicting types at n, and reports whether they
// come from a wildcard.
func (c *checker) describeExistingRecords(n zone.Name) (text string, wildcard bool) {
	var parts []string
	for _, t := range conflictingRRTypes {
		for _, v := range c.traces[zone.Question{Name: n, Type: t}].Views {
			if v.Outcome == dnsprobe.OutcomeOwnZone && v.FromWildcardOrDNAME { // synthesized from the customer's *._domainkey record
				continue
			}
			if text := describeView(v); text != "" && !slices.Contains(parts, text) {
				parts = append(parts, text)
				wildcard = wildcard || v.FromWildcardOrDNAME
			}
		}
	}
	return strings.Join(parts, ", "), wildcard
}

// nonDestructiveAdvice returns what the customer should do about r, or a message without a code if
// nothing is needed. It never advises deleting a record while the domain is unproven. The messages
// are written for non-experts who are looking at their DNS provider's control panel.
func (c *checker) nonDestructiveAdvice(r *Record) (FixKind, i18n.Message) {
	fix, m := c.chooseAdvice(r)
	if c.domain.VerifiedAt == 0 && i18n.AdvisesDeletingRecord(m.Code) {
		return FixOther, c.adviseKeepRecord(r)
	}
	return fix, m
}

func (c *checker) chooseAdvice(r *Record) (FixKind, i18n.Message) {
	zone := c.report.Zone.Host()
	switch {
	case r.verdict.misconfig == misconfigInconsistentServers:
		return FixWait, i18n.NewMessage("record-not-on-all-nameservers", "zone", zone)
	case r.Observed.Status == state.StatusFound:
		return "", i18n.Message{}
	case c.report.InternalView:
		return "", i18n.NewMessage(NoteInternalView)
	case r.verdict.misplacementAdviceCode != "":
		return FixName, c.messageAboutRecord(r, r.verdict.misplacementAdviceCode, "zone", zone, "wrong", c.relativeToCustomerZone(r.verdict.misplacedAt))
	case r.Observed.Status == state.StatusUnknown && r.Answer != "" && r.verdict.fromWildcard:
		// The broken alias is a wildcard that may serve another sender. This name has no record.
		return FixAdd, c.messageAboutRecord(r, "record-answered-by-wildcard")
	case r.Observed.Status == state.StatusUnknown && r.Answer != "" && !c.isForeignRecord(r) && r.verdict.misconfig != misconfigMissingSPF:
		return FixValue, c.messageAboutRecord(r, "value-unresolvable")
	case r.Observed.Status == state.StatusUnknown:
		return "", i18n.NewMessage("nameservers-unreachable")
	case strings.HasSuffix(r.Answer, "CNAME "+strings.TrimSuffix(r.Value, ".")+"."+c.report.Zone.String()):
		return FixValue, c.messageAboutRecord(r, "value-without-trailing-dot", "zone", zone)
	case c.isEnteredAsTXT(r) && !r.answerHasValueAsTXT(): // the advice for the other record at this name fixes the TXT record
		return FixAdd, c.messageAboutRecord(r, "record-missing")
	case c.isEnteredAsTXT(r):
		return FixType, c.messageAboutRecord(r, "wrong-type-txt")
	}
	if msg := c.adviseOtherZone(r); msg.Code != "" {
		return FixOther, msg
	}
	if r.verdict.fromWildcard && !(strings.HasPrefix(r.Answer, "A") && c.keyHasProxyAddresses()) { // the customer may already have a wildcard there and want to keep it
		return FixAdd, c.messageAboutRecord(r, "record-answered-by-wildcard")
	}
	if c.isForeignRecord(r) {
		return FixOther, c.adviseKeepRecord(r)
	}
	if fix, code := c.simpleAdviceCode(r); code != "" {
		return fix, c.messageAboutRecord(r, code, "zone", zone)
	}
	switch r.verdict.misconfig {
	case misconfigCorruptKey:
		if r.verdict.hasWrongTags {
			return FixValue, c.messageAboutRecord(r, "key-malformed", "type", "TXT", "value", c.keyToRepair(r))
		}
		return FixValue, c.messageAboutRecord(r, "key-has-extra-characters", "type", "TXT", "value", c.keyToRepair(r))
	case misconfigTruncatedKey: // this control panel needs the text split into strings
		return FixValue, c.messageAboutRecord(r, "key-truncated", "type", "TXT", "value", quoteTXT(c.keyToRepair(r)))
	case misconfigMissingSPF:
		if v, _ := c.firstServerAnswer(r.Owner, questionFor(r.CustomerRecord).Type); len(v.Aliases) > 0 {
			break // no TXT record can be added beside an alias, so its target must change
		}
		if include, ok := c.st.PlatformConfig().SPFIncludeName(c.domain.Pool); ok {
			code := "bounce-spf-missing"
			if c.hasSPF(r.Owner) {
				code = "bounce-spf-wrong"
			}
			return FixOther, c.messageAboutRecord(r, code, "type", "TXT", "value", "v=spf1 include:"+include.Host()+" ~all")
		}
	case misconfigMultipleTXT:
		return c.adviseMultipleTXT(r)
	case misconfigUnexpectedDS:
		return FixOther, i18n.NewMessage("ds-stale", "name", r.Owner.Host())
	case misconfigForeignNS:
		return c.adviseForeignServers(r)
	}
	return c.adviseNameInUse(r)
}

// simpleAdviceCode returns the advice for misconfigurations whose message needs no extra values.
// The code is "" for all others.
func (c *checker) simpleAdviceCode(r *Record) (FixKind, string) {
	switch r.verdict.misconfig {
	case misconfigCopiedKey:
		return FixType, "key-copied"
	case misconfigCorruptKey, misconfigTruncatedKey:
		if c.keyToRepair(r) == "" {
			return FixType, "key-copied"
		}
	case misconfigSwappedTarget:
		return FixValue, "value-of-another-record"
	case misconfigDeletedDomain:
		return FixValue, "value-outdated"
	case misconfigOtherDomain:
		if other, ok := c.st.Domain(r.verdict.pointsToDomainID); ok && other.Tenant == c.domain.Tenant {
			return FixValue, "value-of-another-record"
		}
		return FixValue, "value-of-another-account"
	case misconfigAliasLoop:
		return FixValue, "value-cname-loop"
	case misconfigBogusDNSSEC:
		return FixOther, "dnssec-broken"
	case misconfigCNAMEForNS:
		if r.Target != c.domain.Servers[0].Name { // a name has only one CNAME, which the advice for the first NS record replaces
			return FixAdd, "record-missing"
		}
		return FixType, "wrong-type-cname"
	}
	return "", ""
}

// adviseMultipleTXT returns the advice for a key that shares its name with another TXT record.
func (c *checker) adviseMultipleTXT(r *Record) (FixKind, i18n.Message) {
	key := c.keyToRepair(r)
	switch isOwn := c.hasOnlyOwnKey(r); {
	case key == "" && isOwn:
		return FixType, c.messageAboutRecord(r, "key-copied")
	case key == "":
		return c.adviseNameInUse(r)
	case isOwn:
		return FixOther, c.messageAboutRecord(r, "key-duplicated", "type", "TXT", "value", key)
	}
	return FixOther, c.messageAboutRecord(r, "conflict-other-records", "type", "TXT", "value", key)
}

// messageAboutRecord returns a message with the type, name and value of r. The key-value pairs add
// to these values or override them.
func (c *checker) messageAboutRecord(r *Record, code string, pairs ...string) i18n.Message {
	value := formatTargetForProvider(r.Value, c.zoneServers())
	if code == "value-without-trailing-dot" {
		value = r.Value // this control panel needs the trailing dot
	}
	return i18n.NewMessage(code, append([]string{"type", r.Type, "name", c.relativeToCustomerZone(r.Owner), "value", value}, pairs...)...)
}

// formatTargetForProvider returns name as it must be entered at the DNS provider that runs servers.
// Only a few control panels need the trailing dot.
func formatTargetForProvider(name string, servers []string) string {
	if p := detectProvider(servers); p != nil && p.NeedsTrailingDot {
		return name
	}
	return strings.TrimSuffix(name, ".")
}

// adviseForeignServers returns the advice for a delegation that includes name servers other than
// the domain's.
func (c *checker) adviseForeignServers(r *Record) (FixKind, i18n.Message) {
	if r.BlockedBySibling {
		return "", i18n.Message{} // the other NS record carries the advice
	}
	others := make([]string, min(len(r.verdict.foreignServers), maxReportedServers))
	for i := range others {
		others[i] = strings.TrimSuffix(r.verdict.foreignServers[i], ".")
	}
	code := "ns-delegated-elsewhere"
	withZoneAppended := r.Value + c.report.Zone.String()
	if slices.Contains(r.verdict.ownServers, r.Target) {
		code = "ns-extra-nameservers"
	} else if slices.Contains(r.verdict.foreignServers, withZoneAppended) {
		return FixValue, c.messageAboutRecord(r, "value-without-trailing-dot", "zone", c.report.Zone.Host(), "wrong", strings.TrimSuffix(withZoneAppended, "."))
	} else if mistyped := c.findMistypedNS(r); mistyped != "" {
		return FixValue, c.messageAboutRecord(r, "ns-wrong-value", "wrong", strings.TrimSuffix(mistyped, "."))
	} else if c.hasOnlyStaleServers(r) {
		return FixAdd, c.messageAboutRecord(r, "record-missing")
	}
	return FixOther, c.messageAboutRecord(r, code, "others", strings.Join(others, ", "))
}

// findMistypedNS returns the published NS target that the customer should change into r, or "" if
// there is none. That is a target for the same name server with the wrong domain ID. If no
// third-party servers are listed, any remaining target will do, and each is matched with one
// missing record.
func (c *checker) findMistypedNS(r *Record) string {
	unmatched := slices.Clone(r.verdict.foreignServers)
	missing := []string{}
	for _, o := range c.report.Records {
		if slices.Contains(r.verdict.ownServers, o.Target) {
			continue
		}
		_, want, _ := strings.Cut(o.Value, ".")
		i := slices.IndexFunc(unmatched, func(other string) bool { _, server, _ := strings.Cut(other, "."); return server == want })
		switch {
		case i < 0:
			missing = append(missing, o.Value)
		case o.Value == r.Value:
			return unmatched[i]
		default:
			unmatched = slices.Delete(unmatched, i, i+1)
		}
	}
	if i := slices.Index(missing, r.Value); i >= 0 && i < len(unmatched) && c.hasOnlyStaleServers(r) {
		return unmatched[i]
	}
	return ""
}

// adviseNameInUse returns the advice for a record whose name has other records, or none at all.
func (c *checker) adviseNameInUse(r *Record) (FixKind, i18n.Message) {
	hasMX := strings.HasPrefix(r.Answer, "MX ")
	delegated := r.Purpose == state.PurposeDelegation
	switch {
	case r.Answer == "" || r.Observed.Status == state.StatusMissing && delegated && strings.HasPrefix(r.Answer, "NS "):
		return FixAdd, c.messageAboutRecord(r, "record-missing")
	case hasMX && delegated:
		return FixOther, i18n.NewMessage("conflict-delegation-mx", "host", r.Owner.Host())
	case hasMX:
		return FixOther, c.messageAboutRecord(r, "conflict-bounce-mx", "host", r.Owner.Host())
	case delegated:
		return FixOther, i18n.NewMessage("conflict-delegation", "host", r.Owner.Host())
	case strings.HasPrefix(r.Answer, "A") && c.mayBeProxied():
		return FixOther, c.messageAboutRecord(r, "record-proxied")
	}
	return FixOther, c.messageAboutRecord(r, "conflict-other-records")
}

// keyToRepair returns the correct value for a damaged copy at r. It returns "" if the customer needs
// the CNAME instead, because the key has not signed or the domain is unproven. The value has no
// quotes, because many control panels treat them as part of the text.
func (c *checker) keyToRepair(r *Record) string {
	for _, k := range c.keysInSlot(r.CustomerRecord) {
		if c.domain.VerifiedAt != 0 && k.ActivatedAt != 0 && publicKeyTag(k.Payload) != "" {
			return k.Payload
		}
	}
	return ""
}

// quoteTXT splits text into quoted strings of at most 255 bytes, a format that all control panels
// accept. It returns "" if text is empty.
func quoteTXT(text string) string {
	if text == "" {
		return ""
	}
	var parts []string
	for len(text) > maxTXTStringLen {
		parts = append(parts, `"`+text[:maxTXTStringLen]+`"`)
		text = text[maxTXTStringLen:]
	}
	return strings.Join(append(parts, `"`+text+`"`), " ")
}

const maxTXTStringLen = 255 // RFC 1035, section 3.3

// relativeToCustomerZone returns n relative to the customer's zone, as control panels expect it.
func (c *checker) relativeToCustomerZone(n zone.Name) string { return n.RelativeHost(c.report.Zone) }

// addNote adds a note to the report. While the domain is unproven, it drops notes that tell the
// customer to delete or edit a record.
func (c *checker) addNote(code string, pairs ...string) {
	if c.domain.VerifiedAt == 0 && !c.hasOwnershipProof() && (slices.Contains(dmarcEditNoteCodes[:], code) || i18n.AdvisesDeletingRecord(code)) {
		return
	}
	c.report.Notes = append(c.report.Notes, i18n.NewMessage(code, pairs...))
}
