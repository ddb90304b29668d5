// Package reports counts DMARC reports, and shows what they say of a domain's mail.
//
// reports.go takes a report from a mail server of the platform, and mail.go one that came by mail. count.go finds the domains and keys in it,
// judge.go says what its numbers mean, and received.go shows them. Package dmarc reads the reports themselves.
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

// API takes requests about reports. It reads the reports that receivers send, and counts what they say of the domains here.
type API struct {
	*request.Writer
	lookupTXT     lookupTXTFunc
	limiter       *request.RateLimiter
	ResultCounter *prometheus.CounterVec // what became of reports, for the metrics
	// Strangers write reports, and may make them costly. So one at a time is proven, and then one of a large receiver is read, and one of others.
	authQueue, largeQueue, smallQueue *fairqueue.Queue
	save                              func(message []byte) error // nil: nobody wants them
	now                               func() time.Time
	lastSaveErrorAt                   atomic.Int64 // when the log last said that a report is not saved
}

// Bounds of a report's message, and of the time until it is read. Mail servers wait for minutes.
const (
	maxMessageSize   = 16 << 20         // bytes
	keyLookupTimeout = 10 * time.Second // until DNS says who sent it
	queueTimeout     = 50 * time.Second // until others are read
)

// reportResult is what became of a report, as a label of a metric.
type reportResult string

const (
	reportCounted         reportResult = "counted"
	reportUnsaved         reportResult = "unsaved"   // it was counted, and could not be saved
	reportDuplicate       reportResult = "again"     // it was counted before
	reportUnauthenticated reportResult = "unproven"  // anybody could have written it
	reportUnrelated       reportResult = "elsewhere" // no mail in it is of a domain here
	reportTooOld          reportResult = "old"
	reportUnreadable      reportResult = "unreadable" // or no report at all
	reportDeferred        reportResult = "later"      // its sender has to send it again
)

func newReportCounter() *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "authd_reports_total", Help: "DMARC reports that came to this node, by what became of them."}, []string{"result"})
	for _, r := range []reportResult{reportCounted, reportUnsaved, reportDuplicate, reportUnauthenticated, reportUnrelated, reportTooOld, reportUnreadable, reportDeferred} {
		c.WithLabelValues(string(r)) // from the start, so that a first one is seen as a change
	}
	return c
}

// New reads and counts reports. ask asks DNS for TXT records, and save may be nil.
func New(w *request.Writer, lookupTXT lookupTXTFunc, limiter *request.RateLimiter, save func(message []byte) error, now func() time.Time) *API {
	return &API{
		Writer: w, lookupTXT: lookupTXT, limiter: limiter, save: save, now: now, ResultCounter: newReportCounter(),
		authQueue: fairqueue.New(1), largeQueue: fairqueue.New(1), smallQueue: fairqueue.New(1),
	}
}

type lookupTXTFunc = func(ctx context.Context, requester dnsprobe.Requester, name string) (texts []string, err error)

// later says whether an error ends when the report comes again.
func isTemporary(err error) bool {
	var p *request.Error
	return errors.As(err, &p) && (p.Status == http.StatusTooManyRequests || p.Status >= http.StatusInternalServerError)
}

const messageContentType = "message/rfc822"

// Register adds the operation.
func (h *API) Register(routes *request.Routes) {
	request.Register(routes, huma.Operation{
		OperationID: "count-report", Method: http.MethodPost, Path: "/v1/reports", Tags: []string{"Signing"},
		Summary: "Count a DMARC report",
		Description: "The body is the raw message with which a receiver sent an aggregate report (RFC 7489, RFC 9990). The numbers in it are " +
			"added to the sums of the domains that it is about, if it is proven who sent it. The same report counts once, so it can be sent again. " +
			"If DNS does not say now who sent it, the answer is 502: send it again later.",
		MaxBodyBytes: maxMessageSize,
		RequestBody: &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{
			messageContentType: {Schema: &huma.Schema{Type: huma.TypeString}},
		}},
	}, request.AccessSigner, h.submitReport)
}

// post takes a report from a mail server of the platform, which does not wait for those that strangers send to this node.
func (h *API) submitReport(ctx context.Context, in *struct{ RawBody []byte }) (*struct{ Body api.SubmitReportResponse }, error) {
	out, err := h.processReport(ctx, request.FromContext(ctx).Caller.Flow(), true, in.RawBody)
	if err != nil {
		return nil, err
	}
	return &struct{ Body api.SubmitReportResponse }{out}, nil
}

