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
	// DomainLost means that the records have been gone for three days, or point to another tenant's
	// domain. The domain no longer signs.
	DomainLost DomainState = "lost"
	// DomainDeleting means that the domain was removed, but can still be restored.
	DomainDeleting DomainState = "leaving"
	// DomainRemoved means that the domain no longer exists. It appears only in a [DomainEvent].
	DomainRemoved DomainState = "removed"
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

	Domain string      `json:"domain" example:"send.customer.example"`
	Tenant string      `json:"tenant" example:"acme"`
	Mode   DomainMode  `json:"mode" enum:"delegated,cname"`
	Pool   string      `json:"pool" example:"default"`
	ID     string      `json:"id" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa" doc:"The domain's ID. It never changes, here or in DNS."`
	State  DomainState `json:"state" enum:"pending,verified,degraded,lost,leaving" doc:"pending: the customer has not added the records yet. verified: the customer's records point to authd. degraded: the records are gone, or DNS has not answered for a day. lost: the records have been gone for three days, or point to another tenant's domain. The domain no longer signs. leaving: the domain was removed. You can restore it until gone_at."`
	// UsableForSigning reports whether receivers can verify signatures. It does not indicate
	// whether mail servers can fetch keys.
	UsableForSigning    bool              `json:"usable_for_signing" doc:"Receivers can verify what is signed now: the record of the active key was found in the customer's DNS."`
	SigningScope        string            `json:"signs_up_to" example:"customer.example" doc:"The highest From: domain that this domain signs for. It also signs for all names below its own. The customer's DNS decides how high it is."`
	RequiresExactFrom   bool              `json:"own_from,omitempty" doc:"The pool's mail vendor refuses mail whose From: domain is above this one, although this domain could sign it. Add that name as a separate domain."`
	Misconfigured       bool              `json:"mistaken,omitempty" doc:"The domain is pending, and its customer has to correct a mistake, such as a record with a wrong name."`
	Unresolvable        bool              `json:"unresolvable,omitempty" doc:"The domain is degraded, and the customer's name servers do not answer for it."`
	SetupDone           bool              `json:"done" doc:"The customer has nothing left to do: all records exist. The domain may be verified earlier, because that takes only one record."`
	UsesTXTKeys         bool              `json:"pastes,omitempty" doc:"The customer cannot add CNAMEs, and has added a key as a TXT record instead. authd cannot change it, so the customer adds each next key too. Absent: authd asks for CNAMEs. That includes customers who had a TXT record before the import."`
	Records             []Record          `json:"records" nullable:"false" doc:"What the customer must add to their own DNS, once."`
	Names               *CNAMELabels      `json:"names,omitempty" doc:"The customer's names that point to authd, in mode cname. Returned for a single domain until it is first verified. Until then, PATCH can change them."`
	Notes               []string          `json:"notes,omitempty" doc:"Other records in the customer's DNS that cause trouble."`
	NotesData           []AdviceData      `json:"notes_data,omitempty" doc:"The notes as data, in the same order."`
	DNSCheck            *DNSCheck         `json:"dns_check,omitempty" doc:"When authd checked the customer's DNS. Returned for a single domain, and in a list with dns_checks=true. Absent if there is no leader, or if verification is off."`
	Keys                []Key             `json:"keys" nullable:"false"`
	KeysExpectedAt      *time.Time        `json:"keys_expected_at,omitempty" doc:"When the first key is expected, after an import. Returned for a single domain. Absent: the key exists."`
	NeedsRecord         *NeededRecord     `json:"needs_record,omitempty" doc:"The next key cannot sign, because the customer's DNS does not point to it. It signs automatically when the customer has added a record. Absent: no record is needed, or the key is due in more than a month."`
	DMARCResults        *DMARCResults     `json:"received,omitempty" doc:"What receivers said of the domain's mail. Absent: nothing yet."`
	Mail                *MailStatus       `json:"mail,omitempty" doc:"Whether the domain's mail can be sent, signed and verified now, and if not, who must do what. Returned for a single domain, and in a list with dns_checks=true."`
	Vendors             []DomainVendor    `json:"vendors,omitempty" doc:"The domain's state at each mail vendor, such as Amazon SES. Mail can be sent through any vendor where it is ready. Absent: no vendor has it."`
	NotRotatingReason   string            `json:"not_rotating,omitempty" doc:"Why keys do not rotate by schedule. Absent: they do."`
	Labels              map[string]string `json:"labels"`
	DMARC               string            `json:"dmarc"`
	Serial              uint32            `json:"serial" doc:"Changes with every change of what DNS answers."`
	RegisteredDomain    string            `json:"registrable,omitempty"`
	CreatedAt           time.Time         `json:"created_at"`
	VerifiedAt          *time.Time        `json:"verified_at" doc:"When the customer's DNS first pointed to authd."`
	NoReplyHost         bool              `json:"replies_lost,omitempty" doc:"Nobody can reply to mail from this delegated name, because its pool has no mail host for replies: set replies of the pool."`
	VisibleAt           *time.Time        `json:"visible_at,omitempty" doc:"Until this time, caches may still report the customer's new records as missing. No key signs before then. Absent: all receivers see the records, or none was found yet."`
	DeletionScheduledAt *time.Time        `json:"leaving_at"`
	RemovedRecords      []RRset           `json:"removed_records,omitempty" doc:"The extra records that a transfer to another tenant removed. Returned only by that request."`
	RemovedBy           string            `json:"removed_by,omitempty" example:"4be0643f1d98573b" doc:"The token with which a leaving domain was removed. local: root on a node."`
	DeleteAt            *time.Time        `json:"gone_at" doc:"When authd deletes a pending or leaving domain. Null: it stays."`
}

