package api

import "time"

// CommonEventData holds the fields that the data of any event can have.
type CommonEventData struct {
	Undo      *UndoRequest `json:"undo,omitempty" doc:"The request that undoes the change. Absent: there is none."`
	Truncated bool         `json:"truncated,omitempty" doc:"Long texts or lists are cut short here: a list has its first 4 elements. Read the object itself for the rest."`
}

// ClusterEvent is the data of cluster.* events.
type ClusterEvent struct {
	ID                   string   `json:"id,omitempty" doc:"Of the cluster."`
	KEKVersion           uint16   `json:"kek_version,omitempty" doc:"Version of the key-encryption key."`
	VerificationDisabled bool     `json:"verification_off,omitempty"`
	HiddenNodes          bool     `json:"hidden_nodes,omitempty" doc:"Resolvers query only secondaries."`
	DMARCReportHost      string   `json:"reports,omitempty" doc:"The host that takes DMARC reports."`
	ACMEDirectory        string   `json:"acme,omitempty" example:"https://acme-v02.api.letsencrypt.org/directory" doc:"The CA of the public certificate."`
	Node                 string   `json:"node,omitempty" example:"node-1" doc:"The node that leads now, or that the cluster was recovered from."`
	LostNodes            []string `json:"lost,omitempty" nullable:"false" doc:"Nodes that a recovery gave up."`
	CommonEventData
}

// StorageVersionEvent is the data of cluster.storage_version_changed.
type StorageVersionEvent struct {
	StorageVersion uint16 `json:"storage_version" doc:"Programs that don't know this storage version can't read the data."`
	Pinned         bool   `json:"pinned,omitempty" doc:"An operator pinned the storage version."`
	CommonEventData
}

// SecretEvent is the data of cluster.secret_changed.
type SecretEvent struct {
	Name string `json:"name" example:"root" doc:"Which secret. root: nodes derive others from it, such as the key that signs set-up links."`
	CommonEventData
}

// AppearanceEvent is the data of cluster.appearance_changed and tenant.appearance_changed. Its
// fields correspond to those of [Appearance].
type AppearanceEvent struct {
	Name            string `json:"name,omitempty"`
	Color           string `json:"color,omitempty"`
	HasLogo         bool   `json:"logo,omitempty" doc:"There is one."`
	HomeURL         string `json:"home,omitempty"`
	ReturnURL       string `json:"return,omitempty"`
	Help            string `json:"help,omitempty"`
	Tagline         string `json:"lead,omitempty"`
	TaglineLanguage string `json:"lead_language,omitempty"`
	Address         string `json:"address,omitempty"`
	CommonEventData
}

// SetupLinkEvent is the data of domain.link_added and domain.links_revoked.
type SetupLinkEvent struct {
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"When the new link expires."`
	CommonEventData
}

// NodeEvent is the data of node.* events.
type NodeEvent struct {
	ID        string     `json:"id" example:"node-4"`
	Address   string     `json:"address,omitempty" example:"192.0.2.14:7301" doc:"Address of the node link."`
	Voter     bool       `json:"voter,omitempty"`
	APIHosts  []string   `json:"api,omitempty" nullable:"false" doc:"Addresses and names of its API."`
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"When the join token expires."`
	CommonEventData
}

// ZoneEvent is the data of zone.* events.
type ZoneEvent struct {
	Zone         string `json:"zone" example:"p-dns.test"`
	Contact      string `json:"contact" example:"hostmaster.p-dns.test" doc:"As written in the SOA record."`
	ForCustomers bool   `json:"customers,omitempty" doc:"New customers get names in the zone."`
	CommonEventData
}

// RecordsEvent is the data of zone.records_changed and domain.records_changed.
type RecordsEvent struct {
	Zone    string          `json:"zone,omitempty" example:"p-dns.test" doc:"The platform zone; absent for a domain."`
	Records []ChangedRecord `json:"records,omitempty" nullable:"false" doc:"The records that were set or removed."`
	CommonEventData
}

