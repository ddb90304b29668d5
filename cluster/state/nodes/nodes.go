// Package nodes has what the nodes of a cluster share about themselves: the cluster's CA, invitations of new nodes, nodes that are off,
// secrets, and where each node's journal of key reads ends.
//
// All of it at one moment is a value of type Nodes, which is a part of state.Machine. Each command is a type in command.go, and a method
// of Nodes with the same name has its rules.
package nodes

// Nodes is all data of the package at one moment. What you read from it is READ-ONLY: lists are never changed in place.
type Nodes struct {
	authority      CA
	invitations    []Invitation // by ID
	nonvoters      []string     // IDs, sorted
	highestNumber  uint32       // the highest number of a node that joined or was removed
	down           []DownNode   // by ID
	secrets        []Secret     // by name
	cookies        CookieSecrets
	keyAccessHeads []KeyAccessHead // by node
}

// Header is what a snapshot has of the nodes.
type SnapshotHeader struct {
	CA                 *CA             `cbor:"1,keyasint,omitempty"` // nil: there is none
	Invitations        []Invitation    `cbor:"2,keyasint,omitempty"`
	DownNodes          []DownNode      `cbor:"3,keyasint,omitempty"`
	Secrets            []Secret        `cbor:"4,keyasint,omitempty"`
	Cookies            *CookieSecrets  `cbor:"5,keyasint,omitempty"` // nil: there are none
	KeyAccessHeads     []KeyAccessHead `cbor:"6,keyasint,omitempty"`
	PermanentNonvoters []string        `cbor:"7,keyasint,omitempty"`
	HighestNodeNumber  uint32          `cbor:"8,keyasint,omitempty"`
}

// Header is for snapshots.
func (n *Nodes) SnapshotHeader() SnapshotHeader {
	h := SnapshotHeader{Invitations: n.invitations, PermanentNonvoters: n.nonvoters, HighestNodeNumber: n.highestNumber, DownNodes: n.down, Secrets: n.secrets, KeyAccessHeads: n.keyAccessHeads}
	if a := n.authority; len(a.Certificate) > 0 {
		h.CA = &a
	}
	if c := n.cookies; c != (CookieSecrets{}) {
		h.Cookies = &c
	}
	return h
}

// Load reads a snapshot. It returns false if no cluster could have these data.
func (n *Nodes) LoadHeader(h SnapshotHeader) bool {
	*n = Nodes{invitations: h.Invitations, nonvoters: h.PermanentNonvoters, highestNumber: h.HighestNodeNumber, down: h.DownNodes, secrets: h.Secrets, keyAccessHeads: h.KeyAccessHeads}
	if h.CA != nil {
		n.authority = *h.CA
	}
	if h.Cookies != nil {
		n.cookies = *h.Cookies
	}
	return validInvitations(h.Invitations) && validNonvoters(h.PermanentNonvoters) && validDownNodes(h.DownNodes) && validSecrets(h.Secrets) && validKeyAccessHeads(h.KeyAccessHeads)
}

// Restore leaves a cluster what its nodes need today when a backup takes the place of its data. own says whether the backup is of the same cluster.
func (n *Nodes) CarryOver(live *Nodes, sameCluster bool) {
	// Nodes trust the CA of the cluster that they are in, not the backup's.
	if len(live.authority.Certificate) > 0 {
		n.authority, n.invitations = live.authority, live.invitations
	}
	// Nor does a backup know which of the nodes of today are off, or never vote, or which names were used since.
	n.down, n.nonvoters, n.highestNumber = live.down, live.nonvoters, max(n.highestNumber, live.highestNumber)
	n.keyAccessHeads = live.keyAccessHeads // the journals are on the disks of today's nodes
	// With the root secret, links and sessions of today go on. The other secrets are the backup's, as are the DNS records that belong to them.
	root, inLive := live.Secret(RootSecretName)
	if _, inBackup := n.Secret(RootSecretName); inLive && (sameCluster || !inBackup) {
		n.StoreSecret(root, true) // a cluster with too many secrets goes on without
	}
}

// WithoutSecrets is for a cluster where nobody can open its secrets: the leader makes new ones.
func (n Nodes) WithoutSecrets() Nodes {
	n.secrets = nil
	return n
}
