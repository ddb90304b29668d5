package api

import (
	"context"
	"net/http"
	"time"
)

// A SecondaryState is a secondary's position in its life cycle.
type SecondaryState string

// The values of [SecondaryState].
const (
	// SecondaryPending means that the server has not answered for all platform zones yet, so it is not
	// in their NS records.
	SecondaryPending SecondaryState = "pending"
	// SecondaryServing means that the server is in service.
	SecondaryServing SecondaryState = "serving"
	// SecondaryDeleting means that the server was removed from the NS records, but resolvers may
	// still query it.
	SecondaryDeleting SecondaryState = "deleting"
	// SecondaryMarkedDown means that the server is switched off, so nothing waits for it.
	SecondaryMarkedDown SecondaryState = "marked_down"
)

// A NameServer is a name server of the platform zones. The nodes serve the names ns1 to ns99. All
// others are secondaries, which run other software and serve copies of the zones.
type NameServer struct {
	ETagged

	IsSecondary bool `json:"is_secondary" doc:"False for ns1 to ns99, which the nodes serve."`
	Down        bool `json:"down,omitempty" doc:"Whether the secondary is marked down."`

	Name                 string         `json:"name" example:"backup1"`
	Addresses            []string       `json:"addresses" example:"[\"203.0.113.53\"]"`
	Hostnames            []string       `json:"hostnames" example:"[\"backup1.p-dns.test.\"]" doc:"Host names, one per platform zone. Add them at each zone's registrar once the state is serving."`
	ServesDelegatedZones bool           `json:"serves_delegated_zones,omitempty" doc:"Whether the secondary also serves the zones of delegated domains."`
	SignsZones           bool           `json:"signs_zones,omitempty" doc:"Whether the secondary signs the platform zones with DNSSEC. The other secondaries then transfer those zones from it."`
	NotifyAddresses      []string       `json:"notify_addresses,omitempty" example:"[\"203.0.113.99\"]" doc:"Destinations of NOTIFY messages, if different from addresses."`
	PendingAddresses     []string       `json:"pending_addresses,omitempty" example:"[\"203.0.113.54\"]" doc:"Addresses to which the secondary is moving. They replace addresses once it serves all platform zones there."`
	State                SecondaryState `json:"state" enum:"pending,serving,deleting,marked_down" doc:"pending: the secondary does not serve all platform zones yet, and is not in their NS records. serving: it is in the NS records. deleting: it was removed from them, but still counts until they expire from resolvers' caches. marked_down: it is marked down, and changes do not wait for it."`
	UnreachableAddresses string         `json:"unreachable_addresses,omitempty" example:"no answer at 2001:db8:1::53: connect: network is unreachable" doc:"Addresses of the secondary that the leader cannot reach, with the reason, which is usually that the nodes lack IPv6. New keys do not wait for these addresses. Omitted if all addresses respond, or if the whole secondary is considered unreachable."`
	RemovedFromNSAt      *time.Time     `json:"removed_from_ns_at,omitempty" doc:"Time at which the secondary was removed from the NS records."`
	// Zones is empty if the leader's information is not available.
	Zones []SecondaryZone `json:"zones" doc:"Status of each zone on the secondary, as last observed by the leader. Empty if there is no leader or it has not queried the secondary yet."`
}

// A SecondaryZone is the status of a secondary's copy of one platform zone.
type SecondaryZone struct {
	Zone                  string     `json:"zone" example:"p-dns.test"`
	AwaitsFirstTransfer   bool       `json:"awaits_first_transfer,omitempty" doc:"Whether the zone was added after the secondary and is not served by it yet. If so, the secondary is not in the zone's NS records."`
	Serial                uint32     `json:"serial" doc:"SOA serial of the zone on the secondary, or 0 if not reported yet."`
	PrimarySerial         uint32     `json:"primary_serial" doc:"SOA serial of the zone on the nodes."`
	BehindSince           *time.Time `json:"behind_since,omitempty" doc:"Time at which the secondary fell behind. Omitted if it is up to date."`
	LastResponseAt        *time.Time `json:"last_response_at,omitempty" doc:"Time of the secondary's last response to the leader."`
	Problem               string     `json:"problem,omitempty" doc:"Reason why the last query returned no usable response."`
	PendingAddressProblem string     `json:"pending_address_problem,omitempty" doc:"For a secondary that is moving, the problem at its pending addresses."`
	StillDelegatedBy      string     `json:"still_delegated_by,omitempty" doc:"For a secondary that is being deleted, the servers that still refer resolvers to it."`
}

