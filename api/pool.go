package api

import (
	"context"
	"net/http"
)

// A Pool is a named set of sending settings that many domains share.
type Pool struct {
	ETagged

	ID string `json:"id" example:"default"`
	PoolSettings
	Warnings []string `json:"warnings,omitempty" doc:"Settings that cannot work. Omitted in lists."`
}

// PoolSettings holds the writable fields of a [Pool]. In a request, nil leaves a field unchanged,
// and a list replaces the old one. In a response, no field is nil.
type PoolSettings struct {
	SPF []string `json:"spf,omitzero" maxItems:"1000" doc:"SPF mechanisms: ip4:, ip6: and include:. Addresses are published before includes. Receivers allow ten DNS lookups." help:"Who may send: IP addresses, prefixes such as 192.0.2.0/24, and include:NAME. Receivers allow ten DNS lookups."`

	SPFAll *string `json:"spf_all,omitzero" doc:"Final SPF mechanism: ~all (default) or -all."`

	MX []string `json:"mx,omitzero" maxItems:"20" doc:"Hosts that receive bounces. Each may begin with a preference, as in '20 mx2.p-dns.test'."`

	ReplyHost *string `json:"reply_host,omitzero" doc:"Host for replies to delegated domains. Defaults to mx."`

	Tracking []string `json:"tracking,omitzero" maxItems:"64" doc:"IP addresses of the link hosts, or one host name for a CNAME."`

	CAA []string `json:"caa,omitzero" maxItems:"8" sep:"none" doc:"CAs that may issue certificates for link hosts. If empty, the customer's CAA records apply."`

	DMARCPolicy *string `json:"dmarc_policy,omitzero" maxLength:"1000" doc:"DMARC policy of delegated domains. If empty, the parent domain's applies."`

	Algorithms []string `json:"algorithms,omitzero" doc:"DKIM keys: rsa (default), ed25519 or both."`

	RotationDays *int `json:"rotation_days,omitzero" minimum:"1" maximum:"730" doc:"Days per key. Defaults to 90."`

	FallbackAddress *string `json:"fallback_address,omitzero" maxLength:"330" doc:"Address from which tenants send while their own is unusable, such as via-{tenant}@notify.example. If empty, such mail is deferred."`

	CosigningDomain *string `json:"cosigning_domain,omitzero" doc:"Verified domain of your own that also signs all mail, so that complaints reach you."`

	Open *bool `json:"open,omitzero" negatable:"" doc:"Whether applications may choose the pool, or only admins."`
}

// ListPools returns all pools.
func (c *Client) ListPools(ctx context.Context) ([]Pool, error) {
	return c.getItems[Pool](ctx, v1Path("pools"))
}

// GetPool returns the pool with the given ID.
func (c *Client) GetPool(ctx context.Context, id string) (Pool, error) {
	return c.get[Pool](ctx, v1Path("pools", id))
}

// SetPool adds or changes a pool. Concurrent changes to other fields are kept. A caller that
// derives a list from the old one must pass [IfUnchanged].
func (c *Client) SetPool(ctx context.Context, id string, s PoolSettings, options ...RequestOption) (Pool, error) {
	return c.write[Pool](ctx, http.MethodPatch, v1Path("pools", id), s, options)
}

// DeletePool deletes a pool. It fails if a domain uses the pool.
func (c *Client) DeletePool(ctx context.Context, id string, options ...RequestOption) error {
	return c.delete(ctx, v1Path("pools", id), options)
}
