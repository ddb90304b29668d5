package api

import "time"

// Tenant is an account at the platform, with its own domains.
type Tenant struct {
	ETagged

	ID             string    `json:"id" example:"acme"`
	Name           string    `json:"name" example:"Acme"`
	Suspended      bool      `json:"suspended" doc:"DNS is unchanged, signing documents are empty."`
	Domains        int       `json:"domains" doc:"Number of its domains, with those that are pending or leaving."`
	MaxDomains     int       `json:"max_domains" doc:"The most domains that the tenant's own tokens can add. After that they get 409 with field tenant. Admins and imports have no limit."`
	Bytes          int       `json:"bytes" doc:"Memory of its domains on each node, in bytes, without the first 8192 of each domain. 0 for most tenants."`
	MaxBytes       int       `json:"max_bytes" doc:"The most memory that the tenant's own tokens can fill, in bytes. After that they get 409 with field tenant. Admins and imports have no limit."`
	MaxChanges     int       `json:"max_changes" doc:"The most changes that the tenant's own tokens can make in an hour, through each node. After that they get 429 (too_many)."`
	FrameAncestors []string  `json:"frames" nullable:"false" example:"[\"https://app.acme.example\"]" doc:"Origins that may embed the set-up pages of the tenant's customers."`
	Language       string    `json:"language,omitempty" example:"de" doc:"The language of these pages, if a link has none of its own; absent: that of each customer's browser."`
	CreatedAt      time.Time `json:"created_at"`
}

// TenantList is one page of tenants.
type TenantList struct {
	Items []Tenant `json:"items" nullable:"false"`
	Next  string   `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}

// NewTenant is the body of POST /v1/tenants.
type NewTenant struct {
	ID   string `json:"id" minLength:"1" maxLength:"63" example:"acme"`
	Name string `json:"name,omitempty" maxLength:"200" example:"Acme" doc:"The name that the tenant's customers read. Left out: the ID, and customers read no name."`

	MaxDomains uint32 `json:"max_domains,omitempty" maximum:"20000000" doc:"As in PATCH /v1/tenants/{tenant}."`
	MaxBytes   uint32 `json:"max_bytes,omitempty" maximum:"1073741824" doc:"As in PATCH /v1/tenants/{tenant}."`
	MaxChanges uint32 `json:"max_changes,omitempty" maximum:"3600000" doc:"As in PATCH /v1/tenants/{tenant}."`
}

// A TenantPatch is the body of PATCH /v1/tenants/{tenant}. Nil fields are left unchanged.
type TenantPatch struct {
	Name       *string `json:"name,omitempty" minLength:"1" maxLength:"200" example:"Initech" doc:"The name that the tenant's customers read. If it is the ID, they read no name."`
	Suspended  *bool   `json:"suspended,omitempty" doc:"Send with no other field. true: the tenant's mail is no longer signed, and its domains get no links. DNS is unchanged. false: resume."`
	MaxDomains *uint32 `json:"max_domains,omitempty" maximum:"20000000" example:"50000" doc:"The most domains that the tenant's own tokens can add. 0: the default, 10000. A lower number removes no domain. A new tenant has a tenth of the default, and a hundredth more with each registered domain in which a name was verified."`
	MaxBytes   *uint32 `json:"max_bytes,omitempty" maximum:"1073741824" example:"67108864" doc:"The most memory that the tenant's own tokens can fill, in bytes, without the first 8192 of each domain. 0: the default, 16777216. A new tenant gets part of it, as with max_domains."`
	MaxChanges *uint32 `json:"max_changes,omitempty" maximum:"3600000" example:"36000" doc:"The sustained changes per hour that the tenant's own tokens can request through one node. 0: the default, 3600. A new tenant gets part of it, as with max_domains. Up to three hours' worth can be saved up. The peak rate is 20 a second, or a thousandth of this number if that is more."`

	FrameAncestors *[]string `json:"frames,omitempty" maxItems:"10" example:"[\"https://app.acme.example\"]" doc:"Origins that may embed the set-up pages of the tenant's customers. Replaces the whole list."`

	Language *string `json:"language,omitempty" maxLength:"35" example:"de" doc:"The language of the set-up pages of the tenant's customers, for links that are made from then on; empty: that of each customer's browser."`
}
