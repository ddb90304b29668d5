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
const mostReason = 300

// notThere is why a domain waits for its turn.
const notThere = "the vendor does not have the domain yet"

// importedReason returns why a domain with an imported key is not ready, and the remedy.
func importedReason(domain string) string {
	return cut("its key was imported, and mail vendors never get imported keys. Replace the key: authd rotate " + domain)
}

// report is what authd has to know of a domain.
func (d *queued) report() api.DomainKeyUsage {
	in := d.inUse()
	if d.imported {
		in.Vendor = &api.VendorStatus{State: api.VendorFailed, Reason: importedReason(d.Domain)}
		return in
	}
	if len(in.Selectors) == 0 && (!d.listed && !d.Published || d.adopt && !d.Managed) {
		return in // the vendor has nothing of authd's
	}
	in.Vendor = &api.VendorStatus{State: api.VendorWaiting, Reason: cut(d.Reason)}
	switch {
	case !d.listed && d.Published:
		in.Vendor.Reason = "the vendor's keys are still in DNS, and nobody keeps them current: the domain is in another pool, or its customer's records are gone"
	case !d.listed:
		in.Vendor.Reason = "authd has no key that signs for the domain now"
	case d.need == needSafeKey:
		in.Vendor.Reason = "the vendor has a key that must not sign any more, and the next one is not there yet"
	case d.ready():
		in.Vendor.State, in.Vendor.Reason = api.VendorReady, ""
	case d.State == stateFailed:
		in.Vendor.State = api.VendorFailed
	case !d.Managed && d.Reason == "":
		in.Vendor.Reason = notThere
	}
	return in
}

// hasNews says whether authd last heard something else. Before the connector has compared a domain, there is nothing to say.
func (d *queued) hasNews() bool { return len(d.others) == 0 && d.reported != textOf(d.report()) }

func textOf(in api.DomainKeyUsage) string {
	text, _ := json.Marshal(in) // never fails
	return string(text)
}

// beat is when authd hears of the connector again, also if there is no news. If a connector is silent, authd says that it does not know
// how domains stand.
type beat struct {
	due      time.Time
	reported api.VendorAccount // what authd heard last of the account
}

// beatTime is how often that is. If authd did not hear it, the connector tries again after beatAgain.
const beatTime, beatAgain = time.Minute, 10 * time.Second

// tellNews tells authd what changed because of the feed, how the account stands, and now and then everything: a node may have lost
// count.
func (q *vendorQueue) tellNews(ctx context.Context) {
	now := time.Now()
	if !q.account.known {
		q.beat.due = now.Add(q.kind.pace)
		return
	}
	account := q.accountNow()
	q.noteAccount(account)
	items := q.unreported(now)
	for some := range slices.Chunk(items, keyclient.MaxReportItems) {
		if err := q.reportDomains(ctx, some...); err != nil {
			q.tellLater(err)
			return
		}
	}
	if len(items) == 0 && (!now.Before(q.beat.due) || account != q.beat.reported && q.beat.reported.Kind != "") {
		_ = q.reportDomains(ctx) // nodes.ask logs it if no node answers
	}
}

// unreported is what authd has not heard of the domains.
func (q *vendorQueue) unreported(now time.Time) (items []api.DomainKeyUsage) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.whole {
		return nil
	}
	if now.Sub(q.reportedAt) >= keyclient.FullReportInterval {
		q.reportedAt = now
		for _, d := range q.all {
			if len(d.others) == 0 {
				items = append(items, d.report())
			}
		}
	} else {
		for name := range q.changed {
			if d := q.all[name]; d.hasNews() {
				items = append(items, d.report())
			}
		}
	}
	clear(q.changed)
	return items
}

// tellLater has everything told in a minute, if there was an error.
func (q *vendorQueue) tellLater(err error) {
	if err != nil {
		q.logger.Warn("authd does not know how all domains stand at the mail vendor", "error", err)
		q.reportedAt = time.Now().Add(lastPause - keyclient.FullReportInterval)
	}
}

// reportDomains tells authd how domains and the account stand, and what is still to do.
func (q *vendorQueue) reportDomains(ctx context.Context, items ...api.DomainKeyUsage) error {
	account := q.accountNow()
	if items == nil {
		items = []api.DomainKeyUsage{}
	}
	if err := q.report(ctx, api.KeyUsageReport{Items: items, Queue: q.left(), Account: &account}); err != nil {
		q.beat = beat{due: time.Now().Add(beatAgain)}
		return fmt.Errorf("telling authd which keys are in use: %w", err)
	}
	q.beat = beat{time.Now().Add(beatTime), account}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, in := range items {
		q.all[in.Domain].reported = textOf(in)
	}
	return nil
}

// stopReportTimeout limits the last report before the connector exits.
const stopReportTimeout = 2 * time.Second

// tellStopped tells authd that nobody gives the vendor keys from now on. Without it, authd would notice that after five minutes.
func (q *vendorQueue) tellStopped(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stopReportTimeout)
	defer cancel()
	account := q.accountNow()
	account.Problem, account.Message = api.ConnectorStopped, ""
	if err := q.report(ctx, api.KeyUsageReport{Items: []api.DomainKeyUsage{}, Account: &account}); err != nil {
		q.logger.Warn("authd does not know that this connector stops", "error", err)
	}
}

// left is what is still to do at the vendor; nil: the connector does not know the domains yet.
func (q *vendorQueue) left() *api.VendorQueue {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.whole {
		return nil
	}
	out, calls := &api.VendorQueue{DoneAt: time.Now()}, 0
	for _, d := range q.all {
		if n := d.calls(); n > 0 {
			out.Domains++
			calls += n
		}
	}
	if calls > 0 {
		out.DoneAt = out.DoneAt.Add(max(time.Duration(calls)*max(q.each, q.kind.pace), busyCheck))
	}
	return out
}

// calls is how many calls to the vendor a domain needs until it is ready.
func (d *queued) calls() int {
	switch {
	case !d.listed || (d.State == stateFailed || d.KeyRejected) && d.need != needSafeKey: // these wait for somebody
		return 0
	case len(d.others) > 0:
		return 1
	case d.need != needNothing:
		return 2
	case !d.Current.Verified:
		return 1
	}
	return 0
}

// measure notes how long a call took. Pauses count too, because there will be more of them.
func (q *vendorQueue) measure(now time.Time) {
	const share = 16 // of one call in the average
	if !q.worked.IsZero() {
		q.each += (min(now.Sub(q.worked), lastPause) - q.each) / share
	}
	q.worked = now
}
