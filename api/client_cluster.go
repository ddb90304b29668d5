package api

import (
	"context"
	"io"
	"iter"
	"net/http"
	"strconv"
	"time"
)

// GetHealth returns the health of a node. Without an operator's token, the result has no details.
func (c *Client) GetHealth(ctx context.Context) (Health, error) {
	return doGet[Health](ctx, c, "/health")
}

// GetReadiness checks whether a node should receive DNS queries. If it should not, the error is a
// [*Problem] with status 503. Details require an operator's token.
func (c *Client) GetReadiness(ctx context.Context) (Health, error) {
	return doGet[Health](ctx, c, "/ready")
}

// GetStatus returns the issues, nodes, mail servers and domain counts.
func (c *Client) GetStatus(ctx context.Context) (Status, error) {
	return doGet[Status](ctx, c, v1Path("status"))
}

// InviteNode creates a join token for a new node. It works only on a node's local socket.
func (c *Client) InviteNode(ctx context.Context, n InviteNodeRequest, options ...RequestOption) (CreatedInvitation, error) {
	return doControlRequest[CreatedInvitation](ctx, c, http.MethodPost, v1Path("cluster", "invitations"), n, options...)
}

// SetNodeAddress sets the peer address of a member, as host:port. It works without a leader.
func (c *Client) SetNodeAddress(ctx context.Context, id, address string, options ...RequestOption) error {
	path := v1Path("cluster", "nodes", id, "address")
	_, err := doControlRequest[struct{}](ctx, c, http.MethodPost, path, NodeAddress{PeerAddress: address}, options...)
	return err
}

// DeleteNode removes a node from the cluster.
func (c *Client) DeleteNode(ctx context.Context, id string, options ...RequestOption) error {
	_, err := doControlRequest[struct{}](ctx, c, http.MethodDelete, v1Path("cluster", "nodes", id), nil, options...)
	return err
}

// MarkNodeDown declares that a node receives no DNS queries, so that changes do not wait for it. It
// requires [WithReason].
func (c *Client) MarkNodeDown(ctx context.Context, id string, options ...RequestOption) error {
	_, err := doControlRequest[struct{}](ctx, c, http.MethodPatch, v1Path("cluster", "nodes", id), NodeChange{MarkedDown: true}, options...)
	return err
}

// MarkNodeUp reverses [Client.MarkNodeDown].
func (c *Client) MarkNodeUp(ctx context.Context, id string, options ...RequestOption) error {
	_, err := doControlRequest[struct{}](ctx, c, http.MethodPatch, v1Path("cluster", "nodes", id), NodeChange{}, options...)
	return err
}

// ConfirmTime confirms that the nodes' clocks are correct, so that cluster time jumps to them.
func (c *Client) ConfirmTime(ctx context.Context, t TimeConfirmation, options ...RequestOption) error {
	_, err := doControlRequest[struct{}](ctx, c, http.MethodPost, v1Path("cluster", "time-confirmation"), t, options...)
	return err
}

// RotateKEK reseals all private keys under another version of the key-encryption key.
func (c *Client) RotateKEK(ctx context.Context, k RotateKEKRequest, options ...RequestOption) (KEKStatus, error) {
	return doControlRequest[KEKStatus](ctx, c, http.MethodPost, v1Path("cluster", "kek"), k, options...)
}

// KEKVersionHeader is the response header that holds the oldest version of the key-encryption key
// that a snapshot needs.
const KEKVersionHeader = "Authd-Kek-Version"

// A SnapshotReader reads a snapshot from a node.
type SnapshotReader struct {
	io.ReadCloser
	// KEKVersion is the oldest version of the key-encryption key that the snapshot needs, or 0 if
	// that is unknown.
	KEKVersion uint16
}

// GetBackup streams a snapshot of the cluster's state, in the format that
// [Client.RestoreBackup] accepts. The caller must close the reader. The snapshot is complete only
// if it was read to EOF without an error.
func (c *Client) GetBackup(ctx context.Context) (*SnapshotReader, error) {
	r, err := c.openStream(ctx, newRequest(http.MethodGet, v1Path("cluster", "backup")))
	if err != nil {
		return nil, err
	}
	snapshot := &SnapshotReader{ReadCloser: r.Body}
	if version, err := strconv.ParseUint(r.Header.Get(KEKVersionHeader), 10, 16); err == nil {
		snapshot.KEKVersion = uint16(version)
	}
	return snapshot, nil
}

