package nodes

import (
	"context"
	"slices"
	"strconv"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/state"
)

func (a *API) registerKEK(routes *request.Routes) {
	routes.Register(request.Op("rotate-kek", "POST /v1/cluster/kek",
		"Re-encrypt all private keys with another version of the key-encryption key",
		"Rejected unless every node confirms over its peer connection that it holds the version. Re-encryption",
		"runs in the background and continues across leader changes. `GET /v1/status` shows the progress.",
	), a.rotateKEK)
}

// ViewKEK returns the versions of the key-encryption key that st needs, and that members hold.
func ViewKEK(st state.State, members []cluster.MemberStatus) api.KEKStatus {
	out := api.KEKStatus{
		CurrentVersion:    st.KEKVersion(),
		KeyCountByVersion: map[string]int{},
		KeysToReencrypt:   st.NumKeysToReseal(),
		Nodes:             []api.NodeKEKVersions{},
	}
	for v, count := range st.SealedCountByKEK() {
		out.KeyCountByVersion[strconv.Itoa(int(v))] = count
	}
	for _, s := range members {
		out.Nodes = append(out.Nodes, api.NodeKEKVersions{
			NodeID:    s.ID,
			Reachable: s.KEKVersions != nil,
			Versions:  append([]uint16{}, s.KEKVersions...),
			CAVersion: s.CAKEKVersion,
		})
	}
	return out
}

func (a *API) rotateKEK(ctx context.Context, in *struct {
	request.WaitParam
	Body api.RotateKEKRequest
}) (*struct{ Body api.KEKStatus }, error) {
	st := a.LocalNode.State()
	current := max(st.KEKVersion(), keys.SealingKEKVersion(st.Nodes().CA().SealedKey))
	if in.Body.TargetVersion < current {
		return nil, request.Conflict("target_version",
			"the cluster already uses KEK version %d, and older versions may have been stolen; add a new "+
				"one with: authd kek add", current)
	}
	for _, s := range a.Members.Status(ctx) {
		switch {
		case s.KEKVersions == nil:
			return nil, request.Conflict("target_version",
				"%s is unreachable, so authd cannot confirm that it has KEK version %d; start the node, or "+
					"delete it from the cluster", s.ID, in.Body.TargetVersion)
		case !slices.Contains(s.KEKVersions, in.Body.TargetVersion):
			return nil, request.Conflict("target_version",
				"%s does not have KEK version %d; add that version to its KEK file, or add it to the output "+
					"of its keys.kek_command and restart the node", s.ID, in.Body.TargetVersion)
		}
	}
	if _, err := a.Write(ctx, in.WaitParam, in.Body.Reason, state.SetKEK{Version: in.Body.TargetVersion}); err != nil {
		return nil, err
	}
	return request.Reply(ViewKEK(a.LocalNode.State(), a.Members.Status(ctx))), nil
}
