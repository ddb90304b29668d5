package keyusage

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"

	"authd/cluster/state"
)

// maxSignatureRows limits the domains in one reply, which take about 30 bytes each.
const maxSignatureRows = 1 << 16

// A SignatureCount is the number of signatures that nodes created with one domain's keys for an
// access token, and the Unix time of the last one.
type SignatureCount struct {
	_            struct{} `cbor:",toarray"`
	Domain       state.ID
	Signatures   uint64
	LastSignedAt int64
}

// A signaturesRequest asks a node for the signatures that it created for an access token.
type signaturesRequest struct {
	Index uint64 `cbor:"1,keyasint"` // log index to apply before replying
	Token string `cbor:"2,keyasint"`
}

type signaturesReply struct {
	Rows            []SignatureCount `cbor:"1,keyasint"`
	FirstSeenAt     int64            `cbor:"2,keyasint"` // the token's first request to this node, or 0 if unknown
	IncompleteUntil int64            `cbor:"3,keyasint"` // counts up to this time may be missing
}

// handleSignaturesRequest returns this node's signature counts for the requested token.
func (t *Tracker) handleSignaturesRequest(ctx context.Context, req signaturesRequest) (r signaturesReply, err error) {
	if err := t.config.WaitApplied(ctx, req.Index); err != nil {
		return r, err
	}
	for shard := range t.deliveries {
		t.appendShardSignatures(shard, req.Token, &r)
	}
	slices.SortFunc(r.Rows, SignatureCount.compare)
	if len(r.Rows) > maxSignatureRows {
		r.Rows = r.Rows[:maxSignatureRows]
		r.IncompleteUntil = math.MaxInt64
	}
	return r, nil
}

func (t *Tracker) appendShardSignatures(shard int, token string, r *signaturesReply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, g := range t.gaps {
		r.IncompleteUntil = max(r.IncompleteUntil, g.Until)
	}
	for id, list := range t.deliveries[shard] {
		count := SignatureCount{Domain: id}
		for _, d := range list {
			if d.Signatures > 0 && t.signers.byNumber[d.SignerNumber].TokenID == token {
				count.Signatures = count.Signatures + d.Signatures
				count.LastSignedAt = max(count.LastSignedAt, d.At)
				r.FirstSeenAt = earlierNonzero(r.FirstSeenAt, t.signers.activities[d.SignerNumber].FirstSeenAt)
			}
		}
		if count.Signatures > 0 {
			r.Rows = append(r.Rows, count)
		}
	}
}

// SignatureCounts returns, by domain, the signatures that all nodes created for an access token,
// with the highest count first. The second result lists the nodes that did not reply, or may have
// lost counts since the token was created. For a revoked token, createdAt is 0 and the token's
// first request takes its place.
func (t *Tracker) SignatureCounts(ctx context.Context, token string, createdAt int64) (list []SignatureCount, unreported []string) {
	totals := map[state.ID]SignatureCount{}
	incompleteUntil := map[string]int64{}
	queryAllNodes(ctx, t, request{Signatures: &signaturesRequest{t.config.State().Index(), token}}, func(node string, r signaturesReply, err error) {
		incompleteUntil[node] = r.IncompleteUntil
		if err != nil {
			incompleteUntil[node] = math.MaxInt64
		}
		createdAt = earlierNonzero(createdAt, r.FirstSeenAt)
		for _, row := range r.Rows {
			total := totals[row.Domain]
			totals[row.Domain] = SignatureCount{Domain: row.Domain, Signatures: total.Signatures + row.Signatures, LastSignedAt: max(total.LastSignedAt, row.LastSignedAt)}
		}
	})
	for node, until := range incompleteUntil {
		if until > cmp.Or(createdAt, t.now()-retentionPeriod) {
			unreported = append(unreported, node)
		}
	}
	slices.Sort(unreported)
	return slices.SortedFunc(maps.Values(totals), SignatureCount.compare), unreported
}

// compare orders counts by descending number of signatures, and then by domain.
func (s SignatureCount) compare(other SignatureCount) int {
	return cmp.Or(cmp.Compare(other.Signatures, s.Signatures), cmp.Compare(s.Domain.String(), other.Domain.String()))
}