// IsSetupComplete reports whether the customer has nothing left to do. A domain can be verified
// earlier, because one record proves ownership, while bounces and tracking links need the others.
func (d *Domain) IsSetupComplete() bool {
	if d.State != DomainVerified || len(d.Records) == 0 || d.UsesTXTKeys && d.NeedsRecord != nil {
		return false
	}
	hasKey := !d.UsesTXTKeys
	for _, r := range d.Records {
		found := r.Status == RecordFound
		switch {
		case r.SafeToRemove:
			return false
		case d.UsesTXTKeys && r.Purpose == PurposeDKIM: // one key suffices; the other selectors are for later keys
			hasKey = hasKey || found
		case r.OnlyForTXTKeys(), d.UsesTXTKeys && r.Purpose != PurposeBounce:
			// With TXT keys, only the overall status of the bounce host matters, because the
			// customer adds no CNAMEs.
		case r.Purpose == PurposeDMARC && r.Status == RecordUnknown: // authd stores this status only if the record is missing
		case !found:
			return false
		}
	}
	return hasKey
}

// CustomerRecords returns the records that the customer has added or must add. A key that is
// published as text, or can only be added as text, appears as a TXT record. Code that shows a
// domain's records should use this method instead of the Records field.
func (d *Domain) CustomerRecords() (list []Record) {
	for _, r := range d.Records {
		switch isKey := r.Purpose == PurposeDKIM; {
		case isKey && d.UsesTXTKeys && r.TXTValue == "", !isKey && d.UsesTXTKeys && r.Type == "CNAME", !d.UsesTXTKeys && r.OnlyForTXTKeys():
			continue // the selector has no key now, or the record is for the other kind of setup
		case isKey && (d.UsesTXTKeys || r.HasTXTKey && !r.SafeToRemove):
			r.Type, r.Value = "TXT", r.QuotedTXTValue
		}
		list = append(list, r)
	}
	return list
}

// BounceStatus returns the status of the bounce host. authd checks that host as a whole, even if
// the customer adds its MX and SPF records separately.
func (d *Domain) BounceStatus() RecordStatus {
	for _, r := range d.Records {
		if r.Purpose == PurposeBounce {
			return r.Status
		}
	}
	return RecordUnknown
}

// FailureSummary returns a sentence that describes what happened to the records of a degraded or
// lost domain.
func (d *Domain) FailureSummary() string {
	isWrong := func(r Record) bool {
		return r.Status == RecordWrong && (r.Purpose == PurposeDelegation || r.Purpose == PurposeDKIM)
	}
	if slices.ContainsFunc(d.Records, isWrong) {
		return "DNS has something else where the records for this domain were."
	}
	return "The records for this domain are missing in DNS."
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
	PurposeTracking   RecordPurpose = "click"      // the alias of the click tracking host
	PurposeWildcard   RecordPurpose = "wildcard"   // *._domainkey
	PurposeMX         RecordPurpose = "mx"         // the MX record of an unaliased bounce host
	PurposeSPF        RecordPurpose = "spf"        // the SPF record of an unaliased bounce host
	PurposeDMARC      RecordPurpose = "dmarc"      // publishes the DMARC policy
)

