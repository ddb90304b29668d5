package connector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/internal/keyclient"
)

// vendorQueue makes the domains at a mail vendor match what authd says. It takes one domain after the other, and compares what
// authd says now with what the vendor has. So it also recovers after a connector was killed, after the vendor was down, and if another
// connector works for the same account.
//
// A vendor keeps a key until it gets another one. From the call until the vendor has found the new key's record, both keys
// are in use, and authd hears that. If the record is not found in time, the old key goes back, unless it was stolen.
//
// Nothing is deleted at the vendor, and nothing is changed that authd did not make there.
//
// This file decides whose turn it is. next.go decides what to do for that domain, and step.go does it. update.go
// notes what authd wants, account.go asks how the account stands, and report.go tells authd.
type reconciler struct {
	reconcilerConfig
	spec         vendorSpec
	keyVendor    keyVendor    // vendor, if it is one
	recordVendor recordVendor // vendor, if it is one

	account       accountHealth
	scan          domainListScan
	loggedProblem string // the account's problem that was logged last

	lastCallAt      time.Time     // the last call to the vendor
	lastAnswerAt    time.Time     // the last call that the vendor answered; zero: there was nothing to do since
	avgCallDuration time.Duration // how long one call took lately, with the wait before it
	backoff         time.Duration // after an error
	backoffUntil    time.Time     // when the pause ends
	degraded        bool          // the vendor did not answer a call, or refused a key, and has taken none since
	reportedAt      time.Time     // when authd last heard of all domains
	heartbeat       heartbeatState
	wake            chan struct{}

	mu                   sync.Mutex // guards what follows
	domains              map[string]*domainEntry
	numArrivals          int            // counts the domains that were new
	recentArrivals       arrivalCounter // those that were new lately
	recentUsage          fairqueue.RecentUsage
	arrivalsByRegistered map[string]int  // counts the new names by the registered domain that they are in
	listing              map[string]bool // the domains of a list that is not complete; nil: there is none
	listComplete         bool            // a list was complete since the connector started
	changed              map[string]bool // domains that stand differently because of the feed; authd has not heard it yet
}

// vendorConfig is what a queue needs.
type reconcilerConfig struct {
	nodes      *keyclient.FailoverClient // that it follows
	name       string                    // of the account: authd knows the account by it
	vendorName string                    // a key of vendors
	vendor     vendor
	store      *domainStore
	logger     *slog.Logger
	// signing asks authd how to sign mail From: a domain now.
	fetchKeys   func(ctx context.Context, from string) (api.SigningDocument, error)
	reportUsage func(ctx context.Context, in api.KeyUsageReport) error
	// publish has authd publish the records that a recordVendor wants.
	publish func(ctx context.Context, domain string, in api.VendorRecords, options ...api.Option) error
	// adopt are the domains that the connector may change although authd did not make them at the vendor.
	adoptDomains map[string]bool
}

// queued is a domain in the queue.
type domainEntry struct {
	domainRecord
	listed bool // authd has keys for it
	// imported is set, and listed is not, while the domain signs with an imported key. Other
	// domains may share that key, so the vendor never gets it.
	imported bool
	// delegated says that authd can publish all kinds of records in it, and not only a key.
	delegated       bool
	adoptable       bool // the connector may take it over, and the vendor signs with a key of its own until then
	needsAttention  bool // authd said something of it
	need            keyNeed
	feedFingerprint string    // the keys that the feed named last, as keyclient.FeedFingerprint tells them
	version         int       // counts what authd said of it
	siblingIndex    int       // how many names of its registered domain were new before it
	arrivalSeq      int       // its number among all new domains
	burstIndex      int       // how many were new in the same minute before it
	lastStepAt      time.Time // its last turn
	lastReport      string    // what authd heard of it last
	// others is what the connectors of other accounts said of a domain of which this connector knows nothing. One of them may work for the
	// same account. Until the first turn, nobody knows how the domain stands here, and authd hears nothing of it.
	otherAccounts []api.VendorKeys
}

// need is what a vendor lacks for a domain.
type keyNeed uint8

const (
	needNothing      keyNeed = iota
	needKey                  // the key that signs now
	needEmergencyKey         // the same, and the key that the vendor has may be stolen
)

