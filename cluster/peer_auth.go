package cluster

import (
	"errors"
	"fmt"

	"authd/cluster/peer"
	"authd/state"
)

// authorizePeer returns an error if a peer with a valid certificate must not connect, given the
// hello with which it describes itself. What a nonmember says there changes nothing on this node,
// with one exception: it may prove that it did join the cluster, and that this node has lost the
// record of that.
func (n *Node) authorizePeer(peerID string, remote peer.Hello) error {
	local := n.newHello(peerID, remote)
	if local.LacksRecipientHistory {
		n.Members.handleForgotten(peerID, remote)
	}
	if !n.Members.awaitsOwnAdmission() && !n.Members.mayConnect(peerID) {
		return fmt.Errorf("node %q is not a member of this cluster", peerID)
	}
	if remote.LacksRecipientHistory && !local.LacksRecipientHistory {
		n.divergenceReports.record(peerID, "", "%[1]s does not know %[2]s as a member, and lacks changes that %[2]s "+
			"has applied. Its data was probably restored from a snapshot or a backup. If that was intended, "+
			"replace %[2]s instead", peerID, n.config.ID)
	}
	finding, err := compareEpochs(peerID, local, remote)
	switch finding {
	case findingSelfRemoved:
		n.removal.recordPeerReport(notMemberError(peerID)) // keep the connection; the peer rejects it itself
	case findingPeerInOlderEpoch:
		n.divergenceReports.record(peerID, "", "%v", err)
		return err
	case findingSelfInOlderEpoch:
		n.handleLaterEpoch(peerID, err)
		return err
	}
	if err := compareStorageVersions(peerID, local, remote); err != nil {
		if errors.Is(err, state.ErrIncompatibleRelease) {
			n.fence.trip(err)
		}
		return err
	}
	return n.duplicates.checkHello(peerID, remote)
}
