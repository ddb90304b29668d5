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
type vendorQueue struct {
	vendorConfig
	kind    vendorKind
	keys    keyVendor    // vendor, if it is one
	records recordVendor // vendor, if it is one

	account account
	watched watched
	logged  string // the account's problem that was logged last

	called     time.Time     // the last call to the vendor
	worked     time.Time     // the last call that the vendor answered; zero: there was nothing to do since
	each       time.Duration // how long one call took lately, with the wait before it
	pause      time.Duration // after an error
	resume     time.Time     // when the pause ends
	doubts     bool          // the vendor did not answer a call, or refused a key, and has taken none since
	reportedAt time.Time     // when authd last heard of all domains
	beat       beat
	news       chan struct{}

	mu      sync.Mutex // guards what follows
	all     map[string]*queued
	came    int   // counts the domains that were new
	crowd   crowd // those that were new lately
	recent  fairqueue.RecentUsage
	below   map[string]int  // counts the new names by the registered domain that they are in
	listing map[string]bool // the domains of a list that is not complete; nil: there is none
	whole   bool            // a list was complete since the connector started
	changed map[string]bool // domains that stand differently because of the feed; authd has not heard it yet
}

// vendorConfig is what a queue needs.
type vendorConfig struct {
	nodes  *keyclient.FailoverClient // that it follows
	name   string                    // of the account: authd knows the account by it
	format string                    // a key of vendors
	vendor vendor
	disk   *vendorDisk
	logger *slog.Logger
	// signing asks authd how to sign mail From: a domain now.
	signing func(ctx context.Context, from string) (api.SigningDocument, error)
	report  func(ctx context.Context, in api.KeyUsageReport) error
	// publish has authd publish the records that a recordVendor wants.
	publish func(ctx context.Context, domain string, in api.VendorRecords, options ...api.Option) error
	// adopt are the domains that the connector may change although authd did not make them at the vendor.
	adopt map[string]bool
}

// queued is a domain in the queue.
type queued struct {
	vendorDomain
	listed bool // authd has keys for it
	// imported is set, and listed is not, while the domain signs with an imported key. Other
	// domains may share that key, so the vendor never gets it.
	imported bool
	// delegated says that authd can publish all kinds of records in it, and not only a key.
	delegated bool
	adopt     bool // the connector may take it over, and the vendor signs with a key of its own until then
	woken     bool // authd said something of it
	need      need
	named     string    // the keys that the feed named last, as keyclient.FeedFingerprint tells them
	news      int       // counts what authd said of it
	nth       int       // how many names of its registered domain were new before it
	came      int       // its number among all new domains
	crowd     int       // how many were new in the same minute before it
	seen      time.Time // its last turn
	reported  string    // what authd heard of it last
	// others is what the connectors of other accounts said of a domain of which this connector knows nothing. One of them may work for the
	// same account. Until the first turn, nobody knows how the domain stands here, and authd hears nothing of it.
	others []api.VendorKeys
}

// need is what a vendor lacks for a domain.
type need uint8

const (
	needNothing need = iota
	needKey          // the key that signs now
	needSafeKey      // the same, and the key that the vendor has may be stolen
)

func openVendorQueue(o accountConfig, keyFile string, n *keyclient.FailoverClient, logger *slog.Logger) (*vendorQueue, error) {
	v, err := vendors[o.Vendor].open(&o)
	if err != nil {
		return nil, err
	}
	c := vendorConfig{nodes: n, name: o.Name, format: o.Vendor, vendor: v, logger: logger.With("account", o.Name), report: n.ReportKeyUsage, publish: n.PublishRecords, adopt: map[string]bool{}}
	for _, name := range o.Adopt {
		c.adopt[name] = true
	}
	c.signing = func(ctx context.Context, from string) (api.SigningDocument, error) {
		s, err := n.SigningKeys(ctx, "", from)
		if !o.BounceHost {
			s.BounceHost = ""
		}
		return s, err
	}
	if c.disk, err = openVendorDisk(o.Dir, keyFile); err != nil {
		return nil, err
	}
	return newVendorQueue(c, vendors[o.Vendor])
}

// newVendorQueue continues with what is on the disk.
func newVendorQueue(c vendorConfig, kind vendorKind) (*vendorQueue, error) {
	q := &vendorQueue{
		vendorConfig: c, kind: kind, account: account{refused: map[vendorCall]refusedCall{}},
		news: make(chan struct{}, 1), recent: fairqueue.RecentUsage{}, below: map[string]int{}, changed: map[string]bool{},
	}
	q.keys, _ = c.vendor.(keyVendor)
	q.records, _ = c.vendor.(recordVendor)
	var err error
	if q.all, err = c.disk.load(); err != nil {
		return nil, fmt.Errorf("reading %s: %w", c.disk.disk.Path, err)
	}
	q.countLoaded()
	return q, nil
}

