package nodes

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"authd/api"
	"authd/state/apply"
	"authd/zone/dnsdata"
)

// A CA is the cluster's certificate authority: its certificate, and its private key sealed under
// the KEK. Each node issues its own certificate with it. The log, snapshots and backups alone do
// not reveal the key.
type CA struct {
	Certificate []byte `cbor:"1,keyasint"` // DER
	SealedKey   []byte `cbor:"2,keyasint"`
}

// A Join records a node that has used its join token and has not caught up yet.
type Join struct {
	ID         string `cbor:"1,keyasint"` // node ID
	Address    string `cbor:"2,keyasint"` // host:port of the node's peer listener
	AdmittedAt int64  `cbor:"3,keyasint"`
}

const (
	// maxJoins limits the joins in progress. A cluster has only a handful of nodes.
	maxJoins = 64
	// maxPermanentNonvoters limits the list of nodes that are never promoted to voter.
	maxPermanentNonvoters = 256
	// maxCAFieldSize limits the CA's certificate and its sealed key, in bytes. P-256 needs a few
	// hundred.
	maxCAFieldSize = 8 << 10
	maxAddressLen  = 300
)

// CA returns the cluster's CA. Its Certificate is empty if none has been set.
func (n *Nodes) CA() CA { return n.ca }

// Joins returns the joins in progress, sorted by node ID. The caller must not modify the slice.
func (n *Nodes) Joins() []Join { return n.joins }

// JoinFor returns the join of the node with the given ID.
func (n *Nodes) JoinFor(id string) (Join, bool) { return get(n.joins, id) }

func (j Join) key() string { return j.ID }

func (j Join) isValid() bool {
	return apply.CheckID("id", j.ID) == nil && !apply.HasControlChars(j.Address)
}

// SetCA stores a new CA.
func (n *Nodes) SetCA(_ apply.Writer, c SetCA) (changed bool, r *apply.Rejection) {
	a := c.CA
	for _, part := range []struct {
		field string
		text  []byte
	}{{"certificate", a.Certificate}, {"sealed", a.SealedKey}} {
		if len(part.text) == 0 || len(part.text) > maxCAFieldSize {
			return false, apply.Invalid(part.field,
				"the size in bytes is %d, but must be between 1 and %d", len(part.text), maxCAFieldSize)
		}
	}
	if slices.Equal(a.Certificate, n.ca.Certificate) && slices.Equal(a.SealedKey, n.ca.SealedKey) {
		return false, nil
	}
	n.ca = a
	return true, nil
}

// AdmitNode records that a node is joining. It rejects an ID with which another machine is
// joining, and a nonvoter if there are too many.
func (n *Nodes) AdmitNode(w apply.Writer, c AdmitNode) (changed bool, r *apply.Rejection) {
	if r := CheckIDAndAddress(c.ID, c.Address); r != nil {
		return false, r
	}
	old, found := n.JoinFor(c.ID)
	switch {
	case found && old.Address != c.Address:
		return false, apply.Conflict("id", "another machine is joining as %s", apply.Quote(c.ID))
	case !found && len(n.joins) >= maxJoins:
		return false, apply.Conflict("id", "%d nodes are already joining: start or delete them first", len(n.joins))
	case !c.Voter && !n.IsPermanentNonvoter(c.ID) && len(n.permanentNonvoterIDs) >= maxPermanentNonvoters:
		return false, apply.Conflict("id",
			"the cluster has reached the limit of %d nonvoters: delete one first", maxPermanentNonvoters)
	}
	if !found {
		n.joins = with(n.joins, Join{ID: c.ID, Address: c.Address, AdmittedAt: w.Time()})
	}
	n.setPermanentNonvoter(c.ID, !c.Voter)
	n.highestNodeNumber = max(n.highestNodeNumber, nodeNumber(c.ID))
	w.Audit(api.ObjectNode, c.ID, nil, apply.Fields{"peer_address": c.Address, "voter": strconv.FormatBool(c.Voter)})
	return true, nil
}

// EndJoin deletes the record that a node is joining, because it has caught up or was removed.
func (n *Nodes) EndJoin(w apply.Writer, c EndJoin) (changed bool, r *apply.Rejection) {
	_, changed = n.JoinFor(c.ID)
	if changed {
		auditFlag(w, c.ID, "joining", false)
		n.joins = without(n.joins, c.ID)
	}
	if c.NodeRemoved {
		changed = n.setPermanentNonvoter(c.ID, false) || nodeNumber(c.ID) > n.highestNodeNumber || changed
		n.highestNodeNumber = max(n.highestNodeNumber, nodeNumber(c.ID))
	}
	return changed, nil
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

// auditFlag records that a flag of a node has changed to value.
func auditFlag(w apply.Writer, id, flag string, value bool) {
	before := apply.Fields{flag: strconv.FormatBool(!value)}
	w.Audit(api.ObjectNode, id, before, apply.Fields{flag: strconv.FormatBool(value)})
}

// CheckIDAndAddress rejects a malformed node ID or peer address.
func CheckIDAndAddress(id, address string) *apply.Rejection {
	if r := apply.CheckID("id", id); r != nil {
		return r
	}
	isOneWord := address != "" && apply.IsPrintableASCII(address) && !strings.Contains(address, " ")
	if !isOneWord || len(address) > maxAddressLen {
		return apply.Invalid("address", "%s is not a peer address of the form host:port", apply.Quote(address))
	}
	return nil
}

// ParseAPIHost parses an IP address or host name of a node's API, and returns its canonical form. A
// name must have at least two labels, so it can never equal a node ID, by which peers authenticate
// each other.
func ParseAPIHost(text string) (string, error) {
	if ip, err := netip.ParseAddr(text); err == nil {
		if ip.IsUnspecified() || ip.Zone() != "" {
			return "", fmt.Errorf("%s is not an address that clients can connect to: "+
				"use one of this host's own addresses", apply.Quote(text))
		}
		return ip.Unmap().String(), nil
	}
	name, err := dnsdata.ParseHost(text)
	if err != nil {
		return "", fmt.Errorf("want an IP address or a name such as api.example.com, without a port: %w", err)
	}
	return name.Host(), nil
}

// validNonvoters reports whether the nonvoter IDs in a snapshot are well formed, sorted and within
// the limit.
func validNonvoters(ids []string) bool {
	for i, id := range ids {
		isOutOfOrder := i > 0 && ids[i-1] >= id
		if apply.CheckID("id", id) != nil || isOutOfOrder {
			return false
		}
	}
	return len(ids) <= maxPermanentNonvoters
}
