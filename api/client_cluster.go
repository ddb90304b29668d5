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
func (c *Client) Health(ctx context.Context) (Health, error) { return get[Health](ctx, c, "/health") }

// Ready says whether a node may get DNS queries: where it may not, the error is a *Problem
// with the status 503. Without an operator's token, it does not say why.
func (c *Client) Ready(ctx context.Context) (Health, error) { return get[Health](ctx, c, "/ready") }

// Cluster shows the nodes.
func (c *Client) Cluster(ctx context.Context) (Cluster, error) {
	return get[Cluster](ctx, c, v1("cluster"))
}

// InviteNode makes a join token for a new node.
func (c *Client) InviteNode(ctx context.Context, n NewInvitation, options ...Option) (CreatedInvitation, error) {
	return control[CreatedInvitation](ctx, c, http.MethodPost, v1("cluster", "invitations"), n, options...)
}

// AddNode adds a node that has a certificate already.
func (c *Client) AddNode(ctx context.Context, n NewMember, options ...Option) (Cluster, error) {
	return control[Cluster](ctx, c, http.MethodPost, v1("cluster", "nodes"), n, options...)
}

// RemoveNode removes a node from the cluster.
func (c *Client) RemoveNode(ctx context.Context, id string, options ...Option) (Cluster, error) {
	return control[Cluster](ctx, c, http.MethodDelete, v1("cluster", "nodes", id), nil, options...)
}

// NodeOff declares that nobody asks a node for answers, so that no change waits for it. It needs a reason: Because.
func (c *Client) MarkNodeDown(ctx context.Context, id string, options ...Option) (Cluster, error) {
	return control[Cluster](ctx, c, http.MethodPatch, v1("cluster", "nodes", id), NodeChange{Down: true}, options...)
}

// NodeOn ends NodeOff.
func (c *Client) MarkNodeUp(ctx context.Context, id string, options ...Option) (Cluster, error) {
	return control[Cluster](ctx, c, http.MethodPatch, v1("cluster", "nodes", id), NodeChange{}, options...)
}

// TransferLeader lets another node lead.
func (c *Client) TransferLeadership(ctx context.Context, to LeadershipTransfer) (Cluster, error) {
	return control[Cluster](ctx, c, http.MethodPost, v1("cluster", "leader"), to)
}

// CheckState compares the states of all nodes.
func (c *Client) CheckConsistency(ctx context.Context) (ConsistencyCheck, error) {
	return control[ConsistencyCheck](ctx, c, http.MethodPost, v1("cluster", "check"), struct{}{})
}

// SetAuthority replaces the CA that issues the certificates of nodes.
func (c *Client) SetClusterCA(ctx context.Context, a ClusterCA, options ...Option) error {
	_, err := control[struct{}](ctx, c, http.MethodPut, v1("cluster", "authority"), a, options...)
	return err
}

// KEK shows under which key-encryption keys private keys are sealed.
func (c *Client) KEK(ctx context.Context) (KEKStatus, error) {
	return get[KEKStatus](ctx, c, v1("cluster", "kek"))
}

// RotateKEK seals all private keys under another key-encryption key.
func (c *Client) RotateKEK(ctx context.Context, k KEKRotation, options ...Option) (KEKStatus, error) {
	return control[KEKStatus](ctx, c, http.MethodPost, v1("cluster", "kek"), k, options...)
}

// StorageVersion shows the storage version, and what each node's program knows.
func (c *Client) StorageVersion(ctx context.Context) (StorageVersion, error) {
	return get[StorageVersion](ctx, c, v1("cluster", "storage-version"))
}

// ChangeStorageVersion raises the storage version, or pins it.
func (c *Client) ChangeStorageVersion(ctx context.Context, l StorageVersionChange, options ...Option) (StorageVersion, error) {
	return control[StorageVersion](ctx, c, http.MethodPatch, v1("cluster", "storage-version"), l, options...)
}