const (
	// confirmTime is how long a vendor may take to find a new key's record. Then the old key goes back.
	confirmTime = 6 * time.Hour
	// refusedTime is how long the vendor does not get that new key again.
	refusedTime = 24 * time.Hour
	// The connector checks a domain that is not ready again after firstCheck, and then less and less often, but at least every lastCheck.
	firstCheck, lastCheck = 10 * time.Second, time.Hour
	// busyCheck is the first check of a new key's record if many domains wait. An earlier check would often find nothing, and
	// each check delays another call.
	busyCheck = 5 * time.Minute
	// noticeTime is how long authd knows in advance that the vendor will not sign for a while, because it gets another key. So the
	// platform has time to hold back mail, or to send it through another vendor.
	noticeTime = 30 * time.Second
	// mostAnnounced is how many domains can be in that time at once. With fewer, the connector would sometimes have no key to install.
	mostAnnounced = 40
	// mostTried is the same while the vendor accepts no keys. It still signs with the old ones, so one domain is enough to notice when
	// it accepts keys again.
	mostTried = 1
	// readyCheck is the longest time until a domain that is ready is compared again. With few domains, it is shorter: the connector checks
	// one of them every readyShare.
	readyCheck, readyShare = 24 * time.Hour, 30 * time.Second
	// soonestReady is the shortest time until then.
	soonestReady = 10 * time.Minute
	// refusedCheck is when to try again what a vendor refused.
	refusedCheck = time.Hour
	// vendorTime bounds one call.
	vendorTime = 30 * time.Second
	// lastPause bounds the pause while a vendor, or authd, does not answer.
	lastPause = time.Minute
)

// run works until ctx ends.
func (q *vendorQueue) run(ctx context.Context) {
	for ctx.Err() == nil {
		q.tellNews(ctx)
		do, wait := q.next()
		if do != nil {
			do(ctx)
			continue
		}
		select {
		case <-q.news:
		case <-time.After(min(wait, time.Until(q.beat.due))):
		case <-ctx.Done():
		}
	}
}

// next decides what to do now; nil: nothing for a while. The account comes first, because all else depends on it.
func (q *vendorQueue) next() (do func(context.Context), wait time.Duration) {
	now := time.Now()
	if !now.Before(q.account.next) {
		return q.askAccount, 0
	}
	wait = q.account.next.Sub(now)
	if q.account.closed != nil || !q.account.known {
		return nil, wait
	}
	if now.Before(q.resume) {
		return nil, min(wait, q.resume.Sub(now))
	}
	if !now.Before(q.watched.due) && q.countListed(func(d *queued) bool { return d.Managed || len(d.others) > 0 }) > 0 {
		return q.watch, 0
	}
	name, later := q.first()
	if name != "" {
		return func(ctx context.Context) { q.turn(ctx, name) }, 0
	}
	q.worked = time.Time{}
	return nil, min(wait, later)
}

// first is the domain whose turn it is; empty: none for a while. Registered domains take turns with their new names: anybody may
// have thousands of names below one.
func (q *vendorQueue) first() (name string, wait time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	now, wait := time.Now(), lastPause
	var best *queued
	announced := 0
	for _, d := range q.all {
		if d.listed && d.State == stateAnnounced {
			announced++
		}
	}
	most := mostAnnounced
	if q.doubts {
		most = mostTried
	}
	places := q.places()
	for _, d := range q.all {
		if !d.listed || !q.whole || q.noPlace(d, places) || q.account.bars(d.nextCall(), now) != nil || q.account.bars(callPublish, now) != nil {
			continue
		}
		if until := d.NextCheck.Sub(now); until > 0 && !d.hurries() {
			wait = min(wait, until)
			continue
		}
		if announced >= most && d.need == needKey && q.hasGap(&d.vendorDomain) {
			continue
		}
		if best == nil || q.before(d, best, now) {
			best = d
		}
	}
	if best == nil {
		return "", wait
	}
	q.recent.Record(best.RegisteredDomain, now)
	return best.Domain, 0
}

// hurries says whether a domain's turn comes earlier than planned, because authd said something of it. What was announced has
// to wait all the same, unless the vendor's key may be stolen.
func (d *queued) hurries() bool {
	return d.woken && (d.State != stateAnnounced || d.need == needSafeKey)
}

// nextCall is the call to the vendor with which a domain's turn most likely begins.
func (d *queued) nextCall() vendorCall {
	switch {
	case !d.Managed && len(d.others) == 0:
		return callCreate
	case d.Managed && d.need != needNothing:
		return callInstall
	}
	return callRead
}

