package api

import (
	"context"
	"net/http"
	"time"
)

// A DMARCReport is a DMARC aggregate report (RFC 7489, appendix C; RFC 9990). It holds one
// receiver's results for mail from a domain and its subdomains, usually for one day.
type DMARCReport struct {
	Sender       DMARCReportSender      `json:"sender"`
	ID           string                 `json:"id" doc:"Report ID assigned by the receiver, or empty if there is none."`
	Begin        time.Time              `json:"begin" doc:"Start of the reporting period."`
	End          time.Time              `json:"end" doc:"End of the reporting period."`
	Domain       string                 `json:"domain" example:"customer.example" doc:"Domain whose DMARC record requested the report."`
	MessageCount uint64                 `json:"message_count" doc:"Total number of messages in rows."`
	Keys         []DMARCReportKeyCounts `json:"keys" doc:"DKIM keys that signed the messages, in descending order of message count."`
	Rows         []DMARCReportRow       `json:"rows"`
}

// A DMARCReportSender identifies the sender of a DMARC report. The address can be forged unless
// Authenticated is true.
type DMARCReportSender struct {
	Address           string `json:"address" example:"noreply-dmarc-support@google.com" doc:"From address of the message that carried the report. Empty if only the report file was submitted."`
	Authenticated     bool   `json:"authenticated" doc:"Whether the message has a valid DKIM signature that aligns with address."`
	AuthFailureReason string `json:"auth_failure_reason,omitempty" doc:"Reason why the sender could not be authenticated."`
	AuthRetryable     bool   `json:"auth_retryable,omitempty" doc:"Whether a DNS lookup failed, so that authentication may succeed on a retry."`
}

// A DMARCReportKeyCounts counts the valid and invalid signatures of one DKIM key in a DMARC report.
type DMARCReportKeyCounts struct {
	Domain   string `json:"domain" example:"send.customer.example" doc:"Signing domain (d=) of the signatures."`
	Selector string `json:"selector" example:"mailer1-x7k2" doc:"Selector of the key, or empty if the receiver did not report it."`
	Passed   uint64 `json:"passed" doc:"Number of messages with a valid signature."`
	Failed   uint64 `json:"failed" doc:"Number of messages whose signature was invalid or could not be checked."`
}

// A DMARCReportRow counts the messages in a DMARC report that have the same source address and
// results.
type DMARCReportRow struct {
	SourceIP     string `json:"source_ip" example:"192.0.2.25" doc:"Source IP address of the messages."`
	MessageCount uint64 `json:"message_count" doc:"Number of messages."`
	FromDomain   string `json:"from_domain" example:"customer.example" doc:"Domain in the From header of the messages."`
	DKIMAligns   bool   `json:"dkim_aligns" doc:"Whether a valid DKIM signature aligned with the From domain."`
	SPFAligns    bool   `json:"spf_aligns" doc:"Whether SPF passed and aligned with the From domain."`

	DKIMSignatures []DMARCReportSignature `json:"dkim_signatures" doc:"DKIM signatures of the messages, with their results."`
}

// PassesDMARC reports whether the row's messages passed DMARC.
func (r *DMARCReportRow) PassesDMARC() bool { return r.DKIMAligns || r.SPFAligns }

// A DMARCReportSignature is a DKIM signature in a [DMARCReportRow], with its verification result.
type DMARCReportSignature struct {
	Domain   string `json:"domain"`
	Selector string `json:"selector"`
	Result   string `json:"result" example:"pass" doc:"Verification result as defined in RFC 8601: pass, fail, neutral, policy, temperror, permerror or none. Some receivers report nonstandard values."`
}

// A SubmitDMARCReportResponse is the response to POST /v1/dmarc-reports.
type SubmitDMARCReportResponse struct {
	Sender           DMARCReportSender `json:"sender"`
	Counted          bool              `json:"counted" doc:"Whether at least one report in the message was added to the totals of the domains that it covers."`
	NotCountedReason string            `json:"not_counted_reason,omitempty" doc:"Reasons for all reports, files and rows that were not counted. Empty if everything was counted."`
}

// SubmitDMARCReport adds a DMARC aggregate report to the totals of its domains. message is the raw
// email that carried the report. A report that is submitted repeatedly is counted only once.
func (c *Client) SubmitDMARCReport(ctx context.Context, message []byte) (SubmitDMARCReportResponse, error) {
	withMessage := func(r *request) { r.body = message }
	return c.control[SubmitDMARCReportResponse](ctx, http.MethodPost, v1Path("dmarc-reports"), nil,
		repeatable, withMessage, withHeader("Content-Type", "message/rfc822"))
}
