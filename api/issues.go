package api

import "time"

// An Issue is an operational problem of the platform. One cause gives one issue, whose severity
// follows from its effect.
type Issue struct {
	Kind     IssueKind     `json:"kind" example:"node_down" doc:"The cause. The runbook has a section for each kind."`
	Subject  string        `json:"subject,omitempty" example:"node-3" doc:"Affected node, zone, token or other part."`
	Severity IssueSeverity `json:"severity" enum:"critical,warning,info" doc:"Only critical should page an operator."`
	Message  string        `json:"message"`
	Remedy   string        `json:"remedy"`
	Since    *time.Time    `json:"since,omitempty" doc:"Time at which the issue began, if known."`
	Until    *time.Time    `json:"until,omitempty" doc:"Time at which it will end by itself, if known."`
}

// An IssueSeverity says how an [Issue] affects mail.
type IssueSeverity string

// The values of [IssueSeverity].
const (
	IssueCritical IssueSeverity = "critical" // mail, DNS or revocation fails, or is about to
	IssueWarning  IssueSeverity = "warning"  // they still work
	IssueInfo     IssueSeverity = "info"     // a step of the installation remains
)

// An IssueKind names the cause of an [Issue]. Later releases may add kinds.
type IssueKind string

// The values of [IssueKind]. Each is the heading of a section in docs/how-to/runbook.md.
const (
	IssueNodeDown           IssueKind = "node_down"
	IssueNodeDiverged       IssueKind = "node_diverged"
	IssueDiskFailing        IssueKind = "disk_failing"
	IssueKEKUnavailable     IssueKind = "kek_unavailable"
	IssueNodeFenced         IssueKind = "node_fenced"
	IssueConfigNotApplied   IssueKind = "config_not_applied"
	IssueNodeNotServing     IssueKind = "node_not_serving"
	IssueNoLeader           IssueKind = "no_leader"
	IssueClockWrong         IssueKind = "clock_wrong"
	IssueSecondaryBehind    IssueKind = "secondary_behind"
	IssueDelegationWrong    IssueKind = "delegation_wrong"
	IssueDNSChecksFailing   IssueKind = "dns_checks_failing"
	IssueSignerFailing      IssueKind = "signer_failing"
	IssueCredentialExpiring IssueKind = "credential_expiring"
	IssueFallbackUnusable   IssueKind = "fallback_unusable"
	IssueManyDomainsFailing IssueKind = "many_domains_failing"
	IssueCompromisedKeys    IssueKind = "compromised_keys"
	IssueRotationStalled    IssueKind = "rotation_stalled"
	IssueBackupOverdue      IssueKind = "backup_overdue"
	IssueWebhookFailing     IssueKind = "webhook_failing"
	IssueInstallIncomplete  IssueKind = "install_incomplete"
)

// A ResponsibleParty identifies who must act to fix a problem.
type ResponsibleParty string

// The values of [ResponsibleParty].
const (
	ResponsibleCustomer  ResponsibleParty = "customer"   // the owner of the domain's DNS
	ResponsibleOperator  ResponsibleParty = "operator"   // the operator of authd
	ResponsibleMailAdmin ResponsibleParty = "mail_admin" // the operator of the mail server
	ResponsibleNone      ResponsibleParty = "none"       // the problem resolves itself
)
