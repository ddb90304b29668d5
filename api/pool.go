package api

// A Pool is a named set of sending settings that many domains share.
type Pool struct {
	ETagged

	ID     string `json:"id" example:"default"`
	Serial uint32 `json:"serial"`
	PoolSpec

	Warnings []string `json:"warnings,omitempty" doc:"What is wrong with the pool: for example a mail host without an address, or domains of tenants that may not use it. Absent if nothing is wrong, and in lists."`
}

// A PoolSpec holds the writable settings of a [Pool].
type PoolSpec struct {
	SPF           []string          `json:"spf" required:"false" maxItems:"1000" nullable:"false" example:"[\"ip4:192.0.2.0/24\"]" doc:"Mechanisms: literal addresses, ip4: and ip6:, and include: for the SPF record of a mail vendor. Receivers do ten DNS look-ups for the whole record, so authd refuses more."`
	SPFAll        string            `json:"spf_all" required:"false" example:"~all" doc:"How the SPF record ends; ~all if left out."`
	MX            []MX              `json:"mx" required:"false" maxItems:"20" nullable:"false" doc:"Hosts that take bounces."`
	ReplyHost     string            `json:"replies,omitempty" maxLength:"253" example:"mx.p-dns.test" doc:"The mail host that takes replies to mail from delegated names. Absent: those in mx. If a mail vendor sends for the pool, there is none then, because the vendor's hosts take only bounces. With CNAMEs, replies go to the customer's own mail hosts."`
	TrackingHosts TrackingHosts     `json:"click" required:"false" doc:"Link hosts: addresses, or one CNAME."`
	CAA           []string          `json:"caa" required:"false" maxItems:"8" nullable:"false" example:"[\"letsencrypt.org\"]" doc:"The only CAs that may issue certificates for the link hosts, each with parameters if you like: ca.example; accounturi=URL. The customer's own CAA records do not count there then. Empty: they do."`
	DMARC         string            `json:"dmarc" required:"false" maxLength:"1000" example:"" doc:"DMARC policy of the pool's delegated domains. Empty: none, so that of the domain above applies."`
	DKIM          DKIMPolicy        `json:"dkim" required:"false" doc:"Rotation policy."`
	Labels        map[string]string `json:"labels" required:"false" maxProperties:"32"`

	Names NamePatterns `json:"names" required:"false" doc:"The names that customers in CNAME mode add. It applies to new domains."`

	CosigningDomain string `json:"also_signs" required:"false" maxLength:"253" example:"" doc:"A domain of the platform's own that signs all mail of the pool too, so that complaints reach the platform. Exactly one tenant must have verified it here when you set it. Tokens that are limited to a tenant never get its key. Empty: none."`

	Tenants []string `json:"tenants" required:"false" maxItems:"50000" nullable:"false" example:"[\"acme\"]" doc:"The only tenants whose domains may join the pool; empty: all tenants. To add or remove one: PUT or DELETE /v1/pools/{pool}/tenants/{tenant}. Domains that are in the pool when the list changes stay, and warnings names them."`

	Vendor            string `json:"vendor,omitempty" maxLength:"32" pattern:"^[a-z0-9_-]*$" example:"ses" doc:"The mail vendor that sends for the pool, as its connector calls it. Then a domain is ready when the vendor has its key. Absent: the platform's own mail servers send."`
	RequiresExactFrom bool   `json:"own_from,omitempty" doc:"The vendor refuses mail From: a name above the domain that it knows, as Amazon SES does. So a customer who delegates send.customer.example can't send as customer.example."`
	PrefersDelegation bool   `json:"delegated,omitempty" doc:"Customers who typed an address delegate a name, and add no CNAMEs: send.customer.example for customer.example. It applies to new domains. With own_from, that does not work."`
	Wildcard          bool   `json:"wildcard,omitempty" doc:"Ask customers in CNAME mode, including existing ones, to add *._domainkey as well. It lets the platform sign under any selector, which mail vendors that choose their own need. A pool whose vendor is postmark always asks for it."`

	KeepPending *bool `json:"keep_pending,omitempty" doc:"true: domains whose customers have not added the records yet stay. Otherwise they end after 14 days. It needs tenants. Left out: as it was."`
}

