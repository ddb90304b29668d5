package api

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// A DomainState is a domain's position in its life cycle.
type DomainState string

// The values of [DomainState].
const (
	// DomainPending means that the customer has not added the records yet.
	DomainPending DomainState = "pending"
	// DomainVerified means that the customer's records point to authd.
	DomainVerified DomainState = "verified"
	// DomainDegraded means that the records are gone, or that the customer's DNS has not answered
	// for a day. The domain still signs.
	DomainDegraded DomainState = "degraded"
	// DomainRecordsLost means that the records have been gone for three days, or point to another
	// tenant's domain. The domain no longer signs.
	DomainRecordsLost DomainState = "lost"
	// DomainDeleting means that the domain was removed, but can still be restored.
	DomainDeleting DomainState = "deleting"
	// DomainDeleted means that the domain no longer exists. It appears only in a [DomainEvent].
	DomainDeleted DomainState = "deleted"
)

// A DomainMode is the way in which a customer's DNS points to authd.
type DomainMode string

// The values of [DomainMode].
const (
	// ModeDelegated means that the customer adds NS records, and authd serves the whole zone.
	ModeDelegated DomainMode = "delegated"
	// ModeCNAME means that the customer adds CNAME records, and authd serves their targets.
	ModeCNAME DomainMode = "cname"
)

// A Domain is a customer's mail domain, as added by one tenant.
type Domain struct {
	ETagged

	Domain                   string             `json:"domain" example:"send.customer.example"`
	Tenant                   string             `json:"tenant" example:"acme"`
	Mode                     DomainMode         `json:"mode" enum:"delegated,cname"`
	Pool                     string             `json:"pool" example:"default"`
	ID                       string             `json:"id" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa" doc:"Permanent ID of the domain. It never changes, in the API or in DNS."`
	State                    DomainState        `json:"state" enum:"pending,verified,degraded,lost,deleting" doc:"pending: the customer has not added the records yet. verified: the customer's records point to authd. degraded: the records are missing, or the customer's DNS has been unresponsive for a day. lost: the records have been missing for three days or point to another tenant's domain, and signing has stopped. deleting: the domain is scheduled for deletion, and can be restored until delete_at."`
	SigningScope             string             `json:"signing_scope" example:"customer.example" doc:"Highest From domain that this domain signs for, as determined by the customer's DNS. The domain also signs for all of its own subdomains."`
	Misconfigured            bool               `json:"misconfigured,omitempty" doc:"Whether the domain is pending because of a misconfiguration that the customer must correct, such as a record with the wrong name."`
	Unresolvable             bool               `json:"unresolvable,omitempty" doc:"Whether the domain is degraded and the customer's name servers do not respond for it."`
	SetupComplete            bool               `json:"setup_complete" doc:"Whether all required records exist, so that the customer has nothing left to do. A domain can be verified earlier, because verification requires only one record."`
	Records                  []Record           `json:"records" nullable:"false" doc:"Records that the customer must add to their DNS, once."`
	CNAMELabels              *CNAMELabels       `json:"cname_labels,omitempty" doc:"Customer's names that point to authd, in cname mode. Returned for a single domain, and changeable with PATCH, until the domain is first verified."`
	DNSWarnings              []string           `json:"dns_warnings,omitempty" doc:"Warnings about other records in the customer's DNS that cause problems."`
	DNSWarningsData          []AdviceData       `json:"dns_warnings_data,omitempty" doc:"Machine-readable form of dns_warnings, in the same order."`
	DNSCheck                 *DNSCheck          `json:"dns_check,omitempty" doc:"Last and next check of the customer's DNS. Returned for a single domain, and in lists with include_dns_checks=true. Omitted if there is no leader or verification is disabled."`
	Keys                     []Key              `json:"keys" nullable:"false"`
	FirstKeyExpectedAt       *time.Time         `json:"first_key_expected_at,omitempty" doc:"Time at which the first key is expected after an import. Returned for a single domain until the key exists."`
	RecordNeededForNextKey   *NeededRecord      `json:"record_needed_for_next_key,omitempty" doc:"Present if the next key cannot be activated because the customer's DNS does not point to it. Activation is automatic once the customer adds a record. Omitted if the key is due in more than a month."`
	DMARCResults             *DMARCResults      `json:"dmarc_results,omitempty" doc:"Summary of DMARC reports for the domain. Omitted until a report has been received."`
	Sending                  *Sending           `json:"sending,omitempty" doc:"How the tenant's mail from this name is sent now. Returned for a single domain, and in lists with include_dns_checks=true. Applications use GET /v1/tenants/{tenant}/senders/{address} instead."`
	Compromised              *CompromiseWarning `json:"compromised,omitempty" doc:"Present if forged mail can pass verification because a compromised key is still in DNS or in caches. Returned together with sending."`
	Labels                   map[string]string  `json:"labels"`
	DMARCPolicy              string             `json:"dmarc_policy"`
	Serial                   uint32             `json:"serial" doc:"Serial number that changes whenever the domain's DNS answers change."`
	RegisteredDomain         string             `json:"registered_domain,omitempty"`
	CreatedAt                time.Time          `json:"created_at"`
	VerifiedAt               *time.Time         `json:"verified_at" doc:"Time at which the customer's DNS first pointed to authd."`
	ReplyHostMissing         bool               `json:"reply_host_missing,omitempty" doc:"Whether replies to mail from this delegated domain are undeliverable because its pool has no mail host for them. To fix this, set the pool's reply_host field."`
	RecordsVisibleAt         *time.Time         `json:"records_visible_at,omitempty" doc:"Time until which caches may still report the customer's new records as missing. No key signs before then. Omitted if the records are visible to all receivers, or if none has been found yet."`
	DeletionRequestedAt      *time.Time         `json:"deletion_requested_at"`
	RecordsDeletedByTransfer []RRset            `json:"records_deleted_by_transfer,omitempty" doc:"Extra records that were deleted by a transfer to another tenant. Returned only in the response to the transfer."`
	DeletionRequestedBy      string             `json:"deletion_requested_by,omitempty" example:"4be0643f1d98573b" doc:"Token that scheduled the domain for deletion, or local for root on a node."`
	DeleteAt                 *time.Time         `json:"delete_at" doc:"Time at which a pending or deleting domain will be deleted. Null if no deletion is scheduled."`
}

