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
	ID               string            `json:"id"`
	State            RotationState     `json:"state" enum:"running,paused,done,aborted"`
	Direction        RotationDirection `json:"direction" enum:"forward,rollback"`
	Scope            RotationScope     `json:"scope"`
	Domains          int               `json:"domains" doc:"Number of domains in the list, if the rotation has one. The list itself is not shown."`
	Emergency        bool              `json:"emergency"`
	Drill            bool              `json:"drill"`
	OldKeyAction     OldKeyAction      `json:"old"`
	Compromised      string            `json:"compromised" enum:"key,store,token"`
	Token            string            `json:"token,omitempty" doc:"The ID of the stolen token whose grants the rotation ends. Only domains that the token could reach are in the rotation."`
	GrantsEnded      int               `json:"grants_ended,omitempty" doc:"The keys and records of the stolen token that have ended or are being replaced."`
	GrantsRemaining  int               `json:"grants_left,omitempty" doc:"The keys and records of the stolen token that authd failed to end. List each domain's grants to find them."`
	Reason           string            `json:"reason"`
	Actor            string            `json:"actor" doc:"ID of the token that began it."`
	StartedByTenant  string            `json:"begun_by,omitempty" doc:"The tenant whose own token began it; left out: the platform did."`
	StartedAt        time.Time         `json:"started_at"`
	EndedAt          *time.Time        `json:"ended_at"`
	Total            int               `json:"total" doc:"Domains in it; an estimate until all have been counted."`
	Done             int               `json:"done" doc:"Domains that have nothing left to wait for."`
	Switched         int               `json:"switched" doc:"Domains that sign with another key."`
	Waiting          int               `json:"waiting" doc:"Domains that switch automatically once their next key is ready."`
	NeedsRecord      int               `json:"needs_record" doc:"Waiting domains whose customers have to add a DNS record first."`
	RemainingTXTKeys int               `json:"still_pasted" doc:"In an emergency: replaced keys that customers still have as TXT records. The thief of such a key can still sign, so the rotation is not done until the customers have deleted them."`
	Skipped          int               `json:"skipped" doc:"Domains that the rotation left alone: they are leaving, their tenant is suspended, another emergency has begun for them, or their key signs elsewhere."`
	Dropped          int               `json:"dropped" doc:"Domains that no longer take part: they were removed while they waited, another rotation took over, or a rollback came first."`
	RolledBack       int               `json:"rolled_back"`
	NotRolledBack    int               `json:"not_rolled_back" doc:"Domains whose previous key cannot come back: it is revoked or too old, or the domain was rotated again since."`
	Standbys         StandbyProgress   `json:"standbys" doc:"New standbys of the domains that switched."`
	Canary           CanaryProgress    `json:"canary"`
	// The next fields describe an emergency rotation, like those of [EmergencyResult].
	ExposureEndsAt   *time.Time `json:"exposure_ends_at" doc:"In an emergency: when no cache will have an old key any more, as planned now. Until then, a thief's signature may verify. Null while domains still sign with old keys."`
	MailAtRisk       string     `json:"mail_at_risk" doc:"In an emergency: which mail fails DKIM, in words."`
	SignersOnOldKey  []Signer   `json:"signers_on_old" doc:"In an emergency: mail servers that may still sign with an old key of any of its domains. Null in lists, and while it is not known."`
	SignersCheckedAt *time.Time `json:"signers_at" doc:"The time of signers_on_old. It is computed every few seconds at most."`
	UnreachableNodes []string   `json:"silent_nodes" nullable:"false" doc:"Nodes that did not say which mail servers fetched keys. So signers_on_old may not be complete."`
	ETA              *time.Time `json:"eta" doc:"Roughly when the last domain will have switched. If mail vendors still have old keys, it is when they expect to have the new ones; this is not in lists. Null when it has ended or is paused."`
	Vendor           string     `json:"vendor,omitempty" example:"ses-eu-west-1" doc:"The mail vendor that decides eta. Absent: none."`
}

// RotationChange is the body of PATCH /v1/rotations/{id}.
type RotationChange struct {
	State RotationState `json:"state" enum:"running,paused,aborted,rolled_back" doc:"paused: begin no further domain. Domains that wait for their next key switch all the same. running: go on, or begin the next stage, also where a stage still waits for some domains. aborted: end it. rolled_back: let the keys before sign again, within each pool's rollback window, never a revoked key, and only where the key that the rotation brought still signs. Pending switches are canceled."`
}

