package cluster

import (
	"net/netip"
	"time"

	"authd/state"
)

// statusRPCTimeout limits status requests and other short RPCs.
const statusRPCTimeout = time.Second

// A statusRequest asks a node for its status.
type statusRequest struct{}

// A statusResponse is a node's report of its own status.
type statusResponse struct {
	AppliedIndex uint64   `cbor:"1,keyasint"`
	ServingDNS   bool     `cbor:"2,keyasint"`
	Members      []Member `cbor:"3,keyasint"`
	IsLeader     bool     `cbor:"8,keyasint,omitempty"`
	Condition
	// KEKVersions lists the KEK versions that the node holds.
	KEKVersions []uint16 `cbor:"43,keyasint"`
	// CAKEKVersion is the KEK version that seals the CA on the node's disk.
	CAKEKVersion uint16 `cbor:"44,keyasint"`
	// DiskLow is set if the node is low on disk space and should not become the leader.
	DiskLow bool    `cbor:"60,keyasint,omitempty"`
	Issues  []Issue `cbor:"70,keyasint,omitempty"`
	// CallerNotMember is set if the node is certain that the caller is not a member.
	CallerNotMember bool `cbor:"71,keyasint,omitempty"`
	// MaxStorageVersion is the highest storage version that the node's release supports. If the
	// node is the leader, StorageVersionRaiseAt is when it will raise the storage version, in Unix
	// seconds, or 0 if it has no such plan.
	MaxStorageVersion     uint16 `cbor:"72,keyasint,omitempty"`
	Release               string `cbor:"73,keyasint,omitempty"`
	StorageVersionRaiseAt int64  `cbor:"74,keyasint,omitempty"`
	// LastBackupAt is when a backup was last saved through the node, in Unix seconds, or 0 if that
	// is unknown.
	LastBackupAt int64 `cbor:"75,keyasint,omitempty"`
	// OldestBackupKEKVersion is the oldest KEK version that the last backup needs.
	OldestBackupKEKVersion uint16 `cbor:"79,keyasint,omitempty"`
	// BackupJobs is described at [MemberStatus].
	BackupJobs map[string]BackupJob `cbor:"110,keyasint,omitempty"`
	// Signers lists the mail servers that have contacted the node.
	Signers []SignerContact `cbor:"90,keyasint,omitempty"`
	Uptime  time.Duration   `cbor:"91,keyasint,omitempty"`
	// TokenUses is described at [MemberStatus].
	TokenUses map[string]int64 `cbor:"92,keyasint,omitempty"`
	// LocalAddresses is described at [MemberStatus].
	LocalAddresses []netip.Addr `cbor:"93,keyasint,omitempty"`
}

func (n *Node) localStatus(peerID string) statusResponse {
	r := statusResponse{
		AppliedIndex:          n.State().Index(),
		ServingDNS:            n.ServingNodes.listening.Load(),
		Condition:             n.Condition(),
		IsLeader:              n.isLeader(),
		Uptime:                time.Since(n.openedAt),
		KEKVersions:           n.config.KEKs.Versions(),
		CAKEKVersion:          n.Certificates.savedKEKVersion(),
		DiskLow:               n.diskMonitor.isLow(),
		Issues:                n.issuesForPeers(),
		Members:               n.Members.list(),
		Signers:               n.signers.list(n.Now().Unix()),
		TokenUses:             n.tokenUses.list(n.Now()),
		CallerNotMember:       n.Members.isKnownNonMember(peerID),
		MaxStorageVersion:     state.MaxStorageVersion,
		Release:               n.config.Release,
		StorageVersionRaiseAt: n.storageVersions.raiseTime(n.tuning.storageVersionRaiseDelay),
	}
	addresses := n.State().PlatformConfig().PublishedAddresses()
	for _, m := range r.Members {
		if m.ID != n.config.ID { // with another node's address, this one shares its machine
			addresses = append(addresses, m.PeerIP())
		}
	}
	for _, a := range addresses {
		if n.config.IsLocalAddress != nil && n.config.IsLocalAddress(a) {
			r.LocalAddresses = append(r.LocalAddresses, a)
		}
	}
	if n.config.BackupJobs != nil {
		r.BackupJobs = n.config.BackupJobs()
	}
	if n.config.LastBackup != nil {
		at, kek := n.config.LastBackup()
		if at.Sub(n.Now()) <= maxUnconfirmedJump { // a later time comes from a wrong clock
			r.LastBackupAt = max(0, at.Unix())
		}
		r.OldestBackupKEKVersion = kek
	}
	return r
}
