package console

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

// A domainPage is the data of the page for one domain.
type domainPage struct {
	api.Domain
	Path                 string
	MailCheckPath        string // the page that diagnoses the domain's mail
	Badge                badge
	Summary              string
	VerificationDisabled bool   // authd does not check the customer's DNS
	PoolPath             string // empty if the token may not see the pool
	Keys                 keyChart
	RotationDays         int // how long each key signs
	Rows                 []recordRow
	Servers              []keyHolderRow
	ServersCaveat        string // why Servers may be incomplete, or ""
	Grants               []api.SendAsGrant
	Tenant               api.Tenant
	History              []eventRow
	NumEvents            int
	CanSupport           bool
	Commands             []command
	CheckResult          checkResult
}

// A checkResult is the message about a DNS check that has just run.
type checkResult struct {
	Class string // "good", "bad" if the check itself failed, or ""
	Text  string
}

type recordRow struct {
	api.Record
	Badge badge
}

// newRecordRow returns the table row for r. It drops the advice for a missing record, because the
// row already shows what to add.
func newRecordRow(r api.Record) recordRow {
	if r.Type != "TXT" {
		r.Value, r.ObservedAnswer = trimTrailingDot(r.Value), trimTrailingDot(r.ObservedAnswer)
	}
	if r.Fix == api.FixAdd {
		r.Advice = ""
	}
	return recordRow{r, recordBadge(&r)}
}

// A keyHolderRow is a mail server that has fetched one of a domain's keys.
type keyHolderRow struct {
	Name, Address string
	Selector      string
	FetchedAt     time.Time
	Badge         badge
	Note          string
}

// keyUsageTimeout is how long the domain page waits for the nodes to report who fetched keys.
// Without it, a node that is down would delay the page for longer.
const keyUsageTimeout = 700 * time.Millisecond

func (req *request) serveDomain() error { return req.renderDomain(nil, checkResult{}) }

// redirectToDomain answers a browser that refreshes the result of a form.
func (req *request) redirectToDomain() error {
	return req.redirect("/domains/" + url.PathEscape(req.r.PathValue("domain")))
}

// serveDNSCheck checks the customer's DNS and shows the domain with the result.
func (req *request) serveDNSCheck() error {
	result, err := req.VerifyDomain(req.ctx, req.r.PathValue("domain"))
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeUpstreamDNSFailure {
		unreachable := &api.Domain{DNSCheck: &api.DNSCheck{LastCheckAt: &req.now, UnreachableSince: &req.now}}
		return req.renderDomain(unreachable, checkResult{"bad", req.formatSentence(p.Detail)})
	}
	if err != nil {
		return err
	}
	return req.renderDomain(&result.Domain, checkResult{ifElse(result.AllRecordsFound, "good", ""), req.formatSentence(result.Detail)})
}

// renderDomain renders the domain's page. observed, if not nil, is the result of a DNS check that
// has just run.
func (req *request) renderDomain(observed *api.Domain, result checkResult) error {
	d, err := req.GetDomain(req.ctx, req.r.PathValue("domain"))
	if err != nil {
		return err
	}
	switch {
	case observed == nil:
	case nameServersDownSince(observed) == nil:
		d.Records = observed.Records
		d.DNSWarnings = observed.DNSWarnings
	case nameServersDownSince(&d) == nil: // the leader has not seen the outage yet
		d.DNSCheck = observed.DNSCheck
	}
	timeline, err := req.GetDomainTimeline(req.ctx, d.ID)
	if err != nil {
		return err
	}
	tenant, err := req.Client.GetTenant(req.ctx, d.Tenant)
	if err != nil {
		return err
	}
	canSign := (d.State == api.DomainVerified || d.State == api.DomainDegraded) && !tenant.Suspended
	names := req.loadTokenNotes()
	p := domainPage{
		Domain: d, Path: "/domains/" + d.ID, MailCheckPath: mailCheckURL(d.Domain, d.Tenant), Badge: domainBadge(d), Keys: newKeyChart(timeline, canSign, req.now),
		RotationDays: int(parseDurationOrZero(timeline.Policy.RotationPeriod) / (24 * time.Hour)), Tenant: tenant, NumEvents: len(timeline.Changes),
		CanSupport: req.canDoSupportTasks(), Commands: domainCommands(d), CheckResult: result,
	}
	p.VerificationDisabled = d.Sending.HasWarning(api.DiagnosisVerificationDisabled) && observed == nil
	p.PoolPath = req.poolPath(d.Pool)
	for _, r := range d.CustomerRecords() {
		if r.Type == "TXT" {
			r.Value = webui.TruncateValue(r.Value)
		}
		row := newRecordRow(r)
		if nameServersDownSince(&d) != nil {
			row.Badge = badge{"wait", "Unknown"}
			row.Advice = ""
		} else if p.VerificationDisabled {
			row.Badge = badge{"wait", "Not checked"}
		}
		p.Rows = append(p.Rows, row)
	}
	if p.Grants, err = req.ListSendAsGrants(req.ctx, d.ID); err != nil {
		return err
	}
	p.Servers, p.ServersCaveat = req.keyHolderRows(d, names)
	p.Summary = p.summarize(req.now)
	if c := d.Compromised; c != nil {
		p.Summary = strings.TrimSpace(describeCompromise(c, req.now) + " " + p.Summary)
	}
	for _, e := range slices.Backward(timeline.Changes) {
		if len(p.History) == 8 {
			break
		}
		p.History = append(p.History, newEventRow(req.now, e, names))
	}
	return req.render("/domains", "domain", p)
}

