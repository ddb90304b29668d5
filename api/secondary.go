package api

import (
	"context"
	"iter"
	"net/http"
	"net/url"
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

// A Secondary is a name server that runs other software and serves copies of the platform zones.
type Secondary struct {
	ETagged

	Name                 string         `json:"name" example:"backup1"`
	Addresses            []string       `json:"addresses" nullable:"false" example:"[\"203.0.113.53\"]"`
	Hostnames            []string       `json:"hostnames" nullable:"false" example:"[\"backup1.p-dns.test.\"]" doc:"Host names of the secondary, one per platform zone. Add them at each zone's registrar once the state is serving."`
	ServesDelegatedZones bool           `json:"serves_delegated_zones,omitempty" doc:"Whether the secondary also serves the zones of delegated domains."`
	SignsZones           bool           `json:"signs_zones,omitempty" doc:"Whether the secondary signs the platform zones with DNSSEC. The other secondaries then transfer those zones from it."`
	NotifyAddresses      []string       `json:"notify_addresses,omitempty" nullable:"false" example:"[\"203.0.113.99\"]" doc:"Destinations of NOTIFY messages, if different from addresses."`
	PendingAddresses     []string       `json:"pending_addresses,omitempty" nullable:"false" example:"[\"203.0.113.54\"]" doc:"Addresses to which the secondary is moving. They replace addresses once it serves all platform zones there."`
	State                SecondaryState `json:"state" enum:"pending,serving,deleting,marked_down" doc:"pending: the secondary does not serve all platform zones yet, and is not in their NS records. serving: it is in the NS records. deleting: it was removed from them, but still counts until they expire from resolvers' caches. marked_down: it is marked down, and changes do not wait for it."`
	UnreachableAddresses string         `json:"unreachable_addresses,omitempty" example:"no answer at 2001:db8:1::53: connect: network is unreachable" doc:"Addresses of the secondary that the leader cannot reach, with the reason, which is usually that the nodes lack IPv6. New keys do not wait for these addresses. Omitted if all addresses respond, or if the whole secondary is considered unreachable."`
	AddedAt              time.Time      `json:"added_at,omitzero" doc:"Time at which the secondary was added. Applies only to secondaries."`
	AddedToNSAt          *time.Time     `json:"added_to_ns_at,omitempty" doc:"Time at which the secondary was added to the NS records."`
	RemovedFromNSAt      *time.Time     `json:"removed_from_ns_at,omitempty" doc:"Time at which the secondary was removed from the NS records."`
	// Zones is empty if the leader's information is not available.
	Zones []SecondaryZone `json:"zones" nullable:"false" doc:"Status of each zone on the secondary, as last observed by the leader. Empty if there is no leader or it has not queried the secondary yet."`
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

// A PlatformNameServer is a name server in the NS records of the platform zones. The names ns1 to
// ns99 are served by the nodes, and all others are secondaries.
type PlatformNameServer struct {
	ServedByNodes bool `json:"served_by_nodes" doc:"Whether the nodes serve this name, such as ns1. Nodes can be added, removed or moved behind it without changes to customers' NS records. If false, the server is a secondary that runs other software."`
	Secondary
}

// PlatformNameServerList is one page of name servers.
type PlatformNameServerList struct {
	Items      []PlatformNameServer `json:"items" nullable:"false"`
	NextCursor string               `json:"next,omitempty" doc:"Cursor for the next page. Omitted on the last page."`
}

// A PlatformNameServerChange is the body of PATCH /v1/nameservers/{nameserver}. Only Addresses
// applies to a name that the nodes serve.
type PlatformNameServerChange struct {
	SecondarySpec
	MarkedDown *bool `json:"marked_down,omitempty" doc:"Set to true to mark down a secondary that answers no queries; new keys then stop waiting for it. Set to false when it responds again and is up to date, which returns it to the NS records. Cannot be combined with other fields."`
}

// A SecondarySpec holds the addresses and roles of a secondary.
type SecondarySpec struct {
	Addresses []string `json:"addresses,omitempty" minItems:"1" maxItems:"64" nullable:"false" example:"[\"203.0.113.53\",\"2001:db8:1::53\"]" doc:"IP addresses at which resolvers query the name server. Required to add it. A secondary must not have the address of a node."`
	// If ServesDelegatedZones is nil, the setting is left unchanged.
	ServesDelegatedZones *bool `json:"serves_delegated_zones,omitempty" doc:"Whether the secondary also transfers the zones of delegated domains, so that they resolve while all nodes are down. Cannot be disabled while the secondary is in the NS records. If omitted, the setting is unchanged."`
	// If SignsZones is nil, the setting is left unchanged.
	SignsZones *bool `json:"signs_zones,omitempty" doc:"Whether the secondary signs the platform zones with DNSSEC. The other secondaries then transfer those zones from it. At most one secondary can sign. Cannot be disabled while a parent zone has a DS record, or for two days afterward. If omitted, the setting is unchanged."`
	// If NotifyAddresses is nil, the setting is left unchanged.
	NotifyAddresses *[]string `json:"notify_addresses,omitempty" maxItems:"64" example:"[\"203.0.113.99\"]" doc:"Destinations of NOTIFY messages, for DNS providers that have dedicated servers for them. If empty, NOTIFY is sent to addresses. If omitted, the setting is unchanged."`
}

// UpdateSecondary creates or updates a secondary. A new secondary gets a TSIG key, which
// [Client.GetSecondaryConfig] returns.
func (c *Client) UpdateSecondary(ctx context.Context, name string, s SecondarySpec, options ...RequestOption) (Secondary, error) {
	return doWrite[Secondary](ctx, c, http.MethodPatch, v1Path("nameservers", name), s, options)
}

// GetSecondary returns the secondary with the given name.
func (c *Client) GetSecondary(ctx context.Context, name string) (Secondary, error) {
	return doGet[Secondary](ctx, c, v1Path("nameservers", name))
}

// ListSecondaries iterates over the secondaries.
func (c *Client) ListSecondaries(ctx context.Context) iter.Seq2[Secondary, error] {
	return listAll[Secondary](ctx, c, v1Path("nameservers"), url.Values{"kind": {"secondaries"}})
}

// GetSecondaryConfig returns the settings that a secondary needs for zone transfers, including its
// TSIG key.
func (c *Client) GetSecondaryConfig(ctx context.Context, name string) (SecondaryConfig, error) {
	return doGet[SecondaryConfig](ctx, c, v1Path("nameservers", name, "config"))
}

// MarkSecondaryDown declares that a secondary answers no queries, so that new keys do not wait for
// it.
func (c *Client) MarkSecondaryDown(ctx context.Context, name string, options ...RequestOption) (Secondary, error) {
	return doWrite[Secondary](ctx, c, http.MethodPatch, v1Path("nameservers", name), PlatformNameServerChange{MarkedDown: new(true)}, options)
}

// MarkSecondaryUp reverses [Client.MarkSecondaryDown].
func (c *Client) MarkSecondaryUp(ctx context.Context, name string, options ...RequestOption) (Secondary, error) {
	return doWrite[Secondary](ctx, c, http.MethodPatch, v1Path("nameservers", name), PlatformNameServerChange{MarkedDown: new(false)}, options)
}

// DeleteSecondary removes a secondary from the NS records. The secondary is deleted once the old
// records have expired from resolvers' caches.
func (c *Client) DeleteSecondary(ctx context.Context, name string, options ...RequestOption) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("nameservers", name), nil, options)
	return err
}
