package domains

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/keys"
)

// A mailAdvisor adds advice to the result of [state.State.DecideSending], and never changes that
// result. It uses what is not replicated: the details of the last DNS check, the nodes' issues, and
// the activity of mail servers.
type mailAdvisor struct {
	keyHandler           *keyHandler
	signing              *signing.API
	signerActivity       func(context.Context) signing.SignerActivity
	firstKeyEstimator    *firstKeyEstimator // nil if no estimate for first keys is needed
	issues               func() []cluster.Issue
	diagnoseUnresolvable func(context.Context) *api.Diagnosis // see Config.DiagnoseUnresolvable
	now                  func() time.Time
}

// addSending sets out.Sending and out.Compromised for d. lastCheck is the result of d's last DNS
// check, or zero if the current leader has none.
func (a *mailAdvisor) addSending(ctx context.Context, st state.State, d *state.Domain, lastCheck leader.DNSCheckStatus, out *api.Domain) {
	decision := decideSending(st, state.SendQuery{Tenant: d.Tenant, From: d.Name}, a.now())
	out.Sending = new(decision.view())
	out.Compromised = viewCompromise(st, d, a.now())
	if warning := a.diagnoseUnresolvable(ctx); warning != nil {
		out.Sending.Warnings = append(out.Sending.Warnings, *warning)
	}
	if decision.Domain == nil || decision.Domain.ID != d.ID {
		return // another of the tenant's domains signs for this name
	}
	t := &mailTrace{st: st, decision: &decision, signingDomain: d, ring: d.Ring(), fromDomain: d.Name, lastDNSCheck: lastCheck}
	if problem := out.Sending.Problem; problem != nil {
		out.Sending.Problem = a.findCause(ctx, t)
		out.Sending.Problem.Code = problem.Code
	}
	if _, warning := a.checkMailServers(ctx, t); warning != nil {
		out.Sending.Warnings = append(out.Sending.Warnings, *warning)
	}
}

// addSendingToAll adds the last DNS check and the result of addSending to each domain in list. It
// asks the nodes about mail servers only once.
func (a *mailAdvisor) addSendingToAll(ctx context.Context, st state.State, list []api.Domain) {
	last := a.keyHandler.dnsChecker.fillLastChecks(ctx, list)
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	batch := *a
	activity := sync.OnceValue(func() signing.SignerActivity { return a.signerActivity(ctx) })
	batch.signerActivity = func(context.Context) signing.SignerActivity { return activity() }
	batch.firstKeyEstimator = nil
	for i := range list {
		id, _ := state.ParseID(list[i].ID) // cannot fail: ViewDomain formatted the ID
		d, ok := st.Domain(id)
		if !ok {
			continue
		}
		var lastCheck leader.DNSCheckStatus // stays zero if there is no leader
		if i < len(last) {
			lastCheck = last[i]
		}
		batch.addSending(ctx, st, d, lastCheck, &list[i])
	}
}

// findCause returns the most specific description of the problem in t.decision, or nil if there is
// no problem.
func (a *mailAdvisor) findCause(ctx context.Context, t *mailTrace) *api.Diagnosis {
	var cause *api.Diagnosis
	switch problem := t.decision.Problem; problem.Code {
	case state.ProblemNotVerified, state.ProblemDNSUnreachable:
		_, cause = a.checkRecords(ctx, t)
	case state.ProblemRecordMissing:
		cause = t.diagnoseMissingRecord(problem.Record)
	case state.ProblemStrictAlignment:
		_, cause = a.checkDMARCAlignment(ctx, t)
	case state.ProblemKeyNotReady:
		cause = a.diagnoseNoKey(ctx, t)
	}
	return cmp.Or(cause, t.decision.describeProblem())
}