func openReconciler(cfg accountConfig, keyFile string, n *keyclient.FailoverClient, logger *slog.Logger) (*reconciler, error) {
	v, err := vendorSpecs[cfg.Vendor].open(&cfg)
	if err != nil {
		return nil, err
	}
	c := reconcilerConfig{nodes: n, name: cfg.Name, vendorName: cfg.Vendor, vendor: v, logger: logger.With("account", cfg.Name), reportUsage: n.ReportKeyUsage, publish: n.PublishRecords, adoptDomains: map[string]bool{}}
	for _, name := range cfg.Adopt {
		c.adoptDomains[name] = true
	}
	c.fetchKeys = func(ctx context.Context, from string) (api.SigningDocument, error) {
		s, err := n.SigningKeys(ctx, "", from)
		if !cfg.BounceHost {
			s.BounceHost = ""
		}
		return s, err
	}
	if c.store, err = openDomainStore(cfg.Dir, keyFile); err != nil {
		return nil, err
	}
	return newReconciler(c, vendorSpecs[cfg.Vendor])
}

// newVendorQueue continues with what is on the disk.
func newReconciler(c reconcilerConfig, spec vendorSpec) (*reconciler, error) {
	r := &reconciler{
		reconcilerConfig: c, spec: spec, account: accountHealth{blocked: map[callKind]blockedCall{}},
		wake: make(chan struct{}, 1), recentUsage: fairqueue.RecentUsage{}, arrivalsByRegistered: map[string]int{}, changed: map[string]bool{},
	}
	r.keyVendor, _ = c.vendor.(keyVendor)
	r.recordVendor, _ = c.vendor.(recordVendor)
	var err error
	if r.domains, err = c.store.load(); err != nil {
		return nil, fmt.Errorf("reading %s: %w", c.store.dir.Path, err)
	}
	r.recordLoadedArrivals()
	return r, nil
}

const (
	// confirmTime is how long a vendor may take to find a new key's record. Then the old key goes back.
	verificationTimeout = 6 * time.Hour
	// refusedTime is how long the vendor does not get that new key again.
	failedKeyCooldown = 24 * time.Hour
	// The connector checks a domain that is not ready again after firstCheck, and then less and less often, but at least every lastCheck.
	minCheckInterval, maxCheckInterval = 10 * time.Second, time.Hour
	// busyCheck is the first check of a new key's record if many domains wait. An earlier check would often find nothing, and
	// each check delays another call.
	busyCheckDelay = 5 * time.Minute
	// noticeTime is how long authd knows in advance that the vendor will not sign for a while, because it gets another key. So the
	// platform has time to hold back mail, or to send it through another vendor.
	announcementPeriod = 30 * time.Second
	// mostAnnounced is how many domains can be in that time at once. With fewer, the connector would sometimes have no key to install.
	maxAnnounced = 40
	// mostTried is the same while the vendor accepts no keys. It still signs with the old ones, so one domain is enough to notice when
	// it accepts keys again.
	maxAnnouncedWhenDegraded = 1
	// readyCheck is the longest time until a domain that is ready is compared again. With few domains, it is shorter: the connector checks
	// one of them every readyShare.
	maxReadyInterval, readyIntervalPerDomain = 24 * time.Hour, 30 * time.Second
	// soonestReady is the shortest time until then.
	minReadyInterval = 10 * time.Minute
	// refusedCheck is when to try again what a vendor refused.
	rejectedRetryInterval = time.Hour
	// vendorTime bounds one call.
	vendorCallTimeout = 30 * time.Second
	// lastPause bounds the pause while a vendor, or authd, does not answer.
	maxBackoff = time.Minute
)

// run works until ctx ends.
func (r *reconciler) run(ctx context.Context) {
	for ctx.Err() == nil {
		r.sendReports(ctx)
		task, wait := r.nextTask()
		if task != nil {
			task(ctx)
			continue
		}
		select {
		case <-r.wake:
		case <-time.After(min(wait, time.Until(r.heartbeat.due))):
		case <-ctx.Done():
		}
	}
}