// A RecordStatus is the result of looking up a [Record] in the customer's DNS.
type RecordStatus string

// The values of [RecordStatus].
const (
	RecordFound   RecordStatus = "found"   // the name resolves to the data that authd serves
	RecordMissing RecordStatus = "missing" // the record does not exist
	RecordWrong   RecordStatus = "wrong"   // something else is at the name
	RecordUnknown RecordStatus = "unknown" // not checked yet, or DNS did not answer
)

// A RecordFix is the change that the customer must make to a [Record]. It is empty
// if there is none.
type RecordFix string

// The values of [RecordFix].
const (
	FixAdd   RecordFix = "add"   // add the record
	FixName  RecordFix = "name"  // correct its name
	FixValue RecordFix = "value" // correct its value
	FixType  RecordFix = "type"  // correct its type
	FixWait  RecordFix = "wait"  // wait until all name servers have it
	FixOther RecordFix = "other" // change other records, as the advice says
)

// A Record is a DNS record that the customer must add, together with its status in the customer's
// DNS.
type Record struct {
	Name       string        `json:"name" example:"mailer1-x7k2._domainkey.customer.example"`
	Zone       string        `json:"zone" example:"customer.example" doc:"The DNS zone in whose settings the customer adds the record. Until the customer's name servers have answered, authd assumes the registered domain."`
	Host       string        `json:"host" example:"mailer1-x7k2._domainkey" doc:"The name to enter in the settings of that zone."`
	Type       string        `json:"type" example:"CNAME"`
	Value      string        `json:"value"`
	TTL        uint32        `json:"ttl"`
	Purpose    RecordPurpose `json:"purpose" enum:"delegation,dkim,bounce,click,wildcard,mx,spf,dmarc" doc:"wildcard: *._domainkey, if the pool asks for it. mx and spf: for the bounce host of a customer who pastes keys, and so cannot add an alias there either. authd checks the bounce host as a whole, not each of these records."`
	Status     RecordStatus  `json:"status" enum:"found,missing,wrong,unknown" doc:"found: a receiver who resolves this name gets what authd serves. missing: the record does not exist; answer may list other records at the name, such as a proxy's addresses. wrong: something else is there. unknown: not checked yet, or DNS did not answer."`
	Since      *time.Time    `json:"since" doc:"Since when it has this status."`
	Answer     string        `json:"answer,omitempty" doc:"What the customer's DNS says now. Only where something is wrong."`
	Advice     string        `json:"advice,omitempty" doc:"What is wrong, and what the customer should do. If it ends with a name or a value, nothing follows that."`
	Remedy     string        `json:"remedy,omitempty" doc:"The end of advice: what to do. Absent if advice does not first say what is wrong."`
	AdviceData *AdviceData   `json:"advice_data,omitempty" doc:"The advice as data, for sentences of your own."`
	Fix        RecordFix     `json:"fix,omitempty" enum:"add,name,value,type,wait,other" doc:"What the customer has to change: the record's name, value or type. add: the record is not there. wait: it is there, but not all name servers have it yet. other: other records, as advice says."`

	TXTValue       string `json:"text,omitempty" doc:"For a customer who cannot add a CNAME: the value of a TXT record with the same name, instead. authd cannot change such a key. So the customer adds a new one at each rotation. Absent if there is no key at this selector now. Without keys=true, only customers who have pasted a key have it."`
	QuotedTXTValue string `json:"text_quoted,omitempty" doc:"The same as quoted strings, for DNS panels that take at most 255 characters."`
	HasTXTKey      bool   `json:"pasted,omitempty" doc:"The customer has pasted a key here, in place of the CNAME. authd cannot change it."`
	SafeToRemove   bool   `json:"safe_to_remove,omitempty" doc:"The customer can delete this TXT record: its key is not valid any more. After a theft, they must."`
}

