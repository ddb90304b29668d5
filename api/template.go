package api

import (
	"context"
	"net/http"
	"strings"
)

// Template is a template of Domain Connect, as the public repository of templates has it. A DNS provider who
// knows it adds its records when a customer agrees.
type DomainConnectTemplate struct {
	ProviderID          string           `json:"providerId" example:"acme.example" doc:"The platform."`
	ProviderName        string           `json:"providerName" example:"Acme"`
	ServiceID           string           `json:"serviceId" example:"mail-zone-3yfq2c7a"`
	ServiceName         string           `json:"serviceName"`
	Version             int              `json:"version"`
	LogoURL             string           `json:"logoUrl,omitempty"`
	Description         string           `json:"description"`
	VariableDescription string           `json:"variableDescription"`
	Shared              bool             `json:"shared" doc:"The same as sharedProviderName, for providers that know an earlier version of the specification."`
	SharedProviderName  bool             `json:"sharedProviderName" doc:"Links name the account that will send, and the provider shows it."`
	SyncPubKeyDomain    string           `json:"syncPubKeyDomain" doc:"Where DNS has the key that signs links."`
	SyncRedirectDomain  string           `json:"syncRedirectDomain,omitempty" doc:"Where customers come back to."`
	Records             []TemplateRecord `json:"records" nullable:"false"`
}

// FileName is how the public repository wants the template's file to be named.
func (t DomainConnectTemplate) FileName() string {
	return strings.ToLower(t.ProviderID + "." + t.ServiceID + ".json")
}

// TemplateRecord is one record of a template.
type TemplateRecord struct {
	Type     string `json:"type" example:"NS"`
	Host     string `json:"host" example:"send"`
	PointsTo string `json:"pointsTo" example:"%id%.ns1.p-dns.test"`
	TTL      uint32 `json:"ttl"`
}

// DomainConnect is how customers' DNS providers know the platform.
type DomainConnect struct {
	Provider string `json:"provider" maxLength:"64" example:"acme.example" doc:"The platform's own domain. It is in the names of its templates."`
	Key      string `json:"key" readOnly:"true" example:"_dck1.p-dns.test" doc:"Where DNS has the public key of the links' signatures."`
}

// OneClick is whether a customer can add the records with one click, and where.
type OneClickSetup struct {
	URL      string `json:"url,omitempty" doc:"An address at the DNS provider, where the customer sees the change and agrees. Absent: see detail."`
	Provider string `json:"provider,omitempty" example:"GoDaddy"`
	Detail   string `json:"detail" doc:"Why there is no address, or what to do with it."`
}

// DomainConnect is how DNS providers know the platform.
func (c *Client) DomainConnect(ctx context.Context) (DomainConnect, error) {
	return doGet[DomainConnect](ctx, c, v1Path("domain-connect"))
}

// SetDomainConnect makes a new key for the signatures of links. The last one stays in DNS.
func (c *Client) SetDomainConnect(ctx context.Context, provider string, options ...Option) (DomainConnect, error) {
	return doWrite[DomainConnect](ctx, c, http.MethodPut, v1Path("domain-connect"), DomainConnect{Provider: provider}, options)
}

// Template is the template that fits a domain, and all domains with the same names.
func (c *Client) DomainConnectTemplate(ctx context.Context, domain string) (DomainConnectTemplate, error) {
	return doGet[DomainConnectTemplate](ctx, c, v1Path("domains", domain, "template"))
}

// OneClick asks a customer's DNS provider whether it adds the records with one click. The customer comes back to
// the address back; empty: nowhere.
func (c *Client) OneClickSetup(ctx context.Context, domain, returnURL string) (OneClickSetup, error) {
	req := newRequest(http.MethodGet, v1Path("domains", domain, "one-click"))
	if returnURL != "" {
		req.query.Set("return", returnURL)
	}
	return doJSON[OneClickSetup](ctx, c, req, nil)
}
