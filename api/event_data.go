package api

import "time"

// CommonEventData holds the fields that the data of any event can have.
type CommonEventData struct {
	Change    *Change `json:"change,omitempty" doc:"Old and new values, for changes to tenants, domains, pools, platform zones, records, name servers, settings and appearances."`
	Truncated bool    `json:"truncated,omitempty" doc:"Whether long strings or lists were truncated. A truncated list keeps its first 4 elements. Read the resource for the full values."`
}

// A Change holds the old and new values of the fields that an event changed, as text for people.
// It contains no secrets.
type Change struct {
	Before        map[string]string `json:"before,omitempty" doc:"Old values by field name. Omitted if the object was added."`
	After         map[string]string `json:"after,omitempty" doc:"New values by field name. Omitted if the object was deleted."`
	OmittedFields int               `json:"omitted_fields,omitempty" doc:"Number of changed fields that did not fit in the event."`
}

// ClusterEvent is the data of cluster.* events.
type ClusterEvent struct {
	ID                   string   `json:"id,omitempty" doc:"ID of the cluster."`
	KEKVersion           uint16   `json:"kek_version,omitempty" doc:"Version of the key-encryption key."`
	VerificationDisabled bool     `json:"verification_disabled,omitempty"`
	HiddenPrimaries      bool     `json:"hidden_primaries,omitempty" doc:"Whether resolvers query only the secondaries."`
	DMARCReportHost      string   `json:"dmarc_report_host,omitempty" doc:"Host that receives DMARC reports."`
	ACMEDirectory        string   `json:"acme_directory,omitempty" example:"https://acme-v02.api.letsencrypt.org/directory" doc:"ACME directory URL of the CA that issues the public certificate."`
	Node                 string   `json:"node,omitempty" example:"node-1" doc:"ID of the new leader, or of the node from which the cluster was recovered."`
	RemovedNodes         []string `json:"removed_nodes,omitempty" nullable:"false" doc:"Nodes that the recovery removed from the cluster."`
	CommonEventData
}

// StorageVersionEvent is the data of cluster.storage_version_updated.
type StorageVersionEvent struct {
	StorageVersion uint16 `json:"storage_version" doc:"Current storage version. Releases that do not support it cannot read the data."`
	Pinned         bool   `json:"pinned,omitempty" doc:"Whether an operator has pinned the storage version."`
	CommonEventData
}

// ClusterSecretEvent is the data of cluster.secret_updated.
type ClusterSecretEvent struct {
	Name string `json:"name" example:"root" doc:"Name of the secret. Nodes derive other secrets from root, such as the key that signs setup links."`
	CommonEventData
}

// AppearanceEvent is the data of cluster.appearance_updated and tenant.appearance_updated. Its
// fields correspond to those of [Appearance].
type AppearanceEvent struct {
	Name            string `json:"name,omitempty"`
	Color           string `json:"color,omitempty"`
	HasLogo         bool   `json:"has_logo,omitempty" doc:"Whether a logo is set."`
	HomeURL         string `json:"home_url,omitempty"`
	ReturnURL       string `json:"return_url,omitempty"`
	HelpContact     string `json:"help_contact,omitempty"`
	Tagline         string `json:"tagline,omitempty"`
	TaglineLanguage string `json:"tagline_language,omitempty"`
	SetupBaseURL    string `json:"setup_base_url,omitempty"`
	CommonEventData
}