// PoolChange is the body of PATCH /v1/pools/{pool}.
type PoolChange struct {
	PoolSpec
	Previous *PoolSpec `json:"was,omitempty" doc:"The lists as you last read them. Only your additions and removals are then applied, and changes by others are kept."`
}

// NamePatterns holds the patterns for the labels that customers add in CNAME mode. authd appends a
// short suffix that is unique to each domain. An empty pattern defaults to one that begins with
// [Settings.Brand].
type NamePatterns struct {
	DKIM     string `json:"dkim" required:"false" maxLength:"63" example:"mailer{n}" doc:"A selector, with {n} in place of its number."`
	Bounce   string `json:"bounce" required:"false" maxLength:"63" example:"mailer-bounce"`
	Tracking string `json:"click" required:"false" maxLength:"63" example:"links"`
}

// MX is one mail exchanger.
type MX struct {
	Preference uint16 `json:"preference" maximum:"65535" example:"10"`
	Host       string `json:"host" example:"mx1.p-dns.test."`
}

// TrackingHosts holds the addresses, or the CNAME target, that the domains' link tracking hosts
// resolve to.
type TrackingHosts struct {
	A     []string `json:"a" required:"false" maxItems:"64" nullable:"false" example:"[\"192.0.2.80\"]"`
	AAAA  []string `json:"aaaa" required:"false" maxItems:"64" nullable:"false"`
	CNAME string   `json:"cname" required:"false" example:"" doc:"Edge name instead of addresses."`
}

// A DKIMPolicy controls the key algorithms and the rotation schedule of a pool. Durations are
// strings such as "2160h" or "90m". Empty fields have their default values.
type DKIMPolicy struct {
	Algorithms        []string `json:"algorithms" required:"false" maxItems:"2" nullable:"false" example:"[\"rsa2048\"]" doc:"rsa2048, ed25519. For domains that are added from now on: others keep theirs, because customers with CNAMEs add records for each algorithm."`
	Period            string   `json:"period" required:"false" example:"2160h" doc:"From one activation to the next."`
	PublishSafety     string   `json:"publish_safety" required:"false" doc:"From a ready standby to its scheduled activation."`
	RollbackPeriod    string   `json:"rollback" required:"false" doc:"How long the previous key may come back."`
	SignerCacheTTL    string   `json:"signer_hold" required:"false" doc:"The longest time for which a mail server may keep a key. A shorter time applies to keys that are fetched from now on."`
	MinRetireInterval string   `json:"retire_min" required:"false"`
	RetireInterval    string   `json:"retire" required:"false"`
	MaxRetireInterval string   `json:"retire_max" required:"false"`
	RevokedPeriod     string   `json:"revoked_for" required:"false" doc:"How long DNS says that a revoked key is invalid, before its record is removed. In delegated mode."`
	QuietPeriod       string   `json:"quiet" required:"false" doc:"An old key is revoked after this long without a DNS query for it, or after retire_max."`
	EmergencyTimeout  string   `json:"emergency_wait" required:"false" example:"10m" doc:"After an emergency, the stolen key is revoked when all mail servers have the next one, and after this time at the latest."`
}

// DurationFields returns pointers to the duration fields of d, keyed by their JSON names.
func (d *DKIMPolicy) DurationFields() map[string]*string {
	return map[string]*string{
		"period": &d.Period, "publish_safety": &d.PublishSafety, "rollback": &d.RollbackPeriod, "signer_hold": &d.SignerCacheTTL,
		"retire_min": &d.MinRetireInterval, "retire": &d.RetireInterval, "retire_max": &d.MaxRetireInterval,
		"revoked_for": &d.RevokedPeriod, "quiet": &d.QuietPeriod, "emergency_wait": &d.EmergencyTimeout,
	}
}

// PoolList is one page of pools.
type PoolList struct {
	Items []Pool `json:"items" nullable:"false"`
	Next  string `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}
