package api

import (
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
