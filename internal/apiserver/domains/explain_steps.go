package domains

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/reports"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck"
	"authd/internal/leader"
	"authd/keys"
	"authd/zone"
)

// maxRelatedDomains limits the domains below a name that are scanned to explain why no domain signs
// for it.
const maxRelatedDomains = 200

// relatedDomains returns the sender's domains at or above the From domain, closest first, followed
// by those below it.
func (t *mailTrace) relatedDomains() (list []*state.Domain) {
	add := func(d *state.Domain) {
		if t.sender.Allows(d) {
			list = append(list, d)
		}
	}
	for n := range t.fromDomain.Suffixes() {
		for _, d := range t.st.DomainsNamed(n) {
			add(d)
		}
	}
	scanned := 0
	for d := range t.st.DomainsSortedByName(t.fromDomain, state.ID{}) {
		scanned++
		if scanned > maxRelatedDomains || !d.Name.In(t.fromDomain) {
			break
		}
		if d.Name != t.fromDomain {
			add(d)
		}
	}
	return list
}

// guessTenant returns the tenant that most likely sends mail from the From domain, or "".
func (t *mailTrace) guessTenant() string {
	best, reason := t.st.SigningDomainFor(t.fromDomain, t.sender)
	if best != nil {
		return best.Tenant
	}
	guess := ""
	for _, d := range t.relatedDomains() {
		if !t.fromDomain.In(d.ExpectedSigningScope(d.CustomerZoneApex())) {
			continue
		}
		tenant, ok := t.st.Accounts().Tenant(d.Tenant)
		if ok && d.State != state.DomainDeleting && tenant.Suspended == (reason == state.UnsignedSuspended) {
			return d.Tenant
		}
		guess = cmp.Or(guess, d.Tenant)
	}
	return guess
}

// findSigningDomain sets t.decision, and sets t.signingDomain to the domain that signs the message
// or will do so once its records exist.
func (h *mailExplainer) findSigningDomain(t *mailTrace) (string, *api.Diagnosis) {
	tenant := cmp.Or(t.sender.Tenant, t.guessTenant())
	if tenant == "" {
		return "", t.diagnoseNoSigningDomain()
	}
	t.decision = new(decideSending(t.st, state.SendQuery{Tenant: tenant, From: t.fromDomain}, h.now()))
	d := t.decision.Domain
	if d != nil {
		t.signingDomain, t.ring = d, d.Ring()
	}
	switch t.decision.Problem.Code {
	case state.ProblemNoDomain:
		return "", t.diagnoseNoSigningDomain()
	case state.ProblemTenantSuspended, state.ProblemDomainDeleting:
		return "", t.decision.describeProblem()
	case state.ProblemNotVerified:
		return fmt.Sprintf("%s (tenant %s) will sign for %s.", d.Name.Host(), tenant, t.fromDomain.Host()), nil
	}
	for _, exact := range t.st.DomainsNamed(t.fromDomain) {
		if exact.Tenant == tenant && d.Name != t.fromDomain && (exact.State == state.DomainPending || exact.State == state.DomainLost) {
			return fmt.Sprintf("%s signs for %s, because the records of %[2]s itself are missing from the customer's DNS. To list them, run: authd show %[2]s",
				d.Name.Host(), t.fromDomain.Host()), nil
		}
	}
	return fmt.Sprintf("%s (tenant %s) signs for %s.", d.Name.Host(), tenant, t.fromDomain.Host()), nil
}

