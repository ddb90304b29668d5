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

// A CA is the cluster's certificate authority: its certificate, and its private key sealed under
// the KEK. Any node with the KEK can issue node certificates, so nodes can renew theirs and admit
// others without the operator's machine. The log, snapshots and backups alone do not reveal the
// key.
type CA struct {
	Certificate []byte `cbor:"1,keyasint"` // DER
	SealedKey   []byte `cbor:"2,keyasint"`
}

// An Invitation permits a node to join the cluster once. If the node is already a member, it
// permits one new certificate instead.
type Invitation struct {
	ID      string `cbor:"1,keyasint"` // node ID
	Address string `cbor:"2,keyasint"` // host:port of the node's peer listener
	Voter   bool   `cbor:"3,keyasint"` // whether the node may be promoted to voter
	// TokenSecretHash is the SHA-256 of the join token's secret.
	TokenSecretHash [32]byte `cbor:"4,keyasint"`
	ExpiresAt       int64    `cbor:"5,keyasint"`
	// AdmittedAt is when the token was used, or 0 if it is unused.
	AdmittedAt int64 `cbor:"6,keyasint"`
	// APIHosts lists the addresses and names at which clients reach the node's API, in addition to
	// the host of Address, as returned by [ParseAPIHost]. They are included in the node's
	// certificate. The operator who creates the token chooses them, not the node, so that a stolen
	// token cannot obtain a certificate for other names.
	APIHosts []string `cbor:"7,keyasint,omitempty"`
}

const (
	// maxInvitations limits the open invitations. A cluster has only a handful of nodes.
	maxInvitations = 64
	// maxPermanentNonvoters limits the list of nodes that are never promoted to voter.
	maxPermanentNonvoters = 256
	// MaxInvitationTTL is the maximum lifetime of a join token, in seconds.
	MaxInvitationTTL = 7 * 24 * 3600
	// maxCAFieldSize limits the CA's certificate and its sealed key, in bytes. P-256 needs a few
	// hundred.
	maxCAFieldSize = 8 << 10
	maxNodeIDLen   = 63
	maxAddressLen  = 300
	// maxAPIHosts limits the API addresses and names in a node's certificate.
	maxAPIHosts = 16
)

// AcceptsToken reports whether hash matches the invitation's secret, and the invitation is neither
// used nor expired at the time now.
func (inv Invitation) AcceptsToken(hash [32]byte, now int64) bool {
	return subtle.ConstantTimeCompare(inv.TokenSecretHash[:], hash[:]) == 1 && inv.AdmittedAt == 0 && now < inv.ExpiresAt
}

// CA returns the cluster's CA. Its Certificate is empty if none has been set.
func (n *Nodes) CA() CA { return n.ca }

// Invitations returns all invitations, sorted by node ID. The caller must not modify the slice.
func (n *Nodes) Invitations() []Invitation { return n.invitations }

// InvitationFor returns the invitation of the node with the given ID.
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

// SetCA stores a new CA, or the same CA with a resealed key.
func (n *Nodes) SetCA(_ apply.Writer, c SetCA) (changed bool, r *apply.Rejection) {
	a := c.CA
	for _, part := range []struct {
		field string
		text  []byte
	}{{"certificate", a.Certificate}, {"sealed", a.SealedKey}} {
		if len(part.text) == 0 || len(part.text) > maxCAFieldSize {
			return false, apply.Invalid(part.field, "the size in bytes is %d, but must be between 1 and %d", len(part.text), maxCAFieldSize)
		}
	}
	if slices.Equal(a.Certificate, n.ca.Certificate) && slices.Equal(a.SealedKey, n.ca.SealedKey) {
		return false, nil
	}
	n.ca = a
	return true, nil
}

