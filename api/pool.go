package api

// A Pool is a named set of sending settings that many domains share.
type Pool struct {
	ETagged

	ID     string `json:"id" example:"default"`
	Serial uint32 `json:"serial"`
	PoolSpec

	Warnings []string `json:"warnings,omitempty" doc:"Configuration problems of the pool, such as a mail host without an address. Omitted in lists, and if there are none."`
}

// A PoolSpec holds the writable settings of a [Pool].
type PoolSpec struct {
	Open bool `json:"open" required:"false" doc:"Whether app tokens may choose the pool for any tenant. Otherwise only an admin can place a tenant or a domain in it. The pool named default is always open."`

	SPF         []string          `json:"spf" required:"false" maxItems:"1000" nullable:"false" example:"[\"ip4:192.0.2.0/24\"]" doc:"SPF mechanisms: IP addresses, ip4:, ip6:, and include: for another SPF record. A record that needs more than ten DNS lookups is rejected, because receivers stop at that limit."`
	SPFAll      string            `json:"spf_all" required:"false" example:"~all" doc:"Final mechanism of the SPF record. Defaults to ~all."`
	MX          []MX              `json:"mx" required:"false" maxItems:"20" nullable:"false" doc:"Mail hosts that receive bounces."`
	ReplyHost   string            `json:"reply_host,omitempty" maxLength:"253" example:"mx.p-dns.test" doc:"Mail host that receives replies to mail from delegated domains. Defaults to the hosts in mx, so set it if those accept only bounces. In CNAME mode, replies go to the customer's own mail hosts."`
	Tracking    TrackingHosts     `json:"tracking" required:"false" doc:"Target of the tracking hosts: either IP addresses or one CNAME."`
	CAA         []string          `json:"caa" required:"false" maxItems:"8" nullable:"false" example:"[\"letsencrypt.org\"]" doc:"CAs that may issue certificates for the tracking hosts, with optional parameters, as in ca.example; accounturi=URL. They override the customer's CAA records for those hosts. If empty, the customer's CAA records apply."`
	DMARCPolicy string            `json:"dmarc_policy" required:"false" maxLength:"1000" example:"" doc:"DMARC policy of the pool's delegated domains. If empty, the parent domain's policy applies."`
	Labels      map[string]string `json:"labels" required:"false" maxProperties:"32"`

	Algorithms   []string `json:"algorithms" required:"false" nullable:"false" doc:"rsa (default), ed25519 or both."`
	RotationDays int      `json:"rotation_days" required:"false" minimum:"0" maximum:"730" doc:"Default: 90."`

	CNAMELabelPatterns CNAMELabelPatterns `json:"cname_label_patterns" required:"false" doc:"Patterns for the names that customers add in CNAME mode. Applies only to new domains."`

	CosigningDomain string `json:"cosigning_domain" required:"false" maxLength:"253" example:"" doc:"Platform domain that adds its own signature to all of the pool's mail, so that complaints reach the platform. When you set it, exactly one tenant must have verified the domain. Tokens limited to a tenant never receive its key. Empty disables the additional signature."`

	FallbackAddress string `json:"fallback_address" required:"false" maxLength:"330" example:"" doc:"Address from which tenants send while their own is unusable, such as via-{tenant}@notify.platform.example. The local part must contain {tenant}. When you set it, exactly one tenant must have verified the domain. If it is empty, such mail is deferred."`

	PrefersDelegation bool `json:"prefers_delegation,omitempty" doc:"Whether domains added with from default to delegation instead of CNAMEs, such as send.customer.example for customer.example. Applies only to new domains."`
}

// CNAMELabelPatterns holds the patterns for the labels that customers add in CNAME mode. authd
// appends a short suffix that is unique to each domain. An empty pattern defaults to one that
// begins with [Settings.BrandLabel].
type CNAMELabelPatterns struct {
	DKIM     string `json:"dkim" required:"false" maxLength:"63" example:"mailer{n}" doc:"Selector pattern, in which {n} stands for the selector's number."`
	Bounce   string `json:"bounce" required:"false" maxLength:"63" example:"mailer-bounce"`
	Tracking string `json:"tracking" required:"false" maxLength:"63" example:"links"`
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
	CNAME string   `json:"cname" required:"false" example:"" doc:"CNAME target, such as the host name of a CDN edge, to use instead of addresses."`
}

// PoolList is one page of pools.
type PoolList struct {
	Items      []Pool `json:"items" nullable:"false"`
	NextCursor string `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
}
