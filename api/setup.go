package api

import (
	"context"
	"net/http"
	"time"
)

// An Appearance is the branding of the setup pages and the console.
type Appearance struct {
	ETagged

	Name      string `json:"name" maxLength:"60" example:"Acme" doc:"The platform's name, as customers know it."`
	Color     string `json:"color" pattern:"^#[0-9a-f]{6}$" example:"#1d56c9" doc:"Fills the main button. Text on it becomes white or black, whichever reads better."`
	Logo      string `json:"logo,omitempty" maxLength:"50000" doc:"A data URL of a PNG or SVG, such as data:image/png;base64,… If its width is at least twice its height, it replaces the name. Left out: the first letter of the name."`
	HomeURL   string `json:"home,omitempty" maxLength:"500" example:"https://acme.example/" doc:"The address that the logo links to."`
	ReturnURL string `json:"return,omitempty" maxLength:"500" example:"https://app.acme.example/" doc:"Where customers go when all is set up. In the platform's appearance, this site may also embed the set-up pages of all tenants."`
	Help      string `json:"help,omitempty" maxLength:"500" example:"help@acme.example" doc:"An e-mail address, or the address of a page, for questions."`
	Tagline   string `json:"lead,omitempty" maxLength:"300" example:"Your newsletters and receipts then come from your own name." doc:"One sentence: what the customer gets."`
	// TaglineLanguage lets pages in other languages omit the tagline.
	TaglineLanguage string `json:"lead_language,omitempty" maxLength:"35" example:"en" doc:"The language of lead. Customers who read the page in another language see a sentence of authd instead."`
	Address         string `json:"address,omitempty" maxLength:"500" example:"https://setup.acme.example" doc:"Where customers reach the pages. Set-up links begin with it."`
	TenantSpecific  bool   `json:"of_tenant,omitempty" doc:"This is the tenant's own appearance, set by an admin, not the platform's."`
}

// An AppearanceChange is the body of PATCH /v1/appearance. Nil fields are left unchanged.
type AppearanceChange struct {
	Name            *string `json:"name,omitempty" maxLength:"60"`
	Color           *string `json:"color,omitempty" pattern:"^(#[0-9a-f]{6})?$"`
	Logo            *string `json:"logo,omitempty" maxLength:"50000"`
	HomeURL         *string `json:"home,omitempty" maxLength:"500"`
	ReturnURL       *string `json:"return,omitempty" maxLength:"500"`
	Help            *string `json:"help,omitempty" maxLength:"500"`
	Tagline         *string `json:"lead,omitempty" maxLength:"300"`
	TaglineLanguage *string `json:"lead_language,omitempty" maxLength:"35" doc:"Needed with a lead."`
	Address         *string `json:"address,omitempty" maxLength:"500"`
}

// NewSetupLink is the body of POST /v1/domains/{domain}/links.
type NewSetupLink struct {
	ExpiresAt *time.Time `json:"expires_at,omitempty" doc:"At most 90 days from now. Left out: in 30 days."`
	Language  string     `json:"language,omitempty" maxLength:"35" example:"de" doc:"The language of the page. Left out: that of the tenant, or else that of the customer's browser. The customer can choose another one."`
}

// A SetupLink is a secret URL of a domain's setup page.
type SetupLink struct {
	URL       string       `json:"url,omitempty" example:"https://setup.acme.example/s/…" doc:"For the customer. Anyone who has it sees the records to add, and can ask authd to check them. Absent if the address of the pages is not set (PATCH /v1/appearance)."`
	Secret    SecretString `json:"secret" doc:"The last part of the address. With it as a token, a page of your own can call GET /v1/setup."`
	ExpiresAt time.Time    `json:"expires_at"`
}

// Setup holds the data that a setup page shows. GET /v1/setup returns it to the holder of a setup
// link.
type Setup struct {
	Appearance Appearance `json:"appearance"`
	Domain     Domain     `json:"domain" doc:"With the records to add, and what DNS has now."`
	Account    string     `json:"account" example:"Initech" doc:"The name of the tenant that will send; empty if it has none. While domain.verified_at is null, nobody has proven that the tenant may use the domain. In that case, say that the request is from your customer, not from you."`
	// HasOtherAccount warns the person who edits the DNS that another tenant also sends from these
	// addresses.
	HasOtherAccount bool `json:"other,omitempty" doc:"Another account here sends from the same addresses. Shown only once the domain is verified, so that strangers can't learn who is a customer."`
	// CanSend is all that customers learn about the platform's mail servers and vendors.
	CanSend          bool              `json:"sends" doc:"The domain's mail can be sent, signed and verified now. false: not yet, or nobody knows. If done is true, tell the customer that they have nothing left to do, and not that mail works."`
	SendsAs          string            `json:"sends_as" example:"initech.example" doc:"The account will send from addresses of this domain and of the names below it."`
	Zone             string            `json:"zone" example:"initech.example" doc:"The domain whose DNS settings the customer opens."`
	Provider         string            `json:"provider,omitempty" example:"GoDaddy" doc:"Who has these DNS settings, as far as authd can tell."`
	NeedsTrailingDot bool              `json:"final_dot,omitempty" doc:"The provider's DNS panel needs a dot at the end of each value that is a name."`
	ProviderHints    *DNSProviderHints `json:"panel,omitempty" doc:"What is known of the provider's DNS settings."`
	OneClickURL      string            `json:"one_click,omitempty" doc:"An address at the provider where the customer agrees to the change, instead of copying records."`
	Modes            []DomainMode      `json:"ways" nullable:"false" enum:"delegated,cname" doc:"How the customer may set it up. One way: there is no choice, because the domain has been verified, or is a registered domain itself, which nobody should delegate."`
	Preflight        *Preflight        `json:"preflight,omitempty" doc:"What is at the name now, and what would stop. Absent while it is not known."`
	DMARCPolicy      string            `json:"dmarc_policy,omitempty" example:"b6tk3kfkxn4hnxvvwmrgjm4jwa.dmarc.p-dns.test" doc:"Customers without a DMARC record are offered a CNAME record that points to this name. Customers who undo the set-up delete it too."`
	FrameAncestors   []string          `json:"frames,omitempty" example:"[\"https://app.acme.example\"]" doc:"Origins that may embed this page."`
	ExpiresAt        time.Time         `json:"expires_at" doc:"When the link ends."`
}

