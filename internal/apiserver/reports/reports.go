// Package reports counts DMARC aggregate reports and presents the results for each domain.
//
// Reports arrive through the API or, by way of [API.ReceiveMail], over SMTP. The package matches
// them to domains and keys, decides how far to believe them, and proposes the totals. It does not
// parse or authenticate reports, which package dmarc does.
//
// Start with [API]. [ViewDMARCResults] and [ViewKeyDMARCResults] present the stored totals.
package reports

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/prometheus/client_golang/prometheus"

	"authd/api"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/dmarc"
	"authd/internal/dnsprobe"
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
	storeMessage                                              func(message []byte) error // nil if messages are not saved
	now                                                       func() time.Time
	lastSaveErrorAt                                           atomic.Int64 // Unix time at which a failure to save was last logged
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
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "authd_dmarc_reports_total", Help: "DMARC reports received by this node, by result."}, []string{"result"})
	for _, r := range []reportResult{reportCounted, reportCountedNotSaved, reportDuplicate, reportUnauthenticated, reportNoVerifiedDomain, reportTooOld, reportUnreadable, reportDeferred} {
		c.WithLabelValues(string(r)) // export zero, so that the first report shows as an increase
	}
	return c
}

// New returns an API that looks up senders' DKIM keys with lookupTXT. If save is not nil, it is
// called with the message of each report that is to be counted.
func New(w *request.Writer, lookupTXT lookupTXTFunc, limiter *request.RateLimiter, save func(message []byte) error, now func() time.Time) *API {
	return &API{
		Writer: w, lookupTXT: lookupTXT, limiter: limiter, storeMessage: save, now: now, ResultCounter: newReportCounter(),
		authenticationQueue: fairqueue.New(1), largeReceiverQueue: fairqueue.New(1), smallSenderQueue: fairqueue.New(1),
	}
}

type lookupTXTFunc = func(ctx context.Context, requester dnsprobe.Requester, name string) (texts []string, err error)

// isTemporary reports whether the report may succeed if it is sent again after err.
func isTemporary(err error) bool {
	var p *request.Error
	return errors.As(err, &p) && (p.Status == http.StatusTooManyRequests || p.Status >= http.StatusInternalServerError)
}

const messageContentType = "message/rfc822"

// Register adds the operation that submits a report to routes.
func (h *API) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "submit-dmarc-report", Method: http.MethodPost, Path: "/v1/dmarc-reports", Tags: []string{"Signing"},
		Summary: "Submit a DMARC aggregate report",
		Description: "The body is the raw email message in which a receiver sent the report (RFC 7489, RFC 9990). If its sender is authenticated, " +
			"the report's counts are added to the totals of the domains that it covers. A report is counted only once, so it is safe to " +
			"resubmit. Returns 502 if a DNS failure prevents authenticating the sender; retry later.",
		MaxBodyBytes: maxMessageSize,
		RequestBody: &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{
			messageContentType: {Schema: &huma.Schema{Type: huma.TypeString}},
		}},
	}, request.AccessSigner, h.submitReport)
}

// submitReport accepts a report from one of the platform's mail servers. It takes priority over
// reports that arrive by SMTP.
func (h *API) submitReport(ctx context.Context, in *struct{ RawBody []byte }) (*struct{ Body api.SubmitDMARCReportResponse }, error) {
	out, err := h.processReport(ctx, request.FromContext(ctx).Caller.FairQueueFlow(), true, in.RawBody)
	if err != nil {
		return nil, err
	}
	return &struct{ Body api.SubmitDMARCReportResponse }{out}, nil
}

// processReport authenticates, parses and counts a report. Reports are queued fairly by flow, and
// urgent ones go first.
func (h *API) processReport(ctx context.Context, flow fairqueue.Flow, urgent bool, message []byte) (out api.SubmitDMARCReportResponse, err error) {
	r, err := h.parseReport(ctx, flow, urgent, message)
	result := reportUnreadable
	if err == nil {
		result, out.NotCountedReason, err = h.countReport(ctx, r, message)
	}
	if isTemporary(err) {
		result = reportDeferred
	}
	h.ResultCounter.WithLabelValues(string(result)).Inc()
	out.Sender = r.sender
	out.Counted = err == nil && out.NotCountedReason == ""
	return out, err
}

