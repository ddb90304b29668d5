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
	text    string // the vendor's words
}

// accountProblems are the problems, the worst first.
var accountProblems = []string{api.AccountKeyRejected, api.AccountUnreachable, api.AccountSuspended, api.AccountMissingPermission, api.AccountFull, api.AccountTooManyKeys, api.AccountSandbox}

// Error has the words that staff read at authd.
func (e *accountError) Error() string {
	about, do := api.DescribeAccountProblem(e.problem)
	return "the vendor " + about + ": " + strings.TrimRight(e.text, ". ") + ". " + do
}

// account is how the account at a vendor stands, whatever its domains do. Only the goroutine of the queue uses it.
type account struct {
	known bool // the vendor answered once, or has been silent for silentTime
	// closed is why the vendor takes no call at all; nil: it takes calls. Then the connector asks about the account alone.
	closed *accountError
	since  time.Time     // since when it is closed
	pause  time.Duration // between two questions while the vendor is silent
	// refused are the calls that the vendor refuses for all domains.
	refused map[vendorCall]refusedCall
	next    time.Time // when to ask about the account again
}

// vendorCall is a method of vendor. An access key may have the right for one, and not for another.
type vendorCall string

const (
	callAccount vendorCall = "account"
	callList    vendorCall = "list"
	callRead    vendorCall = "read"
	callCreate  vendorCall = "create"
	callInstall vendorCall = "install"
	callBounce  vendorCall = "bounce"
	callPublish vendorCall = "publish" // authd publishes what a recordVendor wants
)

type refusedCall struct {
	*accountError
	again time.Time // when one domain may try it again
}

const (
	// accountTime is how often the connector asks how the account stands, and troubledTime how often while it has a problem.
	accountTime, troubledTime = 5 * time.Minute, time.Minute
	// keyTime is how often the connector tries whether there is an access key that works.
	keyTime = 10 * time.Second
	// silentTime is how long a vendor does not answer before authd hears of it. Short breaks are usual.
	silentTime = 30 * time.Second
	// staleTime is for how long a refusal counts that nobody tried again.
	staleTime = 10 * time.Minute
)

// noteCall notes what a call says of the account.
func (a *account) noteCall(call vendorCall, err error, now time.Time) {
	problem, ours := errors.AsType[*accountError](err)
	answered := ours || err == nil || errors.Is(err, errRefused) || errors.Is(err, errUnknown) || errors.Is(err, errExists) || errors.Is(err, errBusy)
	switch {
	case ours && problem.problem == api.AccountKeyRejected:
		if a.closed == nil || a.closed.problem != problem.problem {
			a.closed, a.since = problem, now
		}
		a.known, a.next = true, now.Add(keyTime)
		return
	case !answered:
		if a.closed == nil || a.closed.problem != api.AccountUnreachable {
			a.closed, a.since, a.pause = &accountError{api.AccountUnreachable, lastWords(err)}, now, time.Second
		} else {
			a.pause = min(2*a.pause, lastPause)
		}
		a.known, a.next = a.known || now.Sub(a.since) >= silentTime, now.Add(a.pause)
		return
	}
	a.closed = nil
	if errors.Is(err, errBusy) { // that says nothing of the account
		if call == callAccount {
			a.next = now.Add(keyTime)
		}
		return
	}
	if a.known = true; !ours {
		delete(a.refused, call)
	} else {
		if before, is := a.refused[call]; is && before.problem == problem.problem {
			problem = before.accountError // the vendor names another domain each time
		}
		a.refused[call] = refusedCall{problem, now.Add(troubledTime)}
	}
	if call == callAccount {
		a.next = now.Add(accountTime)
	}
	if len(a.refused) > 0 && a.next.After(now.Add(troubledTime)) {
		a.next = now.Add(troubledTime)
	}
}

// bars says why the vendor refuses a call for all domains, unless it is time to try it again. A domain does not try whether the
// vendor takes another key, because authd would say before that the domain is not ready soon: see askAccount.
func (a *account) bars(call vendorCall, now time.Time) error {
	if r, is := a.refused[call]; is && (call == callInstall || now.Before(r.again)) {
		return r.accountError
	}
	return nil
}

