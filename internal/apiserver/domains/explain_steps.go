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

// maxNear bounds the domains around a name that are searched to say why none of them signs for it.
const maxRelatedDomains = 200

// near lists the domains of the senders whose names are above or below the From: domain, the closest first.
func (t *mailTrace) relatedDomains() (list []*state.Domain) {
	add := func(d *state.Domain) {
		if t.sender.Allows(d) {
			list = append(list, d)
		}
	}
	for n := t.from; n != zone.Root; n = n.Parent() {
		for _, d := range t.st.DomainsNamed(n) {
			add(d)
		}
	}
	scanned := 0
	for d := range t.st.DomainsByName(t.from, state.ID{}) {
		if scanned++; scanned > maxRelatedDomains || !d.Name.In(t.from) {
			break
		}
		if d.Name != t.from {
			add(d)
		}
	}
	return list
}

// signer finds the domain that signs the message, or that will when its records are there.
func (h *explainer) findSigningDomain(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	best, reason := t.st.SigningDomainFor(t.from, t.sender)
	if best != nil {
		t.d, t.ring = best, best.Ring()
		for _, d := range t.st.DomainsNamed(t.from) {
			if d != best && t.sender.Allows(d) && d.Tenant == best.Tenant && best.Name != t.from && (d.State == state.DomainPending || d.State == state.DomainLost) {
				return fmt.Sprintf("%s signs for %s, because the customer's DNS lacks records of %s itself: authd check %s names them.",
					best.Name.Host(), t.from.Host(), t.from.Host(), t.from.Host()), nil
			}
		}
		return fmt.Sprintf("%s of the tenant %s signs for %s.", best.Name.Host(), best.Tenant, t.from.Host()), nil
	}
	related := t.relatedDomains()
	if reason == state.UnsignedAwaitingRecords {
		for _, d := range related {
			isWaiting := d.State == state.DomainPending || d.State == state.DomainLost
			if tenant, ok := t.st.Accounts().Tenant(d.Tenant); isWaiting && ok && !tenant.Suspended && (t.from.In(d.Name) || t.from.In(d.ExpectedSigningScope(d.RegisteredDomain))) {
				t.d, t.ring = d, d.Ring()
				return fmt.Sprintf("%s of the tenant %s will sign for %s.", d.Name.Host(), d.Tenant, t.from.Host()), nil
			}
		}
	}
	return "", t.diagnoseNoSigningDomain(related)
}

// nobody says why no domain may sign. near are the domains around the name.
func (t *mailTrace) diagnoseNoSigningDomain(related []*state.Domain) *api.Diagnosis {
	host := t.from.Host()
	for _, d := range related {
		tenant, ok := t.st.Accounts().Tenant(d.Tenant)
		covers := t.from.In(d.Name)
		switch {
		case ok && tenant.Suspended && (covers || t.from.In(d.SigningScope())), d.State == state.DomainDeleting && covers:
			t.d = d
			return t.diagnoseBlocked(d)
		}
	}
	if t.sender.Tenant != "" && t.req.Caller.Tenant == "" {
		if isWrong, _ := t.st.SigningDomainFor(t.from, state.AnySender()); isWrong != nil {
			return request.Diagnosisf("other_tenant", api.ResponsibleOperator, "Find out which tenant sends this mail, and why the mail server names another one.",
				"%s belongs to the tenant %s, and this mail comes from the tenant %s.", isWrong.Name.Host(), isWrong.Tenant, t.sender.Tenant)
		}
	}
	for _, d := range related {
		if scope := d.SigningScope(); d.VerifiedAt != 0 && d.Name.In(t.from) && d.Name != t.from {
			reason := "the customer's DNS lets it sign no higher"
			if int(d.ScopeLimitLabels) == scope.NumLabels() {
				reason = "signs_up_to of the domain says so"
			}
			return request.Diagnosisf("name_not_covered", api.ResponsibleOperator, fmt.Sprintf("Add a domain for %s itself: authd add %s --tenant %s", host, host, d.Tenant),
				"%s signs for %s and the names below it, and not for %s: %s.", d.Name.Host(), scope.Host(), host, reason)
		}
	}
	return request.Diagnosisf("no_domain", api.ResponsibleOperator, fmt.Sprintf("If a customer sends from there: authd add %s --tenant TENANT", host),
		"No domain here signs for %s.", host)
}

