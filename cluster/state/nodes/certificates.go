package nodes

import (
	"crypto/subtle"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state/apply"
	"authd/zone"
)

// Authority is the cluster's own CA: its certificate, and its key sealed under the
// key-encryption key. Whoever holds that one can issue certificates of nodes, which is
// what lets nodes renew theirs and others join without the operator's machine; the
// log, snapshots and backups alone are of no use for it.
type CA struct {
	Certificate []byte `cbor:"1,keyasint"` // DER
	SealedKey   []byte `cbor:"2,keyasint"`
}

// Invitation is leave for a node to join once, or, where it is a member, to get a
// new certificate once.
type Invitation struct {
	ID      string `cbor:"1,keyasint"` // of the node
	Address string `cbor:"2,keyasint"` // of its node link
	Voter   bool   `cbor:"3,keyasint"` // it may get a vote; otherwise it never does
	// Hash is the SHA-256 of the join token's secret.
	Hash      [32]byte `cbor:"4,keyasint"`
	ExpiresAt int64    `cbor:"5,keyasint"`
	// AdmittedAt is when the token was used; 0: not yet.
	AdmittedAt int64 `cbor:"6,keyasint"`
	// API are the addresses and names by which clients ask the node's API, besides the host of
	// Address, as ParseAPIHost gives them. The node's certificate names them. Whoever makes the
	// token says them, and not the node: a stolen token must not get a certificate for others.
	APIHosts []string `cbor:"7,keyasint,omitempty"`
}

const (
	// maxInvitations bounds what is open at once: a cluster has a handful of nodes.
	maxInvitations = 64
	// maxNeverVote bounds the list of nodes that never vote. One more would get a vote.
	maxPermanentNonvoters = 256
	// MaxInvitationLife bounds how long a join token is good, in seconds.
	MaxInvitationTTL = 7 * 24 * 3600
	// maxAuthority bounds each part of an authority; P-256 takes some hundred bytes.
	maxAuthorityFieldSize = 8 << 10
	maxNodeIDLen          = 63
	maxAddressLen         = 300
	// maxAPIHosts bounds what a node's certificate names.
	maxAPIHosts = 16
)

// Good says whether an invitation is open, at a time, to somebody who shows its secret.
func (inv Invitation) IsValid(hash [32]byte, now int64) bool {
	return subtle.ConstantTimeCompare(inv.Hash[:], hash[:]) == 1 && inv.AdmittedAt == 0 && now < inv.ExpiresAt
}

// Authority is the cluster's CA; its Certificate is empty where there is none.
func (n *Nodes) CA() CA { return n.authority }

// Invitations are the invitations of nodes, by the node's id. READ-ONLY.
func (n *Nodes) Invitations() []Invitation { return n.invitations }

// Invited finds a node's invitation.
func (n *Nodes) InvitationFor(id string) (Invitation, bool) {
	pos, found := n.findInvitation(id)
	if !found {
		return Invitation{}, false
	}
	return n.invitations[pos], true
}

func (n *Nodes) findInvitation(id string) (int, bool) {
	return slices.BinarySearchFunc(n.invitations, id, func(inv Invitation, id string) int { return strings.Compare(inv.ID, id) })
}

// SetAuthority sets the CA, or its key sealed anew.
func (n *Nodes) SetCA(_ apply.Writer, c SetCA) (changed bool, r *apply.Rejection) {
	a := c.CA
	for _, part := range []struct {
		field string
		text  []byte
	}{{"certificate", a.Certificate}, {"sealed", a.SealedKey}} {
		if len(part.text) == 0 || len(part.text) > maxAuthorityFieldSize {
			return false, apply.Invalid(part.field, "%d bytes are not between 1 and %d", len(part.text), maxAuthorityFieldSize)
		}
	}
	if slices.Equal(a.Certificate, n.authority.Certificate) && slices.Equal(a.SealedKey, n.authority.SealedKey) {
		return false, nil
	}
	n.authority = a
	return true, nil
}

