// Package nodes answers requests about the nodes of the cluster: who they are, their backups, and what all of them can read.
//
// members.go and off.go have the nodes, snapshots.go backups, kek.go the key-encryption key, and storage_version.go the form of the data.
// The work is done by the package cluster.
package nodes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
	"authd/internal/apiserver/request"
)

type clusterResponse struct{ Body api.Cluster }

// API answers these requests. Its fields are what it needs.
type API struct {
	*request.Writer
	Node          Node // this one
	Members       Members
	Certificates  Certificates
	Snapshots     Snapshots
	BackupHistory BackupHistory        // nil: nobody remembers when one was saved
	SnapshotSlots *fairqueue.Semaphore // of snapshots that are being saved
	NodeID        string               // the name of this node
	Now           func() time.Time
}

// Node is what these requests need of a *cluster.Node; see there for the contracts.
type Node interface {
	Leader() string
	StorageVersion(ctx context.Context) cluster.StorageVersionStatus
	Invite(ctx context.Context, actor cluster.Actor, m cluster.Member, apiHosts []string, ttl time.Duration) (cluster.JoinToken, time.Time, error)
	ShareKEK(t cluster.JoinToken, expiresAt time.Time)
	CheckConsistency(ctx context.Context) (cluster.ConsistencyReport, error)
}

// Members is what the API needs of a *cluster.Members; see there for the contracts.
type Members interface {
	Status(ctx context.Context) []cluster.MemberStatus
	Add(ctx context.Context, m cluster.Member) error
	Remove(ctx context.Context, id string) error
	TransferLeadership(ctx context.Context, id string) error
}

var _ Members = (*cluster.Members)(nil)

// Certificates is what the API needs of a *cluster.Certificates; see there for the contracts.
type Certificates interface {
	SetCA(ctx context.Context, actor cluster.Actor, certificate, key []byte) error
	Expiry() time.Time
}

var _ Certificates = (*cluster.Certificates)(nil)

// Register adds the operations.
func (h *API) Register(routes *request.Routes) {
	h.registerMarkDown(routes)
	h.registerSnapshots(routes)
	h.registerStorageVersion(routes)
	h.registerKEK(routes)
	tags := []string{"Operating"}
	request.Register(routes, huma.Operation{
		OperationID: "show-cluster", Method: http.MethodGet, Path: "/v1/cluster", Tags: tags,
		Summary: "Show the nodes, who leads, and how far each is",
	}, request.AccessRead, func(ctx context.Context, _ *struct{}) (*clusterResponse, error) { return h.viewCluster(ctx), nil })
	request.Register(routes, huma.Operation{
		OperationID: "add-node", Method: http.MethodPost, Path: "/v1/cluster/nodes", Tags: tags, Summary: "Add a node that has a certificate, or say where a node is now",
	}, request.AccessAdmin, h.addNode)
	request.Register(routes, huma.Operation{
		OperationID: "invite-node", Method: http.MethodPost, Path: "/v1/cluster/invitations", Tags: tags, DefaultStatus: http.StatusCreated,
		Summary:     "Make a join token for a new node, or for a new certificate of one",
		Description: "The token is good once, for this node alone; the reply is the only place that shows it. The node is added without a vote when it uses the token. Nodes get votes in pairs, when they have caught up.",
	}, request.AccessAdmin, h.inviteNode)
	request.Register(routes, huma.Operation{
		OperationID: "set-authority", Method: http.MethodPut, Path: "/v1/cluster/authority", Tags: tags, DefaultStatus: http.StatusNoContent,
		Summary:     "Set the CA that issues the certificates of nodes",
		Description: "Every node must already trust it (link.ca_file): each renews its certificate at once.",
	}, request.AccessAdmin, h.setCA)
	request.Register(routes, huma.Operation{
		OperationID: "remove-node", Method: http.MethodDelete, Path: "/v1/cluster/nodes/{id}", Tags: tags,
		Summary: "Remove a node that is off, or out of every address list for its TTL",
	}, request.AccessAdmin, h.removeNode)
	request.Register(routes, huma.Operation{
		OperationID: "transfer-leader", Method: http.MethodPost, Path: "/v1/cluster/leader", Tags: tags, Summary: "Hand leadership to another voter",
	}, request.AccessAdmin, func(ctx context.Context, in *struct{ Body *api.LeadershipTransfer }) (*clusterResponse, error) {
		var body api.LeadershipTransfer
		if in.Body != nil {
			body = *in.Body
		}
		if err := toMembershipError(h.Members.TransferLeadership(ctx, body.ID)); err != nil {
			return nil, err
		}
		h.recordEvent(ctx, "", state.RecordClusterEvent{Event: "cluster.leader_changed", Node: body.ID})
		return h.viewCluster(ctx), nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "check-state", Method: http.MethodPost, Path: "/v1/cluster/check", Tags: tags,
		Summary:     "Have all nodes compare their states now",
		Description: "It happens every hour automatically. A node that a majority of the voters contradicts fences itself off; if nodes differ and no majority agrees, no node is fenced off, but writes stop.",
	}, request.AccessAdmin, h.checkConsistency)
}

