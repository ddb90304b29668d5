package keyusage

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"

	"authd/cluster/state"
)

// maxSignedRows bounds the domains of one reply, some 30 bytes each.
const maxSignedRows = 1 << 16

// SignedFor is how many signatures nodes made for an access token with the keys of a domain, and when they made the last one.
type SignatureCount struct {
	_            struct{} `cbor:",toarray"`
	Domain       state.ID
	Signatures   uint64
	LastSignedAt int64
}

// signedAsk asks what a node signed for an access token.
type signedAsk struct {
	Index uint64 `cbor:"1,keyasint"` // to have been applied before the answer
	Token string `cbor:"2,keyasint"`
}

type signedReply struct {
	Rows            []SignatureCount `cbor:"1,keyasint"`
	FirstSeenAt     int64            `cbor:"2,keyasint"` // the token's first request here; 0: none is known
	IncompleteUntil int64            `cbor:"3,keyasint"` // counts from before then may be gone
}

// tellSigned says what this node signed for a token.
func (e *Tracker) tellSigned(ctx context.Context, a signedAsk) (r signedReply, err error) {
	if err := e.whole(ctx, a.Index); err != nil {
		return r, err
	}
	for share := range e.handed {
		e.signedIn(share, a.Token, &r)
	}
	slices.SortFunc(r.Rows, SignatureCount.compare)
	if len(r.Rows) > maxSignedRows {
		r.Rows, r.IncompleteUntil = r.Rows[:maxSignedRows], math.MaxInt64
	}
	return r, nil
}

func (e *Tracker) signedIn(share int, token string, r *signedReply) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, g := range e.gaps {
		r.IncompleteUntil = max(r.IncompleteUntil, g.Until)
	}
	for id, list := range e.handed[share] {
		one := SignatureCount{Domain: id}
		for _, h := range list {
			if h.Signatures > 0 && e.signers.list[h.Signer].Token == token {
				one.Signatures, one.LastSignedAt = one.Signatures+h.Signatures, max(one.LastSignedAt, h.At)
				r.FirstSeenAt = earlier(r.FirstSeenAt, e.signers.lives[h.Signer].FirstSeenAt)
			}
		}
		if one.Signatures > 0 {
			r.Rows = append(r.Rows, one)
		}
	}
}

// SignedBy says what all nodes signed for an access token whose mail servers have no keys. unheard are nodes that did not answer, or may have
// lost counts since the token was made; 0: it is revoked, so since its first request.
func (e *Tracker) SignatureCounts(ctx context.Context, token string, made int64) (list []SignatureCount, silent []string) {
	sums, lost := map[state.ID]SignatureCount{}, map[string]int64{}
	askAll(ctx, e, question{Signatures: &signedAsk{e.c.State().Index(), token}}, func(node string, r signedReply, err error) {
		if lost[node] = r.IncompleteUntil; err != nil {
			lost[node] = math.MaxInt64
		}
		made = earlier(made, r.FirstSeenAt)
		for _, row := range r.Rows {
			sum := sums[row.Domain]
			sums[row.Domain] = SignatureCount{Domain: row.Domain, Signatures: sum.Signatures + row.Signatures, LastSignedAt: max(sum.LastSignedAt, row.LastSignedAt)}
		}
	})
	for node, until := range lost {
		if until > cmp.Or(made, e.now()-usageKept) {
			silent = append(silent, node)
		}
	}
	slices.Sort(silent)
	return slices.SortedFunc(maps.Values(sums), SignatureCount.compare), silent
}

// compare puts the domain with the most signatures first.
func (s SignatureCount) compare(o SignatureCount) int {
	return cmp.Or(cmp.Compare(o.Signatures, s.Signatures), cmp.Compare(s.Domain.String(), o.Domain.String()))
}