// summarize returns the text below the page's heading.
func (p *domainPage) summarize(now time.Time) string {
	if p.Sending == nil {
		return p.describeState(now)
	}
	return strings.TrimSpace(p.describeState(now) + " Mail " + p.Sending.Summary() + ".")
}

// describeState describes the domain's most important problem or its next step.
func (p *domainPage) describeState(now time.Time) string {
	d := &p.Domain
	if p.Tenant.Suspended && d.State != api.DomainDeleting {
		return "Tenant " + p.Tenant.Name + " is suspended."
	}
	switch d.State {
	case api.DomainPending:
		return strings.TrimSpace(cmp.Or(describeDomainProblem(d, now), "The customer has not added the records yet.") + " " + pendingDeletionNotice(d, now))
	case api.DomainRecordsLost:
		return describeDomainProblem(d, now) + " Signing has stopped, and resumes once the records are fixed."
	case api.DomainDegraded:
		text := describeDomainProblem(d, now)
		if nameServersDownSince(d) == nil && !d.Unresolvable && slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == api.KeyActive }) {
			text += " Signing stops after three days."
		}
		return text
	case api.DomainDeleting:
		if d.DeleteAt == nil {
			return "The domain is scheduled for deletion, and signing has stopped."
		}
		return "The domain is scheduled for deletion, and signing has stopped. You can restore it until " + formatDayWithTimeIfToday(now, *d.DeleteAt) + "."
	}
	if nameServersDownSince(d) != nil {
		return describeDomainProblem(d, now)
	}
	if problem := localizeTimes(now, p.mailProblem()); problem != "" {
		return problem
	}
	if d.Sending.HasWarning(api.DiagnosisVerificationDisabled) {
		return "DNS checks are disabled for this domain, so it is unknown whether receivers can verify its mail."
	}
	if failure := d.DMARCResults.FailureMessage(); failure != "" {
		return failure
	}
	dnsProblem := describeDomainProblem(d, now)
	switch n := countMissingKeyRecords(*d); {
	case d.RecordNeededForNextKey != nil:
		return "Rotation is blocked until the customer adds the DNS record " + strings.Join(d.RecordNeededForNextKey.CandidateNames, " or ") + ". The current key remains active."
	case n > 0:
		return i18n.FormatCount(n, "record") + " for future keys " + ifElse(n == 1, "is", "are") + " missing, so rotation is limited."
	case slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.HasUnconfirmedFailure() }):
		return "The customer’s DNS has changed, and another DNS check must confirm this before the domain’s state changes. " + dnsProblem
	case dnsProblem != "":
		return dnsProblem
	case len(d.Keys) == 0:
		return "The domain’s first key is being generated."
	case d.Compromised != nil:
		return ""
	}
	for _, k := range d.Keys {
		if k.Stage == api.KeyRetired && k.NextStepDueAt != nil && k.NextStepDueAt.After(now) {
			return "No action needed. The retired key will be revoked " + formatOnDay(now, *k.NextStepDueAt) + "."
		}
	}
	for _, k := range d.Keys {
		if k.Stage == api.KeyStandby && k.NextStep == api.StepActivate && k.NextStepDueAt != nil && k.NextStepDueAt.After(now) {
			return "No action needed. The standby key will be activated " + formatOnDay(now, *k.NextStepDueAt) + "."
		}
	}
	return "No action needed."
}

