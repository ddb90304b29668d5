package api

import (
	"context"
	"net/http"
	"time"
)

// A DMARCReport is a DMARC aggregate report (RFC 7489, appendix C; RFC 9990). It holds one
// receiver's results for mail from a domain and its subdomains, usually for one day.
type DMARCReport struct {
	Sender   ReportSender `json:"sender"`
	ID       string       `json:"id" doc:"The receiver's ID of the report. Empty: it has none."`
	Begin    time.Time    `json:"begin" doc:"The mail arrived from this time on."`
	End      time.Time    `json:"end" doc:"The mail arrived until this time."`
	Domain   string       `json:"domain" example:"customer.example" doc:"The domain whose DMARC record asked for the report."`
	Messages uint64       `json:"messages" doc:"All messages in rows."`
	Keys     []ReportKey  `json:"keys" nullable:"false" doc:"The DKIM keys of these messages, those with most messages first."`
	Rows     []ReportRow  `json:"rows" nullable:"false"`
}

// A ReportSender identifies the sender of a DMARC report. The address can be forged unless
// Authenticated is true.
type ReportSender struct {
	Address       string `json:"address" example:"noreply-dmarc-support@google.com" doc:"The From: address of the message with the report. Empty: there is only the file."`
	Authenticated bool   `json:"proven" doc:"The message has a valid DKIM signature that aligns with this address."`
	Reason        string `json:"why,omitempty" doc:"Why it is not proven."`
	Retryable     bool   `json:"retry,omitempty" doc:"DNS did not answer. So it may be proven later."`
}

// A ReportKey counts the valid and invalid signatures of one DKIM key in a DMARC report.
type ReportKey struct {
	Domain   string `json:"domain" example:"send.customer.example" doc:"The d= of the signatures."`
	Selector string `json:"selector" example:"2611-ab3de7" doc:"Empty: the receiver did not say it."`
	Passed   uint64 `json:"passed" doc:"Messages whose signature was valid."`
	Failed   uint64 `json:"failed" doc:"Messages whose signature was not valid, or could not be checked."`
}

// A ReportRow counts the messages in a DMARC report that have the same source address and results.
type ReportRow struct {
	Source     string `json:"source" example:"192.0.2.25" doc:"The address that the mail came from."`
	Count      uint64 `json:"count" doc:"How many messages."`
	From       string `json:"from" example:"customer.example" doc:"The domain in their From: header."`
	DKIMAligns bool   `json:"dkim_aligns" doc:"A valid signature aligned with From:."`
	SPFAligns  bool   `json:"spf_aligns" doc:"SPF passed, and aligned with From:."`

	DKIM []ReportSignature `json:"dkim" nullable:"false" doc:"The signatures."`
}

// PassesDMARC reports whether the row's messages passed DMARC.
func (r *ReportRow) PassesDMARC() bool { return r.DKIMAligns || r.SPFAligns }

// A ReportSignature is a DKIM signature in a [ReportRow], with its verification result.
type ReportSignature struct {
	Domain   string `json:"domain"`
	Selector string `json:"selector"`
	Result   string `json:"result" example:"pass" doc:"As in RFC 8601: pass, fail, neutral, policy, temperror, permerror or none. Some receivers have words of their own."`
}

// A SubmitReportResponse is the response to POST /v1/reports.
type SubmitReportResponse struct {
	Sender           ReportSender `json:"sender"`
	Counted          bool         `json:"counted" doc:"The numbers were added to the sums of the domains in the report."`
	NotCountedReason string       `json:"not_counted,omitempty" doc:"Why they were not."`
}

// SubmitDMARCReport adds a DMARC aggregate report to the totals of its domains. message is the raw
// email that carried the report. A report that is submitted repeatedly is counted only once.
func (c *Client) SubmitDMARCReport(ctx context.Context, message []byte) (SubmitReportResponse, error) {
	req := newRequest(http.MethodPost, v1Path("reports"))
	req.idempotent, req.body = true, message
	req.header.Set("Content-Type", "message/rfc822")
	return doJSON[SubmitReportResponse](ctx, c, req, nil)
}