// checkTime is how long a comparison of all nodes may take.
const consistencyCheckTimeout = 12 * time.Second

func (h *API) checkConsistency(ctx context.Context, _ *struct{}) (*struct{ Body api.ConsistencyCheck }, error) {
	ctx, cancel := context.WithTimeout(ctx, consistencyCheckTimeout)
	defer cancel()
	r, err := h.Node.CheckConsistency(ctx)
	if err != nil {
		return nil, request.FromProposeError(err)
	}
	out := api.ConsistencyCheck{Index: r.Index, Verdict: string(r.Verdict), Nodes: []api.NodeChecksum{}}
	for _, n := range r.Nodes {
		out.Nodes = append(out.Nodes, api.NodeChecksum{ID: n.ID, Checksum: n.Checksum, MatchesMajority: n.MatchesMajority})
	}
	return &struct{ Body api.ConsistencyCheck }{out}, nil
}

func (h *API) viewCluster(ctx context.Context) *clusterResponse {
	st := h.Replica.State()
	out := api.Cluster{
		ID: st.Settings().ClusterID, Nodes: []api.Member{},
		Settings: request.ViewSettings(st.Settings()), Index: st.Index(), Domains: st.DomainCount(), Epoch: st.Epoch(),
	}
	members := h.Members.Status(ctx)
	out.Leader = h.Node.Leader() // a node that is off took a second, and there may be another leader since
	for _, s := range members {
		out.Nodes = append(out.Nodes, api.Member{
			ID: s.ID, Address: s.Address, Voter: s.Voter, Leader: s.ID == out.Leader,
			Serving: s.Serving, AppliedIndex: s.AppliedIndex, Release: s.Release, Healthy: s.Healthy, Joining: s.Joining, MarkedDown: viewMarkedDown(st, s.ID),
		})
	}
	return &clusterResponse{out}
}

func (h *API) addNode(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.NewMember
}) (*clusterResponse, error) {
	if name, port, err := net.SplitHostPort(in.Body.Address); err != nil || name == "" || port == "" {
		return nil, request.Invalid("address", "%q is not host:port of a node link", request.Truncate(in.Body.Address))
	}
	m := cluster.Member{ID: in.Body.ID, Address: in.Body.Address}
	for _, s := range h.Members.Status(ctx) {
		m.Voter = m.Voter || s.ID == m.ID && s.Voter
	}
	if err := toMembershipError(h.Members.Add(ctx, m)); err != nil {
		return nil, err
	}
	h.recordEvent(ctx, in.ReasonParam.Reason, state.RecordClusterEvent{Event: "node.added", Node: m.ID, Address: m.Address, Voter: m.Voter})
	return h.viewCluster(ctx), nil
}

// inviteLife is how long a join token is good where nobody says.
const defaultInvitationTTL = time.Hour

func (h *API) actor(ctx context.Context, reason string) cluster.Actor {
	return request.FromContext(ctx).Caller.Actor(reason)
}