// diagnoseNoSigningDomain explains why no domain may sign for the From domain.
func (t *mailTrace) diagnoseNoSigningDomain() *api.Diagnosis {
	host := t.fromDomain.Host()
	if t.sender.Tenant != "" {
		if isWrong, _ := t.st.SigningDomainFor(t.fromDomain, state.AllDomainsFilter()); isWrong != nil {
			return request.Diagnosisf("wrong_tenant", api.ResponsibleOperator, "Find out which tenant really sends this mail, and why the mail server reports a different one.",
				"%s belongs to tenant %s, but this mail comes from tenant %s.", isWrong.Name.Host(), isWrong.Tenant, t.sender.Tenant)
		}
	}
	for _, d := range t.relatedDomains() {
		scope := d.SigningScope()
		if d.VerifiedAt != 0 && d.Name.In(t.fromDomain) && d.Name != t.fromDomain {
			reason := "the customer's DNS records do not cover its parent domains"
			if int(d.ScopeLimitLabelCount) == scope.NumLabels() {
				reason = "the domain's signing_scope excludes it"
			}
			return request.Diagnosisf("name_not_covered", api.ResponsibleOperator, fmt.Sprintf("Add %s as a separate domain: authd add %s --tenant %s", host, host, d.Tenant),
				"%s signs for %s and its subdomains, but not for %s: %s.", d.Name.Host(), scope.Host(), host, reason)
		}
	}
	return request.Diagnosisf("domain_not_found", api.ResponsibleOperator, fmt.Sprintf("If a customer sends mail from this domain, add it: authd add %s --tenant TENANT", host),
		"No domain in authd signs for %s.", host)
}

