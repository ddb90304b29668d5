package api

import "time"

// A Cluster is the status of the cluster, as seen by the responding node.
type Cluster struct {
	ID       string   `json:"id" doc:"Identifies the cluster permanently."`
	Leader   string   `json:"leader" example:"node-1" doc:"Empty if there is no leader."`
	Nodes    []Member `json:"nodes" nullable:"false"`
	Settings Settings `json:"settings"`
	Index    uint64   `json:"index" doc:"Index of this node's state."`
	Domains  int      `json:"domains"`
	Epoch    uint32   `json:"epoch" doc:"Rises when a new cluster is made from one surviving node. Nodes of an earlier epoch are refused."`
}

// A Member is the status of one node of the cluster.
type Member struct {
	ID           string `json:"id" example:"node-1"`
	Address      string `json:"address" example:"192.0.2.10:7301" doc:"Address of the node link."`
	Voter        bool   `json:"voter"`
	Leader       bool   `json:"leader"`
	Serving      bool   `json:"serving" doc:"Its DNS listeners are open."`
	AppliedIndex uint64 `json:"applied" doc:"Index of its state; 0 if it did not answer."`
	Release      string `json:"release,omitempty" example:"v1.0.0" doc:"The release that it runs. Absent: it did not answer."`
	Healthy      bool   `json:"healthy" doc:"It answered within a second, and is not fenced off."`
	Joining      bool   `json:"joining,omitempty" doc:"The node has joined and has not caught up yet. If it is not healthy either, nobody has started it yet."`
	// MarkedDown is nil unless an operator has marked the node down.
	MarkedDown *MarkedDown `json:"off,omitempty" doc:"An operator stated that the node is off, so no change waits for it. Absent: not declared off."`
}

// Settings holds the cluster-wide settings, on which all nodes must agree.
type Settings struct {
	VerificationDisabled bool    `json:"verification_off" doc:"All records that customers must add count as found. Only authd dev switches verification off."`
	Brand                string  `json:"brand,omitempty" maxLength:"20" example:"mailer" doc:"The platform's brand word. The names that customers add to their DNS begin with it. Empty: the first label of the first platform zone."`
	FromRewriteBase      string  `json:"rewrite_below,omitempty" maxLength:"253" example:"" doc:"A domain that you use for nothing else. Tenants send as names below it while their customers' domains cannot sign: see rewrite_from of the signing keys. It must be delegated and verified here. Empty: there is none."`
	HiddenNodes          *bool   `json:"hidden_nodes,omitempty" doc:"Resolvers query only secondaries, and the nodes need no public addresses. Absent: no."`
	DMARCReportHost      *string `json:"reports,omitempty" maxLength:"253" example:"reports.p-dns.test" doc:"The host to which receivers send DMARC reports, in a platform zone. Nodes with [reports] in their configuration receive its mail. Empty: there is none."`
	ACMEDirectory        *string `json:"acme,omitempty" maxLength:"500" example:"https://acme-v02.api.letsencrypt.org/directory" doc:"The ACME directory of the CA that issues the nodes' public certificate, for setup.ZONE and api.ZONE. By setting it, you agree to the CA's terms. Empty: there is no such certificate."`
}

// A SettingsChange is the body of PATCH /v1/cluster/settings. Nil fields are left unchanged.
type SettingsChange struct {
	VerificationDisabled *bool   `json:"verification_off,omitempty"`
	Brand                *string `json:"brand,omitempty" maxLength:"20"`
	FromRewriteBase      *string `json:"rewrite_below,omitempty" maxLength:"253"`
	HiddenNodes          *bool   `json:"hidden_nodes,omitempty"`
	DMARCReportHost      *string `json:"reports,omitempty" maxLength:"253"`
	ACMEDirectory        *string `json:"acme,omitempty" maxLength:"500"`
}

// NewMember is the body of POST /v1/cluster/nodes.
type NewMember struct {
	ID      string `json:"id" minLength:"1" maxLength:"63" example:"node-4"`
	Address string `json:"address" maxLength:"300" example:"192.0.2.14:7301" doc:"host:port of its node link."`
}

// A LeadershipTransfer is the body of POST /v1/cluster/leader.
type LeadershipTransfer struct {
	ID string `json:"id,omitempty" maxLength:"63" doc:"The new leader; left out: the most up-to-date voter."`
}

// A ConsistencyCheck is the result of comparing the nodes' state checksums.
type ConsistencyCheck struct {
	Index   uint64         `json:"index" doc:"The log index at which the nodes were compared."`
	Verdict string         `json:"verdict" enum:"agreed,diverged,split,unclear" doc:"diverged: most nodes agree, and the others replace their data. split: no majority agrees, and changes are stopped. unclear: too few nodes answered."`
	Nodes   []NodeChecksum `json:"nodes" nullable:"false"`
}

// A NodeChecksum is one node's result in a [ConsistencyCheck].
type NodeChecksum struct {
	ID              string `json:"id" example:"node-1"`
	Checksum        string `json:"sum" example:"3c9c6b1d6b0a2f11" doc:"The checksum of the node's data. Empty: it did not answer in time, or runs a release that computes it in another way."`
	MatchesMajority bool   `json:"right" doc:"A majority of the voters has the same checksum."`
}

