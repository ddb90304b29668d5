package api

import (
	"context"
	"time"
)

// An Urgency tells how soon an [Issue] needs attention.
type Urgency string

// The values of [Urgency].
const (
	// UrgencyNow means that mail that used to work fails, or will fail within a day. Only this
	// level should page an operator.
	UrgencyNow Urgency = "now"
	// UrgencySoon means that mail will fail on a known date or after one more failure.
	UrgencySoon Urgency = "soon"
	// UrgencyLater means that the feature has never worked, so nothing depends on it yet.
	UrgencyLater Urgency = "later"
)

// An Issue is an operational problem of the platform. "authd status", the console, /ready, the
// metrics and the alerts all show the same issues.
type Issue struct {
	Diagnosis
	Subject string     `json:"subject,omitempty" example:"node-3" doc:"Affected node, tenant, zone or other resource. Omitted if the issue affects the whole platform."`
	Urgency Urgency    `json:"urgency" enum:"now,soon,later" doc:"now: previously working mail is failing or will fail within a day. soon: mail will fail on a known date or after one more failure. later: the affected feature has never worked, so nothing depends on it."`
	Since   *time.Time `json:"since,omitempty" doc:"Time at which the issue began or, if that is unknown, at which the responding node first listed it. Can be missing only in /health."`
}

// An IssueList holds all current issues.
type IssueList struct {
	Items []Issue `json:"items" nullable:"false" doc:"Current issues, most urgent first."`
}

// ListIssues returns the platform's current issues, the most urgent first.
func (c *Client) ListIssues(ctx context.Context) (IssueList, error) {
	return doGet[IssueList](ctx, c, v1Path("issues"))
}

// A Diagnosis describes a problem, who must fix it, and how.
type Diagnosis struct {
	Code          string           `json:"code" example:"record_missing" doc:"Machine-readable problem code."`
	Message       string           `json:"message" doc:"One-sentence description of the problem."`
	Responsible   ResponsibleParty `json:"responsible" enum:"customer,operator,mail_admin,none" doc:"Party that must act. customer: the owner of the domain's DNS. operator: the operator of authd. mail_admin: the administrator of the mail server. none: the problem resolves itself."`
	Remedy        string           `json:"remedy" doc:"One-sentence description of the remedy."`
	ExpectedEndAt *time.Time       `json:"expected_end_at,omitempty" doc:"Time at which the problem will end, if known."`
}

// A ResponsibleParty identifies who must act to fix a problem.
type ResponsibleParty string

// The values of [ResponsibleParty].
const (
	ResponsibleCustomer  ResponsibleParty = "customer"   // the owner of the domain's DNS
	ResponsibleOperator  ResponsibleParty = "operator"   // the operator of authd
	ResponsibleMailAdmin ResponsibleParty = "mail_admin" // the operator of the mail server
	ResponsibleNone      ResponsibleParty = "none"       // the problem resolves itself
)
