package connector

import (
	"context"
	"errors"
	"strings"
	"time"

	"authd/api"
)

// An accountError is a problem with the whole account at a vendor. Customers cannot fix it.
type accountError struct {
	problemCode   string // a problem code of api.VendorAccountStatus
	vendorMessage string // the vendor's own error text
}

// accountProblemsBySeverity lists the account problems, the most severe first.
var accountProblemsBySeverity = []string{api.AccountAccessKeyRejected, api.AccountUnreachable, api.AccountSuspended, api.AccountMissingPermission, api.AccountDomainLimitReached, api.AccountTooManyNewKeys, api.AccountSandbox}

// Error describes the problem and its remedy in the words that authd shows to staff.
func (e *accountError) Error() string {
	summary, remedy := api.DescribeAccountProblem(e.problemCode)
	return "the vendor " + summary + ": " + strings.TrimRight(e.vendorMessage, ". ") + ". " + remedy
}

// An accountHealth tracks the problems that affect a whole vendor account. Only the reconciler's
// goroutine uses it.
type accountHealth struct {
	statusKnown bool // the vendor has answered, or has been unreachable for outageGracePeriod
	// outage is the reason why the vendor accepts no calls at all, or nil. During an outage, the
	// connector only probes the account.
	outage       *accountError
	outageSince  time.Time
	probeBackoff time.Duration // delay between probes while the vendor is unreachable
	// blockedCalls holds the kinds of call that the vendor rejects for all domains.
	blockedCalls map[vendorCallKind]blockedCall
	nextProbeAt  time.Time // when to probe the account again
}

// A vendorCallKind identifies a vendor operation. Credentials may permit one kind of call but not
// another.
type vendorCallKind string

const (
	callCheckAccount   vendorCallKind = "account"
	callListDomains    vendorCallKind = "list"
	callGetDomain      vendorCallKind = "read"
	callCreateDomain   vendorCallKind = "create"
	callInstallKey     vendorCallKind = "install"
	callSetBounceHost  vendorCallKind = "bounce"
	callPublishRecords vendorCallKind = "publish" // a call to authd that publishes a ownKeyVendor's records
)

type blockedCall struct {
	*accountError
	retryAt time.Time // when one domain may try the call again
}

const (
	// accountCheckInterval is how often a healthy account is probed, and
	// unhealthyAccountCheckInterval how often an account with a problem is.
	accountCheckInterval, unhealthyAccountCheckInterval = 5 * time.Minute, time.Minute
	// credentialRetryInterval is the delay after rejected credentials, and after a probe or listing
	// that was rate limited.
	credentialRetryInterval = 10 * time.Second
	// outageGracePeriod is how long a vendor must be unreachable before that is reported to authd.
	// Short interruptions are common.
	outageGracePeriod = 30 * time.Second
	// blockedCallTTL is how long a blocked call still counts as a problem after its retry was due.
	blockedCallTTL = 10 * time.Minute
)

// recordCall updates the account's health with the result of a call.
func (a *accountHealth) recordCall(call vendorCallKind, err error, now time.Time) {
	problem, isAccountErr := errors.AsType[*accountError](err)
	answered := isAccountErr || err == nil || errors.Is(err, errVendorRejected) || errors.Is(err, errDomainNotFound) || errors.Is(err, errDomainExists) || errors.Is(err, errRateLimited)
	switch {
	case isAccountErr && problem.problemCode == api.AccountAccessKeyRejected:
		if a.outage == nil || a.outage.problemCode != problem.problemCode {
			a.outage, a.outageSince = problem, now
		}
		a.statusKnown = true
		a.nextProbeAt = now.Add(credentialRetryInterval)
		return
	case !answered:
		if a.outage == nil || a.outage.problemCode != api.AccountUnreachable {
			a.outage = &accountError{api.AccountUnreachable, rootCause(err)}
			a.outageSince = now
			a.probeBackoff = time.Second
		} else {
			a.probeBackoff = min(2*a.probeBackoff, maxBackoff)
		}
		a.statusKnown = a.statusKnown || now.Sub(a.outageSince) >= outageGracePeriod
		a.nextProbeAt = now.Add(a.probeBackoff)
		return
	}
	a.outage = nil
	if errors.Is(err, errRateLimited) {
		// Throttling reveals nothing about the account's status.
		if call == callCheckAccount {
			a.nextProbeAt = now.Add(credentialRetryInterval)
		}
		return
	}
	a.statusKnown = true
	if !isAccountErr {
		delete(a.blockedCalls, call)
	} else {
		if prev, ok := a.blockedCalls[call]; ok && prev.problemCode == problem.problemCode {
			problem = prev.accountError // keep the first message, because each names a different domain
		}
		a.blockedCalls[call] = blockedCall{problem, now.Add(unhealthyAccountCheckInterval)}
	}
	if call == callCheckAccount {
		a.nextProbeAt = now.Add(accountCheckInterval)
	}
	if len(a.blockedCalls) > 0 && a.nextProbeAt.After(now.Add(unhealthyAccountCheckInterval)) {
		a.nextProbeAt = now.Add(unhealthyAccountCheckInterval)
	}
}

// checkBlocked returns the error with which the vendor rejects call for all domains, or nil if the
// call is allowed or due for a retry. Domains never retry a blocked key installation, because each
// attempt would first announce the domain as not ready. [reconciler.probeAccount] retries it
// instead.
func (a *accountHealth) checkBlocked(call vendorCallKind, now time.Time) error {
	if r, ok := a.blockedCalls[call]; ok && (call == callInstallKey || now.Before(r.retryAt)) {
		return r.accountError
	}
	return nil
}

