// Package reports counts DMARC aggregate reports and presents the results for each domain.
//
// Reports arrive through the API or, by way of [API.ReceiveMail], over SMTP. The package matches
// them to domains and keys, decides how far to believe them, and proposes the totals. It does not
// parse or authenticate reports, which package dmarc does.
//
// Start with [API]. [ViewDMARCResults] and [ViewKeyDMARCResults] present the stored totals.
package reports

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/prometheus/client_golang/prometheus"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/fairqueue"
	"authd/internal/mail/dkimdiag"
	"authd/internal/mail/dmarc"
	"authd/internal/mail/dmarc/inbox"
	"authd/state"
)

// An API accepts the DMARC reports that receivers send and adds them to the totals of the domains
// that they cover.
type API struct {
	*request.Writer
	lookupTXT     lookupTXTFunc
	limiter       *request.RateLimiter
	ResultCounter *prometheus.CounterVec // counts reports by outcome
	// An attacker can make reports expensive to process, so each queue admits one report at a time.
	// A report passes through authenticationQueue for authentication, and is then parsed in
	// largeReceiverQueue if it is from a large receiver, or else in smallSenderQueue.
	authenticationQueue, largeReceiverQueue, smallSenderQueue *fairqueue.Queue

	storeMessage    func(message []byte) error // nil if messages are not saved
	now             func() time.Time
	lastSaveErrorAt atomic.Int64 // Unix time at which a failure to save was last logged
}

// These limit the size of a report's message and the time spent on it. Sending mail servers wait
// for several minutes.
const (
	maxMessageSize   = 16 << 20         // in bytes
	keyLookupTimeout = 10 * time.Second // for the DNS lookups of the sender's keys
	queueTimeout     = 50 * time.Second // for the wait behind other reports
)

// A reportResult is the outcome of a report, used as a metric label.
type reportResult string

const (
	reportCounted          reportResult = "counted"
	reportCountedNotSaved  reportResult = "counted_not_saved"  // counted, but the message could not be saved
	reportDuplicate        reportResult = "duplicate"          // already counted
	reportUnauthenticated  reportResult = "unauthenticated"    // the sender could not be verified
	reportNoVerifiedDomain reportResult = "no_verified_domain" // covers no verified domain
	reportTooOld           reportResult = "too_old"
	reportUnreadable       reportResult = "malformed" // malformed, or not a report
	reportDeferred         reportResult = "deferred"  // the sender must retry
)

func newReportCounter() *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "authd_dmarc_reports_total",
		Help: "DMARC reports received by this node, by result.",
	}, []string{"result"})
	for _, r := range []reportResult{reportCounted, reportCountedNotSaved, reportDuplicate, reportUnauthenticated,
		reportNoVerifiedDomain, reportTooOld, reportUnreadable, reportDeferred} {
		c.WithLabelValues(string(r)) // export zero, so that the first report shows as an increase
	}
	return c
}

// New returns an API that looks up senders' DKIM keys with lookupTXT. If save is not nil, it is
// called once with each message that has a report that is to be counted.
func New(
	w *request.Writer, lookupTXT lookupTXTFunc, limiter *request.RateLimiter, save func(message []byte) error,
	now func() time.Time,
) *API {
	return &API{
		Writer:              w,
		lookupTXT:           lookupTXT,
		limiter:             limiter,
		storeMessage:        save,
		now:                 now,
		ResultCounter:       newReportCounter(),
		authenticationQueue: fairqueue.New(1), largeReceiverQueue: fairqueue.New(1), smallSenderQueue: fairqueue.New(1),
	}
}

type lookupTXTFunc = func(ctx context.Context, requester dnsprobe.Requester, name string) (texts []string, err error)

// isTemporary reports whether the report may succeed if it is sent again after err.
func isTemporary(err error) bool {
	p, ok := errors.AsType[*request.Error](err)
	return ok && (p.Status == http.StatusTooManyRequests || p.Status >= http.StatusInternalServerError)
}

const messageContentType = "message/rfc822"

// Register adds all operations of this package to routes.
func (a *API) Register(routes *request.Routes) {
	op := request.Op("submit-dmarc-report", "POST /v1/dmarc-reports",
		"Submit a DMARC aggregate report",
		"The body is the raw email message in which a receiver sent the report (RFC 7489, RFC 9990). If its",
		"sender is authenticated, the report's counts are added to the totals of the domains that it covers. A",
		"report is counted only once, so it is safe to resubmit. Returns 502 if a DNS failure prevents",
		"authenticating the sender; retry later.",
	)
	op.MaxBodyBytes = maxMessageSize
	op.RequestBody = &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{
		messageContentType: {Schema: &huma.Schema{Type: huma.TypeString}},
	}}
	routes.Register(op, a.submitReport)
	routes.Register(request.Op("get-dmarc-totals", "GET /v1/domains/{domain}/dmarc-totals",
		"Get the totals of a domain's DMARC reports",
	), showTotals)
}