// InviteNode opens an invitation; one to the same node before is void.
func (n *Nodes) InviteNode(w apply.Writer, c InviteNode) (changed bool, r *apply.Rejection) {
	inv := c.Invitation
	if r := checkIDAndAddress(inv.ID, inv.Address); r != nil {
		return false, r
	}
	if r := checkAPIHosts(inv.APIHosts); r != nil {
		return false, r
	}
	switch {
	case inv.Hash == [32]byte{}:
		return false, apply.Invalid("hash", "the invitation of %s has no token", apply.Quote(inv.ID))
	case inv.AdmittedAt != 0:
		return false, apply.Invalid("admitted_at", "the invitation of %s is used already", apply.Quote(inv.ID))
	case inv.ExpiresAt <= w.Time() || inv.ExpiresAt > w.Time()+MaxInvitationTTL:
		return false, apply.Invalid("expires_at", "a join token is good for 1 to %d seconds, not %d", MaxInvitationTTL, inv.ExpiresAt-w.Time())
	case len(n.authority.Certificate) == 0:
		return false, apply.Invalid("", "the cluster has no CA to issue certificates with: set one first (authd node authority)")
	}
	var open []Invitation
	for _, other := range n.invitations {
		if other.ID == inv.ID && other.Hash == inv.Hash {
			return false, nil
		}
		// Those that were used stay until the node votes, or is settled otherwise.
		if other.ID != inv.ID && (other.AdmittedAt != 0 || other.ExpiresAt > w.Time()) {
			open = append(open, other)
		}
	}
	if len(open) >= maxInvitations {
		return false, apply.Invalid("id", "%d nodes are invited already: at most %d", len(open), maxInvitations)
	}
	n.setInvitations(append(open, inv))
	emitNodeEvent(w, "node.invited", inv)
	return true, nil
}

// keepInvitations never changes a slice that another machine may hold.
func (n *Nodes) setInvitations(list []Invitation) {
	slices.SortFunc(list, func(a, b Invitation) int { return strings.Compare(a.ID, b.ID) })
	n.invitations = list
}

// AdmitNode uses an invitation up.
func (n *Nodes) AdmitNode(w apply.Writer, c AdmitNode) (changed bool, r *apply.Rejection) {
	pos, found := n.findInvitation(c.ID)
	if !found {
		return false, apply.NotFound("id", "%s is not invited: ask for a join token for it", apply.Quote(c.ID))
	}
	inv := n.invitations[pos]
	switch {
	case subtle.ConstantTimeCompare(inv.Hash[:], c.Hash[:]) == 0:
		return false, apply.NotFound("token", "this is not the join token of %s", apply.Quote(c.ID))
	case inv.AdmittedAt != 0:
		return false, apply.Conflict("token", "the join token of %s was used before: a token is good once, ask for another", apply.Quote(c.ID))
	case w.Time() >= inv.ExpiresAt:
		return false, apply.Conflict("token", "the join token of %s has expired: ask for another", apply.Quote(c.ID))
	}
	inv.AdmittedAt = max(w.Time(), 1)
	list := slices.Clone(n.invitations)
	list[pos] = inv
	n.setInvitations(list)
	n.setPermanentNonvoter(inv.ID, !inv.Voter)
	n.highestNumber = max(n.highestNumber, nodeNumber(inv.ID))
	emitNodeEvent(w, "node.admitted", inv)
	return true, nil
}

// SettleNode ends an invitation: the node has caught up, was removed, or is not awaited
// any more.
func (n *Nodes) CloseInvitation(w apply.Writer, c CloseInvitation) (changed bool, r *apply.Rejection) {
	if c.Removed {
		changed = n.setPermanentNonvoter(c.ID, false) || nodeNumber(c.ID) > n.highestNumber
		n.highestNumber = max(n.highestNumber, nodeNumber(c.ID))
	}
	pos, found := n.findInvitation(c.ID)
	if !found {
		return changed, nil
	}
	emitNodeEvent(w, "node.settled", n.invitations[pos])
	n.setInvitations(slices.Delete(slices.Clone(n.invitations), pos, pos+1))
	return true, nil
}

// NeverVotes says whether an operator added a node that is to have no vote.
func (n *Nodes) IsPermanentNonvoter(id string) bool {
	_, found := slices.BinarySearch(n.nonvoters, id)
	return found
}