// worstProblem returns the account's most severe current problem, or nil if it has none.
func (a *accountHealth) worstProblem(now time.Time) *accountError {
	if a.outage != nil && (a.outage.problemCode != api.AccountUnreachable || now.Sub(a.outageSince) >= outageGracePeriod) {
		return a.outage
	}
	for _, p := range accountProblemsBySeverity {
		for _, call := range []vendorCallKind{callCheckAccount, callListDomains, callGetDomain, callCreateDomain, callInstallKey, callSetBounceHost, callPublishRecords} {
			if r, ok := a.blockedCalls[call]; ok && r.problemCode == p && now.Before(r.retryAt.Add(blockedCallTTL)) {
				return r.accountError
			}
		}
	}
	return nil
}

// rootCause returns the text of the innermost error in err, which omits details that change with
// each call.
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

// probeAccount checks the account's status. If key installation is blocked, it also tests that with
// an invalid key for a reserved domain.
func (q *reconciler) probeAccount(ctx context.Context) {
	_ = q.callVendor(ctx, callCheckAccount, q.vendor.checkAccount) // callVendor records the result
	if _, isBlocked := q.health.blockedCalls[callInstallKey]; isBlocked && q.health.outage == nil {
		_ = q.callVendor(ctx, callInstallKey, func(ctx context.Context) error {
			return q.authdKeyVendor.installKey(ctx, reservedProbeDomain, invalidKey())
		})
	}
}

// accountReport returns the account's status as it is reported to authd.
func (q *reconciler) accountReport() api.VendorAccountStatus {
	out := api.VendorAccountStatus{Kind: q.vendorName}
	if p := q.health.worstProblem(time.Now()); p != nil {
		out.Problem, out.Message = p.problemCode, truncateReason(p.vendorMessage)
	}
	return out
}

// handleAccountStatusChange logs when an account problem begins or ends. During an outage the
// vendor keeps signing with the keys that it has, so announced key switches are canceled and their
// domains become ready again.
func (q *reconciler) handleAccountStatusChange(report api.VendorAccountStatus) {
	if report.Problem == q.loggedProblem {
		return
	}
	q.loggedProblem = report.Problem
	if report.Problem == "" {
		q.logger.Info("mail vendor account recovered")
		return
	}
	q.logger.Warn("mail vendor account has a problem", "error", &accountError{report.Problem, report.Message})
	if q.health.outage == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, d := range q.domains {
		if d.State == stateKeySwitchAnnounced && d.cancelKeySwitchAnnouncement() {
			q.domainsToReport[name] = true
		}
	}
}

// A domainListScan is the state of a recurring scan of the vendor's list of domains. The scan
// notices within minutes when the vendor starts or stops sending for a domain, whereas checking
// each domain can take hours.
type domainListScan struct {
	cursor              string          // cursor of the next page, or "" to begin a new scan
	startedAt           time.Time       // when the first page was read
	numPagesRead        int             // number of pages read so far
	canSendByDomain     map[string]bool // for each domain seen so far, whether the vendor sends its mail
	prevCanSendByDomain map[string]bool // canSendByDomain of the last complete scan, or nil
	nextPageAt          time.Time
}

// scanIntervalPerPage is the pause between scans for each page of the list, so that scans use at
// most one call in thirty.
const scanIntervalPerPage = 30 * time.Second

// scanNextPage reads one page of the vendor's list of domains.
func (q *reconciler) scanNextPage(ctx context.Context) {
	scan, start := &q.vendorListScan, time.Now()
	var page []vendorListEntry
	next := ""
	err := q.callVendor(ctx, callListDomains, func(ctx context.Context) (err error) {
		page, next, err = q.vendor.listDomains(ctx, scan.cursor)
		return err
	})
	if errors.Is(err, errRateLimited) {
		scan.nextPageAt = time.Now().Add(credentialRetryInterval)
		return
	}
	if err != nil {
		scan.cursor = ""
		scan.nextPageAt = time.Now().Add(unhealthyAccountCheckInterval)
		return
	}
	if scan.cursor == "" {
		scan.startedAt = start
		scan.numPagesRead = 0
		scan.canSendByDomain = map[string]bool{}
	}
	for _, d := range page {
		scan.canSendByDomain[d.name] = d.canSend
	}
	scan.numPagesRead++
	scan.cursor = next
	if next == "" {
		scan.nextPageAt = time.Now().Add(time.Duration(scan.numPagesRead) * scanIntervalPerPage)
		q.wakeChangedDomains()
		scan.prevCanSendByDomain = scan.canSendByDomain
	}
}

// wakeChangedDomains schedules an immediate check of each domain whose state in the completed scan
// differs from the recorded one.
func (q *reconciler) wakeChangedDomains() {
	scan := &q.vendorListScan
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, d := range q.domains {
		canSend, exists := scan.canSendByDomain[name]
		if len(d.otherConnectorReports) > 0 && !exists {
			// The domain is new in this account, regardless of what other connectors reported.
			d.otherConnectorReports, q.domainsToReport[name] = nil, true
		}
		stopped := d.isReady() && !canSend
		started := !d.isReady() && canSend && scan.prevCanSendByDomain != nil && !scan.prevCanSendByDomain[name]
		if d.listedInFeed && d.State != stateKeySwitchAnnounced && (stopped || started) && d.lastStepAt.Before(scan.startedAt) {
			d.NextCheckAt, d.changedSinceLastStep = time.Time{}, true
		}
	}
}

// truncateReason shortens a vendor's message to the length that authd stores.
func truncateReason(message string) string {
	return strings.ToValidUTF8(message[:min(len(message), maxReasonBytes)], "")
}
