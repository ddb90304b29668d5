// Package nodes serves the API operations that manage the cluster: its members, backups,
// key-encryption key and time.
//
// The package only translates between HTTP and package cluster, which does the work. Start with
// [API].
package nodes

import (
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/fairqueue"
	"authd/state"
	"authd/state/nodes"
)

// An API serves the operations that manage the cluster. Its fields are its dependencies.
type API struct {
	*request.Writer
	Node                  Node // the local node
	Members               Members
	Snapshots             Snapshots
	BackupHistory         BackupHistory        // may be nil
	SnapshotDownloadSlots *fairqueue.Semaphore // limits concurrent snapshot downloads
	NodeID                string               // the ID of the local node
	Now                   func() time.Time

	backupJobsMu sync.Mutex // serializes the changes to BackupHistory's jobs
	// outdatedDownloads holds the IDs of the callers whose last backup from this node may lack changes.
	outdatedDownloads sync.Map
}

// Node is the subset of [cluster.Node] that this package uses. The methods are documented there.
type Node interface {
	Leader() string
	DataCondition() cluster.Condition
	TryCatchUp(ctx context.Context) bool
	Invite(ctx context.Context, actor cluster.Actor, m cluster.Member) (cluster.JoinToken, time.Time, error)
	ConfirmTime(ctx context.Context, actor cluster.Actor, confirmed time.Time) error
}

// Members is the subset of [cluster.Members] that the API uses. The methods are documented there.
type Members interface {
	Status(ctx context.Context) []cluster.MemberStatus
	Add(ctx context.Context, m cluster.Member) error
	Remove(ctx context.Context, id string) error
}

// Certificates is the subset of [cluster.Certificates] that the API uses. The methods are
// documented there.
type Certificates interface {
	Expiry() time.Time
}

// Register adds the operations that manage the cluster to routes.
func (a *API) Register(routes *request.Routes) {
	routes.Register(request.Op("update-node", "PATCH /v1/cluster/nodes/{id}",
		"Mark a node as down, or clear the mark",
		"Every serving node must serve a change before a planned key switch, and before a write with",
		"`wait=propagated` is confirmed. A stopped node would block both indefinitely, so nodes that are marked",
		"down are skipped. authd does not mark nodes automatically, because only an operator can know that a node",
		"receives no more queries. The node remains a member of the cluster, and its `/ready` returns 503.",
	), a.setNodeDown)
	a.registerBackups(routes)
	a.registerKEK(routes)
	routes.Register(request.Op("set-node-address", "POST /v1/cluster/nodes/{id}/address",
		"Set the peer address of a node that has moved"), a.setNodeAddress)
	op := request.Op("invite-node", "POST /v1/cluster/invitations",
		"Create a join token for a new node",
		"Only root can call this operation, on a node's local socket and without an access token. The join token",
		"works once, at the responding node, for an hour or until that node restarts. Nodes are promoted to",
		"voters in pairs, once they have caught up.",
	)
	op.DefaultStatus = http.StatusCreated
	routes.Register(op, a.inviteNode)
	routes.Register(request.Op("delete-node", "DELETE /v1/cluster/nodes/{id}",
		"Delete a node from the cluster",
		"First make sure that the node is stopped, or that its address has been absent from all address lists for",
		"longer than their TTL.",
	), a.removeNode)
	op = request.Op("confirm-time", "POST /v1/cluster/time-confirmation",
		"Confirm that the nodes' clocks are correct after a large jump",
		"The cluster does not follow its clocks across a long interval that no node has measured, such as an",
		"outage of all nodes for more than a day. This operation makes it do so. It cannot be undone, because",
		"cluster time never moves back.",
	)
	op.DefaultStatus = http.StatusNoContent
	routes.Register(op, a.confirmTime)
}

func (a *API) setNodeAddress(ctx context.Context, in *struct {
	request.ReasonParam
	ID   string `path:"id" maxLength:"63"`
	Body api.NodeAddress
}) (*struct{}, error) {
	if name, port, err := net.SplitHostPort(in.Body.PeerAddress); err != nil || name == "" || port == "" {
		return nil, request.InvalidField("peer_address",
			"invalid peer address %q: must be host:port", request.TruncateInput(in.Body.PeerAddress))
	}
	m, err := a.findMember(ctx, in.ID)
	if err != nil {
		return nil, err
	}
	m.Address = in.Body.PeerAddress
	if err := toMembershipError(a.Members.Add(ctx, m)); err != nil {
		return nil, err
	}
	a.recordClusterEvent(ctx, in.Reason, state.RecordClusterEvent{
		Action:  state.NodeMoved,
		Node:    m.ID,
		Address: m.Address,
		Voter:   m.Voter,
	})
	return nil, nil
}

func (a *API) findMember(ctx context.Context, id string) (cluster.Member, error) {
	for _, s := range a.Members.Status(ctx) {
		if s.ID == id {
			return s.Member, nil
		}
	}
	return cluster.Member{}, request.NotFound("id", "node %q not found", request.TruncateInput(id))
}

func (a *API) actor(ctx context.Context, reason string) cluster.Actor {
	return request.FromContext(ctx).Caller.Actor(reason)
}