// askCustomer asks the customer's name servers now. The judge goes by what they say. If nobody can ask, the last DNS check counts.
func (h *explainer) queryCustomerDNS(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	t.lastCheck, _ = h.dnsChecker.leader.LastDNSCheck(ctx, t.d.ID)
	if h.dnsChecker.prober == nil || !t.st.Settings().RequiresVerification(t.d) && t.st.CanSign(t.d) {
		return "", nil
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, DNSCheckTimeout)
	defer cancel()
	budgetCtx, budget, err := h.dnsChecker.AcquireBudget(timeoutCtx, t.st, t.d.Tenant, t.d.VerifiedAt != 0)
	if err != nil {
		return "", nil // the tenant has had its DNS checks for now, which says nothing of its DNS
	}
	defer budget.Done()
	report, err := dnscheck.CheckFull(budgetCtx, h.dnsChecker.prober, t.st, t.d)
	now := request.ClusterTime(t.st, h.now())
	switch {
	case budget.ServerBusy():
	case err == nil:
		t.report, t.lastCheck = report, *leader.NewDNSCheckStatus(report, nil, now)
		h.lookupForeignKeys(budgetCtx, t)
		h.dnsChecker.leader.ShareDNSCheck(ctx, report, now) // so that all who are shown the domain read the same
		if t.d.IsVerifiedByImportOnly() {
			h.dnsChecker.leader.CheckDNSSoon(ctx, t.d.ID)
		}
		if t.d.VerifiedAt == 0 && t.d.Mode == zone.ModeDelegated && !report.Complete() {
			if preflight, err := h.dnsChecker.Preflight(budgetCtx, t.st, t.d.Tenant, t.d.Name, t.d.Mode); err == nil {
				t.preflight = &preflight
			}
		}
	case errors.Is(err, dnscheck.ErrNoResponse):
		t.lastCheck = *leader.NewDNSCheckStatus(report, err, now)
		t.lastCheck.UnreachableServers, t.lastCheck.UnreachableSince = []string{strings.TrimPrefix(err.Error(), dnscheck.ErrNoResponse.Error()+": ")}, now
		h.dnsChecker.leader.CheckDNSSoon(ctx, t.d.ID)
	}
	return "", nil
}

// answers asks all nodes and secondaries whether they answer the key.
func (h *explainer) checkPropagation(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	k := t.ring.SigningKeys()[0]
	name, err := t.d.KeyName(k)
	if err != nil {
		return "", nil
	}
	timeoutCtx, cancel := context.WithTimeout(ctx, explainPropagationTimeout)
	defer cancel()
	message := "All nodes answer the key's record."
	if err := h.waitPropagated(timeoutCtx, t.st.Index(), zone.Question{Name: name, Type: zone.TypeTXT}); err != nil {
		// No key signs before all nodes had its record, and resolvers ask another node if one is silent.
		message = fmt.Sprintf("Not every node has confirmed that it answers the key's record%s. Resolvers ask the others.", t.req.Caller.RedactDetail(" (authd status says what is wrong)"))
	}
	view := slices.DeleteFunc(viewKeys(t.st, t.d, t.ring), func(v api.Key) bool { return v.ID != k.ID })
	h.evaluator.keyHandler.addSecondaryBlockers(ctx, t.st, t.d, view)
	if len(view) > 0 && len(view[0].WaitingFor) > 0 {
		blocker := view[0].WaitingFor[0]
		return "", request.Diagnosisf("secondary_behind", api.ResponsibleOperator, "authd server list says what is wrong with it.", "The %s does not have the key's record: %s.", blocker.Node, blocker.Reason)
	}
	return message, nil
}