// worst is the gravest problem of the account; nil: it has none.
func (a *account) worst(now time.Time) *accountError {
	if a.closed != nil && (a.closed.problem != api.AccountUnreachable || now.Sub(a.since) >= silentTime) {
		return a.closed
	}
	for _, p := range accountProblems {
		for _, call := range []vendorCall{callAccount, callList, callRead, callCreate, callInstall, callBounce, callPublish} {
			if r, is := a.refused[call]; is && r.problem == p && now.Before(r.again.Add(staleTime)) {
				return r.accountError
			}
		}
	}
	return nil
}

// lastWords is the cause of an error, without what changes with each call.
func lastWords(err error) string {
	if code, message := cloudCode(err); code != "" {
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
func (q *vendorQueue) askAccount(ctx context.Context) {
	_ = q.call(ctx, callAccount, q.vendor.account) // it is noted there
	if _, refused := q.account.refused[callInstall]; refused && q.account.closed == nil {
		_ = q.call(ctx, callInstall, func(ctx context.Context) error { return q.keys.install(ctx, nobodys, noKey()) })
	}
}

// accountNow is what authd hears of the account.
func (q *vendorQueue) accountNow() api.VendorAccount {
	out := api.VendorAccount{Kind: q.format}
	if p := q.account.worst(time.Now()); p != nil {
		out.Problem, out.Message = p.problem, cut(p.text)
	}
	return out
}

// noteAccount logs a problem when it begins and when it ends. While the vendor takes no calls, it signs on with the keys that it
// has. So what was announced does not happen, and these domains are ready.
func (q *vendorQueue) noteAccount(now api.VendorAccount) {
	if now.Problem == q.logged {
		return
	}
	if q.logged = now.Problem; now.Problem == "" {
		q.logger.Info("the account at the mail vendor works again")
		return
	}
	q.logger.Warn("the account at the mail vendor has a problem", "error", &accountError{now.Problem, now.Message})
	if q.account.closed == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, d := range q.all {
		if d.State == stateAnnounced && d.goOn() {
			q.changed[name] = true
		}
	}
}

// watched is the vendor's list of domains, as the connector reads it again and again. So it notices within minutes if the vendor begins or
// stops to send for a domain. To check each domain can take hours.
type watched struct {
	next   string          // the place of the next page; empty: a new list begins
	began  time.Time       // when the first page was read
	pages  int             // that were read
	sends  map[string]bool // whether the vendor sends for a domain, for each that it has
	before map[string]bool // the same of the last whole list; nil: there is none
	due    time.Time       // when to read the next page
}

// watchTime is how often to read the list, for each page that it has. So this takes one call in thirty at most.
const watchTime = 30 * time.Second

// watch reads one page.
func (q *vendorQueue) watch(ctx context.Context) {
	w, began := &q.watched, time.Now()
	var page []listedAtVendor
	next := ""
	err := q.call(ctx, callList, func(ctx context.Context) (err error) {
		page, next, err = q.vendor.list(ctx, w.next)
		return err
	})
	if errors.Is(err, errBusy) {
		w.due = time.Now().Add(keyTime)
		return
	}
	if err != nil {
		w.next, w.due = "", time.Now().Add(troubledTime)
		return
	}
	if w.next == "" {
		w.began, w.pages, w.sends = began, 0, map[string]bool{}
	}
	for _, d := range page {
		w.sends[d.name] = d.sends
	}
	w.pages++
	if w.next = next; next == "" {
		w.due = time.Now().Add(time.Duration(w.pages) * watchTime)
		q.compareList()
		w.before = w.sends
	}
}

// compareList finds the domains that stand differently than the connector knows. Their turn comes at once.
func (q *vendorQueue) compareList() {
	w := &q.watched
	q.mu.Lock()
	defer q.mu.Unlock()
	for name, d := range q.all {
		sends, there := w.sends[name]
		if len(d.others) > 0 && !there { // so it is new here, whatever other connectors say of their accounts
			d.others, q.changed[name] = nil, true
		}
		stopped, began := d.ready() && !sends, !d.ready() && sends && w.before != nil && !w.before[name]
		if d.listed && d.State != stateAnnounced && (stopped || began) && d.seen.Before(w.began) {
			d.NextCheck, d.woken = time.Time{}, true
		}
	}
}

// cut shortens a vendor's words to what authd keeps.
func cut(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), mostReason)], "")
}
