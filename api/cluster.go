package api

import (
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// IssuesOf returns the issues that have one of the given severities.
func (s *Status) IssuesOf(severities ...IssueSeverity) []Issue {
	return slices.DeleteFunc(slices.Clone(s.Issues), func(i Issue) bool {
		return !slices.Contains(severities, i.Severity)
	})
}

// DomainCounts holds the number of domains with each status and in each state.
type DomainCounts struct {
	Total    int                  `json:"total"`
	ByStatus map[DomainStatus]int `json:"by_status"`
	ByState  map[DomainState]int  `json:"by_state"`
}

// A NodeAddress is the body of POST /v1/cluster/nodes/{id}/address.
type NodeAddress struct {
	PeerAddress string `json:"peer_address" maxLength:"300" example:"192.0.2.14:7301" doc:"Peer address of the node, as host:port."`
}

// InviteNodeRequest is the body of POST /v1/cluster/invitations.
type InviteNodeRequest struct {
	NodeID      string `json:"id,omitempty" maxLength:"63" example:"node-4" doc:"ID of the node. Defaults to the next unused one, such as node-4."`
	NodeAddress string `json:"address" minLength:"1" maxLength:"300" example:"192.0.2.14" doc:"Address at which the other nodes reach the new node. Include a port if its peer port differs from the responding node's."`
	NonVoter    bool   `json:"non_voter,omitempty" doc:"Whether the node remains a non-voter permanently. Otherwise, nodes are promoted to voters in pairs after they catch up."`
}

// A CreatedInvitation is the response to POST /v1/cluster/invitations. It contains the join token.
type CreatedInvitation struct {
	JoinAddress string       `json:"join_address" example:"192.0.2.11:7301" doc:"Peer address of the responding node, at which the new node presents its token."`
	Replaces    string       `json:"replaces,omitempty" doc:"ID of the member at that address, which the join deletes."`
	JoinToken   SecretString `json:"join_token" example:"K7Q2…" doc:"Secret join token. It gives access to the key-encryption key."`
	ExpiresAt   string       `json:"expires_at" format:"date-time"`
}

// A TimeConfirmation is the body of POST /v1/cluster/time-confirmation.
type TimeConfirmation struct {
	CurrentTime time.Time `json:"current_time" doc:"Current time according to a source other than the nodes. It must be within an hour of their clocks."`
}

// NodeChange is the body of PATCH /v1/cluster/nodes/{id}.
type NodeChange struct {
	MarkedDown bool `json:"marked_down" doc:"Set to true, with a reason, to mark down a node that receives no queries; changes then stop waiting for it. Set to false when the node responds again and has caught up."`
}

// KEKStatus reports which versions of the key-encryption key seal the stored private keys, and the
// progress of a rotation.
type KEKStatus struct {
	CurrentVersion    uint16            `json:"current_version" doc:"Selected version of the key-encryption key, or 0 if none has been selected yet."`
	KeyCountByVersion map[string]int    `json:"key_count_by_version" doc:"Number of private keys encrypted with each version, including the cluster's CA key. A version can be removed from the nodes if it is not listed, and all nodes report another ca_version."`
	KeysToReencrypt   int               `json:"keys_to_reencrypt" doc:"Number of private keys not yet encrypted with the new version. Re-encryption continues automatically."`
	Nodes             []NodeKEKVersions `json:"nodes"`
}

// A NodeKEKVersions lists the versions of the key-encryption key that one node holds.
type NodeKEKVersions struct {
	NodeID    string   `json:"id" example:"node-1"`
	Reachable bool     `json:"reachable"`
	Versions  []uint16 `json:"versions"`
	CAVersion uint16   `json:"ca_version" doc:"Version that encrypts the CA key on the node's disk, or 0 if unknown. The node needs it to connect after a restart."`
}

// A RotateKEKRequest is the body of POST /v1/cluster/kek.
type RotateKEKRequest struct {
	TargetVersion uint16 `json:"target_version" minimum:"1" doc:"Version of the key-encryption key to switch to. Every node must already have it."`
	Reason        string `json:"reason,omitempty" maxLength:"500" doc:"Reason for the change, recorded in the audit log."`
}

// InviteNode creates a join token for a new node. It works only on a node's local socket.
func (c *Client) InviteNode(
	ctx context.Context, n InviteNodeRequest, options ...RequestOption,
) (CreatedInvitation, error) {
	return c.control[CreatedInvitation](ctx, http.MethodPost, v1Path("cluster", "invitations"), n, options...)
}

// SetNodeAddress sets the peer address of a member, as host:port. It works without a leader.
func (c *Client) SetNodeAddress(ctx context.Context, id, address string, options ...RequestOption) error {
	path := v1Path("cluster", "nodes", id, "address")
	_, err := c.control[struct{}](ctx, http.MethodPost, path, NodeAddress{PeerAddress: address}, options...)
	return err
}

// DeleteNode removes a node from the cluster.
func (c *Client) DeleteNode(ctx context.Context, id string, options ...RequestOption) error {
	_, err := c.control[struct{}](ctx, http.MethodDelete, v1Path("cluster", "nodes", id), nil, options...)
	return err
}

// SetNodeDown declares whether a node receives no DNS queries, so that changes do not wait for it.
// If down is set, it requires [WithReason].
func (c *Client) SetNodeDown(ctx context.Context, id string, down bool, options ...RequestOption) error {
	path := v1Path("cluster", "nodes", id)
	_, err := c.control[struct{}](ctx, http.MethodPatch, path, NodeChange{MarkedDown: down}, options...)
	return err
}

// ConfirmTime confirms that the nodes' clocks are correct, so that cluster time jumps to them.
func (c *Client) ConfirmTime(ctx context.Context, t TimeConfirmation, options ...RequestOption) error {
	_, err := c.control[struct{}](ctx, http.MethodPost, v1Path("cluster", "time-confirmation"), t, options...)
	return err
}

// RotateKEK reseals all private keys under another version of the key-encryption key.
func (c *Client) RotateKEK(ctx context.Context, k RotateKEKRequest, options ...RequestOption) (KEKStatus, error) {
	return c.control[KEKStatus](ctx, http.MethodPost, v1Path("cluster", "kek"), k, options...)
}

// KEKVersionHeader is the response header that holds the oldest version of the key-encryption key
// that a snapshot needs.
const KEKVersionHeader = "Authd-Kek-Version"

// A SnapshotReader reads a snapshot from a node.
type SnapshotReader struct {
	io.ReadCloser
	// KEKVersion is the oldest version of the key-encryption key that the snapshot needs, or 0 if
	// that is unknown.
	KEKVersion uint16
}

// GetBackup streams a snapshot of the cluster's state, in the format that
// "authd init --restore" accepts. The caller must close the reader. The snapshot is complete only
// if it was read to EOF without an error.
func (c *Client) GetBackup(ctx context.Context) (*SnapshotReader, error) {
	req, _ := newRequest(http.MethodGet, v1Path("cluster", "backup"), nil) // only a body can be invalid
	r, err := c.withRetries(ctx, req, func(n *nodeEndpoint) (*http.Response, error) { return c.send(ctx, n, req) })
	if err != nil {
		return nil, err
	}
	snapshot := &SnapshotReader{ReadCloser: r.Body}
	if version, err := strconv.ParseUint(r.Header.Get(KEKVersionHeader), 10, 16); err == nil {
		snapshot.KEKVersion = uint16(version)
	}
	return snapshot, nil
}

// ReportBackupCopy tells the cluster that the copying of a snapshot begins, or has failed. The cluster
// reports an [Issue] if it fails or never ends, until the same token calls [Client.ConfirmBackup].
func (c *Client) ReportBackupCopy(ctx context.Context, failed bool) error {
	path := v1Path("cluster", "backup", "copy")
	_, err := c.control[struct{}](ctx, http.MethodPost, path, nil, withFlag("failed", failed))
	return err
}

// ConfirmBackup tells the cluster that a complete snapshot has been stored. The cluster
// reports an [Issue] when the latest such backup is too old, or needs a key-encryption key that was
// replaced. kekVersion is the snapshot's [SnapshotReader.KEKVersion].
func (c *Client) ConfirmBackup(ctx context.Context, kekVersion uint16) error {
	path := v1Path("cluster", "backup", "confirm")
	_, err := c.control[struct{}](ctx, http.MethodPost, path, nil, withNonZero("kek_version", uint64(kekVersion)))
	return err
}
