package api

import (
	"time"
)

// A RotationState is the state of a [BulkRotation], or the one that a [RotationChange] requests.
type RotationState string

// The values of [RotationState].
const (
	RotationRunning    RotationState = "running"     // it is starting domains, or waiting for them
	RotationPaused     RotationState = "paused"      // it starts no further domains until it resumes
	RotationDone       RotationState = "done"        // it has finished; cannot be requested
	RotationAborted    RotationState = "aborted"     // it was ended early
	RotationRolledBack RotationState = "rolled_back" // requests a rollback; never reported
)

// A RotationDirection tells which keys a [BulkRotation] switches to.
type RotationDirection string

// The values of [RotationDirection].
const (
	DirectionForward  RotationDirection = "forward"  // the next keys
	DirectionRollback RotationDirection = "rollback" // the previous keys
)

// A BulkRotation is the status of a key rotation that covers many domains.
type BulkRotation struct {
	ID                    string                `json:"id"`
	State                 RotationState         `json:"state" enum:"running,paused,done,aborted"`
	Direction             RotationDirection     `json:"direction" enum:"forward,rollback"`
	Scope                 RotationScope         `json:"scope"`
	ListedDomainCount     int                   `json:"listed_domain_count" doc:"Number of domains listed in the rotation's scope, if it is a list. The list itself is not returned."`
	Emergency             bool                  `json:"emergency"`
	IsDrill               bool                  `json:"drill"`
	OldKeyAction          OldKeyAction          `json:"old_key_action"`
	CompromiseScope       string                `json:"compromise_scope" enum:"active_key,all_keys,token"`
	CompromisedTokenID    string                `json:"compromised_token_id,omitempty" doc:"ID of the compromised token whose grants the rotation revokes. The rotation covers only domains that the token could access."`
	GrantsRevoked         int                   `json:"grants_revoked,omitempty" doc:"Number of the compromised token's grants that have been revoked or are being replaced."`
	GrantsRemaining       int                   `json:"grants_remaining,omitempty" doc:"Number of the compromised token's grants that authd failed to revoke. To find them, list each domain's grants."`
	Reason                string                `json:"reason"`
	Actor                 string                `json:"actor" doc:"ID of the token that started the rotation."`
	StartedAt             time.Time             `json:"started_at"`
	EndedAt               *time.Time            `json:"ended_at"`
	TotalDomains          int                   `json:"total_domains" doc:"Number of domains in the rotation. This is an estimate until all have been counted."`
	DoneDomains           int                   `json:"done_domains" doc:"Number of domains for which the rotation is complete."`
	SwitchedDomains       int                   `json:"switched_domains" doc:"Number of domains that have switched to another key."`
	WaitingDomains        int                   `json:"waiting_domains" doc:"Number of domains that will switch automatically once their next key is ready."`
	DomainsNeedingRecord  int                   `json:"domains_needing_record" doc:"Number of waiting domains whose customers must first add a DNS record."`
	CompromisedTXTRecords int                   `json:"compromised_txt_records" doc:"In an emergency, the number of replaced keys that customers still publish as TXT records. An attacker can still sign with them, so the rotation is not done until the customers delete them."`
	SkippedDomains        int                   `json:"skipped_domains" doc:"Number of domains skipped because they are scheduled for deletion, their tenant is suspended, another emergency rotation covers them, or their private key is held outside authd."`
	AbandonedDomains      int                   `json:"abandoned_domains" doc:"Number of domains dropped from the rotation because they were deleted while waiting, another rotation took over, or a rollback came first."`
	RolledBackDomains     int                   `json:"rolled_back_domains"`
	RollbackFailedDomains int                   `json:"rollback_failed_domains" doc:"Number of domains that cannot be rolled back because the previous key is revoked or too old, or because they have been rotated again."`
	StandbyRefill         StandbyRefillProgress `json:"standby_refill" doc:"Progress of creating new standby keys for the switched domains."`
	Canary                CanaryProgress        `json:"canary"`
	// The next fields describe an emergency rotation, like those of [EmergencyRotationResult].
	ExposureEndsAt        *time.Time `json:"exposure_ends_at" doc:"In an emergency, the estimated time at which all old keys will have expired from caches. Forged signatures may verify until then. Null while any domain still signs with an old key."`
	MailAtRisk            string     `json:"mail_at_risk" doc:"In an emergency, a human-readable description of the mail that fails DKIM as a result."`
	SignersOnOldKey       []Signer   `json:"signers_on_old_key" doc:"In an emergency, the mail servers that may still sign with an old key of any domain in the rotation. Null in lists, and while unknown."`
	SignersCheckedAt      *time.Time `json:"signers_checked_at" doc:"Time at which signers_on_old_key was computed. It is refreshed at most every few seconds."`
	UnreachableNodes      []string   `json:"unreachable_nodes" nullable:"false" doc:"Nodes that did not report key fetches. If there are any, signers_on_old_key may be incomplete."`
	EstimatedCompletionAt *time.Time `json:"estimated_completion_at" doc:"Estimated time at which the last domain will have switched. Null if the rotation has ended or is paused."`
}

// RotationChange is the body of PATCH /v1/rotations/{id}.
type RotationChange struct {
	State RotationState `json:"state" enum:"running,paused,aborted,rolled_back" doc:"paused: start no more domains; those already waiting for their next key still switch. running: resume, or start the next stage even if the current one still has waiting domains. aborted: end the rotation. rolled_back: cancel pending switches and reactivate the previous keys. A rollback applies only within each pool's rollback window and where the rotation's key is still active, and never reactivates a revoked key."`
}

