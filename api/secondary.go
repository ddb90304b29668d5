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
	// SecondaryNew means that the server has not answered for all platform zones yet, so it is not
	// in their NS records.
	SecondaryNew SecondaryState = "new"
	// SecondaryServing means that the server is in service.
	SecondaryServing SecondaryState = "serving"
	// SecondaryLeaving means that the server was removed from the NS records, but resolvers may
	// still query it.
	SecondaryLeaving SecondaryState = "leaving"
	// SecondaryOff means that the server is switched off, so nothing waits for it.
	SecondaryOff SecondaryState = "off"
)

// A Secondary is a name server that runs other software and serves copies of the platform zones.
type Secondary struct {
	ETagged

	Name                 string         `json:"name" example:"backup1"`
	Addresses            []string       `json:"addresses" nullable:"false" example:"[\"203.0.113.53\"]"`
	Names                []string       `json:"names" nullable:"false" example:"[\"backup1.p-dns.test.\"]" doc:"Its names, one per platform zone. Enter them at the registrar of each zone once the state is serving."`
	ServesDelegated      bool           `json:"delegated,omitempty" doc:"It has copies of the delegated domains' zones too."`
	SignsZones           bool           `json:"signs,omitempty" doc:"It signs the platform zones (DNSSEC), and the other secondaries copy them from it."`
	Notify               []string       `json:"notify,omitempty" nullable:"false" example:"[\"203.0.113.99\"]" doc:"Where NOTIFY is sent, if not to its addresses."`
	NextAddresses        []string       `json:"next_addresses,omitempty" nullable:"false" example:"[\"203.0.113.54\"]" doc:"The addresses that it is moving to. They replace addresses once it answers all platform zones there."`
	State                SecondaryState `json:"state" enum:"new,serving,leaving,off" doc:"new: it has not answered all platform zones yet, so it is not in their NS records. leaving: it was removed from them, but still counts until resolvers have forgotten it. off: nothing waits for it."`
	UnreachableAddresses string         `json:"silent,omitempty" example:"no answer at 2001:db8:1::53: connect: network is unreachable" doc:"Its addresses that do not answer the leader, and why. New keys don't wait for these: usually, the nodes have no IPv6. Absent: all answer, or the secondary counts as silent."`
	AddedAt              time.Time      `json:"added_at,omitzero" doc:"Of a secondary."`
	ListedAt             *time.Time     `json:"listed_at,omitempty" doc:"When it was added to the NS records."`
	DelistedAt           *time.Time     `json:"leaving_at,omitempty" doc:"When it was removed from the NS records."`
	// Zones is empty if the leader's information is not available.
	Zones []SecondaryZone `json:"zones" nullable:"false" doc:"Its copies, as far as the leader knows. Empty: there is no leader, or it has not asked yet."`
}

// A SecondaryZone is the status of a secondary's copy of one platform zone.
type SecondaryZone struct {
	Zone          string     `json:"zone" example:"p-dns.test"`
	Pending       bool       `json:"new,omitempty" doc:"The zone is newer than the secondary, which does not answer it yet. So it is not in the zone's NS records."`
	Serial        uint32     `json:"serial" doc:"0: not reported yet."`
	PrimarySerial uint32     `json:"nodes_serial" doc:"The zone's serial on the nodes."`
	BehindSince   *time.Time `json:"behind_since,omitempty" doc:"When it fell behind. Absent: it is up to date."`
	AnsweredAt    *time.Time `json:"answered_at,omitempty" doc:"When it last answered the leader."`
	Problem       string     `json:"problem,omitempty" doc:"Why its last answer is missing or useless."`
	NextProblem   string     `json:"next_problem,omitempty" doc:"If it is moving: what is wrong at its next addresses."`
	ReferredBy    string     `json:"named_by,omitempty" doc:"If it is leaving: the servers that still refer resolvers to it."`
}

// A Server is a name server in the NS records of the platform zones. The names ns1 to ns99 are
// served by the nodes, and all others are secondaries.
type Server struct {
	ServedByNodes bool `json:"nodes" doc:"It is a name of the nodes, such as ns1: nodes come, go and move behind it, and customers' NS records never change. Otherwise it is a secondary, which other software runs."`
	Secondary
}