// IsUnproven reports whether the page must warn that the request comes from one of the platform's
// customers, and not from the platform. That applies until the domain is first verified, because
// anyone can create an account with any name and claim any domain. It does not apply to a tenant
// with its own appearance.
func (s *Setup) IsUnproven() bool {
	return !s.Appearance.TenantSpecific && s.Domain.VerifiedAt == nil && (s.Domain.State == DomainPending || s.Domain.State == DomainDeleting)
}

// UnprovenMessageCode returns the message code of the warning for an unproven domain. See
// [Setup.IsUnproven].
func (s *Setup) UnprovenMessageCode() string {
	if s.Account == "" {
		return "unproven-unnamed"
	}
	return "unproven"
}

// A SetupMode is the body of PUT /v1/setup/way.
type SetupMode struct {
	Mode DomainMode `json:"mode" enum:"delegated,cname"`
}

// Appearance returns the platform's branding. It needs no token.
func (c *Client) Appearance(ctx context.Context) (Appearance, error) {
	return doGet[Appearance](ctx, c, v1Path("appearance"))
}

// ChangeAppearance updates the platform's branding.
func (c *Client) ChangeAppearance(ctx context.Context, a AppearanceChange, options ...Option) (Appearance, error) {
	return doWrite[Appearance](ctx, c, http.MethodPatch, v1Path("appearance"), a, options)
}

// TenantAppearance returns the branding that a tenant's customers see: the tenant's own, or else
// the platform's.
func (c *Client) TenantAppearance(ctx context.Context, tenant string) (Appearance, error) {
	req := newRequest(http.MethodGet, v1Path("appearance"))
	return doJSON[Appearance](ctx, c, req, req.setBodyAndOptions(nil, []Option{forTenant(tenant)}))
}

// ChangeTenantAppearance updates a tenant's own branding. Clearing the name reverts to the
// platform's.
func (c *Client) ChangeTenantAppearance(ctx context.Context, tenant string, a AppearanceChange, options ...Option) (Appearance, error) {
	return c.ChangeAppearance(ctx, a, append(options[:len(options):len(options)], forTenant(tenant))...)
}

func forTenant(tenant string) Option { return func(r *request) { r.query.Set("tenant", tenant) } }

// RequestSetupLink asks the platform to send the customer a new setup link. The client's token may
// be the secret of an expired link.
func (c *Client) RequestSetupLink(ctx context.Context) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodPost, v1Path("setup", "link"), nil, nil)
	return err
}

// AddSetupLink creates a link to a domain's setup page.
func (c *Client) AddSetupLink(ctx context.Context, domain string, l NewSetupLink, options ...Option) (SetupLink, error) {
	return doWrite[SetupLink](ctx, c, http.MethodPost, v1Path("domains", domain, "links"), l, options)
}

// RevokeSetupLinks revokes all links to a domain's setup page.
func (c *Client) RevokeSetupLinks(ctx context.Context, domain string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("domains", domain, "links"), nil, options)
	return err
}

// Setup returns the data for the setup page. The client's token must be the secret of a
// [SetupLink].
func (c *Client) Setup(ctx context.Context) (Setup, error) {
	return doGet[Setup](ctx, c, v1Path("setup"))
}

// CheckSetup checks the customer's DNS immediately and returns the updated data for the setup page.
func (c *Client) CheckSetup(ctx context.Context) (Setup, error) {
	return doWrite[Setup](ctx, c, http.MethodPost, v1Path("setup", "check"), nil, nil)
}

// SetSetupMode switches the domain between delegation and CNAME mode. That is possible only until
// the domain is first verified.
func (c *Client) SetSetupMode(ctx context.Context, w SetupMode) (Setup, error) {
	return doWrite[Setup](ctx, c, http.MethodPut, v1Path("setup", "way"), w, nil)
}
