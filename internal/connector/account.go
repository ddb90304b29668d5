package connector

import (
	"context"
	"errors"
	"strings"
	"time"

	"authd/api"
)

// accountError is a problem of the whole account at a vendor. No customer can do anything about it.
type accountError struct {
	problem string // as api.VendorAccount has it
	message string // the vendor's words
}

// accountProblems are the problems, the worst first.
var accountProblemsBySeverity = []string{api.AccountKeyRejected, api.AccountUnreachable, api.AccountSuspended, api.AccountMissingPermission, api.AccountFull, api.AccountTooManyKeys, api.AccountSandbox}

// Error has the words that staff read at authd.
func (e *accountError) Error() string {
	summary, remedy := api.DescribeAccountProblem(e.problem)
	return "the vendor " + summary + ": " + strings.TrimRight(e.message, ". ") + ". " + remedy
}

// account is how the account at a vendor stands, whatever its domains do. Only the goroutine of the queue uses it.
type accountHealth struct {
	statusKnown bool // the vendor answered once, or has been silent for silentTime
	// closed is why the vendor takes no call at all; nil: it takes calls. Then the connector asks about the account alone.
	outage       *accountError
	outageSince  time.Time     // since when it is closed
	probeBackoff time.Duration // between two questions while the vendor is silent
	// refused are the calls that the vendor refuses for all domains.
	blocked   map[callKind]blockedCall
	nextCheck time.Time // when to ask about the account again
}

// vendorCall is a method of vendor. An access key may have the right for one, and not for another.
type callKind string

const (
	callAccount   callKind = "account"
	callList      callKind = "list"
	callRead      callKind = "read"
	callCreate    callKind = "create"
	callInstall   callKind = "install"
	callSetBounce callKind = "bounce"
	callPublish   callKind = "publish" // authd publishes what a recordVendor wants
)

type blockedCall struct {
	*accountError
	retryAt time.Time // when one domain may try it again
}

const (
	// accountTime is how often the connector asks how the account stands, and troubledTime how often while it has a problem.
	accountCheckInterval, accountRetryInterval = 5 * time.Minute, time.Minute
	// keyTime is how often the connector tries whether there is an access key that works.
	credentialRetryInterval = 10 * time.Second
	// silentTime is how long a vendor does not answer before authd hears of it. Short breaks are usual.
	outageGracePeriod = 30 * time.Second
	// staleTime is for how long a refusal counts that nobody tried again.
	blockedCallTTL = 10 * time.Minute
)

// noteCall notes what a call says of the account.
func (a *accountHealth) recordCall(call callKind, err error, now time.Time) {
	problem, isAccountErr := errors.AsType[*accountError](err)
	answered := isAccountErr || err == nil || errors.Is(err, errRejected) || errors.Is(err, errDomainNotFound) || errors.Is(err, errDomainExists) || errors.Is(err, errRateLimited)
	switch {
	case isAccountErr && problem.problem == api.AccountKeyRejected:
		if a.outage == nil || a.outage.problem != problem.problem {
			a.outage, a.outageSince = problem, now
		}
		a.statusKnown, a.nextCheck = true, now.Add(credentialRetryInterval)
		return
	case !answered:
		if a.outage == nil || a.outage.problem != api.AccountUnreachable {
			a.outage, a.outageSince, a.probeBackoff = &accountError{api.AccountUnreachable, rootCause(err)}, now, time.Second
		} else {
			a.probeBackoff = min(2*a.probeBackoff, maxBackoff)
		}
		a.statusKnown, a.nextCheck = a.statusKnown || now.Sub(a.outageSince) >= outageGracePeriod, now.Add(a.probeBackoff)
		return
	}
	a.outage = nil
	if errors.Is(err, errRateLimited) { // that says nothing of the account
		if call == callAccount {
			a.nextCheck = now.Add(credentialRetryInterval)
		}
		return
	}
	if a.statusKnown = true; !isAccountErr {
		delete(a.blocked, call)
	} else {
		if prev, ok := a.blocked[call]; ok && prev.problem == problem.problem {
			problem = prev.accountError // the vendor names another domain each time
		}
		a.blocked[call] = blockedCall{problem, now.Add(accountRetryInterval)}
	}
	if call == callAccount {
		a.nextCheck = now.Add(accountCheckInterval)
	}
	if len(a.blocked) > 0 && a.nextCheck.After(now.Add(accountRetryInterval)) {
		a.nextCheck = now.Add(accountRetryInterval)
	}
}

// bars says why the vendor refuses a call for all domains, unless it is time to try it again. A domain does not try whether the
// vendor takes another key, because authd would say before that the domain is not ready soon: see askAccount.
func (a *accountHealth) checkBlocked(call callKind, now time.Time) error {
	if r, ok := a.blocked[call]; ok && (call == callInstall || now.Before(r.retryAt)) {
		return r.accountError
	}
	return nil
}

