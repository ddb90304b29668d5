package nodes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
)

// maxSnapshot bounds a snapshot that is restored. It is never in memory as a whole.
const maxSnapshot = 16 << 30

// MaxSaves is how many snapshots are saved at once. Each costs a core, and holds a state.
const MaxConcurrentSaves = 4

// Snapshots is what the API needs of a *cluster.Backups; see there for the contracts.
type Snapshots interface {
	Save(ctx context.Context, w io.Writer) (index uint64, err error)
	Restore(ctx context.Context, who cluster.Actor, r io.Reader, accept cluster.RestoreOptions) (index uint64, err error)
}

var _ Snapshots = (*cluster.Backups)(nil)

// Backups remembers when a backup was last saved, and the oldest version of the key-encryption key that it needs. Both are zero if
// that is not known.
type BackupHistory interface {
	RecordBackup(at time.Time, kek uint16) error
	LastBackup() (at time.Time, kek uint16)
}

func (h *API) registerSnapshots(to *request.Routes) {
	tags := []string{"Operating"}
	binary := map[string]*huma.MediaType{"application/octet-stream": {Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"}}}
	to.RegisterRaw(huma.Operation{
		OperationID: "save-snapshot", Method: http.MethodGet, Path: "/v1/cluster/snapshot", Tags: tags, MaxBodyBytes: api.MaxBodySize,
		Summary:     "Save the state of the whole cluster",
		Description: "Private keys in it are sealed: restoring needs the key-encryption key too. The image is followed by a seal, which proves to a restore that the cluster wrote it. A reply that is cut short is not a snapshot; its checksum says so.",
		Responses:   map[string]*huma.Response{"200": {Description: "The image", Content: binary}},
	}, request.AccessBackup, h.saveSnapshot)
	request.Register(to, huma.Operation{
		OperationID: "snapshot-saved", Method: http.MethodPost, Path: "/v1/cluster/snapshot/saved", Tags: tags,
		Summary:     "Confirm that a snapshot is complete and safely stored",
		Description: "The list of what is wrong says if the last one is old, or needs a key-encryption key that was replaced. `authd backup save` does it automatically.",
	}, request.AccessBackup, func(ctx context.Context, _ *struct{}) (*struct{}, error) {
		if h.BackupHistory == nil {
			return nil, nil
		}
		m := request.FromContext(ctx).State
		oldest := m.KEKVersion()
		for version := range m.SealedCountByKEK() {
			oldest = min(oldest, version)
		}
		return nil, h.BackupHistory.RecordBackup(h.Now(), oldest)
	})
	to.RegisterRaw(huma.Operation{
		OperationID: "restore-snapshot", Method: http.MethodPost, Path: "/v1/cluster/snapshot", Tags: tags, MaxBodyBytes: maxSnapshot,
		Summary: "Replace the state of the whole cluster by a saved one",
		Description: "A snapshot whose private keys this node cannot open is refused: give every node its key-encryption key first. " +
			"Writes continue meanwhile; those that are acknowledged before the state is replaced are lost with the rest. After any error but `outcome_unknown`, nothing has changed. The outcome is the same on all nodes.",
		Parameters: []*huma.Param{{
			Name: "without_keys", In: "query", Description: "Restore it anyway, for DNS only: no signer gets a domain's key until that domain is rotated. Use it on a new cluster. A cluster that has lost its own key-encryption key keeps a root secret that it cannot open, and creates no keys even after this restore.",
			Schema: &huma.Schema{Type: huma.TypeBoolean},
		}, {
			Name: "unsealed", In: "query", Description: "Restore it even if it has no seal, or a wrong one: then somebody who is not the cluster may have written it, with access tokens of their own.",
			Schema: &huma.Schema{Type: huma.TypeBoolean},
		}},
		RequestBody: &huma.RequestBody{Required: true, Content: binary},
		Responses:   map[string]*huma.Response{"200": {Description: "The cluster", Content: request.JSONContent(to.Schema(api.Cluster{}))}},
	}, request.AccessAdmin, h.restoreSnapshot)
}

func (h *API) saveSnapshot(w http.ResponseWriter, r *http.Request) {
	who := request.FromContext(r.Context()).Caller
	if !h.SnapshotSlots.TryAcquire(who.ID, 1) {
		h.OnReject("snapshots")
		request.Errorf(http.StatusTooManyRequests, api.CodeTooManyRequests, "", "other snapshots are being saved: wait until one is done").WithHeader("Retry-After", "60").Write(w)
		return
	}
	defer h.SnapshotSlots.Release(who.ID, 1)
	h.Logger.Info("saving a snapshot of all there is", "token", who.ID, "from", who.Source)
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="authd.snapshot"`)
	out := w.(*request.StatusWriter)
	if _, err := h.Snapshots.Save(r.Context(), out); err != nil {
		h.Logger.Error("a snapshot was not saved", "error", err)
		if out.Status != 0 {
			panic(http.ErrAbortHandler) // cut it: it must not look whole
		}
		w.Header().Del("Content-Disposition")
		h.failed(w, err)
	}
}

func (h *API) restoreSnapshot(w http.ResponseWriter, r *http.Request) {
	req := request.FromContext(r.Context())
	image := http.MaxBytesReader(w, r.Body, maxSnapshot)
	err := h.lead(r.Context())
	var index uint64
	if err == nil {
		who := cluster.Actor{ID: req.Caller.ID, Source: req.Caller.Source}
		accept := cluster.RestoreOptions{AllowMissingKeys: r.URL.Query().Get("without_keys") == "true", AllowUnsealed: r.URL.Query().Get("unsealed") == "true"}
		index, err = h.Snapshots.Restore(r.Context(), who, image, accept)
	}
	if err != nil {
		h.Logger.Error("a snapshot was not restored", "error", err)
		io.Copy(io.Discard, image) // many clients read no reply before they have sent all
		h.failed(w, unrestored(err))
		return
	}
	req.SetIndex(index)
	request.WriteJSON(w, http.StatusOK, h.viewCluster(r.Context()).Body)
}

// lead takes leadership, because only the leader restores and any node takes the
// request.
func (h *API) lead(ctx context.Context) error {
	id := h.NodeID
	if id == "" || h.Node.Leader() == id {
		return nil
	}
	if err := h.Members.TransferLeadership(ctx, id); err != nil {
		return fmt.Errorf("this node does not lead and cannot: ask node %s: %w", h.Node.Leader(), err)
	}
	ctx, cancel := context.WithTimeout(ctx, leadTime)
	defer cancel()
	tick := time.NewTicker(leadPoll)
	defer tick.Stop()
	for h.Node.Leader() != id {
		select {
		case <-ctx.Done():
			return fmt.Errorf("taking leadership: %w", cluster.ErrNoLeader)
		case <-tick.C:
		}
	}
	return nil
}

// How long a hand-over of leadership may take, and how often it is looked for.
const (
	leadTime = 10 * time.Second
	leadPoll = 20 * time.Millisecond
)

// unrestored is why a snapshot was not restored: a bad image is the caller's to
// fix, and the words say how.
func unrestored(err error) error {
	var large *http.MaxBytesError
	switch {
	case errors.As(err, &large):
		return request.Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "", "a snapshot has at most %d bytes", large.Limit)
	case errors.Is(err, cluster.ErrOutcomeUnknown):
		return request.FromProposeError(err)
	case errors.Is(err, cluster.ErrNoLeader):
		return request.Errorf(http.StatusServiceUnavailable, api.CodeNoLeader, "", "nothing was changed: %s", err).WithHeader("Retry-After", "1")
	}
	return request.Invalid("", "the snapshot was not restored, nothing was changed: %s", err)
}

// failed answers an error outside huma.
func (h *API) failed(w http.ResponseWriter, err error) {
	if p := request.AsError(err); p != nil {
		p.Write(w)
		return
	}
	h.Logger.Error("a request was not carried out", "error", fmt.Sprint(err))
	request.InternalServerError().Write(w)
}