// A ChangedRecord summarizes one RRset after a change.
type ChangedRecord struct {
	Name      string `json:"name" example:"www.send.customer.example"`
	Type      string `json:"type" example:"A"`
	TTL       uint32 `json:"ttl,omitempty" example:"300"`
	NumValues int    `json:"values,omitempty" doc:"How many there are now; absent: none, they were removed."`
}

// NameServerEvent is the data of nameserver.* events.
type NameServerEvent struct {
	Label     string   `json:"label" example:"ns1"`
	Addresses []string `json:"addresses" nullable:"false" example:"[\"192.0.2.53\"]"`
	CommonEventData
}

// SecondaryEvent is the data of secondary.* events.
type SecondaryEvent struct {
	Name            string     `json:"name" example:"backup"`
	Addresses       []string   `json:"addresses" nullable:"false" example:"[\"203.0.113.53\"]"`
	Listed          bool       `json:"listed,omitempty" doc:"It is in the NS records of the platform zones."`
	DelistedAt      *time.Time `json:"leaving_at,omitempty" doc:"When it left the NS records, ahead of its removal."`
	Down            bool       `json:"off,omitempty" doc:"An operator declared that it is off: nothing waits for it."`
	ServesDelegated bool       `json:"delegated,omitempty" doc:"It also serves the zones of delegated domains."`
	SignsZones      bool       `json:"signs,omitempty" doc:"It signs the platform zones (DNSSEC)."`
	Notify          []string   `json:"notify,omitempty" nullable:"false" doc:"Where NOTIFY is sent, if not to its addresses."`
	NextAddresses   []string   `json:"next,omitempty" nullable:"false" doc:"The addresses that it moves to once it answers there."`
	CommonEventData
}

// PoolEvent is the data of pool.* events. Durations are in seconds.
type PoolEvent struct {
	ID                string            `json:"id" example:"default"`
	Tenants           []string          `json:"tenants,omitempty" nullable:"false" doc:"The only tenants whose domains may come into the pool; absent: all tenants."`
	KeepPending       bool              `json:"keep_pending,omitempty" doc:"Domains stay although their customers have not added the records."`
	SPF               []string          `json:"spf,omitempty" nullable:"false"`
	SPFAll            string            `json:"spf_all" example:"~all"`
	MX                []string          `json:"mx,omitempty" nullable:"false" doc:"Hosts that take bounces."`
	ReplyHost         string            `json:"replies,omitempty" doc:"The mail host that takes replies to mail from delegated names."`
	TrackingAddresses []string          `json:"click,omitempty" nullable:"false" doc:"Addresses of the link hosts."`
	TrackingCNAME     string            `json:"click_cname,omitempty"`
	CAA               []string          `json:"caa,omitempty" nullable:"false" doc:"CAs that may issue certificates for the link hosts."`
	DMARC             string            `json:"dmarc,omitempty"`
	Vendor            string            `json:"vendor,omitempty" example:"ses" doc:"The mail vendor that sends for the pool; absent: the platform's own mail servers."`
	RequiresExactFrom bool              `json:"own_from,omitempty" doc:"The vendor refuses From: domains above the domain that it knows."`
	PrefersDelegation bool              `json:"delegated,omitempty" doc:"Customers delegate a name, and add no CNAMEs."`
	Wildcard          bool              `json:"wildcard,omitempty" doc:"Customers in CNAME mode add *._domainkey as well. The vendor postmark implies it."`
	CosigningDomain   string            `json:"also_signs,omitempty" doc:"A domain of the platform's own that signs all mail too."`
	Labels            map[string]string `json:"labels,omitempty"`
	Algorithms        []string          `json:"algorithms" nullable:"false" example:"[\"rsa2048\"]"`
	Period            int64             `json:"period" doc:"From one activation of a key to the next."`
	PublishSafety     int64             `json:"publish_safety,omitempty"`
	RollbackPeriod    int64             `json:"rollback,omitempty"`
	SignerCacheTTL    int64             `json:"signer_hold,omitempty"`
	MinRetireInterval int64             `json:"retire_min,omitempty"`
	RetireInterval    int64             `json:"retire,omitempty"`
	MaxRetireInterval int64             `json:"retire_max,omitempty"`
	RevokedPeriod     int64             `json:"revoked_for,omitempty"`
	QuietPeriod       int64             `json:"quiet,omitempty"`
	EmergencyTimeout  int64             `json:"emergency_wait,omitempty"`
	CommonEventData
}

