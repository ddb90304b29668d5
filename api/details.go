package api

import (
	"context"
	"fmt"
	"strings"
	"time"

	"authd/api/english"
)

// DomainDetails is a domain together with what only operators need.
type DomainDetails struct {
	Domain       Domain        `json:"domain"`
	SigningScope string        `json:"signing_scope" example:"customer.example" doc:"Highest name that the domain can sign for, if from_domains lists it."`
	Keys         []KeyDetails  `json:"keys"`
	DMARCResults *DMARCResults `json:"dmarc_results,omitempty" doc:"Summary of DMARC reports. Omitted until a report has been received."`
	DeletedAt    *time.Time    `json:"deleted_at,omitempty" doc:"Time at which the domain was scheduled for deletion."`
	DeletedBy    string        `json:"deleted_by,omitempty" doc:"Token that scheduled the deletion, or local for root on a node."`
	Emergency    string        `json:"emergency,omitempty" example:"k4vq2m5zr3w7ndax6ehtbc2yfi" doc:"ID of the latest emergency that covers the domain, until that is over and a key signs."`
	DNSKnownAsOf *time.Time    `json:"dns_known_as_of,omitempty" doc:"With include_age: the leader's last check that saw the customer's DNS. Without one, when the findings last changed."`

	Setup                 Setup                  `json:"setup" doc:"What the customer is told, without the parts that depend on a link."`
	DomainConnectTemplate *DomainConnectTemplate `json:"domain_connect_template,omitempty" doc:"Omitted unless one-click setup is on, and the domain has the default record names."`
}

// GetDomainDetails returns a domain with its public keys and DMARC results.
func (c *Client) GetDomainDetails(ctx context.Context, domain string, options ...RequestOption) (DomainDetails, error) {
	return c.get[DomainDetails](ctx, v1Path("domains", domain, "details"), options...)
}

// WithAge makes [Client.GetDomainDetails] set [DomainDetails.DNSKnownAsOf].
func WithAge() RequestOption { return withQuery("include_age", "true") }

// DMARCTotals holds what receivers have reported about a domain's mail, for showing to its customer.
// Anyone can send a report, so the numbers prove nothing.
type DMARCTotals struct {
	Domain *DMARCResults              `json:"domain" doc:"Mail that failed DMARC. Null until a report has been received."`
	Keys   map[string]KeyDMARCResults `json:"keys" doc:"Signatures by selector, for each published key that a report has mentioned. The counts end when the key is revoked."`
}

// GetDMARCTotals returns the DMARC results of a domain and its keys, without its other details.
func (c *Client) GetDMARCTotals(ctx context.Context, domain string, options ...RequestOption) (DMARCTotals, error) {
	return c.get[DMARCTotals](ctx, v1Path("domains", domain, "dmarc-totals"), options...)
}

// DMARCResults summarizes the DMARC aggregate reports that authd has counted for a domain.
type DMARCResults struct {
	LastReportedDay time.Time `json:"last_reported_day" doc:"Last day covered by a report."`

	FailedMessages   uint32               `json:"failed_messages" doc:"Number of messages that failed DMARC in recent weeks, including any sent by third parties."`
	FailedCountSince *time.Time           `json:"failed_count_since"`
	TopFailedSources []DMARCFailureSource `json:"top_failed_sources" doc:"Servers that sent the most failing messages."`

	DKIMFailure *DKIMFailure `json:"dkim_failure" doc:"Null unless mail fails DKIM at a receiver where it previously passed."`
}

// A DKIMFailure indicates that a domain's own mail fails DKIM at receivers where it used to pass.
// Only receivers whose reports have been accurate for three weeks count.
type DKIMFailure struct {
	FailingSince       time.Time `json:"failing_since"`
	Selector           string    `json:"selector" example:"mailer1-x7k2" doc:"Selector of the key that signs the failing mail."`
	KeyIsNew           bool      `json:"key_is_new" doc:"Whether the key had been active for less than a week, and mail passed with the previous key."`
	ReportingReceivers []string  `json:"reporting_receivers" example:"[\"noreply-dmarc-support@google.com\"]" doc:"Receivers that reported the failures."`
}

// FailureMessage describes the DKIM failure in one sentence. It returns "" if r is nil or there is
// no failure.
func (r *DMARCResults) FailureMessage() string {
	if r == nil || r.DKIMFailure == nil {
		return ""
	}
	key := "key " + r.DKIMFailure.Selector
	if r.DKIMFailure.KeyIsNew {
		key = "new key " + r.DKIMFailure.Selector
	}
	return fmt.Sprintf("Since %s, mail signed with %s has failed DKIM at receivers where it used to pass, "+
		"as reported by %s.", r.DKIMFailure.FailingSince.Format("2 January 2006"), key,
		strings.Join(r.DKIMFailure.ReportingReceivers, " and "))
}

// A DMARCFailureSource is a sending address whose mail failed DMARC.
type DMARCFailureSource struct {
	Address        string `json:"address" example:"203.0.113.9"`
	FailedMessages uint32 `json:"failed_messages"`
	OwnerKind      string `json:"owner_kind" enum:"platform,other,unknown" doc:"Owner of the address. platform: it is in the SPF record of the domain's pool. other: it is not. unknown: a record that the pool includes may list it, or the pool lists no addresses."`
}

// KeyDMARCResults counts the messages signed with one key, according to DMARC reports.
type KeyDMARCResults struct {
	FirstReportedDay time.Time `json:"first_reported_day" doc:"First day covered by a report."`
	PassedMessages   uint32    `json:"passed_messages" doc:"Number of messages with a valid signature."`
	FailedMessages   uint32    `json:"failed_messages" doc:"Number of messages with an invalid signature. A few failures are normal, because mailing lists and forwarders modify messages."`
}

// DMARCSummary describes the key's DMARC results in one sentence. It returns "" if there are none
// yet.
func (k *KeyDetails) DMARCSummary() string {
	r := k.DMARCResults
	if r == nil {
		return ""
	}
	const date = "2 January 2006"
	since := r.FirstReportedDay.Format(date)
	if k.Stage == KeyActive && r.FirstReportedDay.Before(k.Since) { // the first report covers the day of the switch
		since = "the key switch on " + k.Since.UTC().Format(date)
	}
	passed := english.Count(int(r.PassedMessages), "message")
	failed := english.Number(int(r.FailedMessages))
	if r.PassedMessages == 0 {
		passed = "no messages"
	}
	if r.FailedMessages == 0 {
		failed = "none"
	}
	return fmt.Sprintf("Since %s, %s passed and %s failed.", since, passed, failed)
}
