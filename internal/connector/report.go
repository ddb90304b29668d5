package connector

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/internal/keyclient"
)

// mostReason is how much of a vendor's words is kept for each domain, in bytes.
const maxReasonBytes = 300

// notThere is why a domain waits for its turn.
const reasonNotCreated = "the vendor does not have the domain yet"

// importedReason returns why a domain with an imported key is not ready, and the remedy.
func importedReason(domain string) string {
	return truncateReason("its key was imported, and mail vendors never get imported keys. Replace the key: authd rotate " + domain)
}

// report is what authd has to know of a domain.
func (d *domainEntry) usageReport() api.DomainKeyUsage {
	usage := d.keyUsage()
	if d.imported {
		usage.Vendor = &api.VendorStatus{State: api.VendorFailed, Reason: importedReason(d.Domain)}
		return usage
	}
	if len(usage.Selectors) == 0 && (!d.listed && !d.Published || d.adoptable && !d.Managed) {
		return usage // the vendor has nothing of authd's
	}
	usage.Vendor = &api.VendorStatus{State: api.VendorWaiting, Reason: truncateReason(d.Reason)}
	switch {
	case !d.listed && d.Published:
		usage.Vendor.Reason = "the vendor's keys are still in DNS, and nobody keeps them current: the domain is in another pool, or its customer's records are gone"
	case !d.listed:
		usage.Vendor.Reason = "authd has no key that signs for the domain now"
	case d.need == needEmergencyKey:
		usage.Vendor.Reason = "the vendor has a key that must not sign any more, and the next one is not there yet"
	case d.isReady():
		usage.Vendor.State, usage.Vendor.Reason = api.VendorReady, ""
	case d.State == stateFailed:
		usage.Vendor.State = api.VendorFailed
	case !d.Managed && d.Reason == "":
		usage.Vendor.Reason = reasonNotCreated
	}
	return usage
}

// hasNews says whether authd last heard something else. Before the connector has compared a domain, there is nothing to say.
func (d *domainEntry) needsReport() bool {
	return len(d.otherAccounts) == 0 && d.lastReport != encodeReport(d.usageReport())
}

func encodeReport(usage api.DomainKeyUsage) string {
	text, _ := json.Marshal(usage) // never fails
	return string(text)
}

// beat is when authd hears of the connector again, also if there is no news. If a connector is silent, authd says that it does not know
// how domains stand.
type heartbeatState struct {
	due      time.Time
	reported api.VendorAccount // what authd heard last of the account
}

// beatTime is how often that is. If authd did not hear it, the connector tries again after beatAgain.
const heartbeatInterval, heartbeatRetryDelay = time.Minute, 10 * time.Second

// tellNews tells authd what changed because of the feed, how the account stands, and now and then everything: a node may have lost
// count.
func (r *reconciler) sendReports(ctx context.Context) {
	now := time.Now()
	if !r.account.statusKnown {
		r.heartbeat.due = now.Add(r.spec.callInterval)
		return
	}
	account := r.accountReport()
	r.handleAccountChange(account)
	items := r.takePendingReports(now)
	for batch := range slices.Chunk(items, keyclient.MaxReportItems) {
		if err := r.reportDomains(ctx, batch...); err != nil {
			r.retryReportOnError(err)
			return
		}
	}
	if len(items) == 0 && (!now.Before(r.heartbeat.due) || account != r.heartbeat.reported && r.heartbeat.reported.Kind != "") {
		_ = r.reportDomains(ctx) // nodes.ask logs it if no node answers
	}
}

// unreported is what authd has not heard of the domains.
func (r *reconciler) takePendingReports(now time.Time) (items []api.DomainKeyUsage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.listComplete {
		return nil
	}
	if now.Sub(r.reportedAt) >= keyclient.FullReportInterval {
		r.reportedAt = now
		for _, d := range r.domains {
			if len(d.otherAccounts) == 0 {
				items = append(items, d.usageReport())
			}
		}
	} else {
		for name := range r.changed {
			if d := r.domains[name]; d.needsReport() {
				items = append(items, d.usageReport())
			}
		}
	}
	clear(r.changed)
	return items
}

// tellLater has everything told in a minute, if there was an error.
func (r *reconciler) retryReportOnError(err error) {
	if err != nil {
		r.logger.Warn("authd does not know how all domains stand at the mail vendor", "error", err)
		r.reportedAt = time.Now().Add(maxBackoff - keyclient.FullReportInterval)
	}
}

// reportDomains tells authd how domains and the account stand, and what is still to do.
func (r *reconciler) reportDomains(ctx context.Context, items ...api.DomainKeyUsage) error {
	account := r.accountReport()
	if items == nil {
		items = []api.DomainKeyUsage{}
	}
	if err := r.reportUsage(ctx, api.KeyUsageReport{Items: items, Queue: r.backlog(), Account: &account}); err != nil {
		r.heartbeat = heartbeatState{due: time.Now().Add(heartbeatRetryDelay)}
		return fmt.Errorf("telling authd which keys are in use: %w", err)
	}
	r.heartbeat = heartbeatState{time.Now().Add(heartbeatInterval), account}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, item := range items {
		r.domains[item.Domain].lastReport = encodeReport(item)
	}
	return nil
}

// stopReportTimeout limits the last report before the connector exits.
const stopReportTimeout = 2 * time.Second

// tellStopped tells authd that nobody gives the vendor keys from now on. Without it, authd would notice that after five minutes.
func (r *reconciler) reportStopped(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopReportTimeout)
	defer cancel()
	account := r.accountReport()
	account.Problem, account.Message = api.ConnectorStopped, ""
	if err := r.reportUsage(ctx, api.KeyUsageReport{Items: []api.DomainKeyUsage{}, Account: &account}); err != nil {
		r.logger.Warn("authd does not know that this connector stops", "error", err)
	}
}

// left is what is still to do at the vendor; nil: the connector does not know the domains yet.
func (r *reconciler) backlog() *api.VendorQueue {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.listComplete {
		return nil
	}
	out, calls := &api.VendorQueue{DoneAt: time.Now()}, 0
	for _, d := range r.domains {
		if n := d.remainingCalls(); n > 0 {
			out.Domains++
			calls += n
		}
	}
	if calls > 0 {
		out.DoneAt = out.DoneAt.Add(max(time.Duration(calls)*max(r.avgCallDuration, r.spec.callInterval), busyCheckDelay))
	}
	return out
}

// calls is how many calls to the vendor a domain needs until it is ready.
func (d *domainEntry) remainingCalls() int {
	switch {
	case !d.listed || (d.State == stateFailed || d.KeyRejected) && d.need != needEmergencyKey: // these wait for somebody
		return 0
	case len(d.otherAccounts) > 0:
		return 1
	case d.need != needNothing:
		return 2
	case !d.Current.Verified:
		return 1
	}
	return 0
}

// measure notes how long a call took. Pauses count too, because there will be more of them.
func (r *reconciler) recordCallDuration(now time.Time) {
	const smoothing = 16 // of one call in the average
	if !r.lastAnswerAt.IsZero() {
		r.avgCallDuration += (min(now.Sub(r.lastAnswerAt), maxBackoff) - r.avgCallDuration) / smoothing
	}
	r.lastAnswerAt = now
}