// queryCustomerDNS checks the customer's DNS and stores the result in t for the following steps. If
// it cannot run a check, they use the result of the leader's last one.
func (h *mailExplainer) queryCustomerDNS(ctx context.Context, t *mailTrace) {
	t.lastDNSCheck, _ = h.dnsChecker.leader.LastDNSCheck(ctx, t.signingDomain.ID)
	if h.dnsChecker.prober == nil || !t.st.Settings().RequiresVerification(t.signingDomain) && t.st.CanSign(t.signingDomain) {
		return
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	budgetCtx, budget, err := h.dnsChecker.AcquireQueryBudget(timeoutCtx, t.st, t.signingDomain.Tenant, t.signingDomain.VerifiedAt != 0)
	if err != nil {
		return // the tenant is rate limited, which is not a problem with its DNS
	}
	defer budget.ReleaseAndCharge()
	report, err := dnscheck.CheckFull(budgetCtx, h.dnsChecker.prober, t.st, t.signingDomain)
	now := request.ClusterTime(t.st, h.now())
	switch {
	case budget.ServerBusy():
	case err == nil:
		t.freshDNSReport, t.lastDNSCheck = report, *leader.NewDNSCheckStatus(report, nil, now)
		h.lookupForeignKeys(budgetCtx, t)
		if alignment, err := dnscheck.CheckAlignment(budgetCtx, h.dnsChecker.prober, t.st, t.signingDomain, t.fromDomain); err == nil {
			t.alignment = &alignment
		}
		h.dnsChecker.leader.ShareDNSCheck(ctx, report, now) // so that all views of the domain show the same result
		if t.signingDomain.IsVerifiedByImportOnly() {
			h.dnsChecker.leader.CheckDNSSoon(ctx, t.signingDomain.ID)
		}
		if t.needsPreflight() {
			if preflight, err := h.dnsChecker.Preflight(budgetCtx, t.st, t.signingDomain.Tenant, t.signingDomain.Name, t.signingDomain.Mode); err == nil {
				t.preflight = &preflight
			}
		}
		t.spfIncludeErrors = dnscheck.CheckPoolIncludes(budgetCtx, h.dnsChecker.prober, t.st, t.signingDomain)
	case errors.Is(err, dnscheck.ErrNoResponse):
		t.lastDNSCheck = *leader.NewDNSCheckStatus(report, err, now)
		t.lastDNSCheck.UnreachableNameservers = []string{strings.TrimPrefix(err.Error(), dnscheck.ErrNoResponse.Error()+": ")}
		t.lastDNSCheck.NameServersDownSince = now
		h.dnsChecker.leader.CheckDNSSoon(ctx, t.signingDomain.ID)
	}
}

// needsPreflight reports whether the customer has yet to add records that could break others.
func (t *mailTrace) needsPreflight() bool {
	d := t.signingDomain
	apex := d.CustomerZoneApex()
	if report := t.freshDNSReport; report != nil {
		if report.Complete() {
			return false
		}
		apex = report.Zone
	}
	return d.VerifiedAt == 0 && (d.Mode == zone.ModeDelegated || d.Name != apex)
}

// customerDNSWarnings returns the notes about the customer's own records that are broken, or that
// authd's CNAME records would break.
func (t *mailTrace) customerDNSWarnings() (warnings []string) {
	for _, note := range t.lastDNSCheck.Notes {
		switch note.Code {
		case "wildcard-stopped", "preflight-wildcard-incomplete", "dmarc-malformed", "dmarc-multiple-records", "dmarc-name-has-zone-twice", "dmarc-alias-broken",
			"dmarc-dnssec-broken", "key-testing":
			warnings = append(warnings, note.Text)
		}
	}
	if p := t.preflight; p != nil {
		for i, note := range p.NotesData {
			if strings.HasPrefix(note.MessageCode, "preflight-wildcard-") {
				warnings = append(warnings, p.Notes[i])
			}
		}
	} else if d := t.signingDomain; d.Mode == zone.ModeCNAME && !t.st.CanSign(d) && t.needsPreflight() {
		warnings = append(warnings, "The check for wildcards did not finish. Before the customer adds records, run: authd check --preflight cname "+d.Name.Host())
	}
	return warnings
}

// checkPropagation checks that all nodes and secondaries serve the record of the signing key.
func (h *mailExplainer) checkPropagation(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	k := t.ring.SigningKeys()[0]
	name, err := t.signingDomain.KeyRecordName(k)
	if err != nil {
		return "", nil
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, explainPropagationTimeout)
	defer cancel()
	message := "All nodes serve the key's record."
	if err := h.waitPropagated(timeoutCtx, t.st.Index(), zone.Question{Name: name, Type: zone.TypeTXT}); err != nil {
		// This is not a problem: a key signs only after all nodes have served its record, and
		// resolvers try another node if one is unreachable.
		message = "Not all nodes have confirmed that they serve the key's record (for details, run: authd status). Resolvers fall back to the other nodes."
	}
	view := slices.DeleteFunc(viewKeys(t.st, t.signingDomain, t.ring), func(v api.Key) bool { return v.ID != k.ID })
	h.advisor.keyHandler.addSecondaryBlockers(ctx, t.st, t.signingDomain, view)
	if len(view) > 0 && len(view[0].WaitingFor) > 0 {
		blocker := view[0].WaitingFor[0]
		return "", request.Diagnosisf("secondary_behind", api.ResponsibleOperator, "For details, run: authd nameserver list", "The key's record has not reached %s: %s.", blocker.Node, blocker.Reason)
	}
	return message, nil
}

// checkDelegation checks that receivers can reach the name servers of at least one platform zone
// that the customer's records point to.
func (h *mailExplainer) checkDelegation(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	var names []zone.Name
	if name, err := t.signingDomain.KeyRecordName(t.ring.SigningKeys()[0]); err == nil && t.signingDomain.Mode == zone.ModeCNAME {
		names = append(names, name)
	}
	if t.signingDomain.Mode == zone.ModeDelegated {
		for _, s := range t.signingDomain.Servers {
			names = append(names, s.Name)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, explainParentZoneTimeout)
	defer cancel()
	var first *api.Diagnosis
	for p := range t.st.PlatformConfig().AllZones() {
		if !slices.ContainsFunc(names, func(n zone.Name) bool { return n.In(p.Apex) }) {
			continue
		}
		message, problem := h.checkPlatformZone(ctx, p)
		if problem == nil {
			return message, nil
		}
		first = cmp.Or(first, problem)
	}
	return "", first
}

// checkPlatformZone checks that receivers can reach the name servers of the platform zone p.
func (h *mailExplainer) checkPlatformZone(ctx context.Context, p *platform.Zone) (string, *api.Diagnosis) {
	apex := p.Apex.Host()
	check := h.checkParentZone(ctx, p.Apex)
	switch {
	case check.Status == leader.ParentStatusNone:
		return "", nil
	case check.Status == leader.ParentStatusUnknown, check.DownReason != "" && len(check.Differences) == 0:
		// Behind NAT, nodes may be unable to reach their own public addresses.
		return "", request.Diagnosisf("zone_reachability_unknown", api.ResponsibleOperator, "Run this on a host outside the cluster's network: dig +trace SOA "+apex,
			"authd cannot determine whether receivers can reach the name servers of %s: %s.", apex, cmp.Or(check.DownReason, check.Detail))
	case check.DownReason != "":
		return "", request.Diagnosisf("zone_unresolvable", api.ResponsibleOperator, check.Differences[0].Remedy, "Resolvers cannot resolve the platform zone %s: %s.", apex, check.DownReason)
	}
	return fmt.Sprintf("Resolvers can resolve the platform zone %s.", apex), nil
}

// checkDMARCAlignment checks that the customer's DMARC policy accepts the signing domain as aligned
// with the From domain.
func (*mailAdvisor) checkDMARCAlignment(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	a, from := t.alignment, t.fromDomain.Host()
	switch {
	case a == nil:
		return "", nil
	case a.Policy.Policy == "":
		return "Receivers find no usable DMARC policy for " + from + ".", nil
	case a.Aligned:
		return "The signature aligns with the From domain under the DMARC policy.", nil
	}
	remedy := "Set up " + from + " as a separate domain."
	cause := "puts the two names in different organizations"
	if a.Policy.StrictDKIM {
		remedy = "Change adkim=s to adkim=r in the TXT record _dmarc." + a.Policy.Domain + ", or set up " + from + " as a separate domain."
		cause = "requires strict alignment (adkim=s)"
	}
	return "", request.Diagnosisf("dmarc_strict_alignment", api.ResponsibleCustomer, remedy,
		"A signature from %s does not align with mail from %s, because the customer's DMARC policy %s. The policy for failing mail is %q.", t.signingDomain.Name.Host(), from, cause, a.Disposition)
}

// bounceHostWarning warns if there are no mail hosts for replies or bounces. Many receivers reject
// mail from a sender that cannot receive any.
func (t *mailTrace) bounceHostWarning() string {
	if lacksReplyHost(t.st, t.signingDomain) && t.fromDomain.In(t.signingDomain.Name) {
		return fmt.Sprintf("Replies to %s are undeliverable, because pool %s has no reply host. Many receivers reject mail from such senders. To set one, run: authd pool set %s --reply-host HOST",
			t.fromDomain.Host(), t.signingDomain.Pool, t.signingDomain.Pool)
	}
	if p, ok := t.st.PlatformConfig().Pool(t.signingDomain.Pool); ok && len(p.MX) == 0 {
		return fmt.Sprintf("Pool %s has no MX hosts, so bounces are undeliverable and many receivers reject the mail. To set one, run: authd pool set %s --mx '10 HOST'", p.ID, p.ID)
	}
	return ""
}

// summarizeDMARCReports summarizes how much mail signed with the active key passed at receivers. It
// never reports a problem, because reports can come from anyone.
func (h *mailExplainer) summarizeDMARCReports(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	activeID := t.ring.SigningKeys()[0].ID
	for _, k := range viewKeys(t.st, t.signingDomain, t.ring) {
		if k.ID == activeID && k.DMARCResults != nil {
			message := fmt.Sprintf("Receivers sent DMARC reports for key %s. %s", k.Selector, k.DMARCSummary())
			return strings.TrimSpace(message + " " + reports.ViewDMARCResults(t.st, t.signingDomain).FailureMessage()), nil
		}
	}
	return "", nil
}

// checkMessageSignatures checks the keys named in the signatures of a sent message. One key that
// receivers can verify is enough.
func (h *mailExplainer) checkMessageSignatures(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	if !t.in.HasMessage {
		return "", nil
	}
	var first *api.Diagnosis
	for _, selector := range t.messageSelectors() {
		message, problem := t.checkMessageKey(selector)
		if problem == nil {
			return message, nil
		}
		first = cmp.Or(first, problem)
	}
	return "", cmp.Or(first, request.Diagnosisf("not_signed", api.ResponsibleMailAdmin,
		"Check that the milter's trusted_networks include the application's address. "+remedyCheckAgent,
		"The message has no DKIM signature from %s, so the sending mail server did not sign it.", t.signingDomain.Name.Host()))
}

const remedyCheckAgent = "On the mail server, run: authd agent check. See docs/how-to/signing.md for the causes of unsigned mail."

// checkMessageKey checks that receivers can find the message's key with the given selector.
func (t *mailTrace) checkMessageKey(selector string) (string, *api.Diagnosis) {
	k, isOwn := t.keyThatSigned(selector)
	if !isOwn {
		return t.checkForeignKey(selector)
	}
	if k.Stage == keys.Revoked {
		return "", request.Diagnosisf("key_revoked", api.ResponsibleMailAdmin, remedyCheckAgent, "The message is signed with key %s, which was revoked on %s.", selector, request.UnixTime(k.RevokedAt).Format(time.RFC3339))
	}
	if r := t.missingKeyRecord(k); r != nil {
		return "", request.Diagnosisf("key_record_missing", api.ResponsibleCustomer, addRecordRemedy(r.CustomerRecord), "The message is signed with key %s, whose record is no longer in the customer's DNS.", selector)
	}
	return fmt.Sprintf("The message is signed with key %s, whose record is published.", selector), nil
}

// missingKeyRecord returns the record that the customer must add for k if it is missing or wrong,
// and nil otherwise.
func (t *mailTrace) missingKeyRecord(k keys.Key) *checkedRecord {
	for _, r := range t.checkedRecords() {
		if r.Purpose == state.PurposeDKIM && t.signingDomain.SlotLabel(r.CustomerRecord) == k.Selector && (r.Status == state.StatusMissing || r.Status == state.StatusWrong) {
			return &r
		}
	}
	return nil
}

// messageKeyRecords returns the TXT records that receivers find for the message's keys, by record
// name.
func (t *mailTrace) messageKeyRecords() map[string]string {
	found := map[string]string{}
	for _, selector := range t.messageSelectors() {
		text := t.foreignKeyRecords[selector]
		if k, isOwn := t.keyThatSigned(selector); isOwn && t.missingKeyRecord(k) == nil {
			text = k.Payload
		}
		if text != "" {
			found[selector+"._domainkey."+t.signingDomain.Name.Host()] = text
		}
	}
	return found
}

// messageSelectors returns the selectors of the message's signatures for t.d.
func (t *mailTrace) messageSelectors() (selectors []string) {
	for _, key := range t.in.Keys {
		if selector, domain, ok := strings.Cut(strings.ToLower(key), "._domainkey."); ok && strings.TrimSuffix(domain, ".") == t.signingDomain.Name.Host() {
			selectors = append(selectors, selector)
		}
	}
	return selectors
}

// keyThatSigned returns authd's key with the given selector, provided that it has signed. A standby
// key has not, so a signature with its selector was made with a foreign key.
func (t *mailTrace) keyThatSigned(selector string) (k keys.Key, ok bool) {
	k, ok = t.signingDomain.KeyBySelector(t.ring, selector)
	return k, ok && k.Stage != keys.Standby
}

// lookupForeignKeys queries the customer's DNS for those keys of the message that are not authd's.
func (h *mailExplainer) lookupForeignKeys(ctx context.Context, t *mailTrace) {
	t.foreignKeyRecords = map[string]string{}
	for _, selector := range t.messageSelectors() {
		if _, isOwn := t.keyThatSigned(selector); isOwn {
			continue
		}
		if record, err := dnscheck.LookupKeyRecord(ctx, h.dnsChecker.prober, t.st, t.signingDomain, selector); err == nil {
			t.foreignKeyRecords[selector] = record
		}
	}
}

// checkForeignKey checks a signature that was not made with one of authd's keys, as in mail sent
// before an import. Receivers can verify it as long as the customer's DNS has the old key.
func (t *mailTrace) checkForeignKey(selector string) (string, *api.Diagnosis) {
	message := fmt.Sprintf("The message is signed with key %s. authd does not have this key", selector)
	record, queried := t.foreignKeyRecords[selector]
	_, err := keys.ParseRecord(record)
	switch {
	case !queried:
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, remedyCheckAgent, "%s.", message)
	case record == "":
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, remedyCheckAgent, "%s, and it is not in DNS, so receivers cannot verify the message.", message)
	case err != nil:
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, remedyCheckAgent, "%s, and its DNS record is unusable: %s.", message, err)
	}
	return message + ", but it is in DNS. If the message is recent, its mail server does not use authd's keys yet.", nil
}