// diagnoseMissingRecord explains that the record want is missing or wrong, and names the other such
// records. It returns nil if the last DNS check adds nothing to that.
func (t *mailTrace) diagnoseMissingRecord(want state.CustomerRecord) *api.Diagnosis {
	var wanted, others []checkedRecord
	for _, r := range t.checkedRecords() {
		switch isWanted := r.Owner == want.Owner; {
		case isWanted && r.Status == state.StatusFound && t.signingDomain.Observation(want).Status != state.StatusFound:
			return request.Diagnosisf("verification_pending", api.ResponsibleNone, "Wait a few minutes, or run: authd check --records-only "+t.signingDomain.Name.Host(),
				"The record %s exists now, but authd has not stored that result yet.", want.Owner.Host())
		case r.Status != state.StatusMissing && r.Status != state.StatusWrong:
		case isWanted:
			wanted = append(wanted, r)
		default:
			others = append(others, r)
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	return t.diagnoseMissingRecords(append(wanted, others...))
}

// checkRecords checks that the customer's DNS has the record for a signing key, or for any key if
// none signs yet.
func (a *mailAdvisor) checkRecords(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	isVerified := t.st.CanSign(t.signingDomain) && t.signingDomain.State == state.DomainVerified
	if !t.st.Settings().RequiresVerification(t.signingDomain) && isVerified {
		return "DNS checks are disabled for this domain, so it is unknown whether the customer's DNS has the records.", nil
	}
	if t.lastDNSCheck.NameServersDownSince != 0 || !isVerified && t.lastDNSCheck.CheckedAt != 0 && len(t.lastDNSCheck.Records) == 0 {
		return "", t.diagnoseUnreachableDNS()
	}
	if isVerified && t.lastDNSCheck.CheckedAt == 0 && t.signingDomain.IsVerifiedByImportOnly() {
		return "", notCheckedYetDiagnosis(t.signingDomain)
	}
	all := t.checkedRecords()
	found := false
	var missingNeeded, missingOptional []checkedRecord
	for _, r := range all {
		switch bad := r.Status == state.StatusMissing || r.Status == state.StatusWrong; {
		case r.neededBySigningKeys && r.Status == state.StatusFound:
			found = true
		case r.neededBySigningKeys && (bad || !isVerified):
			missingNeeded = append(missingNeeded, r)
		case bad:
			// The record is needed only for a later key, for bounces or for links.
			missingOptional = append(missingOptional, r)
		}
	}
	switch {
	case !found && len(missingNeeded) > 0:
		return "", t.diagnoseMissingRecords(append(missingNeeded, missingOptional...))
	case !isVerified:
		return "", a.diagnoseUnverified(t)
	}
	message := fmt.Sprintf("The domain has been verified since %s.", request.UnixTime(t.signingDomain.VerifiedAt).Format(time.DateOnly))
	var missing []string
	for _, r := range all {
		if r.Status == state.StatusMissing || r.Status == state.StatusWrong {
			missing = append(missing, r.Owner.Host())
		}
	}
	missing = slices.Compact(missing)
	if len(missing) == 0 {
		return "The customer's DNS has the records. " + message, nil
	}
	return fmt.Sprintf("%s Missing or incorrect, and needed for other keys, bounces or tracking links: %s. For details, run: authd check --records-only %s",
		message, strings.Join(missing, ", "), t.signingDomain.Name.Host()), nil
}

// A checkedRecord is a record that the customer must add, together with its result in the last DNS
// check.
type checkedRecord struct {
	state.CustomerRecord
	leader.CheckedRecord
	neededBySigningKeys bool // required by the keys that sign now
}

// checkedRecords returns the customer's records with their results. A record that the last DNS
// check does not cover has the status stored in the state.
func (t *mailTrace) checkedRecords() (all []checkedRecord) {
	signingKeys := t.ring.SigningKeys()
	for i, r := range t.signingDomain.CustomerRecords() {
		record := checkedRecord{CustomerRecord: r, neededBySigningKeys: r.Purpose == state.PurposeDelegation}
		record.Status = t.signingDomain.Observation(r).Status
		if i < len(t.lastDNSCheck.Records) && t.lastDNSCheck.Records[i].Name == r.Owner.Host() && t.lastDNSCheck.Records[i].Value == r.Value && t.lastDNSCheck.Records[i].Status != state.StatusUnknown {
			record.CheckedRecord = t.lastDNSCheck.Records[i]
		}
		if r.Purpose == state.PurposeDKIM {
			slot := t.signingDomain.SlotLabel(r) // the customer's selector may differ from the slot's label
			record.neededBySigningKeys = len(signingKeys) == 0 || slices.ContainsFunc(signingKeys, func(k keys.Key) bool { return k.Selector == slot })
		}
		all = append(all, record)
	}
	return all
}

// diagnoseUnreachableDNS returns the diagnosis for a customer whose name servers do not answer.
func (t *mailTrace) diagnoseUnreachableDNS() *api.Diagnosis {
	zoneName := cmp.Or(t.signingDomain.RegisteredDomain, t.signingDomain.Name).Host()
	if t.lastDNSCheck.HasInternalView() {
		return request.Diagnosisf("resolver_internal_view", api.ResponsibleOperator, "On each node, set dns_checks.resolvers to resolvers that see the public DNS.",
			"authd cannot check %s, because its resolvers have an internal view of that zone. The public name servers respond.", zoneName)
	}
	if len(t.lastDNSCheck.Notes) > 0 {
		if problem, remedy := i18n.English().FormatProblemAndRemedy(t.lastDNSCheck.Notes[0]); remedy != "" {
			return request.Diagnosisf("customer_dns_unreachable", api.ResponsibleCustomer, remedy, "%s", problem)
		}
	}
	detail := ""
	if len(t.lastDNSCheck.UnreachableNameservers) > 0 {
		detail = ": " + t.lastDNSCheck.UnreachableNameservers[0]
	}
	return request.Diagnosisf("customer_dns_unreachable", api.ResponsibleCustomer, "If this lasts more than an hour, the customer should contact their DNS provider. For details, run: dig +trace SOA "+zoneName,
		"The name servers of %s do not respond%s.", zoneName, detail)
}

// diagnoseMissingRecords returns the diagnosis for missing or wrong records without which mail
// cannot be verified. It explains the first record and names the others.
func (t *mailTrace) diagnoseMissingRecords(missingNeeded []checkedRecord) *api.Diagnosis {
	r := &missingNeeded[0]
	code := "record_missing"
	if r.Answer != "" {
		code = "record_wrong"
	}
	more, prefix := describeOtherMissingRecords(missingNeeded)
	if problem, remedy := i18n.English().FormatProblemAndRemedy(r.Advice); remedy != "" {
		if r.Answer != "" && !strings.Contains(problem, r.Answer) {
			more = " Current answer: " + strings.TrimSuffix(r.Answer, ".") + "." + more
		}
		return request.Diagnosisf(code, api.ResponsibleCustomer, prefix+remedy, "%s: %s%s", r.Owner.Host(), problem, more)
	}
	action := cmp.Or(r.Advice.Text, addRecordRemedy(r.CustomerRecord))
	if r.Purpose == state.PurposeDelegation {
		if impact := t.describeDelegationImpact(r.Owner.Host()); impact != "" {
			action = strings.TrimSuffix(action, ".") + impact
		}
	}
	if r.Answer != "" {
		return request.Diagnosisf(code, api.ResponsibleCustomer, prefix+action, "The customer's DNS has an incorrect record at %s: %s.%s", r.Owner.Host(), strings.TrimSuffix(r.Answer, "."), more)
	}
	if r.Status != state.StatusMissing {
		// The record has not been checked yet.
		return request.Diagnosisf(code, api.ResponsibleCustomer, prefix+action, "authd has not found the %s record at %s yet.%s", r.Type, r.Owner.Host(), more)
	}
	return request.Diagnosisf(code, api.ResponsibleCustomer, prefix+action, "The customer's DNS has no %s record at %s.%s", r.Type, r.Owner.Host(), more)
}

// describeOtherMissingRecords returns a sentence that names the records after the first, and a
// prefix for the remedy that refers the customer to the setup page. Both are empty if there is only
// one record.
func describeOtherMissingRecords(missingNeeded []checkedRecord) (more, prefix string) {
	var names []string
	for _, r := range missingNeeded[1:] {
		names = append(names, r.Owner.Host())
	}
	switch n := len(names); n {
	case 0:
		return "", ""
	case 1:
		if names[0] == missingNeeded[0].Owner.Host() {
			// The two NS records of a delegation have the same name.
			return " 1 more record with this name needs a change.", "The setup page explains how to fix both records. Start with the first. "
		}
		return " 1 more record needs a change: " + names[0] + ".", "The setup page explains how to fix both records. Start with the first. "
	default:
		return fmt.Sprintf(" %d more records need a change: %s.", n, strings.Join(slices.Compact(names), ", ")),
			fmt.Sprintf("The setup page explains how to fix all %d records. Start with the first. ", n+1)
	}
}

// describeDelegationImpact returns text, to be appended to a remedy, about what delegating name
// would break. It returns "" if nothing would break.
func (t *mailTrace) describeDelegationImpact(name string) string {
	switch {
	case t.preflight == nil:
		return ". To list the existing records that the delegation would break, run: authd check --preflight delegated " + name
	case t.preflight.IsConflictFree():
		return ""
	}
	text := ""
	for i, note := range t.preflight.Notes {
		if strings.HasPrefix(t.preflight.NotesData[i].MessageCode, "preflight-") {
			text += ". " + strings.TrimSuffix(note, ".")
		}
	}
	return text
}

// diagnoseUnverified explains why a domain is not verified although its records exist.
func (a *mailAdvisor) diagnoseUnverified(t *mailTrace) *api.Diagnosis {
	name := t.signingDomain.Name.Host()
	unproven := t.signingDomain.KeyRecordsLackOwnershipProof()
	hasCopy := t.signingDomain.HasAnyTXTKey()
	reason := "its records do not prove that tenant " + t.signingDomain.Tenant + " controls it"
	if t.freshDNSReport != nil {
		next, results, _ := t.st.Apply(t.st.Index()+1, []state.Entry{{At: a.now().Unix(), Command: t.freshDNSReport.Command()}})
		if r := results[0].Rejection; r != nil {
			return request.Diagnosisf("domain_conflict", api.ResponsibleOperator, "Find out which of the two tenants the customer wants to use, and delete the other tenant's domain.",
				"The records exist, but %s cannot be verified: %s.", name, r.Message)
		}
		d, ok := next.Domain(t.signingDomain.ID)
		unproven = !ok || !next.CanSign(d)
		hasCopy = ok && d.HasAnyTXTKey()
		if len(t.freshDNSReport.Notes) > 0 {
			reason = strings.TrimSuffix(t.freshDNSReport.Notes[0].Text, ".")
		}
	}
	if unproven && hasCopy {
		return request.Diagnosisf("not_verified", api.ResponsibleCustomer,
			"Ask the customer to add the CNAME records on the setup page: authd show --setup-link "+name,
			"%s has only a TXT copy of a key, which does not prove who controls the domain.", name)
	}
	if unproven {
		return request.Diagnosisf("not_verified", api.ResponsibleOperator, "To see the status of each record, run: authd check "+name, "%s cannot be verified: %s.", name, reason)
	}
	return request.Diagnosisf("verification_pending", api.ResponsibleNone, "Wait a few minutes, or verify the domain now: authd check --records-only "+name,
		"The records of %s exist, but authd has not marked the domain as verified yet.", name)
}

// checkKey names the domain's active key, and warns if no platform zone resolves.
func (a *mailAdvisor) checkKey(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	if problem := a.diagnoseUnresolvable(ctx); problem != nil {
		return "", problem
	}
	active := t.ring.SigningKeys()
	if len(active) == 0 {
		return "", nil
	}
	return fmt.Sprintf("Key %s is active for %s.", t.signingDomain.Selector(active[0]), t.signingDomain.Name.Host()), nil
}

// diagnoseNoKey explains what the domain's first key is waiting for.
func (a *mailAdvisor) diagnoseNoKey(ctx context.Context, t *mailTrace) *api.Diagnosis {
	name := t.signingDomain.Name.Host()
	if t.st.AwaitsFirstKey(t.signingDomain) {
		problem := request.Diagnosisf("key_not_generated", api.ResponsibleNone, "Wait. After an import, authd generates the keys one at a time.", "The first key of %s has not been generated yet.", name)
		if a.firstKeyEstimator != nil {
			problem.ExpectedEndAt, _ = a.firstKeyEstimator.expectedAt(ctx, t.st, t.signingDomain)
		}
		return problem
	}
	for _, issue := range a.issues() {
		if issue.Code == "clock_skew" {
			return request.Diagnosisf("clock_skew", api.ResponsibleOperator, "Correct the clock. See \"A clock is wrong\" in docs/how-to/runbook.md.", "New keys of %s cannot be activated, because the nodes' clocks disagree: %s.", name, issue.Message)
		}
	}
	view := viewKeys(t.st, t.signingDomain, t.ring)
	a.keyHandler.addNodeBlockers(ctx, t.signingDomain, view)
	for _, k := range view {
		if len(k.WaitingFor) > 0 {
			node := k.WaitingFor[0].Node
			if secondary, ok := strings.CutPrefix(node, "secondary "); ok {
				return request.Diagnosisf("secondary_unreachable", api.ResponsibleOperator, fmt.Sprintf("Start %s. If it will stay down, run: authd nameserver mark-down %s --reason \"...\"", secondary, secondary),
					"Key %s of %s cannot be activated until %s serves it: %s.", k.Selector, name, node, k.WaitingFor[0].Reason)
			}
			return request.Diagnosisf("node_unreachable", api.ResponsibleOperator, fmt.Sprintf("Start %s. If it will stay down, run: authd node mark-down %s --reason \"...\"", node, node),
				"Key %s of %s cannot be activated until %s serves it: %s.", k.Selector, name, node, k.WaitingFor[0].Reason)
		}
	}
	if records := t.signingDomain.RecordsNeededForNextKey(t.ring); len(records) > 0 {
		return request.Diagnosisf("record_missing", api.ResponsibleCustomer, addRecordRemedy(records[0]),
			"No key of %s can be activated, because the customer's DNS does not point to any of them.", name)
	}
	problem := request.Diagnosisf("key_not_ready", api.ResponsibleNone, "Wait. authd activates the key once older answers have expired from resolvers' caches.", "The first key of %s is not active yet.", name)
	if t.signingDomain.VisibleAt() > t.st.Time() {
		problem.Message = fmt.Sprintf("The records of %s exist, but resolvers may still report them as missing, because the customer's zone is signed with NSEC and they cache its denials.", name)
	}
	for _, k := range t.ring.Keys {
		if at := t.ring.ActivatableAt(k); k.Stage == keys.Standby && at != 0 {
			problem.ExpectedEndAt = request.UnixTimeOrNil(at)
		}
	}
	return problem
}