// worst is the gravest problem of the account; nil: it has none.
func (a *accountHealth) worstProblem(now time.Time) *accountError {
	if a.outage != nil && (a.outage.problem != api.AccountUnreachable || now.Sub(a.outageSince) >= outageGracePeriod) {
		return a.outage
	}
	for _, p := range accountProblemsBySeverity {
		for _, call := range []callKind{callAccount, callList, callRead, callCreate, callInstall, callSetBounce, callPublish} {
			if r, ok := a.blocked[call]; ok && r.problem == p && now.Before(r.retryAt.Add(blockedCallTTL)) {
				return r.accountError
			}
		}
	}
	return nil
}

// lastWords is the cause of an error, without what changes with each call.
func rootCause(err error) string {
	if code, message := awsErrorCode(err); code != "" {
		return strings.TrimSuffix(code+": "+message, ": ")
	}
	for {
		next := errors.Unwrap(err)
		if next == nil {
			return err.Error()
		}
		err = next
	}
}

// askAccount asks the vendor how the account stands. If the vendor took no keys, the connector tries one that is none, for a domain that
// nobody can have.
func (q *reconciler) probeAccount(ctx context.Context) {
	_ = q.callVendor(ctx, callAccount, q.vendor.checkAccount) // it is noted there
	if _, isBlocked := q.account.blocked[callInstall]; isBlocked && q.account.outage == nil {
		_ = q.callVendor(ctx, callInstall, func(ctx context.Context) error { return q.keyVendor.installKey(ctx, probeDomain, invalidKey()) })
	}
}

// accountNow is what authd hears of the account.
func (q *reconciler) accountReport() api.VendorAccount {
	out := api.VendorAccount{Kind: q.vendorName}
	if p := q.account.worstProblem(time.Now()); p != nil {
		out.Problem, out.Message = p.problem, truncateReason(p.message)
	}
	return out
}

// noteAccount logs a problem when it begins and when it ends. While the vendor takes no calls, it signs on with the keys that it
// has. So what was announced does not happen, and these domains are ready.
func (q *reconciler) handleAccountChange(report api.VendorAccount) {
	if report.Problem == q.loggedProblem {
		return
	}
	if q.loggedProblem = report.Problem; report.Problem == "" {
		q.logger.Info("the account at the mail vendor works again")
		return
	}
	q.logger.Warn("the account at the mail vendor has a problem", "error", &accountError{report.Problem, report.Message})
	if q.account.outage == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, d := range q.domains {
		if d.State == stateAnnounced && d.cancelAnnouncement() {
			q.changed[name] = true
		}
	}
}

// watched is the vendor's list of domains, as the connector reads it again and again. So it notices within minutes if the vendor begins or
// stops to send for a domain. To check each domain can take hours.
type domainListScan struct {
	cursor      string          // the place of the next page; empty: a new list begins
	startedAt   time.Time       // when the first page was read
	pages       int             // that were read
	canSend     map[string]bool // whether the vendor sends for a domain, for each that it has
	prevCanSend map[string]bool // the same of the last whole list; nil: there is none
	nextPageAt  time.Time       // when to read the next page
}

// watchTime is how often to read the list, for each page that it has. So this takes one call in thirty at most.
const scanIntervalPerPage = 30 * time.Second

// watch reads one page.
func (q *reconciler) scanNextPage(ctx context.Context) {
	scan, start := &q.scan, time.Now()
	var page []listedDomain
	next := ""
	err := q.callVendor(ctx, callList, func(ctx context.Context) (err error) {
		page, next, err = q.vendor.listDomains(ctx, scan.cursor)
		return err
	})
	if errors.Is(err, errRateLimited) {
		scan.nextPageAt = time.Now().Add(credentialRetryInterval)
		return
	}
	if err != nil {
		scan.cursor, scan.nextPageAt = "", time.Now().Add(accountRetryInterval)
		return
	}
	if scan.cursor == "" {
		scan.startedAt, scan.pages, scan.canSend = start, 0, map[string]bool{}
	}
	for _, d := range page {
		scan.canSend[d.name] = d.canSend
	}
	scan.pages++
	if scan.cursor = next; next == "" {
		scan.nextPageAt = time.Now().Add(time.Duration(scan.pages) * scanIntervalPerPage)
		q.wakeChangedDomains()
		scan.prevCanSend = scan.canSend
	}
}

// compareList finds the domains that stand differently than the connector knows. Their turn comes at once.
func (q *reconciler) wakeChangedDomains() {
	scan := &q.scan
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, d := range q.domains {
		canSend, exists := scan.canSend[name]
		if len(d.otherAccounts) > 0 && !exists { // so it is new here, whatever other connectors say of their accounts
			d.otherAccounts, q.changed[name] = nil, true
		}
		stopped, started := d.isReady() && !canSend, !d.isReady() && canSend && scan.prevCanSend != nil && !scan.prevCanSend[name]
		if d.listed && d.State != stateAnnounced && (stopped || started) && d.lastStepAt.Before(scan.startedAt) {
			d.NextCheck, d.needsAttention = time.Time{}, true
		}
	}
}

// cut shortens a vendor's words to what authd keeps.
func truncateReason(message string) string {
	return strings.ToValidUTF8(message[:min(len(message), maxReasonBytes)], "")
}