// Settings reads the settings of the cluster.
func (c *Client) Settings(ctx context.Context) (Settings, error) {
	return get[Settings](ctx, c, v1("cluster", "settings"))
}

// ChangeSettings changes some settings of the cluster.
func (c *Client) ChangeSettings(ctx context.Context, s SettingsChange, options ...Option) (Settings, error) {
	return write[Settings](ctx, c, http.MethodPatch, v1("cluster", "settings"), s, options)
}

// SaveSnapshot reads the state of the whole cluster, as RestoreSnapshot takes it. The caller
// closes the reader. A snapshot is whole only if it was read to its end without an error.
func (c *Client) SaveSnapshot(ctx context.Context) (io.ReadCloser, error) {
	r, err := c.open(ctx, newCall(http.MethodGet, v1("cluster", "snapshot")))
	if err != nil {
		return nil, err
	}
	return r.Body, nil
}

// SnapshotSaved states that a snapshot is whole, and where it belongs. The list of what is wrong has backups that are old.
func (c *Client) RecordSnapshotSaved(ctx context.Context) error {
	_, err := control[struct{}](ctx, c, http.MethodPost, v1("cluster", "snapshot", "saved"), nil)
	return err
}

// RestoreSnapshot replaces the state of the whole cluster. withoutKeys takes a snapshot
// whose private keys this cluster cannot open; every domain then gets new keys. unsealed takes one that somebody else than
// the cluster may have written.
func (c *Client) RestoreSnapshot(ctx context.Context, from io.Reader, withoutKeys, unsealed bool) (Cluster, error) {
	one := newCall(http.MethodPost, v1("cluster", "snapshot"))
	one.stream, one.limit = from, bulkTime
	one.header.Set("Content-Type", "application/octet-stream")
	if withoutKeys {
		one.query.Set("without_keys", "true")
	}
	if unsealed {
		one.query.Set("unsealed", "true")
	}
	return finish[Cluster](ctx, c, one, nil)
}

// open makes a call whose reply is read as it comes.
func (c *Client) open(ctx context.Context, one *call) (*http.Response, error) {
	return repeat(ctx, c, one, func(n *endpoint) (*http.Response, error) { return c.send(ctx, n, one) })
}

// Audit reads one page of the changes that the cluster remembers: those after a change, or
// the oldest if after is negative.
func (c *Client) Audit(ctx context.Context, f AuditFilter, after int64, limit int) (AuditPage, error) {
	one := f.call(limit)
	if after >= 0 {
		one.query.Set("after", strconv.FormatInt(after, 10))
	}
	return finish[AuditPage](ctx, c, one, nil)
}

// ReadsJournals shows where each node's journal of key reads ended.
func (c *Client) KeyAccessLogs(ctx context.Context) (KeyAccessLogList, error) {
	return get[KeyAccessLogList](ctx, c, v1("audit", "reads"))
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
			one := newCall(http.MethodGet, v1("events"))
			one.query.Set("after", strconv.FormatInt(after, 10))
			r, err := c.open(ctx, one)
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
			time.Sleep(firstPause)
		}
	}
}

// readEvents reads server-sent events until the stream ends or take wants no more. The error
// is of an event that cannot be read: it would come again.
func readEvents(from io.Reader, take func(Event) bool) (more bool, err error) {
	const longest = 1 << 20
	lines := bufio.NewScanner(from)
	lines.Buffer(nil, longest)
	for lines.Scan() {
		data, is := strings.CutPrefix(lines.Text(), "data: ")
		if !is {
			continue
		}
		var e Event
		if err := json.Unmarshal([]byte(data), &e); err != nil {
			return true, err
		}
		if !take(e) {
			return false, nil
		}
	}
	if err := lines.Err(); errors.Is(err, bufio.ErrTooLong) {
		return true, err
	}
	return true, nil // the connection ended
}