func (n *Nodes) setPermanentNonvoter(id string, isNonvoter bool) (changed bool) {
	pos, found := slices.BinarySearch(n.nonvoters, id)
	switch {
	case isNonvoter == found:
		return false
	case found:
		n.nonvoters = slices.Delete(slices.Clone(n.nonvoters), pos, pos+1)
	case len(n.nonvoters) >= maxPermanentNonvoters:
		return false
	default:
		n.nonvoters = slices.Insert(slices.Clone(n.nonvoters), pos, id)
	}
	return true
}

// NextID is a name that no node of the cluster has or had: node-4 after node-3. If an old disk with the same name came back, two nodes
// would take themselves for one. members are those of today.
func (n *Nodes) NextNodeID(members []string) string {
	highest := n.highestNumber
	for _, inv := range n.invitations {
		highest = max(highest, nodeNumber(inv.ID))
	}
	for _, id := range members {
		highest = max(highest, nodeNumber(id))
	}
	return fmt.Sprintf("node-%d", highest+1)
}

// numberOf is 4 for node-4; 0: the name has no number.
func nodeNumber(id string) uint32 {
	digits, _ := strings.CutPrefix(id, "node-")
	number, err := strconv.ParseUint(digits, 10, 31)
	if err != nil {
		return 0
	}
	return uint32(number)
}

func emitNodeEvent(w apply.Writer, eventType string, inv Invitation) {
	data := apply.NewEventData()
	data.AddString("id", inv.ID)
	data.AddString("address", inv.Address)
	data.AddBool("voter", inv.Voter)
	data.AddStrings("api", inv.APIHosts)
	data.AddTime("expires_at", inv.ExpiresAt)
	w.Emit(eventType, "", data)
}

func checkIDAndAddress(id, address string) *apply.Rejection {
	if id == "" || len(id) > maxNodeIDLen {
		return apply.Invalid("id", "%s must have 1 to %d characters", apply.Quote(id), maxNodeIDLen)
	}
	for i := range len(id) {
		b := id[i]
		if ('a' > b || b > 'z') && ('0' > b || b > '9') && (b != '-' || i == 0 || i == len(id)-1) {
			return apply.Invalid("id", "%s may only have a to z, 0 to 9 and, inside, hyphens", apply.Quote(id))
		}
	}
	if address == "" || len(address) > maxAddressLen || !isVisibleASCII(address) {
		return apply.Invalid("address", "%s is not the host:port of a node link", apply.Quote(address))
	}
	return nil
}

func checkAPIHosts(list []string) *apply.Rejection {
	if len(list) > maxAPIHosts {
		return apply.Invalid("api", "%d addresses and names of an API: at most %d", len(list), maxAPIHosts)
	}
	for _, text := range list {
		if host, err := ParseAPIHost(text); err != nil {
			return apply.Invalid("api", "%v", err)
		} else if host != text {
			return apply.Invalid("api", "%s is written %s", apply.Quote(text), host)
		}
	}
	return nil
}

// ParseAPIHost reads an IP address or a name by which clients ask a node's API, and returns it
// in its one spelling. A name has at least two labels, so it is never the id of a node, by
// which nodes know each other.
func ParseAPIHost(text string) (string, error) {
	if ip, err := netip.ParseAddr(text); err == nil {
		if ip.IsUnspecified() || ip.Zone() != "" {
			return "", fmt.Errorf("%s is not an address that clients can ask: give the machine's own", apply.Quote(text))
		}
		return ip.Unmap().String(), nil
	}
	name, err := zone.ParseHost(text)
	if err != nil {
		return "", fmt.Errorf("want an IP address or a name such as api.example.com, without a port: %w", err)
	}
	return name.Host(), nil
}

func isVisibleASCII(text string) bool {
	for i := range len(text) {
		if text[i] <= ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// soundNeverVote says whether what a snapshot holds could have been applied.
func validNonvoters(ids []string) bool {
	for i, id := range ids {
		if checkIDAndAddress(id, "any") != nil || i > 0 && ids[i-1] >= id {
			return false
		}
	}
	return len(ids) <= maxPermanentNonvoters
}

// soundInvitations says whether what a snapshot holds could have been applied.
func validInvitations(list []Invitation) bool {
	for i, inv := range list {
		if checkIDAndAddress(inv.ID, inv.Address) != nil || checkAPIHosts(inv.APIHosts) != nil || inv.Hash == [32]byte{} || i > 0 && list[i-1].ID >= inv.ID {
			return false
		}
	}
	return len(list) <= maxInvitations
}
