package nodes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// maxSnapshotSize limits the size of a snapshot to restore. The snapshot is streamed, and is never
// in memory as a whole.
const maxSnapshotSize = 16 << 30

// MaxConcurrentSnapshotSaves is the maximum number of snapshots that a node saves at once. Each
// occupies a CPU core and keeps a version of the state in memory.
const MaxConcurrentSnapshotSaves = 4

// Snapshots is the subset of [cluster.Backups] that the API uses. The methods are documented there.
type Snapshots interface {
	Save(ctx context.Context, w io.Writer) (index uint64, err error)
	Restore(ctx context.Context, actor cluster.Actor, r io.Reader, o cluster.RestoreOptions) (index uint64, err error)
}

// A BackupHistory remembers when the last backup was saved, and the oldest version of the
// key-encryption key that the backup needs. LastBackup returns zero values if no backup is known.
// A version of 0 means that the version is unknown.
type BackupHistory interface {
	RecordBackup(at time.Time, kekVersion uint16) error
	LastBackup() (at time.Time, kekVersion uint16)
}

type confirmBackupRequest struct {
	KEKVersion uint16 `query:"kek_version" doc:"The value of the backup's Authd-Kek-Version header. Without it, the cluster assumes that the backup may need any earlier key-encryption key."`
}

func (a *API) registerBackups(routes *request.Routes) {
	binary := map[string]*huma.MediaType{"application/octet-stream": {
		Schema: &huma.Schema{Type: huma.TypeString, Format: "binary"},
	}}
	op := request.Op("get-backup", "GET /v1/cluster/backup",
		"Download a backup of the cluster's state",
		"Private keys in the backup are encrypted, so a restore also requires the key-encryption key. The backup",
		"ends with a seal, which proves during a restore that the cluster created it. A truncated download is",
		"unusable, and fails its checksum.",
	)
	op.MaxBodyBytes = api.MaxBodySize
	op.Responses = map[string]*huma.Response{"200": {
		Description: "The backup",
		Content:     binary,
		Headers: map[string]*huma.Param{
			api.KEKVersionHeader: {
				Description: "The oldest version of the key-encryption key that the backup needs.",
				Schema:      &huma.Schema{Type: huma.TypeInteger},
			},
		},
	}}
	routes.RegisterRaw(op, a.getBackup)
	request.Register(routes, request.Op("confirm-backup", "POST /v1/cluster/backup/confirm",
		"Confirm that a backup is complete and safely stored",
		"`GET /v1/status` reports an issue if the last confirmed backup is old, or requires a key-encryption key",
		"that has been replaced. `authd backup save` calls this operation automatically.",
	), func(ctx context.Context, in *confirmBackupRequest) (*struct{}, error) {
		a.awaitElection(ctx)
		if err := a.checkDataIsCurrent(); err != nil {
			return nil, err
		}
		if a.BackupHistory == nil {
			return nil, nil
		}
		return nil, a.BackupHistory.RecordBackup(a.Now(), in.KEKVersion)
	})
	op = request.Op("restore-backup", "POST /v1/cluster/restore",
		"Restore the cluster's state from a backup",
		"Replaces the entire state, with the same outcome on all nodes. The backup is rejected if this node",
		"cannot decrypt its private keys, so install its key-encryption key on every node first. Writes are",
		"accepted during the restore, but those acknowledged before the state is replaced are lost. After any",
		"error other than `outcome_unknown`, nothing has changed. Only root can use the two parameters, on a",
		"node's local socket and without an access token.",
	)
	op.MaxBodyBytes = maxSnapshotSize
	op.Parameters = []*huma.Param{{
		Name: "without_keys",
		In:   "query",
		Description: "Restore even if the private keys cannot be decrypted. Domains whose keys are lost " +
			"get new ones automatically. Use this on a new cluster. A cluster that " +
			"has lost its own key-encryption key keeps a root secret that it cannot decrypt, and cannot " +
			"generate keys even after this restore.",
		Schema: &huma.Schema{Type: huma.TypeBoolean},
	}, {
		Name: "skip_integrity_check",
		In:   "query",
		Description: "Restore even if the seal is missing or invalid. Such a backup may have been forged, " +
			"and may contain an attacker's access tokens.",
		Schema: &huma.Schema{Type: huma.TypeBoolean},
	}}
	op.RequestBody = &huma.RequestBody{Required: true, Content: binary}
	op.Responses = map[string]*huma.Response{"204": {Description: "The backup is restored"}}
	routes.RegisterRaw(op, a.restoreBackup)
}

const (
	electionWaitTimeout  = 10 * time.Second
	electionPollInterval = 100 * time.Millisecond
)

// awaitElection waits briefly for a leader, so that a routine election does not fail a backup.
func (a *API) awaitElection(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, electionWaitTimeout)
	defer cancel()
	for a.Node.Leader() == "" && ctx.Err() == nil {
		time.Sleep(electionPollInterval)
	}
}

// checkDataIsCurrent returns an error if this node knows that its data may not be the cluster's. Its
// backups then do not count. It still delivers them, because it may hold the only good copy.
func (a *API) checkDataIsCurrent() error {
	if a.Node.Condition().MayLackChanges() {
		return request.Conflict("", "the backup may lack changes, because %s "+
			"is not up to date; see authd status. Save another one from a healthy node", a.NodeID)
	}
	return nil
}