// StartRotationRequest is the body of POST /v1/rotations.
type StartRotationRequest struct {
	Scope              RotationScope `json:"scope" doc:"Domains to rotate. Set exactly one of tenant, pool, domains and all."`
	Emergency          bool          `json:"emergency,omitempty" doc:"Whether the keys are compromised. Each domain switches as soon as its next key is ready. Requires reason."`
	OldKeyAction       OldKeyAction  `json:"old_key_action,omitempty" enum:"retire,revoke,revoke_when_switched" doc:"Action on the old keys in an emergency, as for a single domain: revoke_when_switched (default), revoke or retire. Outside an emergency, old keys are retired."`
	CompromiseScope    string        `json:"compromise_scope,omitempty" enum:"active_key,all_keys" doc:"Extent of the compromise. active_key: the active keys. all_keys: every key, so standby keys are also revoked and each domain needs a new key first; estimated_completion_at gives the estimated completion time."`
	IsDrill            bool          `json:"drill,omitempty" doc:"Whether to run an emergency drill, in which domains switch as in an emergency but no key is revoked."`
	CanaryPercentages  []int         `json:"canary_percentages,omitempty" maxItems:"8" doc:"Stages as increasing, cumulative percentages of the domains that end with 100, such as [1,10,100]. The rotation pauses between stages. Defaults to a single stage."`
	PauseBetweenStages string        `json:"pause_between_stages,omitempty" maxLength:"20" example:"1h" doc:"Duration of the pause between stages. If omitted, each pause lasts until the rotation is resumed manually."`
	Reason             string        `json:"reason,omitempty" maxLength:"500" doc:"Reason for the rotation, recorded in the audit log for every domain. Required in an emergency."`
}

// DescribeScope returns a phrase that names the domains that r covers, such as "pool default".
func (r *BulkRotation) DescribeScope() string {
	switch {
	case r.CompromisedTokenID != "":
		return "the domains of token " + r.CompromisedTokenID
	case r.Scope.Tenant != "":
		return "tenant " + r.Scope.Tenant
	case r.Scope.Pool != "":
		return "pool " + r.Scope.Pool
	case r.Scope.All:
		return "all domains"
	}
	return formatCount(r.ListedDomainCount, "domain")
}

// A RotationScope selects the domains of a bulk rotation.
type RotationScope struct {
	Tenant  string   `json:"tenant,omitempty" maxLength:"63"`
	Pool    string   `json:"pool,omitempty" maxLength:"63"`
	Domains []string `json:"domains,omitempty" maxItems:"5000" doc:"Names or IDs of the domains to rotate."`
	All     bool     `json:"all,omitempty"`
}

// StandbyRefillProgress counts how many of the switched domains have a new standby key.
type StandbyRefillProgress struct {
	RefilledDomains int `json:"refilled_domains"`
	SwitchedDomains int `json:"switched_domains"`
}

// CanaryProgress describes the current stage of a staged bulk rotation.
type CanaryProgress struct {
	StagePercentages []int      `json:"stage_percentages" nullable:"false" doc:"Stages as cumulative percentages of the domains."`
	CurrentStage     int        `json:"current_stage" doc:"Number of the current or most recent stage, starting at 1."`
	PausedSince      *time.Time `json:"paused_since" doc:"Time at which the pause after that stage began. Null if there is no pause."`
	ResumesAt        *time.Time `json:"resumes_at" doc:"Time at which the next stage starts. Null if the rotation must be resumed manually."`
}

// An Outcome is what a bulk rotation has done to one domain so far.
type Outcome string

// The values of [Outcome].
const (
	OutcomeNotStarted   Outcome = "not_started"   // the rotation has not reached the domain
	OutcomeWaiting      Outcome = "waiting"       // the domain waits for its next key
	OutcomeSwitched     Outcome = "switched"      // the next key signs
	OutcomeSkipped      Outcome = "skipped"       // the rotation left the domain out
	OutcomeRolledBack   Outcome = "rolled_back"   // the previous key signs again
	OutcomeRotatedAgain Outcome = "rotated_again" // rotated again since, so not rolled back
)

// A RotationOutcome is the outcome of a bulk rotation for one domain.
type RotationOutcome struct {
	Domain              string     `json:"domain"`
	DomainID            string     `json:"domain_id"`
	Tenant              string     `json:"tenant"`
	Outcome             Outcome    `json:"outcome" enum:"not_started,waiting,switched,skipped,rolled_back,rotated_again" doc:"Outcome for the domain. not_started: the rotation has not reached it. waiting: see waiting_for. switched: its next key is active. skipped: see skip_reason. rolled_back: its previous key is active again, or its pending switch was canceled. rotated_again: the rotation was rolled back, but the domain keeps its key because it had been rotated again."`
	WaitingFor          string     `json:"waiting_for,omitempty" doc:"Condition that the domain is waiting for. customer_record_missing: the customer must add one of the entries in blocking_record_names before the next key can be activated. customer_record_not_deleted: the customer must delete the entries in blocking_record_names, which contain the compromised key. Any other value is free text."`
	BlockingRecordNames []string   `json:"blocking_record_names,omitempty" nullable:"false" doc:"Names of the customer's DNS records to which waiting_for refers."`
	WaitEndsAt          *time.Time `json:"wait_ends_at,omitempty" doc:"Time at which the wait ends, if known."`
	SkipReason          string     `json:"skip_reason,omitempty" example:"its tenant is suspended" doc:"Human-readable reason why the domain is currently excluded, which may differ from the original reason. Omitted if none applies now."`

	SPFAligns *bool `json:"spf_aligns,omitempty" doc:"Whether SPF passes for the From domain while the domain waits for the customer or for caches to expire."`
}

// RotationOutcomeList is one page of the domains of a rotation.
type RotationOutcomeList struct {
	Items      []RotationOutcome `json:"items" nullable:"false"`
	NextCursor string            `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
}