// InviteNode adds an invitation, replacing any earlier one for the same node.
func (n *Nodes) InviteNode(w apply.Writer, c InviteNode) (changed bool, r *apply.Rejection) {
	inv := c.Invitation
	if r := checkIDAndAddress(inv.ID, inv.Address); r != nil {
		return false, r
	}
	if r := checkAPIHosts(inv.APIHosts); r != nil {
		return false, r
	}
	switch {
	case inv.TokenSecretHash == [32]byte{}:
		return false, apply.Invalid("hash", "the invitation for node %s has no join token", apply.Quote(inv.ID))
	case inv.AdmittedAt != 0:
		return false, apply.Invalid("admitted_at", "the invitation for node %s has already been used", apply.Quote(inv.ID))
	case inv.ExpiresAt <= w.Time() || inv.ExpiresAt > w.Time()+MaxInvitationTTL:
		return false, apply.Invalid("expires_at", "a join token must be valid for 1 to %d seconds, not %d", MaxInvitationTTL, inv.ExpiresAt-w.Time())
	case len(n.ca.Certificate) == 0:
		return false, apply.Invalid("", "the cluster has no CA to issue node certificates. To set one, run: authd cluster rotate-ca")
	}
	var open []Invitation
	for _, other := range n.invitations {
		if other.ID == inv.ID && other.TokenSecretHash == inv.TokenSecretHash {
			return false, nil
		}
		// Drop expired invitations. Used ones are kept until CloseInvitation removes them.
		if other.ID != inv.ID && (other.AdmittedAt != 0 || other.ExpiresAt > w.Time()) {
			open = append(open, other)
		}
	}
	if len(open) >= maxInvitations {
		return false, apply.Invalid("id", "%d invitations are already open, and at most %d are allowed", len(open), maxInvitations)
	}
	n.setInvitations(append(open, inv))
	emitNodeEvent(w, "node.invited", inv)
	return true, nil
}

// setInvitations sorts list in place and stores it. The slice must not be shared with another
// state.
func (n *Nodes) setInvitations(list []Invitation) {
	slices.SortFunc(list, func(a, b Invitation) int { return strings.Compare(a.ID, b.ID) })
	n.invitations = list
}

// AdmitNode marks an invitation as used. It rejects a token that is wrong, used or expired,
// and a nonvoter if there are too many.
func (n *Nodes) AdmitNode(w apply.Writer, c AdmitNode) (changed bool, r *apply.Rejection) {
	pos, found := n.findInvitation(c.ID)
	if !found {
		return false, apply.NotFound("id", "node %s has no invitation: request a join token for it", apply.Quote(c.ID))
	}
	inv := n.invitations[pos]
	switch {
	case subtle.ConstantTimeCompare(inv.TokenSecretHash[:], c.TokenSecretHash[:]) == 0:
		return false, apply.NotFound("token", "the join token does not match the invitation for node %s", apply.Quote(c.ID))
	case inv.AdmittedAt != 0:
		return false, apply.Conflict("token", "the join token for node %s has already been used: request a new one", apply.Quote(c.ID))
	case w.Time() >= inv.ExpiresAt:
		return false, apply.Conflict("token", "the join token for node %s has expired: request a new one", apply.Quote(c.ID))
	case !inv.Voter && !n.IsPermanentNonvoter(c.ID) && len(n.permanentNonvoterIDs) >= maxPermanentNonvoters:
		return false, apply.Conflict("id", "the cluster has reached the limit of %d nonvoters: delete one first", maxPermanentNonvoters)
	}
	inv.AdmittedAt = max(w.Time(), 1)
	list := slices.Clone(n.invitations)
	list[pos] = inv
	n.setInvitations(list)
	n.setPermanentNonvoter(inv.ID, !inv.Voter)
	n.highestNodeNumber = max(n.highestNodeNumber, nodeNumber(inv.ID))
	emitNodeEvent(w, "node.join_token_used", inv)
	return true, nil
}

// CloseInvitation deletes a node's invitation, because the node has caught up, was removed, or is
// no longer expected.
func (n *Nodes) CloseInvitation(w apply.Writer, c CloseInvitation) (changed bool, r *apply.Rejection) {
	if c.NodeRemoved {
		changed = n.setPermanentNonvoter(c.ID, false) || nodeNumber(c.ID) > n.highestNodeNumber
		n.highestNodeNumber = max(n.highestNodeNumber, nodeNumber(c.ID))
	}
	pos, found := n.findInvitation(c.ID)
	if !found {
		return changed, nil
	}
	emitNodeEvent(w, "node.invitation_closed", n.invitations[pos])
	n.setInvitations(slices.Delete(slices.Clone(n.invitations), pos, pos+1))
	return true, nil
}