// oldestKEKVersion returns the oldest version of the key-encryption key that st needs, or 0 if it
// needs none.
func oldestKEKVersion(st state.State) uint16 {
	oldest := st.KEKVersion() // 0 until the first rotation
	for version := range st.SealedCountByKEK() {
		if oldest == 0 || version < oldest {
			oldest = version
		}
	}
	return oldest
}

func (a *API) getBackup(w http.ResponseWriter, r *http.Request) {
	caller := request.FromContext(r.Context()).Caller
	if !a.SnapshotDownloadSlots.TryAcquire(caller.ID, 1) {
		a.OnReject("concurrent_backups")
		request.TooManyRequests(time.Minute,
			"too many backups are being downloaded; retry when one has finished").Write(w)
		return
	}
	defer a.SnapshotDownloadSlots.Release(caller.ID, 1)
	// A backup has all private keys, although they are encrypted.
	cluster.LogAlways(a.Logger, "saving snapshot of the cluster state", "token", caller.ID, "from", caller.ClientAddr)
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="authd.snapshot"`)
	// Read the version before the snapshot is taken, so that a concurrent rotation cannot make it
	// too high.
	w.Header().Set(api.KEKVersionHeader, strconv.Itoa(int(oldestKEKVersion(a.Replica.State()))))
	out := w.(*request.StatusWriter)
	if _, err := a.Snapshots.Save(r.Context(), out); err != nil {
		a.Logger.Error("cannot save snapshot", "error", err)
		if out.Status != 0 {
			// Abort the response, so that it does not look complete.
			panic(http.ErrAbortHandler)
		}
		w.Header().Del("Content-Disposition")
		a.writeError(w, err)
	}
}

func (a *API) restoreBackup(w http.ResponseWriter, r *http.Request) {
	req := request.FromContext(r.Context())
	body := http.MaxBytesReader(w, r.Body, maxSnapshotSize)
	fail := func(err error, toAPIError func(error) error) {
		a.Logger.Error("cannot restore snapshot", "error", err)
		// Many clients read the response only after they have sent the whole body.
		io.Copy(io.Discard, body)
		a.writeError(w, toAPIError(err))
	}
	opts := cluster.RestoreOptions{
		AllowMissingKeys: r.URL.Query().Get("without_keys") == "true",
		AllowUnsealed:    r.URL.Query().Get("skip_integrity_check") == "true",
	}
	// Both options can skip the seal, and a forged backup can plant credentials that outlive the
	// caller's token.
	if (opts.AllowMissingKeys || opts.AllowUnsealed) && !req.Caller.IsLocalRoot() {
		io.Copy(io.Discard, body)
		request.Forbidden("",
			"an access token cannot restore a backup without its keys or its integrity check; run the "+
				"command as root on a node, without AUTHD_ADDR or a token").Write(w)
		return
	}
	if err := a.acquireLeadership(r.Context()); err != nil {
		fail(err, toNoLeaderError)
		return
	}
	index, err := a.Snapshots.Restore(r.Context(), req.Caller.Actor(""), body, opts)
	if err != nil {
		fail(err, toRestoreError)
		return
	}
	req.SetLogIndexHeader(index)
	w.WriteHeader(http.StatusNoContent)
}

// acquireLeadership makes this node the leader. Any node accepts a restore request, but only the
// leader can carry it out.
func (a *API) acquireLeadership(ctx context.Context) error {
	id := a.NodeID
	if id == "" || a.Node.Leader() == id {
		return nil
	}
	if err := a.Members.TransferLeadership(ctx, id); err != nil {
		return fmt.Errorf("this node is not the leader and could not become the leader; "+
			"try again, or send the request to the leader: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, acquireLeadershipTimeout)
	defer cancel()
	tick := time.NewTicker(leadershipPollInterval)
	defer tick.Stop()
	for a.Node.Leader() != id {
		select {
		case <-ctx.Done():
			return fmt.Errorf("acquire leadership: %w", cluster.ErrNoLeader)
		case <-tick.C:
		}
	}
	return nil
}

// These are how long acquireLeadership waits for the transfer, and how often it checks the result.
const (
	acquireLeadershipTimeout = 10 * time.Second
	leadershipPollInterval   = 20 * time.Millisecond
)

// toRestoreError converts the error of a failed restore to an API error. An invalid snapshot is a
// client error, and the message tells the caller how to fix it.
func toRestoreError(err error) error {
	var tooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &tooLarge):
		return request.Errorf(http.StatusRequestEntityTooLarge, api.CodeTooLarge, "",
			"the backup exceeds the limit of %d bytes", tooLarge.Limit)
	case errors.Is(err, cluster.ErrOutcomeUnknown):
		return request.FromProposeError(err)
	case errors.Is(err, cluster.ErrNoLeader):
		return toNoLeaderError(err)
	}
	return request.InvalidField("", "the backup was not restored, and nothing was changed: %s", err)
}

// toNoLeaderError returns the API error for a restore that failed because this node does not lead.
func toNoLeaderError(err error) error {
	return request.NoLeader(time.Second, "nothing was changed: %s", err)
}

// writeError writes an error response for a handler that bypasses Huma. It logs an internal error
// and hides its details from the client.
func (a *API) writeError(w http.ResponseWriter, err error) {
	if p := request.AsClientError(err); p != nil {
		p.Write(w)
		return
	}
	a.Logger.Error("request failed", "error", fmt.Sprint(err))
	request.InternalServerError().Write(w)
}
