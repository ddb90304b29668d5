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
	ask           askTXT
	allowed       *request.RateLimiter
	ResultCounter *prometheus.CounterVec // what became of reports, for the metrics
	// Strangers write reports, and may make them costly. So one at a time is proven, and then one of a large receiver is read, and one of others.
	proofs, large, strangers *fairqueue.Queue
	save                     func(message []byte) error // nil: nobody wants them
	now                      func() time.Time
	lastLogged               atomic.Int64 // when the log last said that a report is not saved
}

// Bounds of a report's message, and of the time until it is read. Mail servers wait for minutes.
const (
	maxReport       = 16 << 20         // bytes
	reportProofTime = 10 * time.Second // until DNS says who sent it
	reportTurnTime  = 50 * time.Second // until others are read
)

// reportResult is what became of a report, as a label of a metric.
type reportResult string

const (
	reportCounted    reportResult = "counted"
	reportUnsaved    reportResult = "unsaved"   // it was counted, and could not be saved
	reportAgain      reportResult = "again"     // it was counted before
	reportUnproven   reportResult = "unproven"  // anybody could have written it
	reportElsewhere  reportResult = "elsewhere" // no mail in it is of a domain here
	reportOld        reportResult = "old"
	reportUnreadable reportResult = "unreadable" // or no report at all
	reportLater      reportResult = "later"      // its sender has to send it again
)

func newReportCounter() *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "authd_reports_total", Help: "DMARC reports that came to this node, by what became of them."}, []string{"result"})
	for _, r := range []reportResult{reportCounted, reportUnsaved, reportAgain, reportUnproven, reportElsewhere, reportOld, reportUnreadable, reportLater} {
		c.WithLabelValues(string(r)) // from the start, so that a first one is seen as a change
	}
	return c
}

// New reads and counts reports. ask asks DNS for TXT records, and save may be nil.
func New(w *request.Writer, ask askTXT, allowed *request.RateLimiter, save func(message []byte) error, now func() time.Time) *API {
	return &API{
		Writer: w, ask: ask, allowed: allowed, save: save, now: now, ResultCounter: newReportCounter(),
		proofs: fairqueue.New(1), large: fairqueue.New(1), strangers: fairqueue.New(1),
	}
}

type askTXT = func(ctx context.Context, by dnsprobe.Requester, name string) (texts []string, err error)

// later says whether an error ends when the report comes again.
func later(err error) bool {
	var p *request.Error
	return errors.As(err, &p) && (p.Status == http.StatusTooManyRequests || p.Status >= http.StatusInternalServerError)
}

const textMessage = "message/rfc822"

// Register adds the operation.
func (h *API) Register(to *request.Routes) {
	request.Register(to, huma.Operation{
		OperationID: "count-report", Method: http.MethodPost, Path: "/v1/reports", Tags: []string{"Signing"},
		Summary: "Count a DMARC report",
		Description: "The body is the raw message with which a receiver sent an aggregate report (RFC 7489, RFC 9990). The numbers in it are " +
			"added to the sums of the domains that it is about, if it is proven who sent it. The same report counts once, so it can be sent again. " +
			"If DNS does not say now who sent it, the answer is 502: send it again later.",
		MaxBodyBytes: maxReport,
		RequestBody: &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{
			textMessage: {Schema: &huma.Schema{Type: huma.TypeString}},
		}},
	}, request.AccessSigner, h.post)
}

// post takes a report from a mail server of the platform, which does not wait for those that strangers send to this node.
func (h *API) post(ctx context.Context, in *struct{ RawBody []byte }) (*struct{ Body api.SubmitReportResponse }, error) {
	out, err := h.take(ctx, request.FromContext(ctx).Caller.Flow(), true, in.RawBody)
	if err != nil {
		return nil, err
	}
	return &struct{ Body api.SubmitReportResponse }{out}, nil
}

