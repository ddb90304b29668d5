package dnscheck

import (
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"authd/api/english"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/dnscheck/dnsprovider"
	"authd/internal/i18n"
	"authd/internal/mailauth"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// diagnoseRegistration reports whether the customer's registered domain, such as shop.example, may
// exist in DNS. If its parent zone says that it does not, the customer has nowhere to add records.
// diagnoseRegistration then gives every required record the advice that says so, and returns false.
func (c *checker) diagnoseRegistration(ctx context.Context) (exists bool) {
	if !c.registryAnswered || slices.ContainsFunc(c.records, func(r record) bool { return r.status != statusMissing }) {
		return true
	}
	// Some registries keep a domain's records in their own zone.
	apex := zone.Question{Name: c.domain.RegisteredDomain, Type: dnsdata.TypeSOA}
	c.queryAdvice(ctx, false, []zone.Question{apex})
	if v, _ := c.firstServerAnswer(apex.Name, apex.Type); v.Outcome != dnsprobe.OutcomeNXDomain || len(v.Aliases) > 0 {
		return true
	}
	for i := range c.records {
		c.records[i].advice = newAdvice("domain-not-in-dns", "zone", apex.Name.Host())
	}
	return false
}

// diagnose looks for the common misconfigurations behind each record that was not found, and sets
// the advice of every record.
func (c *checker) diagnose(ctx context.Context) {
	if !c.domain.Health().IsAssumed() { // an imported customer has not been asked to add a record
		c.findMisplacedRecords(ctx)
	}
	c.queryConflictingRecords(ctx)
	c.locateMissingRecords(ctx)
	for i := range c.records {
		r := &c.records[i]
		if r.answer == "" {
			c.observeConflictingRecords(r)
		}
		if r.Purpose == state.PurposeDelegation {
			c.omitOtherAssignedNS(r)
			c.detectNSAtApex(r)
		}
		r.advice = c.nonDestructiveAdvice(r)
		if r.advice.Code != "" && r.advice.Code != "record-at-wrong-provider" && r.whereToAdd.Zone != r.Owner {
			c.noteOtherZone(r.whereToAdd)
		}
	}
	// A correct NS record fails as long as another one is mistyped, so it needs the same repair.
	if mistyped := slices.IndexFunc(c.records, func(r record) bool { return !r.isListedNS() }); mistyped >= 0 {
		for i, r := range c.records {
			if r.misconfig == misconfigForeignNS && r.isListedNS() {
				c.records[i].advice = c.records[mistyped].advice
			}
		}
	}
	if !slices.ContainsFunc(c.records, func(r record) bool { return !r.isGood() }) {
		c.noteLeftoverRecords(ctx)
	}
}

// isListedNS reports whether r is an NS record that the parent zone has.
func (r *record) isListedNS() bool { return slices.Contains(r.assignedServers, r.Target) }

// omitOtherAssignedNS removes from what the check saw for r, a required NS record, the NS records
// that name the domain's other assigned servers. Those are correct, so advice about r should not
// mention them.
func (c *checker) omitOtherAssignedNS(r *record) {
	isOther := func(rr dnsprobe.RR) bool {
		return slices.ContainsFunc(c.domain.Servers, func(s zone.ServerName) bool {
			return s.Name != r.Target && rr.Type == dnsdata.TypeNS && rr.Value == s.Name.String()
		})
	}
	if slices.ContainsFunc(r.observed, isOther) {
		r.observed = slices.DeleteFunc(r.observed, isOther)
		r.answer = describeRecords(r.observed)
	}
}

// needsFix reports whether the customer must add or change the record.
func (r *record) needsFix() bool {
	return r.status == statusMissing || r.status == statusWrong
}

// conflictingRRTypes lists the record types that a CNAME or a delegation at the same name would
// displace.
var conflictingRRTypes = [...]dnsdata.Type{dnsdata.TypeMX, dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeTXT}

// queryConflictingRecords finds out what else stands at each name that exists, but lacks its
// required record. It queries the types in conflictingRRTypes there.
func (c *checker) queryConflictingRecords(ctx context.Context) {
	var names []dnsdata.Name
	for _, r := range c.records {
		exists := c.hasOutcome(r.question(), dnsprobe.OutcomeNoData)
		if r.status == statusMissing && exists && !slices.Contains(names, r.Owner) {
			names = append(names, r.Owner)
		}
	}
	c.queryAdvice(ctx, true, conflictQuestions(names...))
}

// observeConflictingRecords stores in r the MX, address and TXT records that earlier queries found
// at its name, so that the advice can say what stands there instead of r.
func (c *checker) observeConflictingRecords(r *record) {
	var parts []string
	r.fromWildcard = false
	for _, t := range conflictingRRTypes {
		for _, v := range c.views(r.Owner, t) {
			if v.Outcome == dnsprobe.OutcomeUnqueriedZone && v.FromWildcardOrDNAME {
				// Synthesized from the customer's *._domainkey record.
				continue
			}
			if text := describeView(v); text != "" && !slices.Contains(parts, text) {
				parts = append(parts, text)
				r.observed = append(r.observed, recordsOfView(v)...)
				r.fromWildcard = r.fromWildcard || v.FromWildcardOrDNAME
			}
		}
	}
	r.answer = strings.Join(parts, ", ")
}

// nonDestructiveAdvice returns what the customer should do about r, or a message without a code if
// nothing is needed. It never advises deleting a record before the domain is first verified, unless
// an NS record at the same name has the domain's ID. The messages are written for non-experts who
// are looking at their DNS provider's control panel.
func (c *checker) nonDestructiveAdvice(r *record) health.Advice {
	m := c.chooseAdvice(r)
	if c.domain.VerifiedAt == 0 && len(r.assignedServers) == 0 && i18n.AdvisesDeletingRecord(m.Code) {
		return c.adviseKeepRecord(r)
	}
	return m
}

func (c *checker) chooseAdvice(r *record) health.Advice {
	zone := c.zone.Host()
	switch {
	case r.misconfig == misconfigInconsistentServers:
		return newAdvice("record-not-on-all-nameservers", "zone", zone)
	case r.status == statusFound:
		return health.Advice{}
	case c.mayReplaceService(r):
		return newAdvice("name-in-use", "name", r.Owner.Host())
	case r.misplacementAdviceCode != "":
		return c.messageAboutRecord(r, r.misplacementAdviceCode, "zone", zone,
			"wrong", c.relativeToCustomerZone(r.misplacedAt))
	case r.status == statusUnknown && r.answer != "" && r.fromWildcard:
		// The broken alias is a wildcard that may serve another sender. This name has no record.
		return c.messageAboutRecord(r, "record-answered-by-wildcard")
	case r.status == statusUnknown && r.answer != "" && !c.isForeignRecord(r) && r.misconfig != misconfigMissingSPF:
		return c.messageAboutRecord(r, "value-unresolvable")
	case r.status == statusUnknown:
		return newAdvice("nameservers-unreachable")
	case r.endsAtAlias(strings.TrimSuffix(r.Value, ".") + "." + c.zone.String()):
		return c.messageAboutRecord(r, "value-without-trailing-dot", "zone", zone)
	case c.isEnteredAsTXT(r) && !r.hasTXTWithValueOf(r):
		// The advice for the other record at this name fixes the TXT record.
		return c.messageAboutRecord(r, "record-missing")
	case c.isEnteredAsTXT(r):
		return c.messageAboutRecord(r, "wrong-type-txt")
	}
	if msg := c.adviseOtherZone(r); msg.Code != "" {
		return msg
	}
	// The customer may already have a wildcard there and want to keep it.
	if r.fromWildcard && !(r.beginsWith(dnsdata.TypeA, dnsdata.TypeAAAA) && c.keyHasProxyAddresses()) {
		return c.messageAboutRecord(r, "record-answered-by-wildcard")
	}
	if r.misconfig == misconfigCopiedHost {
		return newAdvice("cname-required", "name", r.Owner.Host())
	}
	if c.isForeignRecord(r) {
		return c.adviseKeepRecord(r)
	}
	if code := c.simpleAdviceCode(r); code != "" {
		return c.messageAboutRecord(r, code, "zone", zone)
	}
	switch r.misconfig {
	case misconfigCorruptKey:
		if r.hasWrongTags {
			return c.messageAboutRecord(r, "key-malformed", "type", "TXT", "value", c.keyToRepair(r))
		}
		return c.messageAboutRecord(r, "key-has-extra-characters", "type", "TXT", "value", c.keyToRepair(r))
	case misconfigTruncatedKey: // this control panel needs the text split into strings
		return c.messageAboutRecord(r, "key-truncated", "type", "TXT", "value", quoteTXT(c.keyToRepair(r)))
	case misconfigMissingSPF:
		if v, _ := c.firstServerAnswer(r.Owner, r.question().Type); len(v.Aliases) > 0 {
			break // no TXT record can be added beside an alias, so its target must change
		}
		if include, ok := c.st.PlatformConfig().SPFIncludeName(c.domain.Pool); ok {
			code := "bounce-spf-missing"
			if c.hasSPF(r.Owner) {
				code = "bounce-spf-wrong"
			}
			return c.messageAboutRecord(r, code, "type", "TXT", "value", "v=spf1 include:"+include.Host()+" ~all")
		}
	case misconfigMultipleTXT:
		return c.adviseMultipleTXT(r)
	case misconfigUnexpectedDS:
		return newAdvice("ds-stale", "name", r.Owner.Host())
	case misconfigForeignNS:
		return c.adviseForeignServers(r)
	}
	return c.adviseNameInUse(r)
}

// simpleAdviceCode returns the advice for misconfigurations whose message needs no extra values.
// The code is "" for all others.
func (c *checker) simpleAdviceCode(r *record) string {
	switch r.misconfig {
	case misconfigCopiedKey:
		return "key-copied"
	case misconfigCorruptKey, misconfigTruncatedKey:
		if c.keyToRepair(r) == "" {
			return "key-copied"
		}
	case misconfigSwappedTarget:
		return "value-of-another-record"
	case misconfigDeletedDomain:
		if c.pointsToEarlierSetup(r) {
			return "value-outdated"
		}
		return "value-unresolvable"
	case misconfigOtherDomain:
		switch other, ok := c.st.Domain(r.pointsToDomainID); {
		case ok && other.State == state.DomainDeleting:
			return "value-outdated"
		case ok && other.Tenant == c.domain.Tenant:
			return "value-of-another-record"
		}
		return "value-of-another-account"
	case misconfigAliasLoop:
		return "value-cname-loop"
	case misconfigBogusDNSSEC:
		return "dnssec-broken"
	case misconfigCNAMEForNS:
		if r.Target != c.domain.Servers[0].Name {
			// A name has only one CNAME, which the advice for the first NS record replaces.
			return "record-missing"
		}
		return "wrong-type-cname"
	}
	return ""
}

// isOwnRecord reports whether all that stands at the name of r, a CNAME record, can only be the
// customer's attempt to add r. Nothing else depends on it, so the customer may replace it even if
// the domain was never verified. Either authd generated the name, or the value has the domain's ID.
func (c *checker) isOwnRecord(r *record) bool {
	if r.Type != "CNAME" || r.answer == "" || r.fromWildcard {
		return false
	}
	if c.st.HasGeneratedName(c.domain, r.CustomerRecord) && !c.servesOtherDomain(r) {
		return true
	}
	// Other texts may mention the ID too, such as a DMARC policy with a report address.
	var text dnsdata.Name
	if len(r.observed) == 1 && r.beginsWith(dnsdata.TypeTXT) {
		text = nameFromTXT(r.observed[0])
	}
	hasValueAsText := text != "" && (c.isPlatformName(text) || strings.HasPrefix(r.Value, text.Host()))
	return (r.beginsWith(dnsdata.TypeCNAME) || hasValueAsText) && c.mentionsDomainID(r.answer)
}

// servesOtherDomain reports whether the record that stands at the name of r is the correct one for
// another domain that is not deleted. That can happen even at a name that authd generated. Such
// names are short, so an attacker can find a tenant that gets the same ones as the victim.
func (c *checker) servesOtherDomain(r *record) bool {
	others := c.st.OnceVerifiedDomainsNamed(c.domain.Name)
	if other, ok := c.st.Domain(r.pointsToDomainID); ok {
		others = append(others, other)
	}
	return c.st.RivalAtHost(c.domain, r.Owner) != nil || slices.ContainsFunc(others, func(other *state.Domain) bool {
		if other.ID == c.domain.ID || other.State == state.DomainDeleting {
			return false
		}
		theirs := *c // shares the traces
		theirs.domain = other
		return slices.ContainsFunc(other.CustomerRecords(), func(required state.CustomerRecord) bool {
			return required.Owner == r.Owner && theirs.classifyRecord(required).works()
		})
	})
}

// minIDMatchLen is how many characters of a domain's ID identify it in a damaged value. They hold 50
// random bits.
const minIDMatchLen = 10

// mentionsDomainID reports whether text has the domain's ID, even if its end is cut off or mistyped.
func (c *checker) mentionsDomainID(text string) bool {
	return strings.Contains(text, c.domain.ID.String()[:minIDMatchLen])
}

// pointsToEarlierSetup reports whether the customer's record for r, whose target belongs to no
// existing domain, was made for a domain that has since been purged. It judges by the target alone.
// IDs are random, so a well-formed ID that does not resemble this domain's ID is no typing mistake,
// and must be that of an earlier domain.
func (c *checker) pointsToEarlierSetup(r *record) bool {
	view, _ := c.firstServerAnswer(r.Owner, r.question().Type)
	id, ok := state.FindIDInName(view.FinalName(r.Owner))
	got, want := id.String(), c.domain.ID.String()
	numEqual := 0
	for i := range want {
		if got[i] == want[i] {
			numEqual++
		}
	}
	return ok && numEqual < minIDMatchLen
}

// adviseMultipleTXT returns the advice for a key that shares its name with another TXT record.
func (c *checker) adviseMultipleTXT(r *record) health.Advice {
	key := c.keyToRepair(r)
	switch isOnlyKey := c.hasOnlySlotKey(r); {
	case key == "" && isOnlyKey:
		return c.messageAboutRecord(r, "key-copied")
	case key == "", !isOnlyKey && c.isOwnRecord(r):
		return c.adviseNameInUse(r)
	case isOnlyKey:
		return c.messageAboutRecord(r, "key-duplicated", "type", "TXT", "value", key)
	}
	return c.messageAboutRecord(r, "conflict-other-records", "type", "TXT", "value", key)
}

// messageAboutRecord returns a message with the type, name and value of r. The key-value pairs add
// to these values or override them.
func (c *checker) messageAboutRecord(r *record, code string, pairs ...string) health.Advice {
	value := formatTargetForProvider(r.Value, c.zoneServers())
	if code == "value-without-trailing-dot" {
		value = r.Value // this control panel needs the trailing dot
	}
	record := []string{"type", r.Type, "name", c.relativeToCustomerZone(r.Owner), "value", value}
	return newAdvice(code, append(record, pairs...)...)
}

// formatTargetForProvider returns name as it must be entered at the DNS provider that runs servers.
// Only a few control panels need the trailing dot.
func formatTargetForProvider(name string, servers []string) string {
	if p := dnsprovider.Detect(servers); p != nil && p.NeedsTrailingDot {
		return name
	}
	return strings.TrimSuffix(name, ".")
}

// maxReportedServers limits the name servers that a message lists.
const maxReportedServers = 8

// adviseForeignServers returns the advice for a delegation that includes name servers other than
// the domain's.
func (c *checker) adviseForeignServers(r *record) health.Advice {
	others := make([]string, min(len(r.foreignServers), maxReportedServers))
	for i := range others {
		others[i] = strings.TrimSuffix(r.foreignServers[i], ".")
	}
	code := "ns-delegated-elsewhere"
	withZoneAppended := r.Value + c.zone.String()
	if r.isListedNS() {
		code = "ns-extra-nameservers"
	} else if slices.Contains(r.foreignServers, withZoneAppended) {
		return c.messageAboutRecord(r, "value-without-trailing-dot", "zone", c.zone.Host(),
			"wrong", strings.TrimSuffix(withZoneAppended, "."))
	} else if mistyped := c.findMistypedNS(r); mistyped != "" {
		return c.messageAboutRecord(r, "ns-wrong-value", "wrong", strings.TrimSuffix(mistyped, "."))
	} else if c.hasOnlyObsoleteServers(r) {
		return c.messageAboutRecord(r, "record-missing")
	}
	return c.messageAboutRecord(r, code, "others", strings.Join(others, ", "))
}

// findMistypedNS returns the target of an NS record that the customer has published, and should
// change into the required record r. It returns "" if there is none. It prefers a target that names
// the same server as r, with a wrong domain ID. Failing that, and if no third party's servers are
// listed, it pairs the remaining wrong targets with the missing records, in order.
func (c *checker) findMistypedNS(r *record) string {
	unmatched := slices.Clone(r.foreignServers)
	missing := []string{}
	for _, o := range c.records {
		if slices.Contains(r.assignedServers, o.Target) || o.misplacementAdviceCode != "" {
			continue
		}
		_, want, _ := strings.Cut(o.Value, ".")
		i := slices.IndexFunc(unmatched, func(other string) bool {
			_, server, _ := strings.Cut(other, ".")
			return server == want
		})
		switch {
		case i < 0:
			missing = append(missing, o.Value)
		case o.Value == r.Value:
			return unmatched[i]
		default:
			unmatched = slices.Delete(unmatched, i, i+1)
		}
	}
	if i := slices.Index(missing, r.Value); i >= 0 && i < len(unmatched) && c.hasOnlyObsoleteServers(r) {
		return unmatched[i]
	}
	return ""
}

// adviseNameInUse returns the advice for a record whose name has other records, or none at all.
func (c *checker) adviseNameInUse(r *record) health.Advice {
	hasMX := r.beginsWith(dnsdata.TypeMX)
	delegated := r.Purpose == state.PurposeDelegation
	switch {
	case r.answer == "" || (r.status == statusMissing && delegated && r.beginsWith(dnsdata.TypeNS)):
		return c.messageAboutRecord(r, "record-missing")
	case r.beginsWith(dnsdata.TypeA, dnsdata.TypeAAAA) && !delegated && c.mayBeProxied():
		return c.messageAboutRecord(r, "record-proxied")
	case c.isOwnRecord(r):
		return c.messageAboutRecord(r, r.wrongValueCode())
	case hasMX && delegated:
		return newAdvice("conflict-delegation-mx", "host", r.Owner.Host())
	case hasMX:
		return c.messageAboutRecord(r, "conflict-bounce-mx", "host", r.Owner.Host())
	case delegated:
		return newAdvice("conflict-delegation", "host", r.Owner.Host())
	}
	return c.messageAboutRecord(r, "conflict-other-records")
}

// wrongValueCode returns the code of the advice that tells the customer to replace the record at
// the name of r.
func (r *record) wrongValueCode() string {
	switch {
	case r.observed[len(r.observed)-1].Type == dnsdata.TypeCNAME:
		return "value-unresolvable"
	case len(r.observed) == 1 && r.beginsWith(dnsdata.TypeTXT):
		return "wrong-type-txt"
	}
	return "value-wrong"
}

// keyToRepair returns the correct value for a damaged pasted key at the name of r. It returns "" if
// the customer must add the CNAME instead, because the key has not signed yet, or the domain was
// never verified. The value has no quotes, because many control panels treat them as part of the
// text.
func (c *checker) keyToRepair(r *record) string {
	slot, _ := c.domain.SlotOf(r.CustomerRecord)
	if c.domain.VerifiedAt == 0 || slot.Stage == keys.NextKey {
		return ""
	}
	return slot.Key.Payload
}

// quoteTXT splits text into quoted strings of at most 255 bytes, a format that all control panels
// accept. It returns "" if text is empty.
func quoteTXT(text string) string {
	var parts []string
	for chunk := range slices.Chunk([]byte(text), maxTXTStringLen) {
		parts = append(parts, `"`+string(chunk)+`"`)
	}
	return strings.Join(parts, " ")
}

const maxTXTStringLen = 255 // RFC 1035, section 3.3

// relativeToCustomerZone returns n relative to the customer's zone, as control panels expect it.
func (c *checker) relativeToCustomerZone(n dnsdata.Name) string { return n.RelativeHost(c.zone) }

// addTip adds the tip with the given code. The pairs are as for [newAdvice].
func (c *checker) addTip(code string, pairs ...string) { c.addAdviceAsTip(newAdvice(code, pairs...)) }

// addAdviceAsTip adds tip to the check's tips, unless it is there already, or [checker.mayGive]
// forbids showing it to the customer.
func (c *checker) addAdviceAsTip(tip health.Advice) {
	if c.mayGive(tip) && !slices.Contains(c.tips, tip) {
		c.tips = append(c.tips, tip)
	}
}

// mayGive reports whether the advice a may be shown to the customer. Empty advice may not. Anyone
// can add another's domain and send its owner to the setup page. So advice to delete or edit a
// record is shown only if the domain was once verified, or this check has found proof of ownership.
func (c *checker) mayGive(a health.Advice) bool {
	editsRecord := a.Code == "dmarc-add-report-address" || i18n.AdvisesDeletingRecord(a.Code)
	return a.Code != "" && (!editsRecord || c.domain.VerifiedAt != 0 || c.hasOwnershipProof())
}

// newAdvice returns the advice with the given code. The pairs are placeholders' names and values.
func newAdvice(code string, pairs ...string) health.Advice {
	values := map[string]string{}
	for pair := range slices.Chunk(pairs, 2) {
		values[pair[0]] = pair[1]
	}
	return health.Advice{Code: code, Args: health.NewArgs(values)}
}

// adviseSilentServers returns the advice for a domain none of whose name servers answered.
func (c *checker) adviseSilentServers(ctx context.Context) health.Advice {
	if apex := c.zoneWithReplacedServers(ctx); apex != "" {
		return newAdvice("ns-set-on-whole-zone", "zone", apex.Host())
	}
	// The reason for each server's failure is left out, because it varies between checks.
	var servers []string
	for _, r := range c.records {
		for _, failure := range c.traces[r.question()].ServerFailures {
			servers = append(servers, serverHost(failure))
		}
	}
	return health.Advice{Code: "nameservers-unreachable", Observed: describeHosts(servers)}
}

// Anyone can open an account, add any domain and choose the names of its records. The existing
// records at those names may be what keeps the owner's mail or website working, so authd never
// advises deleting or changing them until the domain has been verified.

// isForeignRecord reports whether the domain was never verified, and the name of r has a record
// that was not created for it, and may be in use. Records created for the domain are recognized by
// a generated name, by its ID, or by one of its keys.
func (c *checker) isForeignRecord(r *record) bool {
	hasOtherCause := len(r.assignedServers) > 0 || r.fromWildcard || r.misplacementAdviceCode != ""
	if c.domain.VerifiedAt != 0 || r.answer == "" || hasOtherCause || c.isOwnRecord(r) {
		return false
	}
	if r.misconfig != misconfigForeignNS && c.mentionsDomainID(r.answer) {
		return false
	}
	switch r.misconfig {
	case misconfigSwappedTarget, misconfigDeletedDomain, misconfigCopiedKey, misconfigCorruptKey, misconfigTruncatedKey,
		misconfigUnexpectedDS, misconfigBogusDNSSEC, misconfigMissingSPF, misconfigInconsistentServers:
		return false
	case misconfigMultipleTXT:
		return !c.hasOnlySlotKey(r)
	case misconfigOtherDomain:
		other, ok := c.st.Domain(r.pointsToDomainID)
		pointsToOtherTenant := ok && c.isForeignDomain(other)
		return pointsToOtherTenant || !c.hasOnlyObsoleteServers(r)
	case misconfigForeignNS:
		return !c.hasOnlyObsoleteServers(r)
	}
	return r.Purpose != state.PurposeDelegation || r.status != statusMissing || !r.beginsWith(dnsdata.TypeNS)
}

// isForeignDomain reports whether d belongs to another tenant, and is not deleted. A customer who
// returns under a new account still has the records of their deleted domain, and must replace them.
func (c *checker) isForeignDomain(d *state.Domain) bool {
	return d.Tenant != c.domain.Tenant && d.State != state.DomainDeleting
}

// mayReplaceService reports whether adding r could replace a service of the customer's, although
// its name looks free. That is so if the name is a common one, such as www, and now answers through
// a wildcard, or with an alias to the platform. At a name that authd generated, such an answer
// would be harmless to replace.
func (c *checker) mayReplaceService(r *record) bool {
	isCommon := r.Purpose != state.PurposeDMARC && r.Owner.Parent() == c.domain.Name &&
		slices.Contains(commonMailAndWebLabels[:], r.Owner.FirstLabel())
	view, _ := c.firstServerAnswer(r.Owner, r.question().Type)
	_, isTarget := state.FindIDInName(view.FinalName(r.Owner))
	isAliasToPlatform := r.misconfig == misconfigDeletedDomain && !isTarget
	return isCommon && r.answer != "" && (r.fromWildcard || isAliasToPlatform)
}

// hasOnlySlotKey reports whether every TXT record at the name of r holds the key in r's slot, or a
// fragment of it. A control panel may split a long value into several records.
func (c *checker) hasOnlySlotKey(r *record) bool {
	key := c.keyInSlot(r.CustomerRecord)
	for _, view := range c.traces[r.question()].Views {
		for _, rr := range view.Records {
			text := strings.Join(rr.TXTStrings, "")
			isFromKey := strings.Contains(key, text) || strings.Contains(text, publicKeyTag(key))
			if key == "" || !isFromKey {
				return false
			}
		}
	}
	return true
}

// hasOnlyObsoleteServers reports whether every unexpected NS target is a mistyped authd name server,
// or belongs to a deleted domain or to another domain of the same tenant.
func (c *checker) hasOnlyObsoleteServers(r *record) bool {
	return !slices.ContainsFunc(r.foreignServers, func(other string) bool {
		n := parseNameOrEmpty(strings.TrimSuffix(other, "."))
		if d, ok := c.st.DomainOfTarget(n); ok {
			return c.isForeignDomain(d)
		}
		isCutOff := strings.HasPrefix(c.domain.ID.String(), strings.TrimSuffix(other, "."))
		return !c.isPlatformName(n) && !c.mentionsDomainID(other) && !isCutOff
	})
}

// adviseKeepRecord returns the advice for a required record whose name already has other records,
// which may be in use. The advice explains the conflict, but does not tell the customer to delete
// anything.
func (c *checker) adviseKeepRecord(r *record) health.Advice {
	switch {
	case r.Purpose == state.PurposeDMARC:
		return newAdvice("dmarc-exists", "name", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && r.beginsWith(dnsdata.TypeMX):
		return newAdvice("conflict-delegation-mx", "host", r.Owner.Host())
	case r.Purpose == state.PurposeDelegation && !r.beginsWith(dnsdata.TypeNS):
		return newAdvice("conflict-delegation", "host", r.Owner.Host())
	case r.beginsWith(dnsdata.TypeA, dnsdata.TypeAAAA) && c.mayBeProxied():
		return c.messageAboutRecord(r, "record-proxied")
	}
	return newAdvice("name-in-use", "name", r.Owner.Host())
}

// isSetupAttempt reports whether the answer for n results from the customer's attempt, possibly
// incorrect, to publish authd's records. Nothing else depends on such a record, so a check may
// advise changing it.
func (c *checker) isSetupAttempt(n dnsdata.Name, v dnsprobe.ServerView) bool {
	switch {
	case len(v.Aliases) > 0:
		return slices.ContainsFunc(v.Aliases, c.isPlatformName)
	case len(v.Records) == 0:
		return false
	}
	switch v.Records[0].Type {
	case dnsdata.TypeMX:
		return c.matchesAliasTarget(state.CustomerRecord{Purpose: state.PurposeBounce}, v.Records)
	case dnsdata.TypeTXT:
		return isDomainKeyName(n) || c.mentionsPoolSPF(v.Records) || isNeutralSPF(v.Records) ||
			!slices.ContainsFunc(v.Records, func(r dnsprobe.RR) bool { return !c.isPlatformName(nameFromTXT(r)) })
	}
	return c.mayBeProxied() || c.matchesAliasTarget(state.CustomerRecord{Purpose: state.PurposeTracking}, v.Records)
}

// mentionsPoolSPF reports whether an SPF record among records names the pool's, correctly or not.
func (c *checker) mentionsPoolSPF(records []dnsprobe.RR) bool {
	include, ok := c.st.PlatformConfig().SPFIncludeName(c.domain.Pool)
	return ok && slices.ContainsFunc(joinTXTRecords(records), func(text string) bool {
		return dnsdata.IsSPF(text) && strings.Contains(strings.ToLower(text), include.Host())
	})
}

// isDomainKeyName reports whether n is below a _domainkey label, where only DKIM keys belong.
func isDomainKeyName(n dnsdata.Name) bool { return strings.Contains(n.Host(), "._domainkey.") }

// nameFromTXT parses the text of a TXT record as a domain name. It returns "" if the text is not a
// name.
func nameFromTXT(r dnsprobe.RR) dnsdata.Name {
	return parseNameOrEmpty(strings.ToLower(strings.Trim(strings.Join(r.TXTStrings, ""), ` "`)))
}

// isPlatformName reports whether n is in a platform zone, even if a control panel has appended the
// customer's zone to it.
func (c *checker) isPlatformName(n dnsdata.Name) bool {
	if n == "" {
		return false
	}
	withoutZone := parseNameOrEmpty(strings.TrimSuffix(n.Host(), "."+c.zone.Host()))
	return slices.ContainsFunc(c.platformZones, func(apex dnsdata.Name) bool { return n.In(apex) || withoutZone.In(apex) })
}

// isEnteredAsTXT reports whether the name of r has a TXT record that contains the value of r, or of
// another required record at that name.
func (c *checker) isEnteredAsTXT(r *record) bool {
	if r.Type == "TXT" || r.beginsWith(dnsdata.TypeMX) {
		return false
	}
	return slices.ContainsFunc(c.records, func(o record) bool { return o.Owner == r.Owner && r.hasTXTWithValueOf(&o) })
}

// hasTXTWithValueOf reports whether an observed TXT record begins with the value of required.
func (r *record) hasTXTWithValueOf(required *record) bool {
	return slices.ContainsFunc(r.observed, func(rr dnsprobe.RR) bool {
		return rr.Type == dnsdata.TypeTXT && strings.HasPrefix(rr.Value, `"`+strings.TrimSuffix(required.Value, "."))
	})
}

// endsAtAlias reports whether the last observed record is an alias to target.
func (r *record) endsAtAlias(target string) bool {
	n := len(r.observed)
	return n > 0 && r.observed[n-1].Type == dnsdata.TypeCNAME && r.observed[n-1].Value == target
}

// mayBeProxied reports whether the customer's DNS provider may be answering with proxy addresses
// instead of the required aliases.
func (c *checker) mayBeProxied() bool {
	p := dnsprovider.Detect(c.zoneServers())
	isProxyingProvider := p != nil && p.ProxiesCNAMEs
	return isProxyingProvider || c.keyHasProxyAddresses()
}

// keyHasProxyAddresses reports whether a DKIM name has A records, which only a proxy would put
// there. If they come from a wildcard, which may be for the customer's websites, the bounce host
// must also have A records of its own.
func (c *checker) keyHasProxyAddresses() bool {
	var key, exactKey, bounce bool
	for _, r := range c.records {
		for _, v := range c.views(r.Owner, dnsdata.TypeA) {
			switch {
			case v.Outcome != dnsprobe.OutcomeRecords:
			case r.Purpose == state.PurposeDKIM:
				key = true
				exactKey = exactKey || !v.FromWildcardOrDNAME
			case r.Purpose == state.PurposeBounce && !v.FromWildcardOrDNAME:
				bounce = true
			}
		}
	}
	return exactKey || (key && bounce)
}

var decimalEscapePattern = regexp.MustCompile(`(\\[12]\d\d)+`)

// decodeUTF8Escapes replaces \DDD escapes that encode printable non-ASCII characters with those
// characters, so that customers recognize what they typed.
func decodeUTF8Escapes(text string) string {
	return decimalEscapePattern.ReplaceAllStringFunc(text, func(run string) string {
		var raw []byte
		for number := range strings.SplitSeq(run[1:], `\`) {
			n, err := strconv.ParseUint(number, 10, 8)
			if err != nil {
				return run
			}
			raw = append(raw, byte(n))
		}
		if !utf8.Valid(raw) || strings.ContainsFunc(string(raw), func(r rune) bool { return !unicode.IsPrint(r) }) {
			return run
		}
		return string(raw)
	})
}

// noteCopiedHosts adds a tip for each bounce or link host at which the customer has copied the
// pool's MX or address records, instead of adding the CNAME. Such a host works only until the
// pool's records change.
func (c *checker) noteCopiedHosts() {
	for _, r := range c.records {
		if r.status != statusFound || !r.isCopiedHost {
			continue
		}
		code := health.CodeBounceCopied
		if r.Purpose == state.PurposeTracking {
			code = health.CodeTrackingCopied
		}
		c.addTip(code, "name", c.relativeToCustomerZone(r.Owner),
			"value", formatTargetForProvider(r.Value, c.zoneServers()))
	}
}

// noteTestingKeys adds a tip for each pasted key with t=y. Such a key counts as found, because its
// signatures verify, but receivers may treat the mail as unsigned (RFC 6376, section 3.6.1).
func (c *checker) noteTestingKeys() {
	for _, r := range c.records {
		if r.status != statusFound || r.copyOf == 0 {
			continue
		}
		v, _ := c.firstServerAnswer(r.Owner, dnsdata.TypeTXT)
		if slices.ContainsFunc(joinTXTRecords(v.Records), isTestingKey) {
			c.addTip("key-testing", "name", v.FinalName(r.Owner).Host())
		}
	}
}

func isTestingKey(record string) bool {
	r, err := mailauth.ParseDKIM(record)
	return err == nil && r.Testing
}

func describeView(v dnsprobe.ServerView) string { return describeRecords(recordsOfView(v)) }

// describeRecords returns records in human-readable form, truncated to maxAnswerTextLen.
func describeRecords(records []dnsprobe.RR) string {
	var parts []string
	for _, r := range records {
		parts = append(parts, r.String())
	}
	return english.Truncate(decodeUTF8Escapes(strings.Join(parts, ", ")), maxAnswerTextLen)
}

// describeHosts lists host names in an order that does not depend on that of the answers.
func describeHosts(servers []string) string {
	slices.Sort(servers)
	return english.Truncate(strings.Join(slices.Compact(servers), ", "), maxAnswerTextLen)
}

// serverHost returns the host name in a string that starts with "name/address".
func serverHost(server string) string {
	name, _, _ := strings.Cut(server, "/")
	return strings.TrimSuffix(name, ".")
}

const maxAnswerTextLen = 200 // in bytes