func (a *API) inviteNode(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.InviteNodeRequest
}) (*struct{ Body api.CreatedInvitation }, error) {
	members := a.Members.Status(ctx)
	self := slices.IndexFunc(members, func(s cluster.MemberStatus) bool { return s.ID == a.NodeID })
	if self < 0 {
		return nil, request.Conflict("",
			"%s is not a member of the cluster; send the request to another node", a.NodeID)
	}
	address, err := withDefaultPort(in.Body.NodeAddress, members[self].Address)
	if err != nil {
		return nil, err
	}
	m := cluster.Member{ID: in.Body.NodeID, Address: address, Voter: !in.Body.NonVoter}
	token, expiresAt, err := a.Node.Invite(ctx, a.actor(ctx, in.Reason), m)
	if err != nil {
		return nil, toMembershipError(err)
	}
	var replaced string
	for _, old := range members {
		if old.Address == address {
			replaced = old.ID
		}
	}
	return request.Reply(api.CreatedInvitation{
		Replaces:    replaced,
		JoinAddress: members[self].Address,
		JoinToken:   api.SecretString(token.SecretText()),
		ExpiresAt:   expiresAt.UTC().Format(time.RFC3339),
	}), nil
}

// withDefaultPort returns the address of a new node as host:port. If text has no port, it uses the
// port of ownAddress, this node's peer address.
func withDefaultPort(text, ownAddress string) (string, error) {
	if host, port, err := net.SplitHostPort(text); err == nil && host != "" {
		if _, err := strconv.ParseUint(port, 10, 16); err != nil {
			return "", request.InvalidField("address", "invalid port %q", request.TruncateInput(port))
		}
		return text, nil
	}
	_, port, err := net.SplitHostPort(ownAddress)
	if err != nil {
		return "", err
	}
	host, err := nodes.ParseAPIHost(text)
	if err != nil {
		return "", request.InvalidField("address", "%v", err)
	}
	return net.JoinHostPort(host, port), nil
}

func (a *API) confirmTime(ctx context.Context, in *struct {
	request.ReasonParam
	Body api.TimeConfirmation
}) (*struct{}, error) {
	return nil, toMembershipError(a.Node.ConfirmTime(ctx, a.actor(ctx, in.Reason), in.Body.CurrentTime))
}

func (a *API) removeNode(ctx context.Context, in *struct {
	ID string `path:"id" maxLength:"63"`
	request.ReasonParam
}) (*struct{}, error) {
	if _, err := a.findMember(ctx, in.ID); err != nil {
		return nil, err
	}
	if err := toMembershipError(a.Members.Remove(ctx, in.ID)); err != nil {
		return nil, err
	}
	a.recordClusterEvent(ctx, in.Reason, state.RecordClusterEvent{Action: state.NodeDeleted, Node: in.ID})
	return nil, nil
}

// recordClusterEvent adds an event to the audit log for a change that was made outside the state
// machine. The change has already happened, so if the proposal fails, recordClusterEvent only logs
// the event locally.
func (a *API) recordClusterEvent(ctx context.Context, reason string, event state.RecordClusterEvent) {
	if _, _, err := a.Propose(ctx, reason, event); err != nil {
		a.Logger.Error("cannot record change in audit log", "actor", request.FromContext(ctx).Caller.ID, "action",
			event.Action, "peer", event.Node, "reason", reason)
	}
}

// toMembershipError converts the error of a membership change to an API error. Unlike the message
// of an internal error, its message is shown to the operator.
func toMembershipError(err error) error {
	if err == nil || request.AsClientError(err) != nil {
		return err
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return request.FromProposeError(err)
	}
	return request.Conflict("", "%s", err)
}

// A markDownRequest asks to mark a node down, or to mark it up again.
type markDownRequest struct {
	ID string `path:"id" maxLength:"63"`
	request.WaitParam
	request.ReasonParam
	Body api.NodeChange
}

func (a *API) setNodeDown(ctx context.Context, in *markDownRequest) (*struct{}, error) {
	st, down := a.LocalNode.State(), in.Body.MarkedDown
	var node *cluster.MemberStatus
	otherServing := 0
	for _, s := range a.Members.Status(ctx) {
		if s.ID == in.ID {
			node = &s
		} else if _, down := st.Nodes().MarkedDown(s.ID); !down {
			otherServing++
		}
	}
	switch {
	case node == nil:
		return nil, request.NotFound("id", "node %q not found", request.TruncateInput(in.ID))
	case down && strings.TrimSpace(in.Reason) == "":
		return nil, request.InvalidField("reason",
			"a reason is required: state why %s receives no more DNS queries, for example because it is "+
				"powered off, or its address was deleted from DNS more than one TTL ago", in.ID)
	case down && otherServing == 0:
		return nil, request.Conflict("id",
			"%s cannot be marked down, because it is the only node that serves DNS", in.ID)
	case !down && !node.Healthy:
		return nil, request.Conflict("id",
			"%s is unreachable; start it before you mark it up, because changes would otherwise wait for it", in.ID)
	case !down && node.AppliedIndex < st.Index():
		return nil, request.Conflict("id",
			"%s has applied the Raft log only up to index %d of %d; mark it up once it has caught up",
			in.ID, node.AppliedIndex, st.Index())
	}
	_, err := a.Write(ctx, in.WaitParam, in.Reason, nodes.MarkDown{Node: in.ID, Down: down})
	return nil, err
}