// submitReport accepts a report from one of the platform's mail servers. It takes priority over
// reports that arrive by SMTP.
func (a *API) submitReport(
	ctx context.Context, in *struct{ RawBody []byte },
) (*struct{ Body api.SubmitDMARCReportResponse }, error) {
	out, err := a.processMessage(ctx, request.FromContext(ctx).Caller.FairQueueBucket(), true, in.RawBody)
	if err != nil {
		return nil, err
	}
	return request.Reply(out), nil
}

// processMessage authenticates a message, and counts each report in it or logs why it does not.
// Messages are queued fairly by bucket, and urgent ones go first. After a temporary error, the sender
// must resend the whole message, and the reports that were already counted are duplicates.
func (a *API) processMessage(
	ctx context.Context, bucket string, urgent bool, message []byte,
) (out api.SubmitDMARCReportResponse, err error) {
	defer func() {
		if isTemporary(err) {
			a.ResultCounter.WithLabelValues(string(reportDeferred)).Inc()
		}
	}()
	m, err := a.parseMessage(ctx, bucket, urgent, message)
	if err != nil {
		return out, err
	}
	if m.sender.AuthRetryable {
		return out, request.Errorf(http.StatusBadGateway, api.CodeUpstreamDNSFailure, "",
			"a DNS failure prevents authenticating the sender of this report; resubmit it later",
		).WithHeader("Retry-After", "600")
	}
	var reasons []string
	reject := func(result reportResult, reason string) {
		a.ResultCounter.WithLabelValues(string(result)).Inc()
		a.logRejection(m.sender, result, reason)
		reasons = append(reasons, reason)
	}
	if !m.sender.Authenticated {
		reject(reportUnauthenticated, "the sender is not authenticated: "+m.sender.AuthFailureReason)
	}
	for _, err := range m.rejected {
		reject(reportUnreadable, dkimdiag.Sanitize(err.Error()))
	}
	save := sync.OnceValue(func() bool { return a.saveMessage(message) })
	numValid := len(m.reports)
	for _, r := range m.reports {
		outcome, err := a.countReport(ctx, r.command, save)
		if err != nil {
			return out, err
		}
		if outcome.result == reportUnreadable {
			numValid--
		}
		if outcome.reason != "" {
			reject(outcome.result, r.name+": "+outcome.reason)
			continue
		}
		a.ResultCounter.WithLabelValues(string(outcome.result)).Inc()
		out.Counted = true
	}
	out.Sender = m.sender
	out.NotCountedReason = strings.Join(slices.Compact(reasons), "; ")
	if m.sender.Authenticated && numValid == 0 {
		return out, request.InvalidField("", "%s", out.NotCountedReason)
	}
	return out, nil
}

// maxLoggedRejectionsPerHour limits the log lines for each result, because anyone can send mail.
// Large receivers have a separate limit, so that junk cannot hide problems with their reports.
const maxLoggedRejectionsPerHour = 600

// logRejection logs why a report was not counted.
func (a *API) logRejection(sender api.DMARCReportSender, result reportResult, reason string) {
	isLarge := sender.Authenticated && largeReceiverID(sender.Address) != 0
	key := fmt.Sprintf("report log %s %t", result, isLarge)
	if a.limiter.Spend(key, maxLoggedRejectionsPerHour, a.now()) == 0 {
		a.Logger.Info("DMARC report not counted", "sender", sender.Address, "result", result, "reason", reason)
	} else if a.limiter.Spend(key+" overflow", 1, a.now()) == 0 {
		a.Logger.Warn("too many rejected DMARC reports to log each one; see authd_dmarc_reports_total",
			"result", result)
	}
}

// A parsedMessage is the content of a message. Only sender is set unless it is authenticated.
type parsedMessage struct {
	sender   api.DMARCReportSender
	reports  []parsedReport
	rejected []error
}

// A parsedReport is the part of a report that is kept after parsing. The full report can take a
// hundred times as much memory as its message.
type parsedReport struct {
	name    string // identifies the report in logs and replies
	command state.RecordDMARCReport
}