// A parsedReport is the part of a report that is kept after parsing. The full report can take a
// hundred times as much memory as its message.
type parsedReport struct {
	sender  api.DMARCReportSender
	command state.RecordDMARCReport // zero if the sender is not authenticated
}

// parseReport looks up the sender's DKIM keys, authenticates the message and parses the report in
// it. It does the lookups before it enters a queue, because an attacker chooses which name servers
// are queried and could stall it.
func (h *API) parseReport(ctx context.Context, flow fairqueue.Flow, urgent bool, message []byte) (out parsedReport, err error) {
	lookupCtx, cancel := context.WithTimeout(ctx, keyLookupTimeout)
	defer cancel()
	lookupCtx, budget := dnsprobe.WithQueryBudget(lookupCtx, dnsprobe.PriorityLow) // DNS checks take precedence
	defer budget.Release()
	keys := dmarc.PrefetchKeys(lookupCtx, message, func(ctx context.Context, name string) ([]string, error) { return h.lookupKeyRecord(ctx, flow, name) })
	queueCtx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	if err := runThrottled(queueCtx, h.authenticationQueue, flow, urgent, func() { out.sender = dmarc.Authenticate(ctx, message, keys) }); err != nil || !out.sender.Authenticated {
		return out, err
	}
	st := request.FromContext(ctx).State
	queue := h.smallSenderQueue
	maxSize := maxSmallSenderReportSize
	if largeReceiverID(out.sender.Address) != 0 {
		queue, maxSize = h.largeReceiverQueue, dmarc.MaxReportSize
	}
	queueErr := runThrottled(queueCtx, queue, fairqueue.Flow{Bucket: registryDomainOf(out.sender.Address)}, urgent, func() {
		var report api.DMARCReport
		if report, err = dmarc.ReadReport(out.sender, message, maxSize); err == nil {
			out.command = recordReportCommand(st, &report)
		}
	})
	if err != nil {
		return out, request.InvalidField("", "%s", err)
	}
	return out, queueErr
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

// runThrottled waits for its turn in queue and calls work. It returns without waiting for the
// cooldown, after which the queue is released.
func runThrottled(ctx context.Context, queue *fairqueue.Queue, flow fairqueue.Flow, urgent bool, work func()) error {
	if queue.Acquire(ctx, flow, urgent) != nil {
		return request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "too many reports are being processed; retry later").WithHeader("Retry-After", "10")
	}
	start := time.Now()
	defer func() { time.AfterFunc(min(queueIdleToWorkRatio*time.Since(start), maxQueueCooldown), queue.Release) }()
	work()
	return nil
}

// lookupKeyRecord returns the TXT records of a DKIM key. It marks all errors as temporary, because
// the sender may be authenticated on a retry.
func (h *API) lookupKeyRecord(ctx context.Context, flow fairqueue.Flow, name string) ([]string, error) {
	texts, err := h.lookupTXT(ctx, dnsprobe.Requester{Tenant: cmp.Or(flow.Account, flow.Bucket)}, name)
	if err != nil {
		return nil, &net.DNSError{Err: err.Error(), Name: name, IsTemporary: true}
	}
	return texts, nil
}

// saveMessage passes the message to h.save, if set, and reports whether that succeeded. An attacker
// can fill the storage, so failures are logged at most once an hour.
func (h *API) saveMessage(message []byte) bool {
	if h.storeMessage == nil {
		return true
	}
	err := h.storeMessage(message)
	if err == nil {
		return true
	}
	now := h.now().Unix()
	if last := h.lastSaveErrorAt.Load(); now-last >= 60*60 && h.lastSaveErrorAt.CompareAndSwap(last, now) {
		h.Logger.Error("cannot save DMARC reports; they are still counted", "error", err)
	}
	return false
}