// AdviceData is the machine-readable form of advice for a customer. The codes and their sentences
// are in internal/i18n/en.json.
type AdviceData struct {
	Code   string            `json:"code,omitempty" example:"name-doubled" doc:"Absent: there is only the sentence."`
	Values map[string]string `json:"values,omitempty" example:"{\"name\":\"send\"}" doc:"Names, types and values in the sentence. What the customer has to enter is name, type and value."`
}

// HasUnconfirmedFailure reports whether the last DNS check failed for a record whose status is
// still "found". authd changes the status only after a second check confirms the failure.
func (r *Record) HasUnconfirmedFailure() bool {
	return r.Status == RecordFound && r.Fix != "" && r.Fix != FixWait
}

// IsWildcard reports whether r is *._domainkey, which only some pools require.
func (r *Record) IsWildcard() bool { return r.Purpose == PurposeWildcard }

// OnlyForTXTKeys reports whether r is needed only by customers who publish keys as TXT records.
// They cannot add CNAMEs, so MX and SPF records replace the CNAME of the bounce host.
func (r *Record) OnlyForTXTKeys() bool { return r.Purpose == PurposeMX || r.Purpose == PurposeSPF }

// UnquotedValue returns the value of a TXT record as one string, without zone file quoting.
func (r *Record) UnquotedValue() string {
	return strings.ReplaceAll(strings.Trim(r.Value, `"`), `" "`, "")
}

// A NeededRecord names the missing DNS records that keep a domain's next key from signing.
type NeededRecord struct {
	Records []string   `json:"records" nullable:"false" example:"[\"mailer2._domainkey.customer.example\"]" doc:"Names of records in the customer's DNS. The customer has to add one of them."`
	DueAt   *time.Time `json:"due_at" doc:"When the next key is to sign. Null: as soon as it can."`
}

// A DNSCheck describes the last and the next scheduled check of a customer's DNS.
type DNSCheck struct {
	At                 *time.Time `json:"at" doc:"The last one. Null: this leader has not checked yet."`
	NextAt             *time.Time `json:"next_at" doc:"The next one. A request to verify checks at once."`
	UnreachableServers []string   `json:"silent,omitempty" doc:"Name servers that gave no answer, and why."`
	// UnreachableSince is set only if none of the name servers responds.
	UnreachableSince *time.Time `json:"silent_since,omitempty" doc:"When the customer's name servers stopped answering for the domain. Absent: one answered the last check."`
}