// next decides what to do now; nil: nothing for a while. The account comes first, because all else depends on it.
func (r *reconciler) nextTask() (task func(context.Context), wait time.Duration) {
	now := time.Now()
	if !now.Before(r.account.nextCheck) {
		return r.probeAccount, 0
	}
	wait = r.account.nextCheck.Sub(now)
	if r.account.outage != nil || !r.account.statusKnown {
		return nil, wait
	}
	if now.Before(r.backoffUntil) {
		return nil, min(wait, r.backoffUntil.Sub(now))
	}
	if !now.Before(r.scan.nextPageAt) && r.countListed(func(d *domainEntry) bool { return d.Managed || len(d.otherAccounts) > 0 }) > 0 {
		return r.scanNextPage, 0
	}
	name, domainWait := r.pickDomain()
	if name != "" {
		return func(ctx context.Context) { r.reconcileDomain(ctx, name) }, 0
	}
	r.lastAnswerAt = time.Time{}
	return nil, min(wait, domainWait)
}

// first is the domain whose turn it is; empty: none for a while. Registered domains take turns with their new names: anybody may
// have thousands of names below one.
func (r *reconciler) pickDomain() (name string, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, wait := time.Now(), maxBackoff
	var best *domainEntry
	announced := 0
	for _, d := range r.domains {
		if d.listed && d.State == stateAnnounced {
			announced++
		}
	}
	limit := maxAnnounced
	if r.degraded {
		limit = maxAnnouncedWhenDegraded
	}
	capacity := r.accountCapacity()
	for _, d := range r.domains {
		if !d.listed || !r.listComplete || r.failIfOverQuota(d, capacity) || r.account.checkBlocked(d.likelyNextCall(), now) != nil || r.account.checkBlocked(callPublish, now) != nil {
			continue
		}
		if until := d.NextCheck.Sub(now); until > 0 && !d.isUrgent() {
			wait = min(wait, until)
			continue
		}
		if announced >= limit && d.need == needKey && r.switchInterruptsSigning(&d.domainRecord) {
			continue
		}
		if best == nil || r.hasPriority(d, best, now) {
			best = d
		}
	}
	if best == nil {
		return "", wait
	}
	r.recentUsage.Record(best.RegisteredDomain, now)
	return best.Domain, 0
}

// hurries says whether a domain's turn comes earlier than planned, because authd said something of it. What was announced has
// to wait all the same, unless the vendor's key may be stolen.
func (d *domainEntry) isUrgent() bool {
	return d.needsAttention && (d.State != stateAnnounced || d.need == needEmergencyKey)
}

// nextCall is the call to the vendor with which a domain's turn most likely begins.
func (d *domainEntry) likelyNextCall() callKind {
	switch {
	case !d.Managed && len(d.otherAccounts) == 0:
		return callCreate
	case d.Managed && d.need != needNothing:
		return callInstall
	}
	return callRead
}

// before says whether a domain comes before another one. No registered domain takes more than its share from the others. Of the
// domains that wait for their first mail, the newest comes first: somebody who has just added a domain waits for it, and an import of
// thousands takes hours anyway.
func (r *reconciler) hasPriority(a, b *domainEntry, now time.Time) bool {
	if over := r.recentUsage.OverQuota(a.RegisteredDomain, now); over != r.recentUsage.OverQuota(b.RegisteredDomain, now) {
		return !over
	}
	priorityA := a.priority(r.switchInterruptsSigning(&a.domainRecord))
	if c := cmp.Compare(priorityA, b.priority(r.switchInterruptsSigning(&b.domainRecord))); c != 0 {
		return c < 0
	}
	if priorityA > priorityEmergency && priorityA < priorityAnnounce && a.arrivalSeq != b.arrivalSeq {
		return a.arrivalSeq > b.arrivalSeq
	}
	return cmp.Or(a.NextCheck.Compare(b.NextCheck), cmp.Compare(a.Domain, b.Domain)) < 0
}

// The ranks of domains. Those that wait for their first mail have a rank between the first two: the more names of the same
// registered domain came before, the later.
const (
	priorityEmergency = 0               // the vendor has a key that may be stolen
	priorityAnnounce  = math.MaxInt - 3 // authd has to hear that the next key interrupts the signatures. It takes no call
	priorityMailHeld  = math.MaxInt - 2 // the platform holds back the domain's mail
	priorityRotation  = math.MaxInt - 1 // the vendor still signs with the old key
	priorityLowest    = math.MaxInt     // there is nothing to do, or somebody else has to do it
)