// IsSetupComplete reports whether the customer has nothing left to do. A domain can be verified
// earlier, because one record proves ownership, while bounces and tracking links need the others.
func (d *Domain) IsSetupComplete() bool {
	if d.State != DomainVerified || len(d.Records) == 0 {
		return false
	}
	for _, r := range d.Records {
		found := r.Status == RecordFound
		switch {
		case r.SafeToDelete:
			return false
		case r.Purpose == PurposeDMARC && r.Status == RecordUnknown: // authd stores this status only if the record is missing
		case !found:
			return false
		}
	}
	return true
}

// CustomerRecords returns the records that the customer has added or must add. A copy of a key that
// is still in use appears as a TXT record. Code that shows a domain's records should use this
// method instead of the Records field.
func (d *Domain) CustomerRecords() (list []Record) {
	for _, r := range d.Records {
		if r.TXTKey != "" {
			r.Type, r.Value = "TXT", `"`+r.TXTKey+`"`
		}
		list = append(list, r)
	}
	return list
}

// FailureSummary returns a sentence that describes what happened to the records of a degraded or
// lost domain.
func (d *Domain) FailureSummary() string {
	isWrong := func(r Record) bool {
		return r.Status == RecordIncorrect && (r.Purpose == PurposeDelegation || r.Purpose == PurposeDKIM)
	}
	if slices.ContainsFunc(d.Records, isWrong) {
		return "This domain's DNS records now have incorrect values."
	}
	return "This domain's DNS records are missing."
}

// CompareNames orders domains by registrable domain and then by name, so that related domains are
// listed together.
func (d Domain) CompareNames(other Domain) int {
	return cmp.Or(strings.Compare(d.RegisteredDomain, other.RegisteredDomain), strings.Compare(d.Domain, other.Domain))
}

// A RecordPurpose is the function of a [Record].
type RecordPurpose string

// The values of [RecordPurpose].
const (
	PurposeDelegation RecordPurpose = "delegation" // delegates the domain to authd
	PurposeDKIM       RecordPurpose = "dkim"       // publishes a DKIM key
	PurposeBounce     RecordPurpose = "bounce"     // the alias of the bounce host
	PurposeTracking   RecordPurpose = "tracking"   // the alias of the tracking host
	PurposeDMARC      RecordPurpose = "dmarc"      // publishes the DMARC policy
)

