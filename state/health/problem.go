package health

import (
	"maps"
	"slices"
	"strings"
)

// A Subject identifies one thing that a DNS check looks at, such as a record, a From name, or the
// customer's name servers. The zero Subject is the domain as a whole. The values are stored.
type Subject uint8

// These subjects exist at most once in a domain. See also [KeyRecord], [FromName] and [Delegation].
const (
	wholeDomain Subject = iota
	Servers             // the customer's name servers, as a whole
	Bounce              // the CNAME of the bounce host
	Tracking            // the CNAME of the link host
	DMARC               // the CNAME of the domain's own DMARC policy
	storedScope         // whether the customer's DNS still grants the signing scope

	firstKeyRecord
	firstFromName   = firstKeyRecord + MaxKeyRecords
	firstDelegation = firstFromName + numEarlyFromNames
	numSubjects     = 64

	// The subjects of the NS records are stored, and follow those of the tenth From name. Further
	// From names therefore take the last free values.
	numEarlyFromNames = 10
	firstLateFromName = Policy - (MaxFromNames - numEarlyFromNames)

	// Policy is whether receivers find a DMARC policy for each From name, whoever serves it. It never
	// stops mail, and is excused until a check has found it Good. Until the first finding, nothing
	// is stored about it, and nothing waits for it.
	Policy Subject = numSubjects - 1
)

// These limit the DKIM records and the From names of one domain.
const (
	MaxKeyRecords = 8
	MaxFromNames  = 20
)

// KeyRecord returns the subject for the customer's record of key slot i.
func KeyRecord(i int) Subject { return firstKeyRecord + Subject(i) }

// FromName returns the [Subject] for the domain's From name with the index i. Its check asks
// whether DMARC accepts the domain's signature on mail from that name.
func FromName(i int) Subject {
	if i >= numEarlyFromNames {
		return firstLateFromName + Subject(i-numEarlyFromNames)
	}
	return firstFromName + Subject(i)
}

// Delegation returns the subject for NS record i, as the parent zone serves it.
func Delegation(i int) Subject { return firstDelegation + Subject(i) }

// FromIndex returns the i for which s is FromName(i), and reports whether there is one.
func (s Subject) FromIndex() (int, bool) {
	if s >= firstLateFromName {
		return numEarlyFromNames + int(s-firstLateFromName), s < Policy
	}
	return int(s) - int(firstFromName), firstFromName <= s && s < firstDelegation
}

// IsFromName reports whether s is a [FromName].
func (s Subject) IsFromName() bool {
	_, ok := s.FromIndex()
	return ok
}

// IsRecord reports whether s is one of the records that authd asks the customer to add.
func (s Subject) IsRecord() bool {
	return s.IsKeyOrNSRecord() || s == Bounce || s == Tracking || s == DMARC
}

func (s Subject) isKeyRecord() bool  { return firstKeyRecord <= s && s < firstFromName }
func (s Subject) isDelegation() bool { return firstDelegation <= s && s < firstLateFromName }

// IsKeyOrNSRecord reports whether s is a key record or an NS record. Only those prove ownership.
func (s Subject) IsKeyOrNSRecord() bool { return s.isKeyRecord() || s.isDelegation() }

// Advice selects a translated message, which says what is wrong and how to repair it.
type Advice struct {
	Code     string `cbor:"1,keyasint,omitempty"`
	Args     Args   `cbor:"2,keyasint,omitempty"`
	Observed string `cbor:"3,keyasint,omitempty"` // what is at the record's name now
}

// Args holds the values of a message's placeholders, in a comparable form.
type Args string

// NewArgs encodes values. It drops zero bytes and invalid UTF-8.
func NewArgs(values map[string]string) Args {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		parts = append(parts, name+"="+strings.ReplaceAll(values[name], "\x00", ""))
	}
	return Args(strings.ToValidUTF8(strings.Join(parts, "\x00"), ""))
}

// Values returns the values in a by name, in a new map.
func (a Args) Values() map[string]string {
	values := map[string]string{}
	for part := range strings.SplitSeq(string(a), "\x00") {
		if name, value, ok := strings.Cut(part, "="); ok {
			values[name] = value
		}
	}
	return values
}