// SetupLinkEvent is the data of domain.setup_link_added and domain.setup_links_revoked.
type SetupLinkEvent struct {
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"Expiration time of the new link."`
	CommonEventData
}

// NodeEvent is the data of node.* events.
type NodeEvent struct {
	ID          string `json:"id,omitempty" example:"node-4"`
	PeerAddress string `json:"peer_address,omitempty" example:"192.0.2.14:7301" doc:"Peer address of the node."`
	IsVoter     bool   `json:"voter,omitempty"`
	CommonEventData
}

// ZoneEvent is the data of zone.* events.
type ZoneEvent struct {
	Zone              string `json:"zone" example:"p-dns.test"`
	Contact           string `json:"contact" example:"hostmaster.p-dns.test" doc:"Contact mailbox, as written in the SOA record."`
	UsedForNewDomains bool   `json:"used_for_new_domains,omitempty" doc:"Whether new customers are assigned names in the zone."`
	CommonEventData
}

// RecordsEvent is the data of zone.records_updated and domain.records_updated.
type RecordsEvent struct {
	Zone    string          `json:"zone,omitempty" example:"p-dns.test" doc:"Name of the platform zone. Omitted for a domain's records."`
	Records []ChangedRecord `json:"records,omitempty" nullable:"false" doc:"Record sets that were set or deleted."`
	CommonEventData
}

// A ChangedRecord summarizes one RRset after a change.
type ChangedRecord struct {
	Name      string `json:"name" example:"www.send.customer.example"`
	Type      string `json:"type" example:"A"`
	TTL       uint32 `json:"ttl,omitempty" example:"300"`
	NumValues int    `json:"values,omitempty" doc:"Number of values after the change. Omitted if the record set was deleted."`
}

// NameServerEvent is the data of nameserver.* events.
type NameServerEvent struct {
	Name      string   `json:"name" example:"ns1"`
	Addresses []string `json:"addresses" nullable:"false" example:"[\"192.0.2.53\"]"`
	CommonEventData
}

// SecondaryEvent is the data of secondary.* events.
type SecondaryEvent struct {
	Name                 string     `json:"name" example:"backup"`
	Addresses            []string   `json:"addresses" nullable:"false" example:"[\"203.0.113.53\"]"`
	InNSRecords          bool       `json:"in_ns_records,omitempty" doc:"Whether the secondary is in the NS records of the platform zones."`
	RemovedFromNSAt      *time.Time `json:"removed_from_ns_at,omitempty" doc:"Time at which the secondary was removed from the NS records, ahead of its deletion."`
	MarkedDown           bool       `json:"marked_down,omitempty" doc:"Whether an operator marked the secondary down, so that changes do not wait for it."`
	ServesDelegatedZones bool       `json:"serves_delegated_zones,omitempty" doc:"Whether the secondary also serves the zones of delegated domains."`
	SignsZones           bool       `json:"signs_zones,omitempty" doc:"Whether the secondary signs the platform zones with DNSSEC."`
	NotifyAddresses      []string   `json:"notify_addresses,omitempty" nullable:"false" doc:"Destinations of NOTIFY messages, if different from addresses."`
	PendingAddresses     []string   `json:"pending_addresses,omitempty" nullable:"false" doc:"Addresses to which the secondary moves once it responds there."`
	CommonEventData
}

// PoolEvent is the data of pool.* events.
type PoolEvent struct {
	ID                string            `json:"id" example:"default"`
	Open              bool              `json:"open,omitempty" doc:"Whether app tokens may choose the pool."`
	SPF               []string          `json:"spf,omitempty" nullable:"false"`
	SPFAll            string            `json:"spf_all" example:"~all"`
	MX                []string          `json:"mx,omitempty" nullable:"false" doc:"Mail hosts that receive bounces."`
	ReplyHost         string            `json:"reply_host,omitempty" doc:"Mail host that receives replies to mail from delegated domains."`
	TrackingAddresses []string          `json:"tracking_addresses,omitempty" nullable:"false" doc:"IP addresses of the tracking hosts."`
	TrackingCNAME     string            `json:"tracking_cname,omitempty"`
	CAA               []string          `json:"caa,omitempty" nullable:"false" doc:"CAs that may issue certificates for the tracking hosts."`
	DMARCPolicy       string            `json:"dmarc_policy,omitempty"`
	PrefersDelegation bool              `json:"prefers_delegation,omitempty" doc:"Whether customers delegate a subdomain instead of adding CNAMEs."`
	CosigningDomain   string            `json:"cosigning_domain,omitempty" doc:"Platform domain that adds its own signature to all of the pool's mail."`
	FallbackAddress   string            `json:"fallback_address,omitempty" doc:"Address for mail that cannot be sent from the customer's."`
	Labels            map[string]string `json:"labels,omitempty"`
	Algorithms        []string          `json:"algorithms" nullable:"false" example:"[\"rsa\"]"`
	RotationDays      int               `json:"rotation_days" doc:"Days for which each key signs."`
	CommonEventData
}

// TenantEvent is the data of tenant.* events.
type TenantEvent struct {
	ID             string   `json:"id" example:"acme"`
	Name           string   `json:"name,omitempty" example:"Acme"`
	Pool           string   `json:"pool,omitempty"`
	Suspended      bool     `json:"suspended,omitempty"`
	FrameAncestors []string `json:"frame_ancestors,omitempty" nullable:"false" doc:"Origins that may embed the setup pages of the tenant's customers."`
	Language       string   `json:"language,omitempty" example:"de" doc:"Language of the tenant's setup pages. If omitted, the browser's language is used."`
	CommonEventData
}

// TokenEvent is the data of token.* events.
type TokenEvent struct {
	ID             string     `json:"id" example:"4be0643f1d98573b"`
	Role           string     `json:"role" example:"signer"`
	AllowedSubnets []string   `json:"allowed_subnets,omitempty" nullable:"false" doc:"Subnets from which the token may be used. Omitted if unrestricted."`
	ExpiresAt      *time.Time `json:"expires_at,omitempty" doc:"Expiration time of the token. Omitted if it never expires."`
	Note           string     `json:"note,omitempty"`
	CommonEventData
}

// WebhookEvent is the data of webhook.* events.
type WebhookEvent struct {
	ID                  string   `json:"id" example:"3f9a0c1211a5d0be"`
	URL                 string   `json:"url" example:"https://hooks.customer.example/authd" doc:"URL of the webhook, without the query string."`
	EventTypes          []string `json:"event_types,omitempty" nullable:"false" example:"[\"domain.*\"]" doc:"Event types that the webhook receives. Omitted if it receives all types."`
	DeliveredThroughSeq uint64   `json:"delivered_through_seq,omitempty" doc:"Sequence number up to which all events have been delivered."`
	DisabledReason      string   `json:"disabled_reason,omitempty" doc:"Reason why the webhook is disabled."`
	CommonEventData
}

// DomainEvent is the data of domain.* events.
type DomainEvent struct {
	State        DomainState  `json:"state" enum:"pending,verified,lost,deleting,deleted"`
	Status       DomainStatus `json:"status,omitempty" enum:"ready,waiting,needs_operator,needs_customer"`
	Problems     []string     `json:"problems,omitempty" nullable:"false" doc:"Codes of the domain's problems."`
	Mode         DomainMode   `json:"mode" enum:"delegated,cname"`
	Pool         string       `json:"pool" example:"default"`
	VerifiedAt   *time.Time   `json:"verified_at,omitempty" doc:"Time at which the customer's DNS first pointed to authd."`
	DeleteAt     *time.Time   `json:"delete_at,omitempty" doc:"Time at which a pending or deleting domain will be deleted. Omitted if no deletion is scheduled."`
	DMARCPolicy  string       `json:"dmarc_policy,omitempty" doc:"DMARC policy specific to the domain."`
	SigningScope string       `json:"signing_scope,omitempty" doc:"Highest From domain that the domain signs for."`
	CommonEventData
}

// KeyEvent is the data of key.* events.
type KeyEvent struct {
	Selector    string `json:"selector" example:"mailer1-x7k2"`
	Algorithm   string `json:"algorithm" enum:"rsa,ed25519"`
	Fingerprint string `json:"fingerprint" doc:"Identifies the key. The selector does not, because it is reused."`
	Imported    bool   `json:"imported,omitempty" doc:"Whether an operator imported the key."`
	Leaked      bool   `json:"leaked,omitempty" doc:"Whether an emergency has reported the key as leaked."`
	CommonEventData
}

// DKIMFailureEvent is the data of domain.dkim_failing.
type DKIMFailureEvent struct {
	Selector       string `json:"selector" example:"mailer1-x7k2" doc:"Selector of the key that signs the failing mail."`
	KeyIsNew       bool   `json:"key_is_new,omitempty" doc:"Whether the key had been active for less than a week, and mail passed with the previous key. To replace the key, run authd domain rotate."`
	Receiver       string `json:"receiver" example:"noreply-dmarc-support@google.com" doc:"Receiver that reported the failures. Its reports have been accurate for three weeks."`
	PassedMessages uint32 `json:"passed_messages,omitempty" doc:"Number of messages with a valid signature from this key, in one report."`
	FailedMessages uint32 `json:"failed_messages" doc:"Number of messages with an invalid signature, in the same report."`
	CommonEventData
}

// RotationEvent is the data of rotation.* events.
type RotationEvent struct {
	ID           string `json:"id"`
	Emergency    bool   `json:"emergency,omitempty"`
	Canceled     bool   `json:"canceled,omitempty"`
	Pool         string `json:"pool,omitempty" doc:"Pool whose domains the rotation covers."`
	Tenant       string `json:"tenant,omitempty" doc:"Tenant whose domains the rotation covers."`
	TotalDomains int    `json:"total_domains,omitempty" doc:"Number of domains. Only in rotation.finished."`
	CommonEventData
}
