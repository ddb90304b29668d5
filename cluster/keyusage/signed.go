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
type SignedFor struct {
	_          struct{} `cbor:",toarray"`
	Domain     state.ID
	Signatures uint64
	At         int64
}

// signedAsk asks what a node signed for an access token.
type signedAsk struct {
	Index uint64 `cbor:"1,keyasint"` // to have been applied before the answer
	Token string `cbor:"2,keyasint"`
}

type signedReply struct {
	Rows  []SignedFor `cbor:"1,keyasint"`
	First int64       `cbor:"2,keyasint"` // the token's first request here; 0: none is known
	Lost  int64       `cbor:"3,keyasint"` // counts from before then may be gone
}

// tellSigned says what this node signed for a token.
func (e *Record) tellSigned(ctx context.Context, a signedAsk) (r signedReply, err error) {
	if err := e.whole(ctx, a.Index); err != nil {
		return r, err
	}
	for share := range e.handed {
		e.signedIn(share, a.Token, &r)
	}
	slices.SortFunc(r.Rows, SignedFor.compare)
	if len(r.Rows) > maxSignedRows {
		r.Rows, r.Lost = r.Rows[:maxSignedRows], math.MaxInt64
	}
	return r, nil
}

func (e *Record) signedIn(share int, token string, r *signedReply) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, g := range e.gaps {
		r.Lost = max(r.Lost, g.Until)
	}
	for id, list := range e.handed[share] {
		one := SignedFor{Domain: id}
		for _, h := range list {
			if h.Signed > 0 && e.signers.list[h.Signer].Token == token {
				one.Signatures, one.At = one.Signatures+h.Signed, max(one.At, h.At)
				r.First = earlier(r.First, e.signers.lives[h.Signer].FirstAt)
			}
		}
		if one.Signatures > 0 {
			r.Rows = append(r.Rows, one)
		}
	}
}

// SignedBy says what all nodes signed for an access token whose mail servers have no keys. unheard are nodes that did not answer, or may have
// lost counts since the token was made; 0: it is revoked, so since its first request.
func (e *Record) SignedBy(ctx context.Context, token string, made int64) (list []SignedFor, silent []string) {
	sums, lost := map[state.ID]SignedFor{}, map[string]int64{}
	askAll(ctx, e, question{Signed: &signedAsk{e.c.Machine().Index(), token}}, func(node string, r signedReply, err error) {
		if lost[node] = r.Lost; err != nil {
			lost[node] = math.MaxInt64
		}
		made = earlier(made, r.First)
		for _, row := range r.Rows {
			sum := sums[row.Domain]
			sums[row.Domain] = SignedFor{Domain: row.Domain, Signatures: sum.Signatures + row.Signatures, At: max(sum.At, row.At)}
		}
	})
	for node, until := range lost {
		if until > cmp.Or(made, e.now()-usageKept) {
			silent = append(silent, node)
		}
	}
	slices.Sort(silent)
	return slices.SortedFunc(maps.Values(sums), SignedFor.compare), silent
}

// compare puts the domain with the most signatures first.
func (s SignedFor) compare(o SignedFor) int {
	return cmp.Or(cmp.Compare(o.Signatures, s.Signatures), cmp.Compare(s.Domain.String(), o.Domain.String()))
}