// DomainList is one page of domains.
type DomainList struct {
	Items []Domain `json:"items" nullable:"false"`
	Next  string   `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}

// An AddedDomain is the response to POST /v1/domains.
type AddedDomain struct {
	SetupURL string `json:"setup_url" example:"https://setup.acme.example/s/…" doc:"Send this link to the customer: the page says what to do, and checks it. The link is secret, and valid for 30 days. Each request makes a new one, and older ones stay valid. Empty: see warning."`
	Warning  string `json:"warning,omitempty" doc:"Why there is no link. The domain was added."`
	Domain
}

// A NewDomain is the body of POST /v1/domains. It specifies the domain either as the customer typed
// it, in From, or exactly, in Domain and Mode.
type NewDomain struct {
	Tenant     string `json:"tenant,omitempty" maxLength:"63" example:"7731" doc:"The account at your platform that will send mail from the domain: the ID that your application has for it. If there is no tenant with this ID yet, it is added. A tenant's own token can leave it out."`
	TenantName string `json:"tenant_name,omitempty" maxLength:"200" example:"Initech" doc:"The tenant's name. The set-up page tells the customer who wants to send. Without a name, the page says only that one of your customers does."`

	From                string            `json:"from,omitempty" maxLength:"1024" example:"customer.example" doc:"What the customer typed: a domain, an e-mail address, or the address of a web page. The domain is the part after the @. Give either from or domain."`
	Domain              string            `json:"domain,omitempty" maxLength:"1024" example:"send.customer.example" doc:"Exactly this domain, with a mode."`
	Mode                DomainMode        `json:"mode,omitempty" enum:"delegated,cname" doc:"delegated: the customer adds NS records, and authd answers the whole zone. cname: the customer adds a few CNAMEs, and authd serves the names that they point to. Left out: as the pool says, usually cname. With from, a registered domain such as customer.example is delegated as send.customer.example."`
	Pool                string            `json:"pool,omitempty" maxLength:"63" example:"default" doc:"Left out: the pool default."`
	Labels              map[string]string `json:"labels,omitempty" maxProperties:"32"`
	DMARC               string            `json:"dmarc,omitempty" maxLength:"1000" doc:"A policy of this domain's own. It also applies to the domain above a delegated one, if the customer added the DMARC record that authd offers."`
	OverrideSuffixCheck bool              `json:"override,omitempty" doc:"Allow the registrable domain itself in delegated mode. Needs scope admin."`
	Names               *CNAMELabels      `json:"names,omitempty" doc:"The customer's names that point to authd, in CNAME mode. A name that you leave out begins with the platform's brand word and ends with a unique suffix."`
	Targets             *NewTargets       `json:"targets,omitempty" doc:"Names in a platform zone that the customer's CNAMEs already point to, in CNAME mode. Left out: new names. Needs scope admin."`
	Keys                []NewKey          `json:"keys,omitempty" maxItems:"2" nullable:"false" doc:"Private keys that exist already, one for each algorithm. Needs scope admin. Left out: new keys. A key is assumed to be in use, so the domain is verified until a DNS check says otherwise."`

	SigningScope string `json:"signs_up_to,omitempty" maxLength:"1024" doc:"With keys: the highest From: domain that is signed with them. Left out: the domain itself."`
}

// CNAMELabels holds the labels, relative to the domain, at which a customer in CNAME mode adds
// records.
type CNAMELabels struct {
	DKIM     []string `json:"dkim,omitempty" maxItems:"6" nullable:"false" example:"[\"s1\",\"s2\"]" doc:"Two or three selectors, for each algorithm."`
	Bounce   string   `json:"bounce,omitempty" maxLength:"63" example:"em77"`
	Tracking string   `json:"click,omitempty" maxLength:"63" example:"links"`
}

// NewTargets holds CNAME targets that an admin has chosen for a new domain. authd generates those
// that are empty.
type NewTargets struct {
	Keys     []string `json:"keys,omitempty" maxItems:"6" nullable:"false" doc:"Two or three for each algorithm, in the order of the selectors. Empty: authd chooses the name."`
	Bounce   string   `json:"bounce,omitempty"`
	Tracking string   `json:"click,omitempty"`
	DMARC    string   `json:"dmarc,omitempty"`
}

// A DomainPatch is the body of PATCH /v1/domains/{domain}. Nil fields are left unchanged.
type DomainPatch struct {
	Pool         *string            `json:"pool,omitempty" maxLength:"63"`
	Labels       *map[string]string `json:"labels,omitempty" maxProperties:"32" doc:"Replaces all labels."`
	DMARC        *string            `json:"dmarc,omitempty" maxLength:"1000" doc:"Empty: no policy of its own."`
	SigningScope *string            `json:"signs_up_to,omitempty" maxLength:"1024" doc:"Lowers the highest From: domain that this domain signs for. Empty: as high as the customer's DNS allows."`
	Names        *CNAMELabels       `json:"names,omitempty" doc:"Until the domain is first verified."`
	Mode         *DomainMode        `json:"mode,omitempty" enum:"delegated,cname" doc:"Only until the domain is first verified, and with no other field. The customer then adds different records, and custom names revert to the pool's. The ID stays."`
	Tenant       *string            `json:"tenant,omitempty" minLength:"1" maxLength:"63" doc:"The domain's new tenant. Needs scope admin, and no other field. The names stay, and keys that the old tenant could read are replaced."`
}

// A VerificationResult is the result of an on-demand check of the customer's DNS. Each record of
// Domain carries its status, the observed answer, and advice.
type VerificationResult struct {
	Complete           bool     `json:"complete" doc:"All records that the customer must add are there."`
	Detail             string   `json:"detail"`
	Zone               string   `json:"zone" example:"customer.example" doc:"Where the customer adds the records."`
	Servers            []string `json:"servers" nullable:"false" doc:"Name servers that answered."`
	UnreachableServers []string `json:"silent" nullable:"false" doc:"Name servers that did not, and why."`
	Domain             Domain   `json:"domain"`
}

// A ConfirmMissingResponse is the response to POST /v1/dns-checks/confirm.
type ConfirmMissingResponse struct {
	Domains int `json:"domains" doc:"Domains that had kept their state although their records seemed to be gone."`
}
