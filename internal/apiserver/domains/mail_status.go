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
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/keys"
)

// A mailEvaluator decides whether a domain's mail can be sent, signed and verified now, and if not,
// who must fix what. It is the only place that does so: setup pages, the console, "authd check" and
// API clients only present its result.
//
// It uses the last DNS check, the state of the keys, and the reports of mail servers and vendor
// connectors. Anything that has not been reported yields the status "unknown", never "ready".
type mailEvaluator struct {
	keyHandler           *keyHandler
	signing              *signing.API
	signerActivity       func(context.Context) signing.SignerActivity
	firstKeyEstimator    *firstKeyEstimator // nil if no estimate for first keys is needed
	issues               func() []cluster.Issue
	diagnoseUnresolvable func(context.Context) *api.Diagnosis // see Config.DiagnoseUnresolvable
	now                  func() time.Time
}

// A mailTraceStep checks one stage in the path of a message. Its run function returns either a
// message that describes the finding, or a problem that ends the trace.
type mailTraceStep struct {
	name string
	run  func(context.Context, *mailTrace) (message string, problem *api.Diagnosis)
}

// steps returns the checks that determine a domain's mail status.
func (e *mailEvaluator) steps() []mailTraceStep {
	return []mailTraceStep{{"records", e.checkRecords}, {"key", e.checkKey}, {"signers", e.checkSigners}}
}

// mailStatus returns the mail status of d. The lastDNSCheck argument is the result of the last DNS
// check, or zero if the current leader has none.
func (e *mailEvaluator) mailStatus(ctx context.Context, st state.State, d *state.Domain, lastCheck leader.DNSCheckStatus) *api.MailStatus {
	out := e.runSteps(ctx, st, d, lastCheck)
	out.Compromised = viewCompromise(st, d, e.now())
	return out
}

// runSteps is like mailStatus, but omits the warning about compromised keys, which does not depend
// on the steps.
func (e *mailEvaluator) runSteps(ctx context.Context, st state.State, d *state.Domain, lastCheck leader.DNSCheckStatus) *api.MailStatus {
	t := &mailTrace{req: request.FromContext(ctx), st: st, signingDomain: d, ring: d.Ring(), fromDomain: d.Name, lastDNSCheck: lastCheck}
	if problem := t.diagnoseSuspendedOrDeleting(d); problem != nil {
		return newMailStatus(t, "", problem)
	}
	message := ""
	for _, s := range e.steps() {
		var problem *api.Diagnosis
		if message, problem = s.run(ctx, t); problem != nil {
			return newMailStatus(t, "", problem)
		}
	}
	return newMailStatus(t, message, nil)
}

// addMailStatuses adds the last DNS check and the mail status to each domain in list. It asks the
// nodes about signers only once for the whole list, and treats a node that does not answer in time
// as unreachable.
func (e *mailEvaluator) addMailStatuses(ctx context.Context, st state.State, list []api.Domain) {
	last := e.keyHandler.dnsChecker.fillLastChecks(ctx, list)
	ctx, cancel := context.WithTimeout(ctx, leaderQueryTimeout)
	defer cancel()
	batch := *e
	activity := sync.OnceValue(func() signing.SignerActivity { return e.signerActivity(ctx) })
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
		list[i].Mail = batch.mailStatus(ctx, st, d, lastCheck)
	}
}

// inconclusiveDiagnosisCodes lists the diagnoses that leave it unknown whether mail works.
var inconclusiveDiagnosisCodes = []string{"customer_dns_unreachable", "dns_not_checked_yet", "connector_inactive", "mail_server_inactive", "mail_server_status_unknown", "zone_reachability_unknown"}