// NewBulkRotation is the body of POST /v1/rotations.
type NewBulkRotation struct {
	Scope        RotationScope `json:"scope" doc:"Which domains: one of the four."`
	Emergency    bool          `json:"emergency,omitempty" doc:"Keys were stolen. Each domain switches as soon as its next key is ready. Needs a reason."`
	OldKeyAction OldKeyAction  `json:"old,omitempty" enum:"retire,revoke,revoke_when_switched" doc:"What happens to the old keys in an emergency: revoke_when_switched (the default), revoke or retire, as for one domain. Otherwise they are retired."`
	Compromised  string        `json:"compromised,omitempty" enum:"key,store" doc:"What was stolen. store: all keys, so the standbys are revoked too, and each domain gets a new key first. eta says when."`
	Drill        bool          `json:"drill,omitempty" doc:"Practise an emergency: the domains switch as in one, but no key is revoked."`
	Canary       []int         `json:"canary,omitempty" maxItems:"8" doc:"Stages in percent of the domains, up to 100, such as [1,10,100]. There is a pause after each. Left out: all at once."`
	Pause        string        `json:"pause,omitempty" maxLength:"20" example:"1h" doc:"Time between two stages. Left out: until somebody resumes it."`
	Reason       string        `json:"reason,omitempty" maxLength:"500" doc:"Why, for the audit of every domain. An emergency needs it."`
}

// DescribeScope returns a phrase that names the domains that r covers, such as "pool default".
func (r *BulkRotation) DescribeScope() string {
	switch {
	case r.Token != "":
		return "the domains of token " + r.Token
	case r.Scope.Tenant != "":
		return "tenant " + r.Scope.Tenant
	case r.Scope.Pool != "":
		return "pool " + r.Scope.Pool
	case r.Scope.All:
		return "all domains"
	}
	return formatCount(r.Domains, "domain")
}

// A RotationScope selects the domains of a bulk rotation.
type RotationScope struct {
	Tenant  string   `json:"tenant,omitempty" maxLength:"63"`
	Pool    string   `json:"pool,omitempty" maxLength:"63"`
	Domains []string `json:"domains,omitempty" maxItems:"5000" doc:"Domains or their IDs."`
	All     bool     `json:"all,omitempty"`
}

// StandbyProgress counts how many of the switched domains have a new standby key.
type StandbyProgress struct {
	Refilled int `json:"refilled"`
	Total    int `json:"of"`
}

// CanaryProgress describes the current stage of a staged bulk rotation.
type CanaryProgress struct {
	Stages      []int      `json:"stages" nullable:"false" doc:"In percent."`
	Stage       int        `json:"stage" doc:"The one that runs or was last, counted from 1."`
	PausedSince *time.Time `json:"paused_since" doc:"When the pause after that stage began. Null: there is no pause."`
	ResumesAt   *time.Time `json:"resumes_at" doc:"When the next stage begins. Null: when somebody resumes it."`
}

// An Outcome is what a bulk rotation has done to one domain so far.
type Outcome string

// The values of [Outcome].
const (
	OutcomeOutstanding   Outcome = "outstanding"    // the rotation has not reached the domain
	OutcomeWaiting       Outcome = "waiting"        // the domain waits for its next key
	OutcomeSwitched      Outcome = "switched"       // the next key signs
	OutcomeSkipped       Outcome = "skipped"        // the rotation left the domain out
	OutcomeRolledBack    Outcome = "rolled_back"    // the previous key signs again
	OutcomeReplacedSince Outcome = "replaced_since" // rotated again since, so not rolled back
)

// A RotationOutcome is the outcome of a bulk rotation for one domain.
type RotationOutcome struct {
	Domain     string     `json:"domain"`
	ID         string     `json:"id"`
	Tenant     string     `json:"tenant"`
	Outcome    Outcome    `json:"outcome" enum:"outstanding,waiting,switched,skipped,rolled_back,replaced_since" doc:"replaced_since: the rotation was rolled back, but the domain had been rotated again, so its key stays."`
	WaitsFor   string     `json:"waits_for,omitempty" doc:"customer_record_missing: the customer has to add one of records, so that the next key can sign. customer_record_still_there: the customer has to delete records, because they have the stolen key. Otherwise free text."`
	Records    []string   `json:"records,omitempty" nullable:"false" doc:"Names of records in the customer's DNS."`
	ReadyAt    *time.Time `json:"ready_at,omitempty" doc:"When the wait ends, if that is known."`
	SkipReason string     `json:"left_out,omitempty" example:"its tenant is suspended" doc:"What keeps the domain out now, in words. It may have been something else then. Absent if nothing does."`

	SPFAligns *bool `json:"spf_aligns,omitempty" doc:"SPF passes for the From: domain while it waits for the customer or for caches."`
}

// RotationOutcomeList is one page of the domains of a rotation.
type RotationOutcomeList struct {
	Items []RotationOutcome `json:"items" nullable:"false"`
	Next  string            `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}