// rank is lower for what is more urgent. gap is what hasGap says.
func (d *domainEntry) priority(interruptsSigning bool) int {
	switch {
	case d.need == needEmergencyKey:
		return priorityEmergency
	case d.State == stateFailed || d.KeyRejected: // anybody may have thousands of these
		return priorityLowest
	case !d.WasReady && len(d.otherAccounts) == 0:
		return priorityEmergency + 1 + d.siblingIndex
	case d.need == needKey && interruptsSigning:
		return priorityAnnounce
	case d.State == stateAnnounced || !d.Current.Verified:
		return priorityMailHeld
	case d.need == needKey:
		return priorityRotation
	}
	return priorityLowest
}

// turn brings one domain a step further, and says when its next turn is.
func (r *reconciler) reconcileDomain(ctx context.Context, name string) {
	r.mu.Lock()
	before := *r.domains[name]
	r.mu.Unlock()
	d := before.domainRecord
	err := r.step(ctx, &d, &before)
	_, isAccountErr := errors.AsType[*accountError](err)
	decided := err == nil || errors.Is(err, errRejected)
	switch {
	case !decided && ctx.Err() != nil:
		return
	case decided:
		r.backoff = 0
		numReady := r.countListed(func(d *domainEntry) bool { return d.isReady() })
		d.scheduleNextCheck(err, time.Now(), r.firstCheckDelay(&before), min(max(time.Duration(numReady)*readyIntervalPerDomain, minReadyInterval), maxReadyInterval))
		d.Reason = d.Reason[:min(len(d.Reason), maxReasonBytes)]
		if d.isReady() != before.isReady() || d.Reason != before.Reason {
			r.logger.Info("a domain at the mail vendor", "domain", name, "ready", d.isReady(), "reason", d.Reason)
		}
		if err := r.store.save(&d); err != nil {
			r.logger.Error("writing what the mail vendor has", "domain", name, "error", err)
		}
	case isAccountErr || r.account.outage != nil: // the account has its own pause
		d.NextCheck = time.Now().Add(minCheckInterval)
	default:
		if r.backoff == 0 {
			r.logger.Warn("waiting for the mail vendor, or for authd", "domain", name, "error", err)
		}
		r.backoff = min(max(2*r.backoff, r.spec.callInterval), maxBackoff)
		r.backoffUntil = time.Now().Add(r.backoff)
		d.NextCheck = time.Now().Add(minCheckInterval) // others may have more luck
		if errors.Is(err, errRateLimited) && !d.isReady() {
			d.Reason = errRateLimited.Error() + ", because other programs call it too: authd tries again"
		}
	}
	r.mu.Lock()
	entry := r.domains[name]
	entry.domainRecord, entry.lastStepAt = d, time.Now()
	if decided {
		entry.otherAccounts = nil
	}
	if entry.version == before.version {
		if entry.needsAttention = false; err == nil && d.State != stateAnnounced {
			entry.need = needNothing
		}
	}
	item, changed := entry.usageReport(), entry.needsReport()
	r.mu.Unlock()
	if changed {
		err := r.reportDomains(ctx, item)
		if r.retryReportOnError(err); err != nil && d.State == stateAnnounced {
			r.withdrawAnnouncement(name)
		}
	}
}

// takeBack forgets an announcement that authd did not hear. The next one gives the platform its time.
func (r *reconciler) withdrawAnnouncement(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.domains[name]
	d.cancelAnnouncement()
	d.NextCheck = time.Now().Add(minCheckInterval)
}

// busy is how long the first check of a new key waits for other domains. A customer who came alone does not wait.
func (r *reconciler) firstCheckDelay(d *domainEntry) time.Duration {
	waiting := r.backlog().Domains
	if !d.WasReady {
		waiting = min(waiting, d.burstIndex)
	}
	return min(time.Duration(waiting)*r.spec.callInterval, busyCheckDelay)
}

// countListed counts the domains that authd has keys for, and that fit.
func (r *reconciler) countListed(match func(*domainEntry) bool) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range r.domains {
		if d.listed && match(d) {
			n++
		}
	}
	return n
}