// before says whether a domain comes before another one. No registered domain takes more than its share from the others. Of the
// domains that wait for their first mail, the newest comes first: somebody who has just added a domain waits for it, and an import of
// thousands takes hours anyway.
func (q *vendorQueue) before(a, b *queued, now time.Time) bool {
	if over := q.recent.OverQuota(a.RegisteredDomain, now); over != q.recent.OverQuota(b.RegisteredDomain, now) {
		return !over
	}
	rank := a.rank(q.hasGap(&a.vendorDomain))
	if c := cmp.Compare(rank, b.rank(q.hasGap(&b.vendorDomain))); c != 0 {
		return c < 0
	}
	if rank > rankStolen && rank < rankAnnounces && a.came != b.came {
		return a.came > b.came
	}
	return cmp.Or(a.NextCheck.Compare(b.NextCheck), cmp.Compare(a.Domain, b.Domain)) < 0
}

// The ranks of domains. Those that wait for their first mail have a rank between the first two: the more names of the same
// registered domain came before, the later.
const (
	rankStolen    = 0               // the vendor has a key that may be stolen
	rankAnnounces = math.MaxInt - 3 // authd has to hear that the next key interrupts the signatures. It takes no call
	rankHeldBack  = math.MaxInt - 2 // the platform holds back the domain's mail
	rankNextKey   = math.MaxInt - 1 // the vendor still signs with the old key
	rankLast      = math.MaxInt     // there is nothing to do, or somebody else has to do it
)

// rank is lower for what is more urgent. gap is what hasGap says.
func (d *queued) rank(gap bool) int {
	switch {
	case d.need == needSafeKey:
		return rankStolen
	case d.State == stateFailed || d.KeyRejected: // anybody may have thousands of these
		return rankLast
	case !d.WasReady && len(d.others) == 0:
		return rankStolen + 1 + d.nth
	case d.need == needKey && gap:
		return rankAnnounces
	case d.State == stateAnnounced || !d.Current.Verified:
		return rankHeldBack
	case d.need == needKey:
		return rankNextKey
	}
	return rankLast
}

// turn brings one domain a step further, and says when its next turn is.
func (q *vendorQueue) turn(ctx context.Context, name string) {
	q.mu.Lock()
	before := *q.all[name]
	q.mu.Unlock()
	d := before.vendorDomain
	err := q.step(ctx, &d, &before)
	_, ofAccount := errors.AsType[*accountError](err)
	decided := err == nil || errors.Is(err, errRefused)
	switch {
	case !decided && ctx.Err() != nil:
		return
	case decided:
		q.pause = 0
		ready := q.countListed(func(d *queued) bool { return d.ready() })
		d.plan(err, time.Now(), q.busy(&before), min(max(time.Duration(ready)*readyShare, soonestReady), readyCheck))
		d.Reason = d.Reason[:min(len(d.Reason), mostReason)]
		if d.ready() != before.ready() || d.Reason != before.Reason {
			q.logger.Info("a domain at the mail vendor", "domain", name, "ready", d.ready(), "reason", d.Reason)
		}
		if err := q.disk.save(&d); err != nil {
			q.logger.Error("writing what the mail vendor has", "domain", name, "error", err)
		}
	case ofAccount || q.account.closed != nil: // the account has its own pause
		d.NextCheck = time.Now().Add(firstCheck)
	default:
		if q.pause == 0 {
			q.logger.Warn("waiting for the mail vendor, or for authd", "domain", name, "error", err)
		}
		q.pause = min(max(2*q.pause, q.kind.pace), lastPause)
		q.resume = time.Now().Add(q.pause)
		d.NextCheck = time.Now().Add(firstCheck) // others may have more luck
		if errors.Is(err, errBusy) && !d.ready() {
			d.Reason = errBusy.Error() + ", because other programs call it too: authd tries again"
		}
	}
	q.mu.Lock()
	now := q.all[name]
	now.vendorDomain, now.seen = d, time.Now()
	if decided {
		now.others = nil
	}
	if now.news == before.news {
		if now.woken = false; err == nil && d.State != stateAnnounced {
			now.need = needNothing
		}
	}
	item, news := now.report(), now.hasNews()
	q.mu.Unlock()
	if news {
		err := q.reportDomains(ctx, item)
		if q.tellLater(err); err != nil && d.State == stateAnnounced {
			q.takeBack(name)
		}
	}
}

// takeBack forgets an announcement that authd did not hear. The next one gives the platform its time.
func (q *vendorQueue) takeBack(name string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	d := q.all[name]
	d.goOn()
	d.NextCheck = time.Now().Add(firstCheck)
}

// busy is how long the first check of a new key waits for other domains. A customer who came alone does not wait.
func (q *vendorQueue) busy(d *queued) time.Duration {
	waiting := q.left().Domains
	if !d.WasReady {
		waiting = min(waiting, d.crowd)
	}
	return min(time.Duration(waiting)*q.kind.pace, busyCheck)
}

// countListed counts the domains that authd has keys for, and that fit.
func (q *vendorQueue) countListed(fits func(*queued) bool) (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range q.all {
		if d.listed && fits(d) {
			n++
		}
	}
	return n
}
