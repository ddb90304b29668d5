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
	maxNeverVote = 256
	// MaxInvitationLife bounds how long a join token is good, in seconds.
	MaxInvitationTTL = 7 * 24 * 3600
	// maxAuthority bounds each part of an authority; P-256 takes some hundred bytes.
	maxAuthority = 8 << 10
	maxNodeID    = 63
	maxAddress   = 300
	// maxAPIHosts bounds what a node's certificate names.
	maxAPIHosts = 16
)

// Good says whether an invitation is open, at a time, to somebody who shows its secret.
func (i Invitation) IsValid(hash [32]byte, at int64) bool {
	return subtle.ConstantTimeCompare(i.Hash[:], hash[:]) == 1 && i.AdmittedAt == 0 && at < i.ExpiresAt
}

// Authority is the cluster's CA; its Certificate is empty where there is none.
func (n *Nodes) CA() CA { return n.authority }

// Invitations are the invitations of nodes, by the node's id. READ-ONLY.
func (n *Nodes) Invitations() []Invitation { return n.invitations }

// Invited finds a node's invitation.
func (n *Nodes) InvitationFor(id string) (Invitation, bool) {
	at, found := n.invitationAt(id)
	if !found {
		return Invitation{}, false
	}
	return n.invitations[at], true
}

func (n *Nodes) invitationAt(id string) (int, bool) {
	return slices.BinarySearchFunc(n.invitations, id, func(i Invitation, id string) int { return strings.Compare(i.ID, id) })
}