// A RecordStatus is the result of looking up a [Record] in the customer's DNS.
type RecordStatus string

// The values of [RecordStatus].
const (
	RecordFound     RecordStatus = "found"     // the name resolves to the data that authd serves
	RecordMissing   RecordStatus = "missing"   // the record does not exist
	RecordIncorrect RecordStatus = "incorrect" // something else is at the name
	RecordUnknown   RecordStatus = "unknown"   // not checked yet, or DNS did not answer
)

// A RecordFix is the change that the customer must make to a [Record]. It is empty
// if there is none.
type RecordFix string

// The values of [RecordFix].
const (
	FixAdd   RecordFix = "add"          // add the record
	FixName  RecordFix = "change_name"  // correct its name
	FixValue RecordFix = "change_value" // correct its value
	FixType  RecordFix = "change_type"  // correct its type
	FixWait  RecordFix = "wait"         // wait until all name servers have it
	FixOther RecordFix = "other"        // change other records, as the advice says
)

// A Record is a DNS record that the customer must add, together with its status in the customer's
// DNS.
type Record struct {
	Name           string        `json:"name" example:"mailer1-x7k2._domainkey.customer.example"`
	Zone           string        `json:"zone" example:"customer.example" doc:"DNS zone to which the customer adds the record. The registered domain is assumed until the customer's name servers have responded."`
	RelativeName   string        `json:"relative_name" example:"mailer1-x7k2._domainkey" doc:"Record name to enter in the control panel for that zone."`
	Type           string        `json:"type" example:"CNAME"`
	Value          string        `json:"value"`
	TTL            uint32        `json:"ttl"`
	Purpose        RecordPurpose `json:"purpose" enum:"delegation,dkim,bounce,tracking,dmarc" doc:"Purpose of the record."`
	Status         RecordStatus  `json:"status" enum:"found,missing,incorrect,unknown" doc:"found: the name resolves to the data that authd serves. missing: the record does not exist; observed_answer may list other records at the name, such as a proxy's addresses. incorrect: the name has different data. unknown: the record has not been checked yet, or DNS did not respond."`
	StatusSince    *time.Time    `json:"status_since" doc:"Time at which the record entered this status."`
	ObservedAnswer string        `json:"observed_answer,omitempty" doc:"Current answer from the customer's DNS. Present only if there is a problem."`
	Advice         string        `json:"advice,omitempty" doc:"Description of the problem and its remedy, for the customer. No punctuation follows a final name or value."`
	Remedy         string        `json:"remedy,omitempty" doc:"Final part of advice, containing only the remedy. Omitted if advice does not begin with a description of the problem."`
	AdviceData     *AdviceData   `json:"advice_data,omitempty" doc:"Machine-readable form of advice, for composing your own messages."`
	Fix            RecordFix     `json:"fix,omitempty" enum:"add,change_name,change_value,change_type,wait,other" doc:"Action required of the customer. add: create the record. change_name, change_value, change_type: correct that part of the record. wait: the record exists but has not reached all name servers. other: change other records, as described in advice."`

	TXTKey       string `json:"txt_key,omitempty" doc:"Key that the customer's DNS has here as a TXT record instead of the CNAME, for example from before an import. authd cannot update it. Omitted once the key is revoked."`
	SafeToDelete bool   `json:"safe_to_delete,omitempty" doc:"Whether the customer can delete this TXT record because its key is no longer valid. Deletion is required if the key was compromised."`
}

// AdviceData is the machine-readable form of advice for a customer. The codes and their sentences
// are in internal/i18n/en.json.
type AdviceData struct {
	MessageCode string            `json:"message_code,omitempty" example:"name-has-zone-twice" doc:"Code that identifies the advice. Omitted if the advice is available only as text."`
	MessageArgs map[string]string `json:"message_args,omitempty" example:"{\"name\":\"send\"}" doc:"Names, types and values that appear in the advice. The entries name, type and value describe the record that the customer must enter."`
}

