package api

import (
	"context"
	"net/http"
	"strings"
)

// A DomainConnectTemplate is a Domain Connect template, in the format of the public template
// repository. A DNS provider that has installed it adds its records when a customer agrees.
type DomainConnectTemplate struct {
	ProviderID          string                `json:"providerId" example:"acme.example" doc:"Domain Connect provider ID of the platform."`
	ProviderName        string                `json:"providerName" example:"Acme"`
	ServiceID           string                `json:"serviceId" example:"mail-zone-3yfq2c7a"`
	ServiceName         string                `json:"serviceName"`
	Version             int                   `json:"version"`
	LogoURL             string                `json:"logoUrl,omitempty"`
	Description         string                `json:"description"`
	VariableDescription string                `json:"variableDescription"`
	Shared              bool                  `json:"shared" doc:"Same as sharedProviderName, for DNS providers that implement an earlier version of the specification."`
	SharedProviderName  bool                  `json:"sharedProviderName" doc:"Whether links include the name of the sending account for the DNS provider to display."`
	SyncPubKeyDomain    string                `json:"syncPubKeyDomain" doc:"Domain that publishes the public key for verifying signed links."`
	SyncRedirectDomain  string                `json:"syncRedirectDomain,omitempty" doc:"Domain to which customers are redirected afterward."`
	Records             []DomainConnectRecord `json:"records" nullable:"false"`
}

// FileName returns the file name that the public template repository requires for t.
func (t DomainConnectTemplate) FileName() string {
	return strings.ToLower(t.ProviderID + "." + t.ServiceID + ".json")
}

// A DomainConnectRecord is one record of a [DomainConnectTemplate].
type DomainConnectRecord struct {
	Type     string `json:"type" example:"NS"`
	Host     string `json:"host" example:"send"`
	PointsTo string `json:"pointsTo" example:"%id%.ns1.p-dns.test"`
	TTL      uint32 `json:"ttl"`
}

// DomainConnectSettings holds the platform's identity as a Domain Connect service provider.
type DomainConnectSettings struct {
	ProviderID       string `json:"provider_id" maxLength:"64" example:"acme.example" doc:"Platform's own domain, used in the names of its templates."`
	PublicKeyDNSName string `json:"public_key_dns_name" readOnly:"true" example:"_dck1.p-dns.test" doc:"DNS name of the public key for verifying signed links."`
}

// GetDomainConnect returns the platform's Domain Connect settings.
func (c *Client) GetDomainConnect(ctx context.Context) (DomainConnectSettings, error) {
	return doGet[DomainConnectSettings](ctx, c, v1Path("domain-connect"))
}

// UpdateDomainConnect sets the platform's provider ID and creates a new key for signing
// Domain Connect URLs. The previous key stays in DNS.
func (c *Client) UpdateDomainConnect(ctx context.Context, provider string, options ...RequestOption) (DomainConnectSettings, error) {
	return doWrite[DomainConnectSettings](ctx, c, http.MethodPut, v1Path("domain-connect"), DomainConnectSettings{ProviderID: provider}, options)
}
