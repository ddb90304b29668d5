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
	"authd/internal/apiserver/request"
	"authd/state"
)

// MaxConcurrentSnapshotSaves is the maximum number of snapshots that a node saves at once. Each
// occupies a CPU core and keeps a version of the state in memory.
const MaxConcurrentSnapshotSaves = 4

// Snapshots is the subset of [cluster.Backups] that the API uses. The methods are documented there.
type Snapshots interface {
	Save(ctx context.Context, w io.Writer) (index uint64, err error)
}

// A BackupHistory remembers when the last backup was saved, and the oldest version of the
// key-encryption key that the backup needs. LastBackup returns zero values if no backup is known.
// A version of 0 means that the version is unknown. It also remembers [cluster.MemberStatus.BackupJobs].
type BackupHistory interface {
	RecordBackup(at time.Time, kekVersion uint16) error
	LastBackup() (at time.Time, kekVersion uint16)
	SetBackupJobs(map[string]cluster.BackupJob) error
	BackupJobs() map[string]cluster.BackupJob
}

type confirmBackupRequest struct {
	KEKVersion uint16 `query:"kek_version" doc:"The value of the backup's Authd-Kek-Version header. Without it, the cluster assumes that the backup may need any earlier key-encryption key."`
}

type reportBackupCopyRequest struct {
	Failed bool `query:"failed" doc:"The copy has failed. Otherwise it is about to begin."`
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
	op.MaxBodyBytes = api.MaxBodySize // selects the long timeout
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
	routes.Register(request.Op("confirm-backup", "POST /v1/cluster/backup/confirm",
		"Confirm that a backup is complete and safely stored",
		"`GET /v1/status` reports an issue if the last confirmed backup is old, or requires a key-encryption key",
		"that has been replaced. `authd backup save` calls this operation automatically.",
	), func(ctx context.Context, in *confirmBackupRequest) (*struct{}, error) {
		// The node may have caught up since the download. It delivers such a backup all the same, because
		// it may hold the only good copy.
		if _, ok := a.outdatedDownloads.Load(request.FromContext(ctx).Caller.ID); ok || !a.awaitCurrentData(ctx) {
			return nil, request.Conflict("", "the backup may lack changes, because %s "+
				"is not up to date; see authd status. Unless you have stopped the other nodes for a restore, "+
				"save another one from a healthy node", a.NodeID)
		}
		if a.BackupHistory == nil {
			return nil, nil
		}
		return nil, errors.Join(a.BackupHistory.RecordBackup(a.Now(), in.KEKVersion),
			a.updateBackupJob(ctx, func(job *cluster.BackupJob) {
				now := a.Now().UnixNano()
				if job.CopyStartedAt != 0 {
					job.CopiedAt = now
				}
				*job = cluster.BackupJob{SucceededAt: now, CopiedAt: job.CopiedAt}
			}))
	})
	routes.Register(request.Op("report-backup-copy", "POST /v1/cluster/backup/copy",
		"Report that the copying of a backup begins, or has failed",
		"`GET /v1/status` reports a copy that fails or never ends, until the same token confirms a backup or is",
		"revoked. `authd backup save --copy-command` calls this operation automatically.",
	), func(ctx context.Context, in *reportBackupCopyRequest) (*struct{}, error) {
		if a.BackupHistory == nil {
			return nil, nil
		}
		return nil, a.updateBackupJob(ctx, func(job *cluster.BackupJob) {
			if now := a.Now().UnixNano(); in.Failed {
				job.CopyFailedAt, job.CopyStartedAt = now, 0
			} else {
				job.CopyFailedAt = max(job.CopyFailedAt, job.CopyStartedAt) // that copy never ended
				job.CopyStartedAt = now
			}
		})
	})
}

// updateBackupJob applies update to what this node has stored about the caller's backup job. A job
// is identified by the caller's token, or by the node's ID if the caller has none. updateBackupJob
// also forgets the jobs whose tokens no longer exist.
func (a *API) updateBackupJob(ctx context.Context, update func(*cluster.BackupJob)) error {
	a.backupJobsMu.Lock()
	defer a.backupJobsMu.Unlock()
	jobs := map[string]cluster.BackupJob{}
	for id, job := range a.BackupHistory.BackupJobs() {
		if _, ok := a.LocalNode.State().Accounts().Token(id); ok || id == a.NodeID {
			jobs[id] = job
		}
	}
	id := a.NodeID
	if token := request.FromContext(ctx).Caller.Token; token != nil {
		id = token.ID
	}
	job := jobs[id]
	update(&job)
	jobs[id] = job
	return a.BackupHistory.SetBackupJobs(jobs)
}

const (
	electionWaitTimeout  = 10 * time.Second
	electionPollInterval = 100 * time.Millisecond
)

// awaitCurrentData reports whether this node has all changes. It waits briefly for a leader, so that
// a routine election does not fail a backup.
func (a *API) awaitCurrentData(ctx context.Context) bool {
	req := request.FromContext(ctx)
	if req.Condition.NoLeader || req.Condition.Lagging {
		ctx, cancel := context.WithTimeout(ctx, electionWaitTimeout)
		defer cancel()
		for !a.Node.TryCatchUp(ctx) && ctx.Err() == nil {
			time.Sleep(electionPollInterval)
		}
		req.Condition = a.Node.DataCondition()
		req.Condition.Lagging = ctx.Err() != nil
	}
	return !req.Condition.MayLackChanges()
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
	if a.awaitCurrentData(r.Context()) {
		a.outdatedDownloads.Delete(caller.ID)
	} else {
		a.outdatedDownloads.Store(caller.ID, true)
	}
	// A backup has all private keys, although they are encrypted.
	cluster.LogAlways(a.Logger, "saving snapshot of the cluster state", "token", caller.ID, "from", caller.ClientAddr)
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Disposition", `attachment; filename="authd.snapshot"`)
	// Read the version before the snapshot is taken, so that a concurrent rotation cannot make it
	// too high.
	w.Header().Set(api.KEKVersionHeader, strconv.Itoa(int(oldestKEKVersion(a.LocalNode.State()))))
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