// mailProblem returns why the domain's mail cannot be sent and how to fix that, or "" if it can be
// sent.
func (p *domainPage) mailProblem() string {
	if p.Sending == nil {
		return ""
	}
	problem := cmp.Or(p.Sending.Problem, firstMailWarning(p.Sending))
	if problem == nil {
		return ""
	}
	return i18n.ToSentence(problem.Message) + " " + i18n.ToSentence(problem.Remedy)
}

// pendingDeletionNotice returns a sentence that says when a pending domain will be deleted, or ""
// if it will not.
func pendingDeletionNotice(d *api.Domain, now time.Time) string {
	if d.State != api.DomainPending || d.DeleteAt == nil {
		return ""
	}
	return "Unless the records are added, the domain will be deleted " + formatOnDay(now, *d.DeleteAt) + "."
}

func ifElse(cond bool, yes, no string) string {
	if cond {
		return yes
	}
	return no
}

// keyHolderRows returns the mail servers that have a key of d, each with the latest key that it is
// known to have fetched. caveat explains why the list may be incomplete or outdated, and is
// otherwise empty.
func (req *request) keyHolderRows(d api.Domain, names tokenNotesByID) (rows []keyHolderRow, caveat string) {
	ctx, cancel := context.WithTimeout(req.ctx, keyUsageTimeout)
	defer cancel()
	details := make([]api.KeyDetail, len(d.Keys))
	errs := make([]error, len(d.Keys))
	var wg sync.WaitGroup
	for i, k := range d.Keys {
		if k.Stage == api.KeyActive || k.Stage == api.KeyRetired {
			wg.Go(func() { details[i], errs[i] = req.GetKey(ctx, d.ID, k.Selector) })
		}
	}
	wg.Wait()
	latest := map[api.Signer]keyHolderRow{}
	var missing []string
	mayHaveNewerKey := false // fetches of the active key may have been missed
	for i, detail := range details {
		if errs[i] != nil {
			missing = append(missing, "some nodes")
		}
		missing = append(missing, detail.Usage.UnreachableNodes...)
		if errs[i] != nil || detail.Usage.SignersIncomplete {
			caveat = "a node lost its usage data, for example in a crash"
			mayHaveNewerKey = mayHaveNewerKey || d.Keys[i].Stage == api.KeyActive
		}
	}
	for _, detail := range details {
		for _, s := range detail.Usage.Signers {
			isRetired := detail.Stage == api.KeyRetired
			if s.LastFetchedAt == nil || s.Name == "" && s.LastFetchedAt.Before(latest[s.Signer].FetchedAt) {
				continue
			}
			if _, listed := latest[s.Signer]; s.Name != "" && (!s.MayUseKey() || listed && !isRetired) {
				continue // a named server reports the key it uses, which overrides its fetches
			}
			row := keyHolderRow{Name: ifElse(s.Name != "", s.Name, names.actorName(s.TokenID)), Address: s.Address, Selector: detail.Selector, FetchedAt: *s.LastFetchedAt, Badge: badge{"good", "Current key"}}
			if isRetired {
				row.Badge = badge{"wait", "Old key"}
				if detail.NextStepDueAt != nil && detail.NextStepDueAt.After(req.now) {
					row.Note = "Will be revoked " + formatOnDay(req.now, *detail.NextStepDueAt)
				}
				if mayHaveNewerKey {
					row.Badge = badge{"wait", "Unknown"}
					row.Note = "May have fetched a newer key"
				}
			}
			latest[s.Signer] = row
		}
	}
	for _, row := range latest {
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b keyHolderRow) int { return strings.Compare(a.Name+a.Address, b.Name+b.Address) })
	if len(missing) > 0 {
		slices.Sort(missing)
		caveat = joinWithAnd(slices.Compact(missing)) + " did not report key usage"
	}
	return rows, caveat
}

// A historyPage is the data of the page that lists a domain's retained events.
type historyPage struct {
	Name, Path string
	Events     []eventRow
	Complete   bool
}

func (req *request) serveDomainHistory() error {
	timeline, err := req.GetDomainTimeline(req.ctx, req.r.PathValue("domain"))
	if err != nil {
		return err
	}
	names := req.loadTokenNotes()
	p := historyPage{Name: timeline.Domain, Path: "/domains/" + timeline.DomainID, Complete: timeline.HasFullHistory}
	for _, e := range slices.Backward(timeline.Changes) {
		if len(p.Events) == 1000 {
			p.Complete = false
			break
		}
		p.Events = append(p.Events, newEventRow(req.now, e, names))
	}
	return req.render("/domains", "history", p)
}