// ServerList is one page of name servers.
type ServerList struct {
	Items []Server `json:"items" nullable:"false"`
	Next  string   `json:"next,omitempty" doc:"Cursor of the next page; absent on the last."`
}

// A ServerSpec is the body of PUT /v1/servers/{server}. Only Addresses applies to a name that the
// nodes serve.
type ServerSpec SecondarySpec

// ServerChange is the body of PATCH /v1/servers/{server}.
type ServerChange struct {
	Down bool `json:"off" doc:"true: the secondary answers nobody, so new keys do not wait for it. false: it answers again, and is up to date. Then it is in the NS records again."`
}

// A SecondarySpec holds the addresses and roles of a secondary.
type SecondarySpec struct {
	Addresses []string `json:"addresses" minItems:"1" maxItems:"64" nullable:"false" example:"[\"203.0.113.53\",\"2001:db8:1::53\"]" doc:"Where resolvers query it. These must not be a node's addresses."`
	// If ServesDelegated is nil, the setting is left unchanged.
	ServesDelegated *bool `json:"delegated,omitempty" doc:"It copies the delegated domains' zones too, so that they resolve while all nodes are down. Absent: unchanged. It stays on while the secondary is in the NS records."`
	// If SignsZones is nil, the setting is left unchanged.
	SignsZones *bool `json:"signs,omitempty" doc:"It signs the platform zones (DNSSEC), and the other secondaries copy them from it. At most one secondary signs. Absent: unchanged. Signing can't stop while a parent zone has a DS record, or for two days after."`
	// If Notify is nil, the setting is left unchanged.
	Notify *[]string `json:"notify,omitempty" maxItems:"64" example:"[\"203.0.113.99\"]" doc:"Where NOTIFY is sent. Many DNS providers have a dedicated server for it. Absent: unchanged. Empty: to its addresses."`
}

// SetSecondary creates or updates a secondary. A new secondary gets a TSIG key, which
// [Client.SecondaryConfig] returns.
func (c *Client) SetSecondary(ctx context.Context, name string, s SecondarySpec, options ...Option) (Secondary, error) {
	return doWrite[Secondary](ctx, c, http.MethodPut, v1Path("servers", name), s, options)
}

// Secondary returns the secondary with the given name.
func (c *Client) Secondary(ctx context.Context, name string) (Secondary, error) {
	return doGet[Secondary](ctx, c, v1Path("servers", name))
}

// Secondaries iterates over the secondaries.
func (c *Client) Secondaries(ctx context.Context) iter.Seq2[Secondary, error] {
	return listAll[Secondary](ctx, c, v1Path("servers"), url.Values{"kind": {"secondaries"}})
}

// SecondaryConfig returns the settings that a secondary needs for zone transfers, including its
// TSIG key.
func (c *Client) SecondaryConfig(ctx context.Context, name string) (SecondaryConfig, error) {
	return doGet[SecondaryConfig](ctx, c, v1Path("servers", name, "config"))
}

// MarkSecondaryDown declares that a secondary answers no queries, so that new keys do not wait for
// it.
func (c *Client) MarkSecondaryDown(ctx context.Context, name string, options ...Option) (Secondary, error) {
	return doWrite[Secondary](ctx, c, http.MethodPatch, v1Path("servers", name), ServerChange{Down: true}, options)
}

// MarkSecondaryUp reverses [Client.MarkSecondaryDown].
func (c *Client) MarkSecondaryUp(ctx context.Context, name string, options ...Option) (Secondary, error) {
	return doWrite[Secondary](ctx, c, http.MethodPatch, v1Path("servers", name), ServerChange{}, options)
}

// RemoveSecondary removes a secondary from the NS records. The secondary is deleted once the old
// records have expired from resolvers' caches.
func (c *Client) RemoveSecondary(ctx context.Context, name string, options ...Option) error {
	_, err := doWrite[struct{}](ctx, c, http.MethodDelete, v1Path("servers", name), nil, options)
	return err
}