func (h *API) inviteNode(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.NewInvitation
}) (*struct{ Body api.CreatedInvitation }, error) {
	members := h.Members.Status(ctx)
	self := slices.IndexFunc(members, func(s cluster.MemberStatus) bool { return s.ID == h.NodeID })
	if self < 0 {
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "", "%s is not a member of the cluster: ask another node", h.NodeID)
	}
	address, err := withDefaultPort(in.Body.Address, members[self].Address)
	if err != nil {
		return nil, err
	}
	ttl := defaultInvitationTTL
	if in.Body.TTL != "" {
		if ttl, err = time.ParseDuration(in.Body.TTL); err != nil || ttl < time.Second || ttl > nodes.MaxInvitationTTL*time.Second {
			return nil, request.Invalid("life", "%q is not a time from 1s to %dh, such as 1h", request.Truncate(in.Body.TTL), nodes.MaxInvitationTTL/3600)
		}
	}
	var hosts []string
	for i, text := range in.Body.APIHosts {
		host, err := nodes.ParseAPIHost(text)
		if err != nil {
			return nil, request.Invalid(fmt.Sprintf("api[%d]", i), "%v", err)
		}
		hosts = append(hosts, host)
	}
	m := cluster.Member{ID: cmp.Or(in.Body.ID, h.nodeIDForAddress(members, address)), Address: address, Voter: !in.Body.NonVoter}
	token, expiresAt, err := h.Node.Invite(ctx, h.actor(ctx, in.ReasonParam.Reason), m, hosts, ttl)
	if rejection, ok := errors.AsType[*apply.Rejection](err); ok {
		return nil, request.FromRejection(rejection)
	}
	if err != nil {
		return nil, toMembershipError(err)
	}
	isLocal := request.FromContext(ctx).Caller.ID == request.LocalActorID
	if isLocal { // whoever asks there can read the file with the key anyway
		h.Node.ShareKEK(token, expiresAt)
	}
	return &struct{ Body api.CreatedInvitation }{api.CreatedInvitation{
		ID: m.ID, AlreadyMember: slices.ContainsFunc(members, func(s cluster.MemberStatus) bool { return s.ID == m.ID }), Peer: members[self].Address,
		Token: api.SecretString(token.Text()), IncludesKEK: isLocal, ExpiresAt: expiresAt.UTC().Format(time.RFC3339),
	}}, nil
}

// nodeAddress completes the address of a new node with the port of this node's link.
func withDefaultPort(text, ownAddress string) (string, error) {
	if host, port, err := net.SplitHostPort(text); err == nil && host != "" {
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return "", request.Invalid("address", "%q is not a port", request.Truncate(port))
		}
		return text, nil
	}
	_, port, err := net.SplitHostPort(ownAddress)
	if err != nil {
		return "", err
	}
	host, err := nodes.ParseAPIHost(text)
	if err != nil {
		return "", request.Invalid("address", "%v", err)
	}
	return net.JoinHostPort(host, port), nil
}

// nameFor is the name of the node at an address, or one that no node has or had.
func (h *API) nodeIDForAddress(members []cluster.MemberStatus, address string) string {
	var ids []string
	for _, s := range members {
		if s.Address == address {
			return s.ID
		}
		ids = append(ids, s.ID)
	}
	nodeState := h.Replica.State().Nodes()
	for _, inv := range nodeState.Invitations() {
		if inv.Address == address {
			return inv.ID
		}
	}
	return nodeState.NextNodeID(ids)
}

func (h *API) setCA(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.ClusterCA
}) (*struct{}, error) {
	err := h.Certificates.SetCA(ctx, h.actor(ctx, in.ReasonParam.Reason), []byte(in.Body.Certificate), []byte(in.Body.Key))
	return nil, toMembershipError(err)
}

func (h *API) removeNode(ctx context.Context, in *struct {
	ID string `path:"id" maxLength:"63"`
	request.ReasonParam
}) (*clusterResponse, error) {
	found := false
	for _, s := range h.Members.Status(ctx) {
		found = found || s.ID == in.ID
	}
	if !found {
		return nil, request.NotFound("id", "there is no node %q", request.Truncate(in.ID))
	}
	if err := toMembershipError(h.Members.Remove(ctx, in.ID)); err != nil {
		return nil, err
	}
	h.recordEvent(ctx, in.ReasonParam.Reason, state.RecordClusterEvent{Event: "node.removed", Node: in.ID})
	return h.viewCluster(ctx), nil
}

// note puts into the audit what was done outside the machine. That is done
// already: where the note is not taken, the node's own log has it.
func (h *API) recordEvent(ctx context.Context, reason string, event state.RecordClusterEvent) {
	if _, _, err := h.Propose(ctx, reason, event); err != nil {
		h.Logger.Error("a change is not in the audit", "by", request.FromContext(ctx).Caller.ID, "event", event.Event, "peer", event.Node, "reason", reason)
	}
}

// membership turns what a change of members came to into a problem. Unlike a
// defect, its reason is the operator's to read.
func toMembershipError(err error) error {
	if err == nil || request.AsError(err) != nil {
		return err
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return request.FromProposeError(err)
	}
	return request.Errorf(http.StatusConflict, api.CodeConflict, "", "%s", err)
}
