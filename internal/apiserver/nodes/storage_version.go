package nodes

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

func (h *API) registerStorageVersion(routes *request.Routes) {
	tags := []string{"Operations"}
	request.Register(routes, huma.Operation{
		OperationID: "show-storage-version", Method: http.MethodGet, Path: "/v1/cluster/storage-version", Tags: tags,
		Summary:     "Get the storage version",
		Description: "Returns the cluster's storage version, the version that each node supports, and any conditions that delay the next upgrade.",
	}, request.AccessRead, func(ctx context.Context, _ *struct{}) (*struct{ Body api.StorageVersion }, error) {
		return &struct{ Body api.StorageVersion }{viewStorageVersion(h.Node.StorageVersion(ctx))}, nil
	})
	request.Register(routes, huma.Operation{
		OperationID: "change-storage-version", Method: http.MethodPatch, Path: "/v1/cluster/storage-version", Tags: tags,
		Summary: "Upgrade the storage version now, or hold it at the current version",
		Description: "The leader upgrades the storage version automatically once all nodes have supported the next version for a day. After the " +
			"upgrade, older releases cannot read the data.",
	}, request.AccessAdmin, h.changeStorageVersion)
}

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

func (h *API) changeStorageVersion(ctx context.Context, in *struct {
	request.WaitParam
	Body api.StorageVersionChange
}) (*struct{ Body api.StorageVersion }, error) {
	c := state.SetStorageVersion{Pin: in.Body.Pin}
	if in.Body.Raise {
		s := h.Node.StorageVersion(ctx)
		if in.Body.Pin != nil && *in.Body.Pin {
			return nil, request.InvalidField("raise", "raise and pin cannot be combined")
		}
		if s.BlockedReason != "" && !(s.Pinned && in.Body.Pin != nil) {
			return nil, request.Errorf(http.StatusConflict, api.CodeConflict, "raise", "the storage version cannot be raised from %d: %s", s.StorageVersion.Number, s.BlockedReason)
		}
		if s.HighestCommon.Number > s.StorageVersion.Number {
			c.StorageVersion = s.HighestCommon
		}
	}
	if _, err := h.Write(ctx, in.WaitParam, in.Body.Reason, c); err != nil {
		return nil, err
	}
	return &struct{ Body api.StorageVersion }{viewStorageVersion(h.Node.StorageVersion(ctx))}, nil
}
