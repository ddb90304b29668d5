package api

import (
	"context"
	"slices"
	"strconv"
	"time"
)

// A Status describes the cluster, as seen by the responding node.
type Status struct {
	Issues  []Issue      `json:"issues" doc:"Current issues, the most severe first."`
	Domains DomainCounts `json:"domains"`

	ID                   string   `json:"id" doc:"Permanent ID of the cluster."`
	LeaderID             string   `json:"leader_id" example:"node-1" doc:"ID of the leader, or empty if there is no leader."`
	Nodes                []Member `json:"nodes"`
	VerificationDisabled bool     `json:"verification_disabled,omitempty" doc:"Set in authd dev."`
	AppliedIndex         uint64   `json:"applied_index" doc:"Applied log index of the responding node."`
	RecoveryEpoch        uint32   `json:"recovery_epoch" doc:"Counter that increases when the cluster is rebuilt from one surviving node. Nodes from an earlier epoch are rejected."`

	StorageVersion StorageVersion `json:"storage_version"`
	KEK            KEKStatus      `json:"kek"`

	Signers []Signer `json:"signers" doc:"Mail servers, those with problems first."`
}

// DelaysKeys reports whether i, one of the issues of s, can make new keys and revocations later
// than planned.
func (s *Status) DelaysKeys(i Issue) bool {
	switch i.Kind {
	case IssueNoLeader, IssueSecondaryBehind, IssueRotationStalled:
		return true
	case IssueNodeDown, IssueNodeDiverged, IssueNodeFenced, IssueNodeNotServing:
		return !slices.ContainsFunc(s.Nodes, func(m Member) bool { return m.ID == i.Subject && m.MarkedDown != nil })
	}
	return false
}

// AffectsDomains reports whether i, one of the issues of s, can make a domain's mail fail or its
// keys late, although the domain itself has no problem.
func (s *Status) AffectsDomains(i Issue) bool {
	return i.Severity == IssueCritical || i.Kind == IssueDelegationWrong || s.DelaysKeys(i)
}

// A Member is the status of one node of the cluster.
type Member struct {
	ID                    string   `json:"id" example:"node-1"`
	PeerAddress           string   `json:"peer_address" example:"192.0.2.10:7301" doc:"Peer address, at which the other nodes connect to this node."`
	IsVoter               bool     `json:"voter"`
	IsLeader              bool     `json:"leader"`
	ServesDNS             bool     `json:"serves_dns" doc:"Whether the node's DNS listeners are open. It is also false if the node did not respond, although it may then still answer DNS."`
	AppliedIndex          uint64   `json:"applied_index" doc:"Applied log index of the node, or 0 if it did not respond."`
	SoftwareVersion       string   `json:"software_version,omitempty" example:"v1.0.0" doc:"Release of authd that the node runs. Omitted if the node did not respond."`
	Healthy               bool     `json:"healthy" doc:"Whether the node responded within one second and is not fenced."`
	Joining               bool     `json:"joining,omitempty" doc:"Whether the node has joined but not yet caught up. If healthy is false, the node has not been started yet."`
	PublishedAddresses    []string `json:"published_addresses,omitempty" doc:"Addresses of name servers that are known to lead to this node. Behind NAT or anycast, there may be none."`
	WithdrawableAddresses []string `json:"withdrawable_addresses,omitempty" doc:"Addresses of name servers that authd withdraws by itself while the node fails. Omitted if authd knows none that only this node has, or if fewer than two other nodes would remain."`
	Withdrawn             bool     `json:"withdrawn,omitempty" doc:"Whether those addresses are withdrawn now, from delegated domains' name servers and from the names of the API and the setup page."`
	// NodeDownMark is nil unless an operator has marked the node down.
	MarkedDown *NodeDownMark `json:"marked_down,omitempty" doc:"Present if an operator marked the node down. Changes do not wait for such a node."`
}

// NodeDownMark records when and why an operator marked a node down. Changes do not wait for such a
// node.
type NodeDownMark struct {
	Since  time.Time `json:"since"`
	Reason string    `json:"reason" doc:"Operator's explanation of why the node is known to receive no queries."`
}

// StorageVersion describes the format version of the replicated data. A release that does not
// support the version cannot read the data.
type StorageVersion struct {
	StorageVersion    uint16               `json:"storage_version"`
	Pinned            bool                 `json:"pinned" doc:"Whether an operator has pinned the storage version."`
	MaxSupportedByAll uint16               `json:"max_supported_by_all" doc:"Highest storage version that all nodes support."`
	BlockedBy         string               `json:"blocked_by,omitempty" doc:"Reason why the storage version cannot be raised yet."`
	AutoRaiseAt       *time.Time           `json:"auto_raise_at,omitempty" doc:"Time at which the leader will raise the storage version."`
	Nodes             []NodeStorageVersion `json:"nodes"`
}

// A NodeStorageVersion is the highest storage version that one node supports.
type NodeStorageVersion struct {
	NodeID          string `json:"id" example:"node-1"`
	MaxSupported    uint16 `json:"max_supported" doc:"Highest storage version that the node supports, or 0 if it did not respond."`
	SoftwareVersion string `json:"software_version,omitempty" example:"v1.0.0"`
}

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

// SubjectNameServers is the subject of the [IssueInstallIncomplete] which says that a cluster of
// several nodes has all its name servers on one.
const SubjectNameServers = "name servers"

