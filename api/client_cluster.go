package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Health says how a node is. Without an operator's token, it says only that the node runs.
func (c *Client) Health(ctx context.Context) (Health, error) { return doGet[Health](ctx, c, "/health") }

// Ready says whether a node may get DNS queries: where it may not, the error is a *Problem
// with the status 503. Without an operator's token, it does not say why.
func (c *Client) Ready(ctx context.Context) (Health, error) { return doGet[Health](ctx, c, "/ready") }

// Cluster shows the nodes.
func (c *Client) Cluster(ctx context.Context) (Cluster, error) {
	return doGet[Cluster](ctx, c, v1Path("cluster"))
}

// InviteNode makes a join token for a new node.
func (c *Client) InviteNode(ctx context.Context, n NewInvitation, options ...Option) (CreatedInvitation, error) {
	return doControl[CreatedInvitation](ctx, c, http.MethodPost, v1Path("cluster", "invitations"), n, options...)
}

// AddNode adds a node that has a certificate already.
func (c *Client) AddNode(ctx context.Context, n NewMember, options ...Option) (Cluster, error) {
	return doControl[Cluster](ctx, c, http.MethodPost, v1Path("cluster", "nodes"), n, options...)
}

// RemoveNode removes a node from the cluster.
func (c *Client) RemoveNode(ctx context.Context, id string, options ...Option) (Cluster, error) {
	return doControl[Cluster](ctx, c, http.MethodDelete, v1Path("cluster", "nodes", id), nil, options...)
}

// NodeOff declares that nobody asks a node for answers, so that no change waits for it. It needs a reason: Because.
func (c *Client) MarkNodeDown(ctx context.Context, id string, options ...Option) (Cluster, error) {
	return doControl[Cluster](ctx, c, http.MethodPatch, v1Path("cluster", "nodes", id), NodeChange{Down: true}, options...)
}

// NodeOn ends NodeOff.
func (c *Client) MarkNodeUp(ctx context.Context, id string, options ...Option) (Cluster, error) {
	return doControl[Cluster](ctx, c, http.MethodPatch, v1Path("cluster", "nodes", id), NodeChange{}, options...)
}

// TransferLeader lets another node lead.
func (c *Client) TransferLeadership(ctx context.Context, to LeadershipTransfer) (Cluster, error) {
	return doControl[Cluster](ctx, c, http.MethodPost, v1Path("cluster", "leader"), to)
}

// CheckState compares the states of all nodes.
func (c *Client) CheckConsistency(ctx context.Context) (ConsistencyCheck, error) {
	return doControl[ConsistencyCheck](ctx, c, http.MethodPost, v1Path("cluster", "check"), struct{}{})
}

// SetAuthority replaces the CA that issues the certificates of nodes.
func (c *Client) SetClusterCA(ctx context.Context, a ClusterCA, options ...Option) error {
	_, err := doControl[struct{}](ctx, c, http.MethodPut, v1Path("cluster", "authority"), a, options...)
	return err
}

// KEK shows under which key-encryption keys private keys are sealed.
func (c *Client) KEK(ctx context.Context) (KEKStatus, error) {
	return doGet[KEKStatus](ctx, c, v1Path("cluster", "kek"))
}

// RotateKEK seals all private keys under another key-encryption key.
func (c *Client) RotateKEK(ctx context.Context, k KEKRotation, options ...Option) (KEKStatus, error) {
	return doControl[KEKStatus](ctx, c, http.MethodPost, v1Path("cluster", "kek"), k, options...)
}

// StorageVersion shows the storage version, and what each node's program knows.
func (c *Client) StorageVersion(ctx context.Context) (StorageVersion, error) {
	return doGet[StorageVersion](ctx, c, v1Path("cluster", "storage-version"))
}

// ChangeStorageVersion raises the storage version, or pins it.
func (c *Client) ChangeStorageVersion(ctx context.Context, change StorageVersionChange, options ...Option) (StorageVersion, error) {
	return doControl[StorageVersion](ctx, c, http.MethodPatch, v1Path("cluster", "storage-version"), change, options...)
}

// Settings reads the settings of the cluster.
func (c *Client) Settings(ctx context.Context) (Settings, error) {
	return doGet[Settings](ctx, c, v1Path("cluster", "settings"))
}

// ChangeSettings changes some settings of the cluster.
func (c *Client) ChangeSettings(ctx context.Context, s SettingsChange, options ...Option) (Settings, error) {
	return doWrite[Settings](ctx, c, http.MethodPatch, v1Path("cluster", "settings"), s, options)
}

