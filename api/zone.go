package api

import (
	"context"
	"net/http"
)

// A Zone is a platform zone: a zone that the platform owns and authd serves.
type Zone struct {
	ETagged

	Zone              string               `json:"zone" example:"p-dns.test"`
	Contact           string               `json:"contact" example:"hostmaster@p-dns.test" doc:"Mailbox responsible for the zone (the RNAME of its SOA record)."`
	UsedForNewDomains bool                 `json:"used_for_new_domains" doc:"Whether new customers are assigned names in this zone. Their DNS records refer to these names permanently."`
	Serial            uint32               `json:"serial"`
	NS                []NameServerWithGlue `json:"ns" doc:"Name servers and their addresses, to enter at the registrar as NS records and glue."`
}

// ZoneSettings holds the writable fields of a [Zone]. Nil leaves a field unchanged.
type ZoneSettings struct {
	Contact *string `json:"contact,omitzero" maxLength:"320" doc:"Mail address in the SOA. Default: hostmaster@ZONE."`

	UsedForNewDomains *bool `json:"used_for_new_domains,omitzero" negatable:"" doc:"Whether new customers' records point to the zone, permanently. Defaults to true for the first two zones, except reverse zones."`
}

// A ParentDelegation holds the records that the parent of a platform zone must publish. The
// operator enters them at the registrar.
type ParentDelegation struct {
	Zone    string               `json:"zone" example:"p-dns.test"`
	NS      []NameServerWithGlue `json:"ns"`
	Records []RRset              `json:"records" doc:"Same delegation, expressed as records of the parent zone."`
}

// A NameServerWithGlue is a name server in a delegation, with its glue addresses.
type NameServerWithGlue struct {
	Name      string   `json:"name" example:"ns1.p-dns.test."`
	Addresses []string `json:"addresses" example:"[\"192.0.2.53\"]"`
}

// A ParentDelegationCheck compares the expected delegation of a platform zone with the one that its
// parent zone serves.
type ParentDelegationCheck struct {
	Zone                   string               `json:"zone" example:"p-dns.test"`
	Status                 string               `json:"status" enum:"match,mismatch,unknown,not_applicable" doc:"match: the parent serves the expected delegation. mismatch: see differences. unknown: no server gave a usable response, so the delegation could not be checked. not_applicable: there is nothing to compare; see detail."`
	Detail                 string               `json:"detail,omitempty"`
	Expected               ParentDelegation     `json:"expected" doc:"Expected delegation. If a secondary signs the zone, records includes a DS record, except while resolvers may still receive unsigned answers; see detail."`
	ParentZone             string               `json:"parent_zone,omitempty" example:"test" doc:"Name of the parent zone."`
	ParentServers          []ParentServerAnswer `json:"parent_servers" doc:"Name servers of the parent zone, each with the delegation that it returned."`
	Differences            []DelegationMismatch `json:"differences" doc:"Differences from the expected delegation, most severe first."`
	Notes                  []string             `json:"notes" doc:"Notes on checks that this node could not perform, and on keys that are waiting because of the zone."`
	UnreachableNameServers []NameServerWithGlue `json:"unreachable_nameservers,omitempty" doc:"authd's name servers, with the addresses that did not respond to this node. They may be reachable from elsewhere."`
}

// A ParentServerAnswer holds the delegation that one name server of the parent zone returned.
type ParentServerAnswer struct {
	Server string               `json:"server" example:"a.nic.test./192.0.2.11"`
	NS     []NameServerWithGlue `json:"ns" doc:"Name servers and glue that the server returned."`
	HasDS  bool                 `json:"has_ds" doc:"Whether the server returned a DS record."`
	// DSRecords holds the RDATA of the DS records.
	DSRecords []string `json:"ds_records,omitempty" example:"[\"12345 13 2 49FD46E6C4B45C55D4AC\"]" doc:"DS records that the server returned."`
	Error     string   `json:"error,omitempty" doc:"Reason why the server gave no usable response."`
}

// A DelegationMismatch is a mismatch in the delegation that the operator must fix at the registrar.
type DelegationMismatch struct {
	Kind    string `json:"kind" enum:"wrong_ds,not_delegated,lame_ns,wrong_glue,missing_ns,extra_ns" doc:"wrong_ds: a DS record matches no key of the zone, or signatures are missing. not_delegated: the parent has no delegation. lame_ns: another server responds at one of authd's addresses. wrong_glue: the glue addresses differ. missing_ns: a name server is not listed. extra_ns: an unexpected name server is listed."`
	Name    string `json:"name" example:"ns1.p-dns.test." doc:"Name of the affected name server or zone."`
	Message string `json:"message" example:"the parent gives 192.0.2.9, authd has 192.0.2.53"`
	Remedy  string `json:"remedy" example:"change its addresses to 192.0.2.53" doc:"Change to make at the registrar."`
}

// ListZones returns all platform zones.
func (c *Client) ListZones(ctx context.Context) ([]Zone, error) {
	return c.getItems[Zone](ctx, v1Path("zones"))
}

// SetZone adds or changes a platform zone.
func (c *Client) SetZone(ctx context.Context, zone string, s ZoneSettings, options ...RequestOption) (Zone, error) {
	return c.write[Zone](ctx, http.MethodPatch, v1Path("zones", zone), s, options)
}

// GetZone returns a platform zone.
func (c *Client) GetZone(ctx context.Context, zone string) (Zone, error) {
	return c.get[Zone](ctx, v1Path("zones", zone))
}

// DeleteZone removes a platform zone. It fails if the zone is in use.
func (c *Client) DeleteZone(ctx context.Context, zone string, options ...RequestOption) error {
	return c.delete(ctx, v1Path("zones", zone), options)
}

// CheckZoneDelegation queries the parent zone's name servers and compares their delegation with the
// expected one.
func (c *Client) CheckZoneDelegation(ctx context.Context, zone string) (ParentDelegationCheck, error) {
	return c.get[ParentDelegationCheck](ctx, v1Path("zones", zone, "delegation"))
}