// parseMessage looks up the sender's DKIM keys, authenticates the message and parses the reports in
// it. It does the lookups before it enters a queue, because an attacker chooses which name servers
// are queried and could stall it.
func (a *API) parseMessage(
	ctx context.Context, bucket string, urgent bool, message []byte,
) (out parsedMessage, err error) {
	lookupCtx, cancel := context.WithTimeout(ctx, keyLookupTimeout)
	defer cancel()
	lookupCtx, budget := dnsprobe.WithQueryBudget(lookupCtx, dnsprobe.PriorityLow) // DNS checks take precedence
	defer budget.Release()
	keys := dmarc.PrefetchKeys(lookupCtx, message, func(ctx context.Context, name string) ([]string, error) {
		texts, err := a.lookupTXT(ctx, dnsprobe.Requester{Tenant: bucket}, name)
		if err != nil {
			// Every error is temporary, because the sender may be authenticated on a retry.
			return nil, &net.DNSError{Err: err.Error(), Name: name, IsTemporary: true}
		}
		return texts, nil
	})
	queueCtx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	err = runThrottled(queueCtx, a.authenticationQueue, bucket, urgent, func() {
		out.sender = dmarc.Authenticate(ctx, message, keys)
	})
	if err != nil || !out.sender.Authenticated {
		return out, err
	}
	st := request.FromContext(ctx).State
	queue := a.smallSenderQueue
	maxSize := maxSmallSenderReportSize
	if largeReceiverID(out.sender.Address) != 0 {
		queue, maxSize = a.largeReceiverQueue, dmarc.MaxReportSize
	}
	err = runThrottled(queueCtx, queue, registryDomainOf(out.sender.Address), urgent, func() {
		var reports []api.DMARCReport
		reports, out.rejected = dmarc.ReadReports(out.sender, message, maxSize)
		for _, r := range reports {
			name := fmt.Sprintf("ID %q for %s", r.ID, r.Domain)
			command, isPartial := recordReportCommand(st, &r)
			out.reports = append(out.reports, parsedReport{name, command})
			if isPartial {
				out.rejected = append(out.rejected,
					fmt.Errorf("totals beyond %d domains skipped: %s", state.MaxDomainsPerDMARCReport, name))
			}
		}
	})
	return out, err
}

const (
	// maxSmallSenderReportSize is the maximum uncompressed size in bytes of a report that is not
	// from a large receiver. It is enough for about 5,000 rows.
	maxSmallSenderReportSize = 4 << 20
	// queueIdleToWorkRatio is how many times longer than its work a queue stays idle afterwards, so
	// that each queue uses a twentieth of a CPU. Only the longest reports of large receivers take a
	// bigger share, because maxQueueCooldown caps the idle time so that other reports do not time
	// out.
	queueIdleToWorkRatio = 19
	maxQueueCooldown     = 10 * time.Second
)

// runThrottled waits for its turn in queue, calls work, and returns. The queue stays blocked for a
// further pause, which grows with the time that work took, so that reports cannot keep a CPU busy.
// It returns a 429 error if it gets no turn.
func runThrottled(ctx context.Context, queue *fairqueue.Queue, bucket string, urgent bool, work func()) error {
	if queue.Acquire(ctx, bucket, urgent) != nil {
		return request.TooManyRequests(10*time.Second, "too many reports are being processed; retry later")
	}
	start := time.Now()
	defer func() { time.AfterFunc(min(queueIdleToWorkRatio*time.Since(start), maxQueueCooldown), queue.Release) }()
	work()
	return nil
}

// saveMessage passes the message to a.storeMessage, if set, and reports whether that succeeded. An attacker
// can fill the storage, so failures are logged at most once an hour.
func (a *API) saveMessage(message []byte) bool {
	if a.storeMessage == nil {
		return true
	}
	err := a.storeMessage(message)
	if err == nil {
		return true
	}
	now := a.now().Unix()
	if last := a.lastSaveErrorAt.Load(); now-last >= 60*60 && a.lastSaveErrorAt.CompareAndSwap(last, now) {
		a.Logger.Error("cannot save DMARC reports; they are still counted", "error", err)
	}
	return false
}

// ReceiveMail counts a report that arrived by SMTP. Reports are queued fairly by source network.
// The only error it returns is [inbox.ErrTryLater], so the sender learns only whether to retry.
func (a *API) ReceiveMail(ctx context.Context, network string, message []byte) (err error) {
	defer func() {
		if v := recover(); v != nil {
			a.Logger.Error("panic while processing a DMARC report", "panic", v, "stack", string(debug.Stack()))
		}
	}()
	ctx = request.ContextWithNodeAsCaller(ctx, a.LocalNode.State())
	if _, err := a.processMessage(ctx, network, false, message); isTemporary(err) {
		return inbox.ErrTryLater
	}
	return nil
}