// delegation asks whether receivers reach name servers with the key: those of a platform zone to which the customer's records point.
func (h *explainer) checkDelegation(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	var names []zone.Name
	if name, err := t.d.KeyName(t.ring.SigningKeys()[0]); err == nil && t.d.Mode == zone.ModeCNAME {
		names = append(names, name)
	}
	if t.d.Mode == zone.ModeDelegated {
		for _, s := range t.d.Servers {
			names = append(names, s.Name)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, explainParentTimeout)
	defer cancel()
	var first *api.Diagnosis
	for p := range t.st.PlatformConfig().AllZones() {
		if !slices.ContainsFunc(names, func(n zone.Name) bool { return n.In(p.Apex) }) {
			continue
		}
		message, problem := h.checkPlatformZone(ctx, t, p)
		if problem == nil {
			return message, nil
		}
		first = cmp.Or(first, problem)
	}
	return "", first
}

// reached says whether receivers reach the name servers of a platform zone.
func (h *explainer) checkPlatformZone(ctx context.Context, t *mailTrace, p *platform.Zone) (string, *api.Diagnosis) {
	apex := p.Apex.Host()
	if t.req.Caller.Tenant != "" { // this asks the servers of the zone above, and a stranger could have that done all day
		if p.UnresolvableSince != 0 {
			return "", request.Diagnosisf("zone_not_found", api.ResponsibleOperator, "The platform has to fix it.", "Resolvers do not find the platform zone %s.", apex)
		}
		return "", nil
	}
	check := h.checkParent(ctx, p.Apex)
	switch {
	case check.Status == "none":
		return "", nil
	case check.Status == "unknown", check.DownReason != "" && len(check.Differences) == 0: // behind NAT, nodes may not reach their own addresses
		return "", request.Diagnosisf("zone_unknown", api.ResponsibleOperator, "Find out on a machine elsewhere: authd check --outside "+apex,
			"Nobody knows whether receivers reach the name servers of %s: %s.", apex, cmp.Or(check.DownReason, check.Detail))
	case check.DownReason != "":
		return "", request.Diagnosisf("zone_not_found", api.ResponsibleOperator, check.Differences[0].Remedy, "Resolvers do not find the platform zone %s: %s.", apex, check.DownReason)
	}
	return fmt.Sprintf("Resolvers find the platform zone %s.", apex), nil
}

// policy checks whether the customer's DMARC record lets our signature count.
func (h *explainer) checkDMARCAlignment(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	if t.report == nil {
		return "", nil
	}
	if t.report.StrictAlignment && t.from != t.d.Name {
		return "", request.Diagnosisf("policy_strict", api.ResponsibleCustomer, "Change adkim=s to adkim=r in the TXT record _dmarc."+cmp.Or(t.d.RegisteredDomain, t.from).Host(),
			"The customer's DMARC record has adkim=s, so a signature of %s does not count for mail from %s.", t.d.Name.Host(), t.from.Host())
	}
	return "DMARC accepts this signature.", nil
}

// bounces looks for hosts that take bounces and answers. Many receivers refuse mail from a sender to whom they could send none.
func (h *explainer) checkBounceHosts(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	if lacksReplyHost(t.st, t.d) && t.from.In(t.d.Name) {
		return fmt.Sprintf("Replies to %s are lost, and many receivers refuse mail to which nobody can reply: the pool %s has no mail host for replies. To name one: authd pool set %s --replies HOST",
			t.from.Host(), t.d.Pool, t.d.Pool), nil
	}
	if p, ok := t.st.PlatformConfig().Pool(t.d.Pool); ok && len(p.MX) == 0 {
		return fmt.Sprintf("Many receivers refuse the mail, because the pool %s has no mail hosts, so nothing takes bounces. To name them: authd pool set %s --mx '10 HOST'", p.ID, p.ID), nil
	}
	return "", nil
}

// receivers says how much mail with the key passed. Anybody can send reports, so they prove nothing wrong.
func (h *explainer) summarizeDMARCReports(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	activeID := t.ring.SigningKeys()[0].ID
	for _, k := range viewKeys(t.st, t.d, t.ring) {
		if k.ID == activeID && k.DMARCResults != nil {
			message := fmt.Sprintf("Receivers sent reports about the key %s. %s", k.Selector, k.DMARCSummary())
			return strings.TrimSpace(message + " " + reports.ViewDMARCResults(t.st, t.d).FailureMessage()), nil
		}
	}
	return "", nil
}

// message compares the signatures of a message that was sent with the keys. One that receivers can verify is enough.
func (h *explainer) checkMessageSignatures(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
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
	return "", cmp.Or(first, request.Diagnosisf("not_signed", api.ResponsibleMailAdmin, checkAgentRemedy, "The message has no signature of %s, so the mail server that sent it did not sign it.", t.d.Name.Host()))
}

const checkAgentRemedy = "authd agent check says what is wrong there. docs/signing.md lists the ways that mail can leave unsigned."

// messageKey says whether receivers find a key that the message names.
func (t *mailTrace) checkMessageKey(selector string) (string, *api.Diagnosis) {
	k, isOwn := t.keyThatSigned(selector)
	if !isOwn {
		return t.checkForeignKey(selector)
	}
	if k.Stage == keys.Revoked {
		return "", request.Diagnosisf("key_revoked", api.ResponsibleMailAdmin, checkAgentRemedy, "The message is signed with the key %s, which was revoked on %s.", selector, request.UnixTime(k.RevokedAt).Format(time.RFC3339))
	}
	if r := t.missingKeyRecord(k); r != nil {
		return "", request.Diagnosisf("key_record_missing", api.ResponsibleCustomer, t.addRecordRemedy(r.CustomerRecord), "The message is signed with the key %s, and the customer's DNS has no record of it any more.", selector)
	}
	return fmt.Sprintf("The message names the key %s, and its record is there.", selector), nil
}

// lostRecord is the customer's record of a key if their DNS does not have it.
func (t *mailTrace) missingKeyRecord(k keys.Key) *checkedRecord {
	for _, r := range t.checkedRecords() {
		isWrong := r.Status == state.StatusWrong && !t.d.UsesTXTKeys() // a pasted record may have the text of another key of the domain
		if r.Purpose == state.PurposeDKIM && t.d.SlotLabel(r.CustomerRecord) == k.Selector && (r.Status == state.StatusMissing || isWrong) {
			return &r
		}
	}
	return nil
}

// keyRecords are the records that receivers find of the keys that the message names.
func (t *mailTrace) messageKeyRecords() map[string]string {
	found := map[string]string{}
	for _, selector := range t.messageSelectors() {
		text := t.foreignKeyRecords[selector]
		if k, isOwn := t.keyThatSigned(selector); isOwn && t.missingKeyRecord(k) == nil {
			text = k.Payload
		}
		if text != "" {
			found[selector+"._domainkey."+t.d.Name.Host()] = text
		}
	}
	return found
}

// signedWith are the selectors of the domain's keys with which the message is signed.
func (t *mailTrace) messageSelectors() (selectors []string) {
	for _, key := range t.in.Keys {
		if selector, domain, ok := strings.Cut(strings.ToLower(key), "._domainkey."); ok && strings.TrimSuffix(domain, ".") == t.d.Name.Host() {
			selectors = append(selectors, selector)
		}
	}
	return selectors
}

// ownKey is the key of authd's that has signed with a selector. A standby has signed nothing yet, so somebody else's key had its selector.
func (t *mailTrace) keyThatSigned(selector string) (k keys.Key, ok bool) {
	k, ok = t.d.KeyBySelector(t.ring, selector)
	return k, ok && k.Stage != keys.Standby
}

// askForeign asks the customer's DNS for the keys of the message that are not authd's.
func (h *explainer) lookupForeignKeys(ctx context.Context, t *mailTrace) {
	t.foreignKeyRecords = map[string]string{}
	for _, selector := range t.messageSelectors() {
		if _, isOwn := t.keyThatSigned(selector); isOwn {
			continue
		}
		if record, err := dnscheck.LookupKeyRecord(ctx, h.dnsChecker.prober, t.st, t.d, selector); err == nil {
			t.foreignKeyRecords[selector] = record
		}
	}
}

// foreignKey is about a message that none of authd's keys signed. Mail from before an import is such a message, and receivers can verify it
// as long as the customer's DNS has the old key.
func (t *mailTrace) checkForeignKey(selector string) (string, *api.Diagnosis) {
	message := fmt.Sprintf("The message is signed with the key %s. authd does not have this key", selector)
	record, queried := t.foreignKeyRecords[selector]
	_, err := keys.ParseRecord(record)
	switch {
	case !queried:
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, checkAgentRemedy, "%s.", message)
	case record == "":
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, checkAgentRemedy, "%s, and DNS does not have it either, so receivers cannot verify the message.", message)
	case err != nil:
		return "", request.Diagnosisf("key_unknown", api.ResponsibleMailAdmin, checkAgentRemedy, "%s, and receivers cannot use its record in DNS: %s.", message, err)
	}
	return message + ", but DNS has it. If the message is new, its mail server does not use authd's keys yet.", nil
}
