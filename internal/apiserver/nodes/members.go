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

type clusterReply struct{ Body api.Cluster }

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
	Invite(ctx context.Context, who cluster.Actor, m cluster.Member, api []string, life time.Duration) (cluster.JoinToken, time.Time, error)
	ShareKEK(t cluster.JoinToken, until time.Time)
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
	SetCA(ctx context.Context, who cluster.Actor, certificate, key []byte) error
	Expiry() time.Time
}

var _ Certificates = (*cluster.Certificates)(nil)

// Register adds the operations.
func (h *API) Register(to *request.Routes) {
	h.registerOff(to)
	h.registerSnapshots(to)
	h.registerStorageVersion(to)
	h.registerKEK(to)
	tags := []string{"Operating"}
	request.Register(to, huma.Operation{
		OperationID: "show-cluster", Method: http.MethodGet, Path: "/v1/cluster", Tags: tags,
		Summary: "Show the nodes, who leads, and how far each is",
	}, request.AccessRead, func(ctx context.Context, _ *struct{}) (*clusterReply, error) { return h.viewCluster(ctx), nil })
	request.Register(to, huma.Operation{
		OperationID: "add-node", Method: http.MethodPost, Path: "/v1/cluster/nodes", Tags: tags, Summary: "Add a node that has a certificate, or say where a node is now",
	}, request.AccessAdmin, h.addNode)
	request.Register(to, huma.Operation{
		OperationID: "invite-node", Method: http.MethodPost, Path: "/v1/cluster/invitations", Tags: tags, DefaultStatus: http.StatusCreated,
		Summary:     "Make a join token for a new node, or for a new certificate of one",
		Description: "The token is good once, for this node alone; the reply is the only place that shows it. The node is added without a vote when it uses the token. Nodes get votes in pairs, when they have caught up.",
	}, request.AccessAdmin, h.inviteNode)
	request.Register(to, huma.Operation{
		OperationID: "set-authority", Method: http.MethodPut, Path: "/v1/cluster/authority", Tags: tags, DefaultStatus: http.StatusNoContent,
		Summary:     "Set the CA that issues the certificates of nodes",
		Description: "Every node must already trust it (link.ca_file): each renews its certificate at once.",
	}, request.AccessAdmin, h.setAuthority)
	request.Register(to, huma.Operation{
		OperationID: "remove-node", Method: http.MethodDelete, Path: "/v1/cluster/nodes/{id}", Tags: tags,
		Summary: "Remove a node that is off, or out of every address list for its TTL",
	}, request.AccessAdmin, h.removeNode)
	request.Register(to, huma.Operation{
		OperationID: "transfer-leader", Method: http.MethodPost, Path: "/v1/cluster/leader", Tags: tags, Summary: "Hand leadership to another voter",
	}, request.AccessAdmin, func(ctx context.Context, in *struct{ Body *api.LeadershipTransfer }) (*clusterReply, error) {
		var body api.LeadershipTransfer
		if in.Body != nil {
			body = *in.Body
		}
		if err := membership(h.Members.TransferLeadership(ctx, body.ID)); err != nil {
			return nil, err
		}
		h.note(ctx, "", state.RecordClusterEvent{Event: "cluster.leader_changed", Node: body.ID})
		return h.viewCluster(ctx), nil
	})
	request.Register(to, huma.Operation{
		OperationID: "check-state", Method: http.MethodPost, Path: "/v1/cluster/check", Tags: tags,
		Summary:     "Have all nodes compare their states now",
		Description: "It happens every hour automatically. A node that a majority of the voters contradicts fences itself off; if nodes differ and no majority agrees, no node is fenced off, but writes stop.",
	}, request.AccessAdmin, h.checkState)
}

// checkTime is how long a comparison of all nodes may take.
const checkTime = 12 * time.Second

func (h *API) checkState(ctx context.Context, _ *struct{}) (*struct{ Body api.ConsistencyCheck }, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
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

func (h *API) viewCluster(ctx context.Context) *clusterReply {
	m := h.Replica.State()
	out := api.Cluster{
		ID: m.Settings().ClusterID, Nodes: []api.Member{},
		Settings: request.ViewSettings(m.Settings()), Index: m.Index(), Domains: m.DomainCount(), Epoch: m.Epoch(),
	}
	all := h.Members.Status(ctx)
	out.Leader = h.Node.Leader() // a node that is off took a second, and there may be another leader since
	for _, s := range all {
		out.Nodes = append(out.Nodes, api.Member{
			ID: s.ID, Address: s.Address, Voter: s.Voter, Leader: s.ID == out.Leader,
			Serving: s.Serving, AppliedIndex: s.AppliedIndex, Release: s.Release, Healthy: s.Healthy, Joining: s.Joining, MarkedDown: offOf(m, s.ID),
		})
	}
	return &clusterReply{out}
}

func (h *API) addNode(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.NewMember
}) (*clusterReply, error) {
	if name, port, err := net.SplitHostPort(in.Body.Address); err != nil || name == "" || port == "" {
		return nil, request.Invalid("address", "%q is not host:port of a node link", request.Truncate(in.Body.Address))
	}
	m := cluster.Member{ID: in.Body.ID, Address: in.Body.Address}
	for _, s := range h.Members.Status(ctx) {
		m.Voter = m.Voter || s.ID == m.ID && s.Voter
	}
	if err := membership(h.Members.Add(ctx, m)); err != nil {
		return nil, err
	}
	h.note(ctx, in.ReasonParam.Reason, state.RecordClusterEvent{Event: "node.added", Node: m.ID, Address: m.Address, Voter: m.Voter})
	return h.viewCluster(ctx), nil
}

