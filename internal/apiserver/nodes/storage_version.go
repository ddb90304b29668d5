package nodes

import (
	"authd/api"
	"authd/cluster"
)

func viewStorageVersion(s cluster.StorageVersionStatus) api.StorageVersion {
	out := api.StorageVersion{StorageVersion: s.StorageVersion.Number, Pinned: s.Pinned, MaxSupportedByAll: s.HighestCommon.Number, BlockedBy: s.BlockedReason, Nodes: []api.NodeStorageVersion{}}
	if !s.RaiseAt.IsZero() {
		out.AutoRaiseAt = &s.RaiseAt
	}
	for _, n := range s.Nodes {
		out.Nodes = append(out.Nodes, api.NodeStorageVersion{NodeID: n.ID, MaxSupported: n.MaxSupported, SoftwareVersion: n.Release})
	}
	return out
}