// SubjectKeyBacklog is the subject of the [IssueRotationStalled] which says that domains wait for the
// leader to generate keys.
const SubjectKeyBacklog = "new keys"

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
	IssueUntrustedClient    IssueKind = "untrusted_client"
	IssueForwardedMail      IssueKind = "forwarded_mail"
	IssueUnknownDomain      IssueKind = "unknown_domain"
	IssueCredentialExpiring IssueKind = "credential_expiring"
	IssueFallbackUnusable   IssueKind = "fallback_unusable"
	IssueManyDomainsFailing IssueKind = "many_domains_failing"
	IssueCompromisedKeys    IssueKind = "compromised_keys"
	IssueStolenKeyCopies    IssueKind = "stolen_key_copies"
	IssueRotationStalled    IssueKind = "rotation_stalled"
	IssueBackupOverdue      IssueKind = "backup_overdue"
	IssueWebhookFailing     IssueKind = "webhook_failing"
	IssueInstallIncomplete  IssueKind = "install_incomplete"
)

// SubjectSuspendedTenants is the subject of an [IssueManyDomainsFailing] that suspensions have caused.
const SubjectSuspendedTenants = "suspended tenants"

// A ResponsibleParty identifies who must act to fix a problem.
type ResponsibleParty string

// The values of [ResponsibleParty].
const (
	ResponsibleCustomer ResponsibleParty = "customer" // the owner of the domain's DNS
	ResponsibleOperator ResponsibleParty = "operator" // the operator of authd
	ResponsibleNone     ResponsibleParty = "none"     // the problem resolves itself
)

// GetCurrentToken returns the description of the access token that c uses.
func (c *Client) GetCurrentToken(ctx context.Context) (Token, error) {
	return c.get[Token](ctx, v1Path("tokens", "self"))
}

// ListDomainsPage returns one page of the domains that match f. cursor is the NextCursor of the previous
// page, or "" for the first page.
func (c *Client) ListDomainsPage(ctx context.Context, f DomainFilter, cursor string, limit int) (DomainList, error) {
	if err := f.check(); err != nil {
		return DomainList{}, err
	}
	return c.getPage[DomainList](ctx, v1Path("domains"), cursor, limit, f.options()...)
}

// ListTenantsPage returns one page of the tenants whose ID or name contains text.
func (c *Client) ListTenantsPage(ctx context.Context, text, cursor string, limit int) (TenantList, error) {
	return c.getPage[TenantList](ctx, v1Path("tenants"), cursor, limit, withQuery("q", text))
}

func (c *Client) getPage[T any](
	ctx context.Context, path, cursor string, limit int, filters ...RequestOption,
) (T, error) {
	page := []RequestOption{withQuery("limit", strconv.Itoa(limit)), withQuery("cursor", cursor)}
	return c.get[T](ctx, path, append(page, filters...)...)
}

// An AuditFilter selects events from the audit log. Fields with zero values are ignored.
type AuditFilter struct {
	Type  string // an event type, or a prefix pattern such as "key.*"
	Actor string // the ID of an access token
	// Domain is a domain's name or ID. It also matches deleted domains.
	Domain     string
	ManualOnly bool // omits changes that authd made automatically
	// Since and Until bound the time of the events.
	Since, Until time.Time
}

// getAuditPage returns a page of the events that match f. The options say where it begins.
func (c *Client) getAuditPage(
	ctx context.Context, f AuditFilter, limit int, options ...RequestOption,
) (AuditPage, error) {
	options = append(options,
		withQuery("type", f.Type),
		withQuery("actor", f.Actor),
		withQuery("domain", f.Domain),
		withFlag("manual", f.ManualOnly),
		withTime("since", f.Since),
		withTime("until", f.Until),
	)
	return c.getPage[AuditPage](ctx, v1Path("audit"), "", limit, options...)
}

// ListLatestAuditEvents returns the events that precede sequence number before, newest first. If before
// is zero, it starts with the newest event.
func (c *Client) ListLatestAuditEvents(
	ctx context.Context, f AuditFilter, before uint64, limit int,
) (AuditPage, error) {
	return c.getAuditPage(ctx, f, limit, withFlag("newest_first", true), withNonZero("before", before))
}

// Health is the response of /health and /ready. /health returns status 200 as long as the process
// runs. Unless the request has an operator's token or uses the node's local socket, only Status and
// NotReadyCodes are set, which is enough for a load balancer.
type Health struct {
	Status        string   `json:"status" enum:"ok,not_ready"`
	Node          string   `json:"node,omitempty" example:"node-1" doc:"ID of the node. All fields except status and not_ready_codes require an operator's token or the node's local socket."`
	Version       string   `json:"version,omitempty"`
	LeaderID      string   `json:"leader_id,omitempty" doc:"ID of the leader. Omitted if there is none, in which case writes wait but DNS queries are still answered."`
	AppliedIndex  uint64   `json:"applied_index,omitempty"`
	NotReadyCodes []string `json:"not_ready_codes" example:"[\"fenced\"]" doc:"Codes of the reasons why the node is not ready. Do not route traffic to the node while any is present."`
}

// GetHealth returns the health of a node. Without an operator's token, the result has no details.
func (c *Client) GetHealth(ctx context.Context) (Health, error) {
	return c.get[Health](ctx, "/health")
}

// GetReadiness checks whether a node should receive DNS queries. If it should not, the error is a
// [*Problem] with status 503. Details require an operator's token.
func (c *Client) GetReadiness(ctx context.Context) (Health, error) {
	return c.get[Health](ctx, "/ready")
}

// GetStatus returns the issues, nodes, mail servers and domain counts.
func (c *Client) GetStatus(ctx context.Context) (Status, error) {
	return c.get[Status](ctx, v1Path("status"))
}