// These are the codes of the problems that authd derives by itself, as opposed to those that a DNS
// check reports. Their messages need no arguments, because the problem's Subject identifies the
// record or From name. Only [CodeRepliesUnrouted] has the name as an argument instead. The
// generated reference page of problems takes its headings from the comments above the groups.
const (
	// The customer must act.
	CodeRecordMissing      = "record-missing" // add the record; checks use this code too
	CodeDMARCUnreachable   = "dmarc-unreachable"
	CodeKeyCopied          = "key-copied"                          // replace the pasted key with the CNAME
	CodeStolenKeyPublished = "stolen-key-published"                // delete the TXT record of a stolen key
	CodeKeyCopyObsolete    = "key-copy-obsolete"                   // a tip: delete the TXT record of an old key
	CodeBounceCopied       = "bounce-copied"                       // a tip: replace the copied records with the CNAME
	CodeTrackingCopied     = "tracking-copied"                     // likewise
	CodeWildcardUnchecked  = conflictPrefix + "wildcard-unchecked" // a tip, until a check is answered
	CodeSubdomainsUnknown  = conflictPrefix + "subdomains-unknown" // likewise

	// Nobody must act.
	CodeDomainDeleting  = "domain-deleting"
	CodeNotCheckedYet   = "not-checked-yet"
	CodeKeyNotReady     = "key-not-ready"
	CodeOldAnswerCached = "old-answer-cached"
	CodeKeyCompromised  = "key-compromised" // a stolen key is being replaced and revoked

	// The operator must act.
	CodeTenantSuspended      = "tenant-suspended"
	CodeNameTaken            = "name-taken"             // another tenant's zone encloses the name
	CodeFromOfAnotherTenant  = "from-of-another-tenant" // remove the From name from the list
	CodeFromOutsideScope     = "from-outside-scope"     // remove it, and add it as a domain
	CodePlatformZoneDown     = "platform-zone-down"
	CodeOutboundDNSBlocked   = "outbound-dns-blocked"
	CodeImportUnfinished     = "import-unfinished" // a key record still leads to the former system
	CodeKeyDelayed           = "key-delayed"
	CodeCheckDelayed         = "check-delayed"
	CodeKeyShort             = "key-short"             // a tip: rotate an RSA key below 2,048 bits
	CodeDKIMFailing          = "dkim-failing"          // a tip: receivers report that signatures fail
	CodeRepliesUnrouted      = "replies-unrouted"      // a tip: no mail host was chosen for a From name
	CodeVerificationDisabled = "verification-disabled" // a tip: nothing checks the records

	// The operator's application must act. Only the sender's answer has these.
	CodeTenantDeleted  = "tenant-deleted"
	CodeTenantNotFound = "tenant-not-found"
	CodeDomainNotFound = "domain-not-found"
	CodeFromNotListed  = "from-not-listed"
)

// A Severity is the effect of a problem. The values are stored.
type Severity uint8

const (
	Tip      Severity = iota // optional
	Warning                  // mail is sent, but something is wrong
	Blocking                 // mail is not approved; for a From name, only that name's
)

// String returns the name of s in the API.
func (s Severity) String() string { return [...]string{"tip", "warning", "blocking"}[s] }

// A Party is who must act. The values are stored.
type Party uint8

const (
	Nobody Party = iota
	Operator
	Customer
)

// String returns the name of p in the API.
func (p Party) String() string { return [...]string{"none", "operator", "customer"}[p] }

// A Problem is one thing that is wrong with a domain.
type Problem struct {
	Advice
	Subject     Subject
	Severity    Severity
	Responsible Party
	// Until is when the problem ends or escalates, in Unix seconds, or 0. It is always set if
	// nobody is responsible.
	Until int64
}

// OperatorProblem returns a problem of the whole domain for which the operator is responsible.
func OperatorProblem(code string, severity Severity) Problem {
	return Problem{Code: code, Severity: severity, Responsible: Operator}
}

func (p Problem) isStolenKey() bool { return p.Code == CodeStolenKeyPublished }

// A Status summarizes a domain's problems, by saying who must act. It determines the headline and
// the badge that pages show, the filter under which lists have the domain, and the exit code of
// commands.
type Status uint8

const (
	Ready Status = iota
	Waiting
	NeedsOperator
	NeedsCustomer
	NumStatuses
)

// String returns the name of s in the API.
func (s Status) String() string {
	return [...]string{"ready", "waiting", "needs_operator", "needs_customer"}[s]
}

// Problems lists a domain's problems, the most severe first. The API, the pages and the commands
// all show this list, and never judge a domain's DNS themselves.
type Problems []Problem

// Status returns the status that follows from the problems other than tips.
func (list Problems) Status() Status {
	status := Ready
	for _, p := range list {
		if p.Severity != Tip {
			status = max(status, Waiting+Status(p.Responsible))
		}
	}
	return status
}

// CanSend reports whether mail is sent from all of the domain's From names.
func (list Problems) CanSend() bool { return len(list) == 0 || list[0].Severity != Blocking }

// About returns the first problem of s, and reports whether there is one.
func (list Problems) About(s Subject) (Problem, bool) {
	for _, p := range list {
		if p.Subject == s {
			return p, true
		}
	}
	return Problem{}, false
}

// Blocker returns the first problem that stops mail from the From name from, and reports whether
// there is one. For mail from the domain's own name, pass the zero Subject.
func (list Problems) Blocker(from Subject) (Problem, bool) {
	for _, p := range list {
		applies := p.Subject == from || !p.Subject.IsFromName()
		if applies && p.Severity == Blocking {
			return p, true
		}
	}
	return Problem{}, false
}

// Deadline returns the earliest [Problem.Until], or 0 if there is none.
func (list Problems) Deadline() (at int64) {
	for _, p := range list {
		if p.Until != 0 && (at == 0 || p.Until < at) {
			at = p.Until
		}
	}
	return at
}

// Differs reports whether the lists differ in more than details and deadlines.
func (list Problems) Differs(other Problems) bool {
	return !slices.EqualFunc(list, other, func(p, q Problem) bool {
		return p.Code == q.Code && p.Subject == q.Subject && p.Severity == q.Severity && p.Responsible == q.Responsible
	})
}