// SaveSnapshot reads the state of the whole cluster, as RestoreSnapshot takes it. The caller
// closes the reader. A snapshot is whole only if it was read to its end without an error.
func (c *Client) SaveSnapshot(ctx context.Context) (io.ReadCloser, error) {
	r, err := c.openStream(ctx, newRequest(http.MethodGet, v1Path("cluster", "snapshot")))
	if err != nil {
		return nil, err
	}
	return r.Body, nil
}

// SnapshotSaved states that a snapshot is whole, and where it belongs. The list of what is wrong has backups that are old.
func (c *Client) RecordSnapshotSaved(ctx context.Context) error {
	_, err := doControl[struct{}](ctx, c, http.MethodPost, v1Path("cluster", "snapshot", "saved"), nil)
	return err
}

// RestoreSnapshot replaces the state of the whole cluster. withoutKeys takes a snapshot
// whose private keys this cluster cannot open; every domain then gets new keys. unsealed takes one that somebody else than
// the cluster may have written.
func (c *Client) RestoreSnapshot(ctx context.Context, snapshot io.Reader, withoutKeys, unsealed bool) (Cluster, error) {
	req := newRequest(http.MethodPost, v1Path("cluster", "snapshot"))
	req.stream, req.timeout = snapshot, bulkTimeout
	req.header.Set("Content-Type", "application/octet-stream")
	if withoutKeys {
		req.query.Set("without_keys", "true")
	}
	if unsealed {
		req.query.Set("unsealed", "true")
	}
	return doJSON[Cluster](ctx, c, req, nil)
}

// open makes a call whose reply is read as it comes.
func (c *Client) openStream(ctx context.Context, req *request) (*http.Response, error) {
	return withRetries(ctx, c, req, func(n *endpoint) (*http.Response, error) { return c.send(ctx, n, req) })
}

// Audit reads one page of the changes that the cluster remembers: those after a change, or
// the oldest if after is negative.
func (c *Client) Audit(ctx context.Context, f AuditFilter, after int64, limit int) (AuditPage, error) {
	req := f.toRequest(limit)
	if after >= 0 {
		req.query.Set("after", strconv.FormatInt(after, 10))
	}
	return doJSON[AuditPage](ctx, c, req, nil)
}

// ReadsJournals shows where each node's journal of key reads ended.
func (c *Client) KeyAccessLogs(ctx context.Context) (KeyAccessLogList, error) {
	return doGet[KeyAccessLogList](ctx, c, v1Path("audit", "reads"))
}

// Events follows the changes as they happen: those after a change, or from now on if after
// is negative. If a connection ends, it goes on at the next node where it was, so no event
// is missed or comes twice. It ends with an error when no node can be asked for as long as
// Config.Patience, or when the events to go on with are not remembered any more (CodeGone).
func (c *Client) Events(ctx context.Context, after int64) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		if after < 0 {
			// Without a place to go on from, what happens while a connection is away would be missed.
			page, err := c.Audit(ctx, AuditFilter{}, -1, 1)
			if err != nil {
				yield(Event{}, err)
				return
			}
			after = int64(page.Last)
		}
		for {
			req := newRequest(http.MethodGet, v1Path("events"))
			req.query.Set("after", strconv.FormatInt(after, 10))
			r, err := c.openStream(ctx, req)
			if err != nil {
				yield(Event{}, err)
				return
			}
			more, err := readEvents(r.Body, func(e Event) bool {
				after = int64(e.Seq)
				return yield(e, nil)
			})
			r.Body.Close()
			if !more {
				return
			}
			if ctx.Err() != nil {
				yield(Event{}, ctx.Err())
				return
			}
			if err != nil {
				yield(Event{}, fmt.Errorf("reading an event: %w", err))
				return
			}
			time.Sleep(minRetryBackoff)
		}
	}
}

// readEvents reads server-sent events until the stream ends or take wants no more. The error
// is of an event that cannot be read: it would come again.
func readEvents(r io.Reader, yield func(Event) bool) (more bool, err error) {
	const maxLineSize = 1 << 20
	scanner := bufio.NewScanner(r)
	scanner.Buffer(nil, maxLineSize)
	for scanner.Scan() {
		data, ok := strings.CutPrefix(scanner.Text(), "data: ")
		if !ok {
			continue
		}
		var e Event
		if err := json.Unmarshal([]byte(data), &e); err != nil {
			return true, err
		}
		if !yield(e) {
			return false, nil
		}
	}
	if err := scanner.Err(); errors.Is(err, bufio.ErrTooLong) {
		return true, err
	}
	return true, nil // the connection ended
}