// take counts a report. Reports of the same flow wait for each other, and those of others don't.
func (h *API) take(ctx context.Context, of fairqueue.Flow, first bool, message []byte) (out api.SubmitReportResponse, err error) {
	r, err := h.read(ctx, of, first, message)
	result := reportUnreadable
	if err == nil {
		result, out.NotCountedReason, err = h.count(ctx, r, message)
	}
	if later(err) {
		result = reportLater
	}
	h.ResultCounter.WithLabelValues(string(result)).Inc()
	out.Sender, out.Counted = r.sender, err == nil && out.NotCountedReason == ""
	return out, err
}

// readReport is what is kept of a report once it is read. The whole one may take a hundred times as much memory as its message.
type readReport struct {
	sender api.ReportSender
	adds   state.RecordDMARCReport // empty if the sender is not proven
}

// read asks DNS who sent a report, proves it, and reads the report. No turn waits for DNS: strangers choose whose name servers are asked.
func (h *API) read(ctx context.Context, of fairqueue.Flow, first bool, message []byte) (out readReport, err error) {
	asking, cancel := context.WithTimeout(ctx, reportProofTime)
	defer cancel()
	asking, asked := dnsprobe.WithQueryBudget(asking, dnsprobe.PriorityLow) // DNS checks go first
	defer asked.Release()
	keys := dmarc.PrefetchKeys(asking, message, func(ctx context.Context, name string) ([]string, error) { return h.texts(ctx, of, name) })
	waiting, cancel := context.WithTimeout(ctx, reportTurnTime)
	defer cancel()
	if err := slowly(waiting, h.proofs, of, first, func() { out.sender = dmarc.Authenticate(ctx, message, keys) }); err != nil || !out.sender.Authenticated {
		return out, err
	}
	m := request.FromContext(ctx).State
	place, most := h.strangers, strangersText
	if largeReceiver(out.sender.Address) != 0 {
		place, most = h.large, dmarc.MaxReportSize
	}
	busy := slowly(waiting, place, fairqueue.Flow{Bucket: payerOf(out.sender.Address)}, first, func() {
		var report api.DMARCReport
		if report, err = dmarc.ReadReport(out.sender, message, most); err == nil {
			out.adds = reportAdds(m, &report)
		}
	})
	if err != nil {
		return out, request.Invalid("", "%s", err)
	}
	return out, busy
}

const (
	// strangersText is the longest report of other receivers, in bytes after unpacking: some 5,000 rows.
	strangersText = 4 << 20
	// reportRest is how much longer than its work a place rests. So each takes a twentieth of a processor. Only the longest reports of large
	// receivers take more: longestRest lets the others have their turn.
	reportRest  = 19
	longestRest = 10 * time.Second
)

// slowly does some work in its turn, and then lets the place rest.
func slowly(ctx context.Context, place *fairqueue.Queue, of fairqueue.Flow, first bool, work func()) error {
	if place.Acquire(ctx, of, first) != nil {
		return request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "other reports are being read: try again").WithHeader("Retry-After", "10")
	}
	began := time.Now()
	defer func() { time.AfterFunc(min(reportRest*time.Since(began), longestRest), place.Release) }()
	work()
	return nil
}

// texts asks for the key of a signature. If nobody answers, the sender may be proven later.
func (h *API) texts(ctx context.Context, of fairqueue.Flow, name string) ([]string, error) {
	texts, err := h.ask(ctx, dnsprobe.Requester{Tenant: cmp.Or(of.Account, of.Bucket)}, name)
	if err != nil {
		return nil, &net.DNSError{Err: err.Error(), Name: name, IsTemporary: true}
	}
	return texts, nil
}

// saved hands a report that counts on, and says whether that went well. Strangers can fill the place for them, so the log
// tells of it once an hour.
func (h *API) saved(message []byte) bool {
	if h.save == nil {
		return true
	}
	err := h.save(message)
	if err == nil {
		return true
	}
	now := h.now().Unix()
	if last := h.lastLogged.Load(); now-last >= 60*60 && h.lastLogged.CompareAndSwap(last, now) {
		h.Logger.Error("reports are counted, and not saved", "error", err)
	}
	return false
}