// TenantEvent is the data of tenant.* events.
type TenantEvent struct {
	ID             string   `json:"id" example:"acme"`
	Name           string   `json:"name,omitempty" example:"Acme"`
	Suspended      bool     `json:"suspended,omitempty"`
	MaxDomains     int      `json:"max_domains"`
	MaxBytes       int      `json:"max_bytes"`
	MaxChanges     int      `json:"max_changes"`
	FrameAncestors []string `json:"frames,omitempty" nullable:"false" doc:"Origins whose pages may show the set-up pages of the tenant's customers."`
	Language       string   `json:"language,omitempty" example:"de" doc:"The language of these pages; absent: that of each customer's browser."`
	CommonEventData
}

// TokenEvent is the data of token.* events.
type TokenEvent struct {
	ID        string     `json:"id" example:"4be0643f1d98573b"`
	Scope     string     `json:"scope" example:"tenant:acme"`
	Subnets   []string   `json:"subnets,omitempty" nullable:"false" doc:"Where it may be used from; absent: anywhere."`
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"Absent: never."`
	Note      string     `json:"note,omitempty"`
	CommonEventData
}

// WebhookEvent is the data of webhook.* events.
type WebhookEvent struct {
	ID             string   `json:"id" example:"3f9a0c1211a5d0be"`
	URL            string   `json:"url" example:"https://hooks.customer.example/authd" doc:"Without the query string."`
	Types          []string `json:"types,omitempty" nullable:"false" example:"[\"domain.*\"]" doc:"Types of events that it gets; absent: all."`
	After          uint64   `json:"after,omitempty" doc:"The receiver has all events up to this one."`
	DisabledReason string   `json:"disabled,omitempty" doc:"Why it gets no events."`
	CommonEventData
}

// DomainEvent is the data of domain.* events.
type DomainEvent struct {
	State          DomainState       `json:"state" enum:"pending,verified,degraded,lost,leaving,removed"`
	Mode           DomainMode        `json:"mode" enum:"delegated,cname"`
	Pool           string            `json:"pool" example:"default"`
	VerifiedAt     *time.Time        `json:"verified_at,omitempty" doc:"When the customer's DNS first pointed to authd."`
	Unresolvable   bool              `json:"unresolvable,omitempty" doc:"The domain is degraded, and the customer's name servers do not answer for it."`
	Missing        []string          `json:"missing,omitempty" nullable:"false" example:"[\"mailer3._domainkey.customer.example\"]" doc:"Names at which the customer's DNS has nothing."`
	Wrong          []string          `json:"wrong,omitempty" nullable:"false" doc:"Names at which it has something else."`
	QueriedServers []string          `json:"asked,omitempty" nullable:"false" example:"[\"ns.customer.example./192.0.2.7\"]" doc:"The name servers that showed it."`
	DeleteAt       *time.Time        `json:"gone_at,omitempty" doc:"When authd deletes a pending or leaving domain. Absent: it stays."`
	DMARC          string            `json:"dmarc,omitempty" doc:"A policy of the domain's own."`
	Labels         map[string]string `json:"labels,omitempty"`
	SigningScope   string            `json:"signs_up_to,omitempty" doc:"The highest From: domain that the domain signs for."`
	ReadyVendors   []string          `json:"ready_at,omitempty" nullable:"false" example:"[\"ses-eu-west-1\"]" doc:"The mail vendors through which the domain's mail can be sent now."`
	CommonEventData
}

// PoolTenantEvent is the data of pool.tenant_changed.
type PoolTenantEvent struct {
	ID      string `json:"id" example:"ses" doc:"The pool."`
	Tenant  string `json:"tenant" example:"acme"`
	Removed bool   `json:"out,omitempty" doc:"The tenant can no longer use the pool."`
	CommonEventData
}

// VendorEvent is the data of domain.vendor_changed.
type VendorEvent struct {
	Vendor       string      `json:"vendor" example:"ses-eu-west-1"`
	State        VendorState `json:"state" enum:"ready,waiting,failed,removed" doc:"Same as in the domain's vendors. removed: the vendor does not have the domain any more."`
	Reason       string      `json:"reason,omitempty" doc:"Why the domain is not ready, for people."`
	ReadyVendors []string    `json:"ready_at,omitempty" nullable:"false" example:"[\"ses-eu-west-1\"]" doc:"The mail vendors through which the domain's mail can be sent now."`
	CommonEventData
}

// VendorAccountEvent is the data of vendor.changed.
type VendorAccountEvent struct {
	Name    string `json:"name" example:"ses-eu-west-1"`
	Problem string `json:"problem,omitempty" example:"access_key" doc:"Same as the vendor's problem. Absent: it is resolved."`
	Message string `json:"message,omitempty" doc:"What the vendor says of it."`
	CommonEventData
}

// SignerEvent is the data of vendor.removed.
type SignerEvent struct {
	Name string `json:"name" example:"ses-eu-west-1"`
	CommonEventData
}

// KeyEvent is the data of key.* events.
type KeyEvent struct {
	Selector     string     `json:"selector,omitempty" example:"2611-rhrzwr" doc:"Absent in key.replacing where no key signs yet."`
	Stage        KeyStage   `json:"stage,omitempty" enum:"standby,active,retired,revoked,removed"`
	Algorithm    string     `json:"algorithm" example:"rsa2048"`
	Imported     bool       `json:"imported,omitempty" doc:"An operator brought it."`
	PublicOnly   bool       `json:"public_only,omitempty" doc:"Its private key is elsewhere."`
	RetiredUntil *time.Time `json:"retired_until,omitempty" doc:"The old key stays at least until then, because it was still in use."`
	Emergency    bool       `json:"emergency,omitempty" doc:"Somebody requested it in an emergency. Later events that follow from it do not have this field."`
	Rotation     string     `json:"rotation,omitempty" doc:"ID of the rotation of many domains that did it."`
	Missing      []string   `json:"missing,omitempty" nullable:"false" example:"[\"mailer2._domainkey.customer.example\"]" doc:"For key.needs_record: record names. The customer has to add one of them."`
	CommonEventData
}

// DKIMFailureEvent is the data of domain.mail_fails.
type DKIMFailureEvent struct {
	Selector string `json:"selector" example:"2611-rhrzwr" doc:"The key that signs the mail that fails."`
	NewKey   bool   `json:"new_key,omitempty" doc:"The key had signed for less than a week, and mail passed with the key before. Replace it: authd rotate. Within a day of the switch, authd rotate --back goes back to the other."`
	Receiver string `json:"receiver" example:"noreply-dmarc-support@google.com" doc:"The receiver that reports it. Its reports were accurate for three weeks."`
	Passed   uint32 `json:"passed,omitempty" doc:"Messages with a valid signature of this key, in one report."`
	Failed   uint32 `json:"failed" doc:"Messages whose signature was not valid, in the same report."`
	CommonEventData
}

// RotationEvent is the data of rotation.* events.
type RotationEvent struct {
	ID           string            `json:"id"`
	State        RotationState     `json:"state" enum:"running,paused,done,aborted"`
	Emergency    bool              `json:"emergency,omitempty"`
	Drill        bool              `json:"drill,omitempty"`
	Pool         string            `json:"pool,omitempty" doc:"Its domains are those of this pool."`
	Tenant       string            `json:"tenant,omitempty" doc:"Its domains are those of this tenant."`
	Total        uint32            `json:"total,omitempty" doc:"How many domains it is for."`
	Started      uint32            `json:"begun,omitempty" doc:"Domains that the rotation has begun: those that have switched, wait or were skipped."`
	Switched     uint32            `json:"switched,omitempty"`
	Waiting      uint32            `json:"waiting,omitempty"`
	Skipped      uint32            `json:"skipped,omitempty"`
	Direction    RotationDirection `json:"direction" enum:"forward,rollback"`
	OldKeyAction OldKeyAction      `json:"old" enum:"retire,revoke,revoke_when_switched" doc:"What happens to the keys that are replaced."`
	Compromised  string            `json:"compromised" enum:"key,store,token" doc:"What was stolen."`
	CommonEventData
}