// take counts a report. Reports of the same flow wait for each other, and those of others don't.
func (h *API) processReport(ctx context.Context, flow fairqueue.Flow, urgent bool, message []byte) (out api.SubmitReportResponse, err error) {
	r, err := h.parseReport(ctx, flow, urgent, message)
	result := reportUnreadable
	if err == nil {
		result, out.NotCountedReason, err = h.countReport(ctx, r, message)
	}
	if isTemporary(err) {
		result = reportDeferred
	}
	h.ResultCounter.WithLabelValues(string(result)).Inc()
	out.Sender, out.Counted = r.sender, err == nil && out.NotCountedReason == ""
	return out, err
}

// readReport is what is kept of a report once it is read. The whole one may take a hundred times as much memory as its message.
type parsedReport struct {
	sender  api.ReportSender
	command state.RecordDMARCReport // empty if the sender is not proven
}

// read asks DNS who sent a report, proves it, and reads the report. No turn waits for DNS: strangers choose whose name servers are asked.
func (h *API) parseReport(ctx context.Context, flow fairqueue.Flow, urgent bool, message []byte) (out parsedReport, err error) {
	lookupCtx, cancel := context.WithTimeout(ctx, keyLookupTimeout)
	defer cancel()
	lookupCtx, budget := dnsprobe.WithQueryBudget(lookupCtx, dnsprobe.PriorityLow) // DNS checks go first
	defer budget.Release()
	keys := dmarc.PrefetchKeys(lookupCtx, message, func(ctx context.Context, name string) ([]string, error) { return h.lookupKeyRecord(ctx, flow, name) })
	queueCtx, cancel := context.WithTimeout(ctx, queueTimeout)
	defer cancel()
	if err := runThrottled(queueCtx, h.authQueue, flow, urgent, func() { out.sender = dmarc.Authenticate(ctx, message, keys) }); err != nil || !out.sender.Authenticated {
		return out, err
	}
	st := request.FromContext(ctx).State
	queue, maxSize := h.smallQueue, maxSmallSenderReportSize
	if largeReceiverID(out.sender.Address) != 0 {
		queue, maxSize = h.largeQueue, dmarc.MaxReportSize
	}
	queueErr := runThrottled(queueCtx, queue, fairqueue.Flow{Bucket: registryDomainOf(out.sender.Address)}, urgent, func() {
		var report api.DMARCReport
		if report, err = dmarc.ReadReport(out.sender, message, maxSize); err == nil {
			out.command = recordCommand(st, &report)
		}
	})
	if err != nil {
		return out, request.Invalid("", "%s", err)
	}
	return out, queueErr
}

const (
	// strangersText is the longest report of other receivers, in bytes after unpacking: some 5,000 rows.
	maxSmallSenderReportSize = 4 << 20
	// reportRest is how much longer than its work a place rests. So each takes a twentieth of a processor. Only the longest reports of large
	// receivers take more: longestRest lets the others have their turn.
	cooldownFactor = 19
	maxCooldown    = 10 * time.Second
)

// slowly does some work in its turn, and then lets the place rest.
func runThrottled(ctx context.Context, queue *fairqueue.Queue, flow fairqueue.Flow, urgent bool, work func()) error {
	if queue.Acquire(ctx, flow, urgent) != nil {
		return request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "other reports are being read: try again").WithHeader("Retry-After", "10")
	}
	start := time.Now()
	defer func() { time.AfterFunc(min(cooldownFactor*time.Since(start), maxCooldown), queue.Release) }()
	work()
	return nil
}

// texts asks for the key of a signature. If nobody answers, the sender may be proven later.
func (h *API) lookupKeyRecord(ctx context.Context, flow fairqueue.Flow, name string) ([]string, error) {
	texts, err := h.lookupTXT(ctx, dnsprobe.Requester{Tenant: cmp.Or(flow.Account, flow.Bucket)}, name)
	if err != nil {
		return nil, &net.DNSError{Err: err.Error(), Name: name, IsTemporary: true}
	}
	return texts, nil
}

// saved hands a report that counts on, and says whether that went well. Strangers can fill the place for them, so the log
// tells of it once an hour.
func (h *API) saveMessage(message []byte) bool {
	if h.save == nil {
		return true
	}
	err := h.save(message)
	if err == nil {
		return true
	}
	now := h.now().Unix()
	if last := h.lastSaveErrorAt.Load(); now-last >= 60*60 && h.lastSaveErrorAt.CompareAndSwap(last, now) {
		h.Logger.Error("reports are counted, and not saved", "error", err)
	}
	return false
}