// HasUnconfirmedFailure reports whether the last DNS check failed for a record whose status is
// still "found". authd changes the status only after a second check confirms the failure.
func (r *Record) HasUnconfirmedFailure() bool {
	return r.Status == RecordFound && r.Fix != "" && r.Fix != FixWait
}

// A NeededRecord names the missing DNS records that keep a domain's next key from signing.
type NeededRecord struct {
	CandidateNames []string   `json:"candidate_names" nullable:"false" example:"[\"mailer2._domainkey.customer.example\"]" doc:"Names of the missing records. The customer must add one of them."`
	RotationDueAt  *time.Time `json:"rotation_due_at" doc:"Time at which the next key is due to be activated. Null if it is activated as soon as possible."`
}

// A DNSCheck describes the last and the next scheduled check of a customer's DNS.
type DNSCheck struct {
	LastCheckAt            *time.Time `json:"last_check_at" doc:"Time of the last check. Null if the current leader has not checked the domain yet."`
	NextCheckAt            *time.Time `json:"next_check_at" doc:"Time of the next scheduled check. A verify request triggers a check immediately."`
	UnreachableNameservers []string   `json:"unreachable_nameservers,omitempty" doc:"Name servers that did not respond, each with the reason."`
	// UnreachableSince is set only if none of the name servers responds.
	UnreachableSince *time.Time `json:"unreachable_since,omitempty" doc:"Time at which the customer's name servers stopped responding for the domain. Omitted if any of them responded to the last check."`
}