// inviteLife is how long a join token is good where nobody says.
const inviteLife = time.Hour

func (h *API) actor(ctx context.Context, reason string) cluster.Actor {
	return request.FromContext(ctx).Caller.Actor(reason)
}

func (h *API) inviteNode(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.NewInvitation
}) (*struct{ Body api.CreatedInvitation }, error) {
	all := h.Members.Status(ctx)
	own := slices.IndexFunc(all, func(s cluster.MemberStatus) bool { return s.ID == h.NodeID })
	if own < 0 {
		return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "", "%s is not a member of the cluster: ask another node", h.NodeID)
	}
	address, err := nodeAddress(in.Body.Address, all[own].Address)
	if err != nil {
		return nil, err
	}
	life := inviteLife
	if in.Body.TTL != "" {
		if life, err = time.ParseDuration(in.Body.TTL); err != nil || life < time.Second || life > nodes.MaxInvitationTTL*time.Second {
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
	m := cluster.Member{ID: cmp.Or(in.Body.ID, h.nameFor(all, address)), Address: address, Voter: !in.Body.NonVoter}
	token, until, err := h.Node.Invite(ctx, h.actor(ctx, in.ReasonParam.Reason), m, hosts, life)
	if refusal, ok := errors.AsType[*apply.Rejection](err); ok {
		return nil, request.FromRejection(refusal)
	}
	if err != nil {
		return nil, membership(err)
	}
	local := request.FromContext(ctx).Caller.ID == request.LocalActorID
	if local { // whoever asks there can read the file with the key anyway
		h.Node.ShareKEK(token, until)
	}
	return &struct{ Body api.CreatedInvitation }{api.CreatedInvitation{
		ID: m.ID, AlreadyMember: slices.ContainsFunc(all, func(s cluster.MemberStatus) bool { return s.ID == m.ID }), Peer: all[own].Address,
		Token: api.SecretString(token.Text()), IncludesKEK: local, ExpiresAt: until.UTC().Format(time.RFC3339),
	}}, nil
}

// nodeAddress completes the address of a new node with the port of this node's link.
func nodeAddress(text, own string) (string, error) {
	if host, port, err := net.SplitHostPort(text); err == nil && host != "" {
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return "", request.Invalid("address", "%q is not a port", request.Truncate(port))
		}
		return text, nil
	}
	_, port, err := net.SplitHostPort(own)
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
func (h *API) nameFor(all []cluster.MemberStatus, address string) string {
	var ids []string
	for _, s := range all {
		if s.Address == address {
			return s.ID
		}
		ids = append(ids, s.ID)
	}
	known := h.Replica.State().Nodes()
	for _, i := range known.Invitations() {
		if i.Address == address {
			return i.ID
		}
	}
	return known.NextNodeID(ids)
}

func (h *API) setAuthority(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.ClusterCA
}) (*struct{}, error) {
	err := h.Certificates.SetCA(ctx, h.actor(ctx, in.ReasonParam.Reason), []byte(in.Body.Certificate), []byte(in.Body.Key))
	return nil, membership(err)
}

func (h *API) removeNode(ctx context.Context, in *struct {
	ID string `path:"id" maxLength:"63"`
	request.ReasonParam
}) (*clusterReply, error) {
	known := false
	for _, s := range h.Members.Status(ctx) {
		known = known || s.ID == in.ID
	}
	if !known {
		return nil, request.NotFound("id", "there is no node %q", request.Truncate(in.ID))
	}
	if err := membership(h.Members.Remove(ctx, in.ID)); err != nil {
		return nil, err
	}
	h.note(ctx, in.ReasonParam.Reason, state.RecordClusterEvent{Event: "node.removed", Node: in.ID})
	return h.viewCluster(ctx), nil
}

// note puts into the audit what was done outside the machine. That is done
// already: where the note is not taken, the node's own log has it.
func (h *API) note(ctx context.Context, reason string, n state.RecordClusterEvent) {
	if _, _, err := h.Propose(ctx, reason, n); err != nil {
		h.Logger.Error("a change is not in the audit", "by", request.FromContext(ctx).Caller.ID, "event", n.Event, "peer", n.Node, "reason", reason)
	}
}

// membership turns what a change of members came to into a problem. Unlike a
// defect, its reason is the operator's to read.
func membership(err error) error {
	if err == nil || request.AsError(err) != nil {
		return err
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return request.FromProposeError(err)
	}
	return request.Errorf(http.StatusConflict, api.CodeConflict, "", "%s", err)
}