// IsPermanentNonvoter reports whether an operator added the node as one that must never be promoted
// to voter.
func (n *Nodes) IsPermanentNonvoter(id string) bool {
	_, found := slices.BinarySearch(n.permanentNonvoterIDs, id)
	return found
}

func (n *Nodes) setPermanentNonvoter(id string, isNonvoter bool) (changed bool) {
	pos, found := slices.BinarySearch(n.permanentNonvoterIDs, id)
	switch {
	case isNonvoter == found:
		return false
	case found:
		n.permanentNonvoterIDs = slices.Delete(slices.Clone(n.permanentNonvoterIDs), pos, pos+1)
	default:
		n.permanentNonvoterIDs = slices.Insert(slices.Clone(n.permanentNonvoterIDs), pos, id)
	}
	return true
}

// NextNodeID returns an ID that no node has ever had, such as node-4 after node-3, given the IDs of
// the current members. IDs are not reused because an old disk could come back, and two nodes would
// then have the same identity.
func (n *Nodes) NextNodeID(members []string) string {
	highest := n.highestNodeNumber
	for _, inv := range n.invitations {
		highest = max(highest, nodeNumber(inv.ID))
	}
	for _, id := range members {
		highest = max(highest, nodeNumber(id))
	}
	return fmt.Sprintf("node-%d", highest+1)
}

// nodeNumber returns the number in a node ID, such as 4 for "node-4", or 0 if there is none.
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
	data.AddString("peer_address", inv.Address)
	data.AddBool("voter", inv.Voter)
	data.AddStrings("api_hosts", inv.APIHosts)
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
			return apply.Invalid("id", "%s may contain only a-z, 0-9 and hyphens, and cannot start or end with a hyphen", apply.Quote(id))
		}
	}
	if address == "" || len(address) > maxAddressLen || !isVisibleASCII(address) {
		return apply.Invalid("address", "%s is not a peer address of the form host:port", apply.Quote(address))
	}
	return nil
}

func checkAPIHosts(list []string) *apply.Rejection {
	if len(list) > maxAPIHosts {
		return apply.Invalid("api_hosts", "got %d API hosts, but at most %d are allowed", len(list), maxAPIHosts)
	}
	for _, text := range list {
		if host, err := ParseAPIHost(text); err != nil {
			return apply.Invalid("api_hosts", "%v", err)
		} else if host != text {
			return apply.Invalid("api_hosts", "%s must be written as %s", apply.Quote(text), host)
		}
	}
	return nil
}

// ParseAPIHost parses an IP address or host name of a node's API, and returns its canonical form. A
// name must have at least two labels, so it can never equal a node ID, by which peers authenticate
// each other.
func ParseAPIHost(text string) (string, error) {
	if ip, err := netip.ParseAddr(text); err == nil {
		if ip.IsUnspecified() || ip.Zone() != "" {
			return "", fmt.Errorf("%s is not an address that clients can connect to: use one of this host's own addresses", apply.Quote(text))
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

// validNonvoters reports whether the nonvoter IDs in a snapshot are well formed, sorted and within
// the limit.
func validNonvoters(ids []string) bool {
	for i, id := range ids {
		if checkIDAndAddress(id, "any") != nil || i > 0 && ids[i-1] >= id {
			return false
		}
	}
	return len(ids) <= maxPermanentNonvoters
}

// validInvitations reports whether the invitations in a snapshot are well formed, sorted and within
// the limit.
func validInvitations(list []Invitation) bool {
	for i, inv := range list {
		if checkIDAndAddress(inv.ID, inv.Address) != nil || checkAPIHosts(inv.APIHosts) != nil || inv.TokenSecretHash == [32]byte{} || i > 0 && list[i-1].ID >= inv.ID {
			return false
		}
	}
	return len(list) <= maxInvitations
}