// ConfirmBackup tells the cluster that a complete snapshot has been stored. The cluster
// reports an [Issue] when the latest such backup is too old, or needs a key-encryption key that was
// replaced. kekVersion is the snapshot's [SnapshotReader.KEKVersion].
func (c *Client) ConfirmBackup(ctx context.Context, kekVersion uint16) error {
	req := newRequest(http.MethodPost, v1Path("cluster", "backup", "confirm"))
	if kekVersion != 0 {
		req.query.Set("kek_version", strconv.Itoa(int(kekVersion)))
	}
	_, err := doJSON[struct{}](ctx, c, req, nil)
	return err
}

// RestoreBackup replaces the cluster's state with a snapshot. If withoutKeys is true, it accepts
// a snapshot whose private keys this cluster cannot decrypt, and every domain gets new keys. If
// unsealed is true, it accepts a snapshot that cannot be authenticated as the cluster's own.
func (c *Client) RestoreBackup(ctx context.Context, snapshot io.Reader, withoutKeys, unsealed bool) error {
	req := newRequest(http.MethodPost, v1Path("cluster", "restore"))
	req.bodyStream, req.timeout = snapshot, bulkRequestTimeout
	req.header.Set("Content-Type", "application/octet-stream")
	if withoutKeys {
		req.query.Set("without_keys", "true")
	}
	if unsealed {
		req.query.Set("skip_integrity_check", "true")
	}
	_, err := doJSON[struct{}](ctx, c, req, nil)
	return err
}

// openStream sends req, with retries, and returns the response with its body unread.
func (c *Client) openStream(ctx context.Context, req *request) (*http.Response, error) {
	return withRetries(ctx, c, req, func(n *nodeEndpoint) (*http.Response, error) { return c.send(ctx, n, req) })
}

// ListAuditEvents returns one page of the audit log, starting after the event with sequence number
// after. If after is negative, it starts with the oldest retained event.
func (c *Client) ListAuditEvents(ctx context.Context, f AuditFilter, after int64, limit int) (AuditPage, error) {
	req := f.toRequest(limit)
	if after >= 0 {
		req.query.Set("after", strconv.FormatInt(after, 10))
	}
	return doJSON[AuditPage](ctx, c, req, nil)
}

// eventPollInterval is how long [Client.Events] waits after it has reached the newest event.
const eventPollInterval = 500 * time.Millisecond

// Events yields the events that follow sequence number after, or only new events if after is
// negative. It polls the audit log on any node, and neither loses nor repeats an event. It ends
// with an error if no node responds within [ClientConfig.RetryTimeout], or with [CodeGone] if the
// next event is no longer retained or the cluster was restored from a backup.
func (c *Client) Events(ctx context.Context, after int64) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		if err := c.pollEvents(ctx, after, func(e Event) bool { return yield(e, nil) }); err != nil {
			yield(Event{}, err)
		}
	}
}

// pollEvents passes events to yield until it returns false or a request fails.
func (c *Client) pollEvents(ctx context.Context, after int64, yield func(Event) bool) error {
	const pageSize = 1000
	seq, hash := uint64(after), ""
	if after < 0 {
		page, err := doJSON[AuditPage](ctx, c, new(AuditFilter).toRequest(1), nil)
		if err != nil {
			return err
		}
		seq, hash = page.NewestSeq, page.HeadHash
	}
	for {
		req := new(AuditFilter).toRequest(pageSize)
		req.query.Set("after", strconv.FormatUint(seq, 10))
		if hash != "" {
			req.query.Set("after_hash", hash)
		}
		page, err := doJSON[AuditPage](ctx, c, req, nil)
		if err != nil {
			return err
		}
		for _, e := range page.Items {
			if !yield(e) {
				return nil
			}
			seq, hash = e.Seq, e.Hash
		}
		if page.NextCursor != nil {
			if seq != *page.NextCursor {
				seq, hash = *page.NextCursor, "" // the page ended at an event of another tenant
			}
			continue
		}
		seq, hash = page.NewestSeq, page.HeadHash
		select {
		case <-time.After(eventPollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
