package api

import (
	"slices"
	"time"
)

// A Status describes the cluster, as seen by the responding node.
type Status struct {
	Issues  []Issue      `json:"issues" nullable:"false" doc:"Current issues, the most severe first."`
	Domains DomainCounts `json:"domains"`

	ID                   string   `json:"id" doc:"Permanent ID of the cluster."`
	LeaderID             string   `json:"leader_id" example:"node-1" doc:"ID of the leader, or empty if there is no leader."`
	Nodes                []Member `json:"nodes" nullable:"false"`
	VerificationDisabled bool     `json:"verification_disabled,omitempty" doc:"Set in authd dev."`
	AppliedIndex         uint64   `json:"applied_index" doc:"Applied log index of the responding node."`
	RecoveryEpoch        uint32   `json:"recovery_epoch" doc:"Counter that increases when the cluster is rebuilt from one surviving node. Nodes from an earlier epoch are rejected."`

	StorageVersion StorageVersion `json:"storage_version"`
	KEK            KEKStatus      `json:"kek"`

	KeyAccessLogs []KeyAccessLogHead `json:"key_access_logs,omitempty" doc:"End of each node's local log of private key deliveries, at most a minute old, including some deleted nodes. authd audit verify --node ID compares the log files with it."`

	Signers []Signer `json:"signers" nullable:"false" doc:"Mail servers, those with problems first."`
}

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

// A Member is the status of one node of the cluster.
type Member struct {
	ID              string `json:"id" example:"node-1"`
	PeerAddress     string `json:"peer_address" example:"192.0.2.10:7301" doc:"Peer address, at which the other nodes connect to this node."`
	IsVoter         bool   `json:"voter"`
	IsLeader        bool   `json:"leader"`
	ServesDNS       bool   `json:"serves_dns" doc:"Whether the node's DNS listeners are open."`
	AppliedIndex    uint64 `json:"applied_index" doc:"Applied log index of the node, or 0 if it did not respond."`
	SoftwareVersion string `json:"software_version,omitempty" example:"v1.0.0" doc:"Release of authd that the node runs. Omitted if the node did not respond."`
	Healthy         bool   `json:"healthy" doc:"Whether the node responded within one second and is not fenced."`
	Joining         bool   `json:"joining,omitempty" doc:"Whether the node has joined but not yet caught up. If healthy is false, the node has not been started yet."`
	// NodeDownMark is nil unless an operator has marked the node down.
	MarkedDown *NodeDownMark `json:"marked_down,omitempty" doc:"Present if an operator marked the node down. Changes do not wait for such a node."`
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

// NodeDownMark records when and why an operator marked a node down. Changes do not wait for such a
// node.
type NodeDownMark struct {
	Since  time.Time `json:"since"`
	Reason string    `json:"reason" doc:"Operator's explanation of why the node is known to receive no queries."`
}

// NodeChange is the body of PATCH /v1/cluster/nodes/{id}.
type NodeChange struct {
	MarkedDown bool `json:"marked_down" doc:"Set to true, with a reason, to mark down a node that receives no queries; changes then stop waiting for it. Set to false when the node responds again and has caught up."`
}

// StorageVersion describes the format version of the replicated data. A release that does not
// support the version cannot read the data.
type StorageVersion struct {
	StorageVersion    uint16               `json:"storage_version"`
	Pinned            bool                 `json:"pinned" doc:"Whether an operator has pinned the storage version."`
	MaxSupportedByAll uint16               `json:"max_supported_by_all" doc:"Highest storage version that all nodes support."`
	BlockedBy         string               `json:"blocked_by,omitempty" doc:"Reason why the storage version cannot be raised yet."`
	AutoRaiseAt       *time.Time           `json:"auto_raise_at,omitempty" doc:"Time at which the leader will raise the storage version."`
	Nodes             []NodeStorageVersion `json:"nodes" nullable:"false"`
}

// A NodeStorageVersion is the highest storage version that one node supports.
type NodeStorageVersion struct {
	NodeID          string `json:"id" example:"node-1"`
	MaxSupported    uint16 `json:"max_supported" doc:"Highest storage version that the node supports, or 0 if it did not respond."`
	SoftwareVersion string `json:"software_version,omitempty" example:"v1.0.0"`
}

// KEKStatus reports which versions of the key-encryption key seal the stored private keys, and the
// progress of a rotation.
type KEKStatus struct {
	CurrentVersion    uint16            `json:"current_version" doc:"Selected version of the key-encryption key, or 0 if none has been selected yet."`
	KeyCountByVersion map[string]int    `json:"key_count_by_version" doc:"Number of private keys encrypted with each version, including the cluster's CA key. A version can be removed from the nodes if it is not listed, and all nodes report another ca_version."`
	KeysToReencrypt   int               `json:"keys_to_reencrypt" doc:"Number of private keys not yet encrypted with the new version. Re-encryption continues automatically."`
	Nodes             []NodeKEKVersions `json:"nodes" nullable:"false"`
}

// A NodeKEKVersions lists the versions of the key-encryption key that one node holds.
type NodeKEKVersions struct {
	NodeID    string   `json:"id" example:"node-1"`
	Reachable bool     `json:"reachable"`
	Versions  []uint16 `json:"versions" nullable:"false"`
	CAVersion uint16   `json:"ca_version" doc:"Version that encrypts the CA key on the node's disk, or 0 if unknown. The node needs it to connect after a restart."`
}

// A RotateKEKRequest is the body of POST /v1/cluster/kek.
type RotateKEKRequest struct {
	TargetVersion uint16 `json:"target_version" minimum:"1" doc:"Version of the key-encryption key to switch to. Every node must already have it."`
	Reason        string `json:"reason,omitempty" maxLength:"500" doc:"Reason for the change, recorded in the audit log."`
}