// SetAuthority sets the CA, or its key sealed anew.
func (n *Nodes) SetCA(_ apply.Writer, c SetCA) (changed bool, r *apply.Rejection) {
	a := c.CA
	for _, part := range []struct {
		field string
		text  []byte
	}{{"certificate", a.Certificate}, {"sealed", a.SealedKey}} {
		if len(part.text) == 0 || len(part.text) > maxAuthority {
			return false, apply.Invalid(part.field, "%d bytes are not between 1 and %d", len(part.text), maxAuthority)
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
	i := c.Invitation
	if r := soundNode(i.ID, i.Address); r != nil {
		return false, r
	}
	if r := soundAPIHosts(i.APIHosts); r != nil {
		return false, r
	}
	switch {
	case i.Hash == [32]byte{}:
		return false, apply.Invalid("hash", "the invitation of %s has no token", apply.Quote(i.ID))
	case i.AdmittedAt != 0:
		return false, apply.Invalid("admitted_at", "the invitation of %s is used already", apply.Quote(i.ID))
	case i.ExpiresAt <= w.Time() || i.ExpiresAt > w.Time()+MaxInvitationTTL:
		return false, apply.Invalid("expires_at", "a join token is good for 1 to %d seconds, not %d", MaxInvitationTTL, i.ExpiresAt-w.Time())
	case len(n.authority.Certificate) == 0:
		return false, apply.Invalid("", "the cluster has no CA to issue certificates with: set one first (authd node authority)")
	}
	var open []Invitation
	for _, other := range n.invitations {
		if other.ID == i.ID && other.Hash == i.Hash {
			return false, nil
		}
		// Those that were used stay until the node votes, or is settled otherwise.
		if other.ID != i.ID && (other.AdmittedAt != 0 || other.ExpiresAt > w.Time()) {
			open = append(open, other)
		}
	}
	if len(open) >= maxInvitations {
		return false, apply.Invalid("id", "%d nodes are invited already: at most %d", len(open), maxInvitations)
	}
	n.keepInvitations(append(open, i))
	tellNode(w, "node.invited", i)
	return true, nil
}

// keepInvitations never changes a slice that another machine may hold.
func (n *Nodes) keepInvitations(all []Invitation) {
	slices.SortFunc(all, func(a, b Invitation) int { return strings.Compare(a.ID, b.ID) })
	n.invitations = all
}

// AdmitNode uses an invitation up.
func (n *Nodes) AdmitNode(w apply.Writer, c AdmitNode) (changed bool, r *apply.Rejection) {
	at, found := n.invitationAt(c.ID)
	if !found {
		return false, apply.NotFound("id", "%s is not invited: ask for a join token for it", apply.Quote(c.ID))
	}
	i := n.invitations[at]
	switch {
	case subtle.ConstantTimeCompare(i.Hash[:], c.Hash[:]) == 0:
		return false, apply.NotFound("token", "this is not the join token of %s", apply.Quote(c.ID))
	case i.AdmittedAt != 0:
		return false, apply.Conflict("token", "the join token of %s was used before: a token is good once, ask for another", apply.Quote(c.ID))
	case w.Time() >= i.ExpiresAt:
		return false, apply.Conflict("token", "the join token of %s has expired: ask for another", apply.Quote(c.ID))
	}
	i.AdmittedAt = max(w.Time(), 1)
	all := slices.Clone(n.invitations)
	all[at] = i
	n.keepInvitations(all)
	n.keepVoteless(i.ID, !i.Voter)
	n.numbered = max(n.numbered, numberOf(i.ID))
	tellNode(w, "node.admitted", i)
	return true, nil
}

// SettleNode ends an invitation: the node has caught up, was removed, or is not awaited
// any more.
func (n *Nodes) CloseInvitation(w apply.Writer, c CloseInvitation) (changed bool, r *apply.Rejection) {
	if c.Removed {
		changed = n.keepVoteless(c.ID, false) || numberOf(c.ID) > n.numbered
		n.numbered = max(n.numbered, numberOf(c.ID))
	}
	at, found := n.invitationAt(c.ID)
	if !found {
		return changed, nil
	}
	tellNode(w, "node.settled", n.invitations[at])
	n.keepInvitations(slices.Delete(slices.Clone(n.invitations), at, at+1))
	return true, nil
}

// NeverVotes says whether an operator added a node that is to have no vote.
func (n *Nodes) IsPermanentNonvoter(id string) bool {
	_, found := slices.BinarySearch(n.neverVote, id)
	return found
}

func (n *Nodes) keepVoteless(id string, never bool) (changed bool) {
	at, found := slices.BinarySearch(n.neverVote, id)
	switch {
	case never == found:
		return false
	case found:
		n.neverVote = slices.Delete(slices.Clone(n.neverVote), at, at+1)
	case len(n.neverVote) >= maxNeverVote:
		return false
	default:
		n.neverVote = slices.Insert(slices.Clone(n.neverVote), at, id)
	}
	return true
}

// NextID is a name that no node of the cluster has or had: node-4 after node-3. If an old disk with the same name came back, two nodes
// would take themselves for one. members are those of today.
func (n *Nodes) NextNodeID(members []string) string {
	highest := n.numbered
	for _, i := range n.invitations {
		highest = max(highest, numberOf(i.ID))
	}
	for _, id := range members {
		highest = max(highest, numberOf(id))
	}
	return fmt.Sprintf("node-%d", highest+1)
}

// numberOf is 4 for node-4; 0: the name has no number.
func numberOf(id string) uint32 {
	digits, _ := strings.CutPrefix(id, "node-")
	number, err := strconv.ParseUint(digits, 10, 31)
	if err != nil {
		return 0
	}
	return uint32(number)
}

func tellNode(w apply.Writer, kind string, i Invitation) {
	f := apply.NewEventData()
	f.AddString("id", i.ID)
	f.AddString("address", i.Address)
	f.AddBool("voter", i.Voter)
	f.AddStrings("api", i.APIHosts)
	f.AddTime("expires_at", i.ExpiresAt)
	w.Emit(kind, "", f)
}

func soundNode(id, address string) *apply.Rejection {
	if id == "" || len(id) > maxNodeID {
		return apply.Invalid("id", "%s must have 1 to %d characters", apply.Quote(id), maxNodeID)
	}
	for i := range len(id) {
		b := id[i]
		if ('a' > b || b > 'z') && ('0' > b || b > '9') && (b != '-' || i == 0 || i == len(id)-1) {
			return apply.Invalid("id", "%s may only have a to z, 0 to 9 and, inside, hyphens", apply.Quote(id))
		}
	}
	if address == "" || len(address) > maxAddress || !oneWord(address) {
		return apply.Invalid("address", "%s is not the host:port of a node link", apply.Quote(address))
	}
	return nil
}

func soundAPIHosts(all []string) *apply.Rejection {
	if len(all) > maxAPIHosts {
		return apply.Invalid("api", "%d addresses and names of an API: at most %d", len(all), maxAPIHosts)
	}
	for _, text := range all {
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

func oneWord(text string) bool {
	for i := range len(text) {
		if text[i] <= ' ' || text[i] > '~' {
			return false
		}
	}
	return true
}

// soundNeverVote says whether what a snapshot holds could have been applied.
func soundNeverVote(ids []string) bool {
	for i, id := range ids {
		if soundNode(id, "any") != nil || i > 0 && ids[i-1] >= id {
			return false
		}
	}
	return len(ids) <= maxNeverVote
}

// soundInvitations says whether what a snapshot holds could have been applied.
func soundInvitations(all []Invitation) bool {
	for i, v := range all {
		if soundNode(v.ID, v.Address) != nil || soundAPIHosts(v.APIHosts) != nil || v.Hash == [32]byte{} || i > 0 && all[i-1].ID >= v.ID {
			return false
		}
	}
	return len(all) <= maxInvitations
}