// NewInvitation is the body of POST /v1/cluster/invitations.
type NewInvitation struct {
	ID       string   `json:"id,omitempty" maxLength:"63" example:"node-4" doc:"Left out: the name of the member at this address, or else a new one."`
	Address  string   `json:"address" minLength:"1" maxLength:"300" example:"192.0.2.14" doc:"The new machine, as the other nodes reach it. Add a port if its node link's port differs from this node's."`
	NonVoter bool     `json:"no_vote,omitempty" doc:"The node never gets a vote. Other nodes become voters in pairs, once they have caught up."`
	APIHosts []string `json:"api,omitempty" maxItems:"16" example:"[\"10.0.0.14\"]" doc:"Addresses and names of the node's API, besides the host in address. The node's certificate names them."`
	TTL      string   `json:"life,omitempty" example:"1h" doc:"How long the token is valid, at most 168h; left out: 1h."`
}

// A CreatedInvitation is the response to POST /v1/cluster/invitations. It contains the join token.
type CreatedInvitation struct {
	ID            string       `json:"id" example:"node-4"`
	AlreadyMember bool         `json:"member" doc:"The node is a member already. It only gets a new certificate."`
	Peer          string       `json:"peer" example:"192.0.2.11:7301" doc:"Where the new node presents its token: the node link of this node."`
	Token         SecretString `json:"token" example:"K7Q2…" doc:"The secret. Only its hash is stored."`
	IncludesKEK   bool         `json:"brings_kek" doc:"The new node also gets the key-encryption key. True for requests on a node's local socket. Otherwise, an operator copies the file kek."`
	ExpiresAt     string       `json:"expires_at" format:"date-time"`
}

// A ClusterCA is the certificate and key of the CA that issues the nodes' certificates. It is the
// body of PUT /v1/cluster/authority.
type ClusterCA struct {
	Certificate string       `json:"certificate" maxLength:"8192" doc:"In PEM."`
	Key         SecretString `json:"key" maxLength:"8192" doc:"In PEM, PKCS #8, ECDSA P-256. It is sealed before it is replicated."`
}

// MarkedDown records when and why an operator marked a node down. Changes do not wait for such a
// node.
type MarkedDown struct {
	Since  time.Time `json:"since"`
	Reason string    `json:"reason" doc:"How the operator knows that the node gets no queries."`
}

// NodeChange is the body of PATCH /v1/cluster/nodes/{id}.
type NodeChange struct {
	Down bool `json:"off" doc:"true: the node gets no queries, so no change waits for it. It needs a reason. false: the node answers again, and has all changes."`
}

// StorageVersion describes the format version of the replicated data. A release that does not
// support the version cannot read the data.
type StorageVersion struct {
	StorageVersion uint16               `json:"storage_version"`
	Pinned         bool                 `json:"pinned" doc:"An operator pinned the storage version."`
	Next           uint16               `json:"next" doc:"The highest storage version that all nodes' programs know."`
	BlockedBy      string               `json:"waits,omitempty" doc:"What keeps the storage version from rising."`
	RaiseAt        *time.Time           `json:"rises_at,omitempty" doc:"When the leader raises it."`
	Nodes          []NodeStorageVersion `json:"nodes" nullable:"false"`
}

// A NodeStorageVersion is the highest storage version that one node supports.
type NodeStorageVersion struct {
	ID           string `json:"id" example:"node-1"`
	MaxSupported uint16 `json:"knows" doc:"The highest storage version that its program knows. 0: the node did not answer."`
	Release      string `json:"release,omitempty" example:"v1.0.0"`
}

// StorageVersionChange is the body of PATCH /v1/cluster/storage-version.
type StorageVersionChange struct {
	Raise  bool   `json:"raise,omitempty" doc:"Raise it now to the highest storage version that all nodes know. After that, you cannot downgrade."`
	Pin    *bool  `json:"pin,omitempty" doc:"true: keep the storage version. false: it rises when all nodes are upgraded."`
	Reason string `json:"reason,omitempty" maxLength:"500" doc:"Why, for the audit."`
}

// KEKStatus reports which versions of the key-encryption key seal the stored private keys, and the
// progress of a rotation.
type KEKStatus struct {
	Version       uint16         `json:"version" doc:"Version of the key-encryption key to use. 0: nobody has chosen one yet."`
	KeysByVersion map[string]int `json:"sealed" doc:"Number of private keys that each version encrypts, including the cluster's CA key. A version that is not listed may be removed from the nodes."`
	Remaining     int            `json:"left" doc:"Private keys that are not yet encrypted with the new version. authd continues by itself."`
	Nodes         []KEKNode      `json:"nodes" nullable:"false"`
}

// A KEKNode lists the versions of the key-encryption key that one node holds.
type KEKNode struct {
	ID        string   `json:"id" example:"node-1"`
	Reachable bool     `json:"answered"`
	Versions  []uint16 `json:"versions" nullable:"false"`
}

// A KEKRotation is the body of POST /v1/cluster/kek.
type KEKRotation struct {
	Version uint16 `json:"version" minimum:"1" doc:"Every node must hold it already."`
	Reason  string `json:"reason,omitempty" maxLength:"500" doc:"Why, for the audit."`
}