// newMailStatus returns the mail status for the outcome of a trace. The problem is nil if all steps
// passed.
func newMailStatus(t *mailTrace, message string, problem *api.Diagnosis) *api.MailStatus {
	out := &api.MailStatus{State: api.MailFailed, Problem: problem, Message: message, ObservedAt: request.UnixTimeOrNil(t.stepDataReportedAt), VerificationDisabled: t.signingDomain != nil && !t.st.Settings().RequiresVerification(t.signingDomain)}
	switch {
	case problem == nil:
		out.State = api.MailReady
	case slices.Contains(inconclusiveDiagnosisCodes, problem.Code):
		out.State = api.MailUnknown
	case problem.Responsible == api.ResponsibleNone, t.signingDomain != nil && t.signingDomain.VerifiedAt == 0 && problem.Responsible == api.ResponsibleCustomer:
		out.State = api.MailWaiting
	}
	return out
}

// SuspendedDiagnosis returns the diagnosis for a suspended tenant. The subject describes the
// domains that cannot sign.
func SuspendedDiagnosis(tenant, subject string) *api.Diagnosis {
	return request.Diagnosisf("tenant_suspended", api.ResponsibleOperator, "To lift the suspension, run: authd tenant set --no-suspended "+tenant, "Tenant %s is suspended, so no mail is signed for %s.", tenant, subject)
}

// diagnoseSuspendedOrDeleting returns a diagnosis if d may not sign regardless of its records,
// because its tenant is suspended or it is scheduled for deletion. Otherwise it returns nil.
func (t *mailTrace) diagnoseSuspendedOrDeleting(d *state.Domain) *api.Diagnosis {
	if tenant, ok := t.st.Accounts().Tenant(d.Tenant); ok && tenant.Suspended {
		return SuspendedDiagnosis(d.Tenant, "its domain "+d.Name.Host())
	}
	if d.State == state.DomainDeleting {
		return request.Diagnosisf("domain_deleting", api.ResponsibleOperator, "To restore it, run: authd domain restore "+d.Name.Host(),
			"%s was scheduled for deletion on %s.", d.Name.Host(), request.UnixTime(d.DeletingSince).Format(time.RFC3339))
	}
	return nil
}

// checkRecords checks that the customer's DNS has the record for a signing key, or for any key if
// none signs yet.
func (e *mailEvaluator) checkRecords(_ context.Context, t *mailTrace) (string, *api.Diagnosis) {
	isVerified := t.st.CanSign(t.signingDomain) && t.signingDomain.State == state.DomainVerified
	if !t.st.Settings().RequiresVerification(t.signingDomain) && isVerified {
		return "DNS checks are disabled for this domain, so it is unknown whether the customer's DNS has the records.", nil
	}
	if pool, ok := t.st.PlatformConfig().Pool(t.signingDomain.Pool); ok && t.usesOnlyVendorRecords(pool) {
		return "", request.Diagnosisf(api.DiagnosisNotMigrated, api.ResponsibleNone, "To migrate, the customer adds the records listed by: authd show "+t.signingDomain.Name.Host(),
			"%s has not migrated to authd yet. Keep sending its mail through %s with the customer's existing records.", t.signingDomain.Name.Host(), pool.Vendor)
	}
	if t.lastDNSCheck.NameServersDownSince != 0 || !isVerified && t.lastDNSCheck.CheckedAt != 0 && len(t.lastDNSCheck.Records) == 0 {
		return "", t.diagnoseUnreachableDNS()
	}
	if isVerified && t.lastDNSCheck.CheckedAt == 0 && t.signingDomain.IsVerifiedByImportOnly() {
		return "", request.Diagnosisf("dns_not_checked_yet", api.ResponsibleNone, "Wait for the next scheduled DNS check, or check now: authd check --records-only "+t.signingDomain.Name.Host(),
			"%s was imported, and authd has not checked the customer's DNS yet.", t.signingDomain.Name.Host())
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
		return "", e.diagnoseUnverified(t)
	}
	message := fmt.Sprintf("The customer's DNS has the records. The domain has been verified since %s.", request.UnixTime(t.signingDomain.VerifiedAt).Format(time.DateOnly))
	var missing []string
	for _, r := range all {
		if r.Status == state.StatusMissing || r.Status == state.StatusWrong {
			missing = append(missing, r.Owner.Host())
		}
	}
	missing = slices.Compact(missing)
	if len(missing) > 0 {
		purposes := "future keys, bounces or tracking links"
		if t.signingDomain.NeedsWildcard() {
			purposes = "the mail vendor's key, " + purposes
		}
		message += fmt.Sprintf(" Missing or incorrect, and needed for %s: %s. For details, run: authd check %s",
			purposes, strings.Join(missing, ", "), t.signingDomain.Name.Host())
	}
	return message, nil
}