// DomainList is one page of domains.
type DomainList struct {
	Items      []Domain `json:"items" nullable:"false"`
	NextCursor string   `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
	Truncated  bool     `json:"truncated,omitempty" doc:"Whether a search with q has more matches. Use a longer search text to narrow them."`
}

// An AddDomainResult is the response to POST /v1/domains.
type AddDomainResult struct {
	SetupURL        string `json:"setup_url" example:"https://setup.acme.example/s/…" doc:"Secret setup link to send to the customer, valid for 30 days. The page shows the required records and checks them. Each request creates a new link, and earlier links remain valid. If empty, see setup_url_warning."`
	SetupURLWarning string `json:"setup_url_warning,omitempty" doc:"Reason why no setup link was created. The domain was still added."`
	Domain
}

// A NewDomain is the body of POST /v1/domains. It specifies the domain either as the customer typed
// it, in FromAddress, or exactly, in Domain and Mode.
type NewDomain struct {
	Tenant     string `json:"tenant,omitempty" maxLength:"63" example:"7731" doc:"Your application's ID for the account that will send mail from the domain. The tenant is created if it does not exist."`
	TenantName string `json:"tenant_name,omitempty" maxLength:"200" example:"Initech" doc:"Display name of the tenant, shown on the setup page as the sender. Without it, the page refers only to one of your customers."`

	FromAddress         string               `json:"from,omitempty" maxLength:"1024" example:"customer.example" doc:"Customer's input: a domain, an email address or a URL. For an email address, the part after the @ is used. Specify either from or domain."`
	Domain              string               `json:"domain,omitempty" maxLength:"1024" example:"send.customer.example" doc:"Exact domain name to add. Use it with mode."`
	Mode                DomainMode           `json:"mode,omitempty" enum:"delegated,cname" doc:"delegated: the customer adds NS records, and authd serves the whole zone. cname: the customer adds a few CNAMEs, and authd serves their targets. Defaults to the pool's mode, usually cname. With from, a registered domain such as customer.example is delegated as send.customer.example."`
	Pool                string               `json:"pool,omitempty" maxLength:"63" example:"default" doc:"ID of the domain's pool. Defaults to the tenant's pool. An app token may also choose any open pool, which becomes the pool of a new tenant. Other pools require the admin scope."`
	Labels              map[string]string    `json:"labels,omitempty" maxProperties:"32"`
	DMARCPolicy         string               `json:"dmarc_policy,omitempty" maxLength:"1000" doc:"DMARC policy specific to this domain. It also applies to the parent of a delegated domain if the customer added the DMARC record that authd offers."`
	AllowApexDelegation bool                 `json:"allow_apex_delegation,omitempty" doc:"Whether to allow a public suffix, or the delegation of a registered domain itself. Requires the admin scope."`
	CNAMELabels         *CNAMELabels         `json:"cname_labels,omitempty" doc:"Customer's names that point to authd, in CNAME mode. Each defaults to a name that begins with the platform's brand and ends with a unique suffix."`
	CNAMETargets        *CNAMETargets        `json:"cname_targets,omitempty" doc:"Names in a platform zone to which the customer's CNAMEs already point, in CNAME mode. Defaults to generated names. Requires the admin scope."`
	ExistingKeys        []ExistingPrivateKey `json:"existing_keys,omitempty" maxItems:"2" nullable:"false" doc:"Existing private keys to import, one per algorithm. They are assumed to be in use, so the domain is verified until a DNS check shows otherwise. Defaults to generated keys. Requires the admin scope."`

	SigningScope string `json:"signing_scope,omitempty" maxLength:"1024" doc:"Highest From domain that the imported keys sign for. Applies only with existing_keys. Defaults to the domain itself."`
}

// CNAMELabels holds the labels, relative to the domain, at which a customer in CNAME mode adds
// records.
type CNAMELabels struct {
	DKIM     []string `json:"dkim,omitempty" maxItems:"6" nullable:"false" example:"[\"s1\",\"s2\"]" doc:"DKIM selectors, two or three per algorithm."`
	Bounce   string   `json:"bounce,omitempty" maxLength:"63" example:"em77"`
	Tracking string   `json:"tracking,omitempty" maxLength:"63" example:"links"`
}

// CNAMETargets holds CNAME targets that an admin has chosen for a new domain. authd generates those
// that are empty.
type CNAMETargets struct {
	DKIM     []string `json:"dkim,omitempty" maxItems:"6" nullable:"false" doc:"CNAME targets for DKIM keys, two or three per algorithm, in selector order. Empty names are generated."`
	Bounce   string   `json:"bounce,omitempty"`
	Tracking string   `json:"tracking,omitempty"`
	DMARC    string   `json:"dmarc,omitempty"`
}

// A DomainPatch is the body of PATCH /v1/domains/{domain}. Nil fields are left unchanged.
type DomainPatch struct {
	Pool         *string            `json:"pool,omitempty" maxLength:"63"`
	Labels       *map[string]string `json:"labels,omitempty" maxProperties:"32" doc:"New labels, which replace all existing labels."`
	DMARCPolicy  *string            `json:"dmarc_policy,omitempty" maxLength:"1000" doc:"DMARC policy specific to this domain. An empty string clears it."`
	SigningScope *string            `json:"signing_scope,omitempty" maxLength:"1024" doc:"Upper limit on the From domains that this domain signs for. If empty, only the customer's DNS determines the limit."`
	CNAMELabels  *CNAMELabels       `json:"cname_labels,omitempty" doc:"Customer's names that point to authd. Can be changed only until the domain is first verified."`
	Mode         *DomainMode        `json:"mode,omitempty" enum:"delegated,cname" doc:"New mode. Can be changed only until the domain is first verified, and cannot be combined with other fields. The customer must add different records, and custom names revert to the pool's. The ID is unchanged."`
	Tenant       *string            `json:"tenant,omitempty" minLength:"1" maxLength:"63" doc:"Tenant to which to transfer the domain. Requires the admin scope, and cannot be combined with other fields. DNS names are unchanged, and keys that the previous tenant could read are replaced."`
}

// A VerificationResult is the result of an on-demand check of the customer's DNS. Each record of
// Domain carries its status, the observed answer, and advice.
type VerificationResult struct {
	AllRecordsFound        bool     `json:"all_records_found" doc:"Whether all required records exist."`
	Detail                 string   `json:"detail"`
	Zone                   string   `json:"zone" example:"customer.example" doc:"DNS zone to which the customer adds the records."`
	RespondingNameservers  []string `json:"responding_nameservers" nullable:"false" doc:"Name servers that responded."`
	UnreachableNameservers []string `json:"unreachable_nameservers" nullable:"false" doc:"Name servers that did not respond, each with the reason."`
	Domain                 Domain   `json:"domain"`
}

// A ConfirmMissingRecordsResponse is the response to POST /v1/dns-checks/confirm-missing.
type ConfirmMissingRecordsResponse struct {
	AffectedDomains int `json:"affected_domains" doc:"Number of domains that had kept their state although their records appeared to be missing."`
}