// NameServerSettings holds the writable fields of a [NameServer]. Nil leaves a field unchanged.
// All but Addresses apply only to secondaries.
type NameServerSettings struct {
	Addresses []string `json:"addresses,omitzero" maxItems:"64" arg:"" optional:"" doc:"IP addresses at which resolvers query the server."`

	NotifyAddresses []string `json:"notify_addresses,omitzero" maxItems:"64" doc:"Destinations of NOTIFY messages. Defaults to the secondary's addresses."`

	ServesDelegatedZones *bool `json:"serves_delegated_zones,omitzero" negatable:"" doc:"Whether the secondary also serves delegated domains. Cannot change once it is in the NS records."`

	SignsZones *bool `json:"signs_zones,omitzero" negatable:"" doc:"Whether the secondary signs the platform zones with DNSSEC. The others then transfer them from it."`

	Down *bool `json:"down,omitzero" negatable:"" doc:"Whether the secondary answers no queries, so that new keys need not wait for it. Set it alone."`
}

// ListNameservers returns the nodes' name servers, followed by the secondaries.
func (c *Client) ListNameservers(ctx context.Context) ([]NameServer, error) {
	return c.getItems[NameServer](ctx, v1Path("nameservers"))
}

// SetNameserver adds or changes a name server. A new secondary gets a TSIG key, which
// [Client.GetSecondaryConfig] returns.
func (c *Client) SetNameserver(
	ctx context.Context, name string, s NameServerSettings, options ...RequestOption,
) (NameServer, error) {
	return c.write[NameServer](ctx, http.MethodPatch, v1Path("nameservers", name), s, options)
}

// SkipAddressCheck lets [Client.SetNameserver] set addresses at which the cluster does not answer
// DNS queries yet.
func SkipAddressCheck() RequestOption { return withQuery("force", "true") }

// GetNameserver returns the name server with the given label, such as "ns1".
func (c *Client) GetNameserver(ctx context.Context, label string) (NameServer, error) {
	return c.get[NameServer](ctx, v1Path("nameservers", label))
}

// DeleteNameserver removes a name server. It fails if customers have been told to delegate to it.
// A secondary leaves the NS records at once, and is deleted when those have expired from caches.
func (c *Client) DeleteNameserver(ctx context.Context, label string, options ...RequestOption) error {
	return c.delete(ctx, v1Path("nameservers", label), options)
}

// GetSecondaryConfig returns the settings that a secondary needs for zone transfers, including its
// TSIG key.
func (c *Client) GetSecondaryConfig(ctx context.Context, name string) (SecondaryConfig, error) {
	return c.get[SecondaryConfig](ctx, v1Path("nameservers", name, "config"))
}

// A SecondaryConfig holds the settings that a secondary needs for zone transfers.
type SecondaryConfig struct {
	Name string `json:"name" example:"backup1"`
	// TSIGKeyName is the name of the TSIG key (RFC 8945) that signs all messages between the
	// secondary and the nodes.
	TSIGKeyName           string       `json:"tsig_key_name" example:"authd-backup1" doc:"Name of the TSIG key."`
	TSIGAlgorithm         string       `json:"tsig_algorithm" example:"hmac-sha256"`
	TSIGSecret            SecretString `json:"tsig_secret" doc:"Base64-encoded TSIG secret. It grants read access to all platform zones."`
	Primaries             []string     `json:"primaries" example:"[\"192.0.2.53\"]" doc:"Addresses of the nodes' name servers. Each serves all zones."`
	Zones                 []string     `json:"zones" example:"[\"p-dns.test\"]"`
	CatalogZone           string       `json:"catalog_zone,omitempty" example:"catalog.authd.invalid" doc:"Catalog zone (RFC 9432) that lists the zones of delegated domains. Omitted if the secondary does not transfer them."`
	SignsZones            bool         `json:"signs_zones,omitempty" doc:"Whether the secondary signs the platform zones with DNSSEC."`
	DownstreamSecondaries []string     `json:"downstream_secondaries,omitempty" example:"[\"198.51.100.53\"]" doc:"For the signing secondary, the addresses of the other secondaries that transfer the signed zones from it."`
	// SigningSecondary is nil if the secondary transfers all zones from the nodes.
	SigningSecondary *SigningSecondary `json:"signing_secondary,omitempty" doc:"Signing secondary from which to transfer the platform zones, instead of from the nodes."`
}

// A SigningSecondary is the secondary that signs the platform zones with DNSSEC. The other
// secondaries transfer those zones from it.
type SigningSecondary struct {
	TSIGKeyName string       `json:"tsig_key_name" example:"authd-signer1" doc:"Name of the signing secondary's TSIG key."`
	TSIGSecret  SecretString `json:"tsig_secret" doc:"Base64-encoded TSIG secret of the signing secondary."`
	Addresses   []string     `json:"addresses" example:"[\"203.0.113.53\"]"`
}