// usesOnlyVendorRecords reports whether the customer still uses only the mail vendor's own records.
// That is the only reason for a vendor's pool to keep pending domains.
func (t *mailTrace) usesOnlyVendorRecords(pool *platform.Pool) bool {
	return t.signingDomain.State == state.DomainPending && !t.signingDomain.Misconfigured && pool.Vendor != "" && pool.KeepPendingDomains && !slices.ContainsFunc(t.checkedRecords(), func(r checkedRecord) bool {
		return r.Status == state.StatusFound || r.Status == state.StatusWrong
	})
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
	if len(t.lastDNSCheck.Notes) > 0 {
		if problem, remedy := i18n.English().FormatProblemAndRemedy(t.lastDNSCheck.Notes[0]); remedy != "" {
			return request.Diagnosisf("customer_dns_unreachable", api.ResponsibleCustomer, remedy, "%s", problem)
		}
	}
	detail := ""
	if len(t.lastDNSCheck.UnreachableNameservers) > 0 {
		detail = ": " + t.lastDNSCheck.UnreachableNameservers[0]
	}
	return request.Diagnosisf("customer_dns_unreachable", api.ResponsibleCustomer, "If this lasts more than an hour, the customer should contact their DNS provider. For details, run: authd check --external "+zoneName,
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
	action := cmp.Or(r.Advice.Text, t.addRecordRemedy(r.CustomerRecord))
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

// addRecordRemedy returns the instruction to the customer to add r.
func (t *mailTrace) addRecordRemedy(r state.CustomerRecord) string {
	if text := t.signingDomain.KeyTXTValue(r, t.ring); t.signingDomain.UsesOnlyTXTKeys() && text != "" {
		r.Type, r.Value = "TXT", text
	}
	return fmt.Sprintf("Add a %s record with the name %s and the value %s", r.Type, r.Owner.Host(), r.Value)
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
func (e *mailEvaluator) diagnoseUnverified(t *mailTrace) *api.Diagnosis {
	name := t.signingDomain.Name.Host()
	unproven := t.signingDomain.KeyRecordsLackOwnershipProof()
	reason := "its records do not prove that tenant " + t.signingDomain.Tenant + " controls it"
	if t.freshDNSReport != nil {
		next, results, _ := t.st.Apply(t.st.Index()+1, []state.Entry{{At: e.now().Unix(), Command: t.freshDNSReport.Command()}})
		if r := results[0].Rejection; r != nil {
			return request.Diagnosisf("domain_conflict", api.ResponsibleOperator, "Find out which of the two tenants the customer wants to use, and delete the other tenant's domain.",
				"The records exist, but %s cannot be verified: %s.", name, r.Message)
		}
		d, ok := next.Domain(t.signingDomain.ID)
		unproven = !ok || !next.CanSign(d)
		if len(t.freshDNSReport.Notes) > 0 {
			reason = strings.TrimSuffix(t.freshDNSReport.Notes[0].Text, ".")
		}
	}
	if unproven {
		return request.Diagnosisf("not_verified", api.ResponsibleOperator, "To see the status of each record, run: authd check "+name, "%s cannot be verified: %s.", name, reason)
	}
	return request.Diagnosisf("verification_pending", api.ResponsibleNone, "Wait a few minutes, or verify the domain now: authd check --records-only "+name,
		"The records of %s exist, but authd has not marked the domain as verified yet.", name)
}

// checkKey checks that the domain has a signing key and that receivers can find it.
func (e *mailEvaluator) checkKey(ctx context.Context, t *mailTrace) (string, *api.Diagnosis) {
	if problem := e.diagnoseUnresolvable(ctx); problem != nil {
		return "", problem
	}
	name := t.signingDomain.Name.Host()
	active := t.ring.SigningKeys()
	if len(active) == 0 {
		return "", e.diagnoseNoKey(ctx, t)
	}
	at := request.ClusterTime(t.st, e.now())
	if !t.signingDomain.SignaturesVerifiableAt(t.ring, at) {
		return "", t.diagnoseUnverifiableKey(active[0], at)
	}
	if pool, ok := t.st.PlatformConfig().Pool(t.signingDomain.Pool); ok && signing.VendorUsesOwnKeys(pool.Vendor) {
		return fmt.Sprintf("The mail vendor signs for %s with its own key. authd's key %s is ready in case you switch vendors.", name, t.signingDomain.Selector(active[0])), nil
	}
	message := fmt.Sprintf("Key %s is active for %s", t.signingDomain.Selector(active[0]), name)
	if t.st.Settings().RequiresVerification(t.signingDomain) {
		message += ", and receivers can resolve its record"
	}
	return message + ".", nil
}

// diagnoseNoKey explains what the domain's first key is waiting for.
func (e *mailEvaluator) diagnoseNoKey(ctx context.Context, t *mailTrace) *api.Diagnosis {
	name := t.signingDomain.Name.Host()
	if t.st.AwaitsFirstKey(t.signingDomain) {
		problem := request.Diagnosisf("key_not_generated", api.ResponsibleNone, "Wait. After an import, authd generates the keys one at a time.", "The first key of %s has not been generated yet.", name)
		if e.firstKeyEstimator != nil {
			problem.ExpectedEndAt, _ = e.firstKeyEstimator.expectedAt(ctx, t.st, t.signingDomain)
		}
		return problem
	}
	for _, issue := range e.issues() {
		if issue.Code == "clock_skew" {
			return request.Diagnosisf("clock_skew", api.ResponsibleOperator, "Correct the clock. See \"A clock is wrong\" in docs/runbook.md.", "New keys of %s cannot be activated, because the nodes' clocks disagree%s.", name, t.req.Caller.RedactForTenant(": "+issue.Message))
		}
	}
	view := viewKeys(t.st, t.signingDomain, t.ring)
	e.keyHandler.addNodeBlockers(ctx, t.signingDomain, view)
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
		return request.Diagnosisf("record_missing", api.ResponsibleCustomer, t.addRecordRemedy(records[0]),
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

// diagnoseUnverifiableKey explains why receivers cannot verify signatures of the active key k.
func (t *mailTrace) diagnoseUnverifiableKey(k keys.Key, now int64) *api.Diagnosis {
	selector, name := t.signingDomain.Selector(k), t.signingDomain.Name.Host()
	if at := t.ring.VerifiableAt(k); at > now {
		problem := request.Diagnosisf("old_key_cached", api.ResponsibleNone, "Wait for the caches to expire. Until then, some receivers reject the mail.",
			"Resolvers may still have cached the compromised key that the new key replaced at selector %s.", selector)
		problem.ExpectedEndAt = request.UnixTimeOrNil(at)
		return problem
	}
	action := "For details, run: authd check " + name
	for _, r := range t.signingDomain.CustomerRecords() {
		if r.Purpose == state.PurposeDKIM && strings.HasPrefix(r.Owner.Host(), selector+".") {
			action = t.addRecordRemedy(r)
		}
	}
	return request.Diagnosisf("key_record_missing", api.ResponsibleCustomer, action, "Mail is signed with key %s, whose record is no longer in the customer's DNS.", selector)
}
