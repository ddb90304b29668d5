package keyusage

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"authd/cluster/state"
)

// A SignerStatus is a signer and its activity, merged from all nodes.
type SignerStatus struct {
	Signer Signer
	SignerActivity
}

type signersReply struct {
	Signers  []Signer         `cbor:"1,keyasint"`
	Activity []SignerActivity `cbor:"2,keyasint"`
}

// RecordSignerRequest records a request from signer s. The argument syncedAt is the Unix time up to
// which the signer knows all changes of active keys, or 0 if the request does not indicate that.
func (t *Tracker) RecordSignerRequest(s Signer, syncedAt int64) {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if number, ok := t.signers.numberFor(s); ok {
		t.signers.activities[number].merge(SignerActivity{LastSeenAt: now, KeyChangesSyncedAt: min(syncedAt, now), FirstSeenAt: now})
	}
}

// handleSignersRequest returns the signers that this node knows.
func (t *Tracker) handleSignersRequest() (r signersReply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, s := range t.signers.byNumber {
		if s != (Signer{}) {
			r.Signers = append(r.Signers, s)
			r.Activity = append(r.Activity, t.signers.activities[i])
		}
	}
	return r
}

// Signers returns the signers that any serving node has seen in the last 70 days. A signer that
// replaced an invalid token with a new one is listed once. The second result lists the nodes that
// did not reply within a few seconds.
func (t *Tracker) Signers(ctx context.Context) (list []SignerStatus, unreachable []string) {
	all := make(map[Signer]SignerActivity)
	queryAllNodes(ctx, t, request{}, func(node string, r signersReply, err error) {
		if err != nil || len(r.Signers) != len(r.Activity) {
			unreachable = append(unreachable, node)
			return
		}
		for i, s := range r.Signers {
			activity := all[s]
			activity.merge(r.Activity[i])
			all[s] = activity
		}
	})
	st := t.config.State()
	for s := range signersWithNewerToken(st, all) {
		if !isValidToken(st, s.TokenID) {
			// If both tokens are valid, two signers may share a name, which operators should see.
			delete(all, s)
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(all), Signer.Compare) {
		list = append(list, SignerStatus{s, all[s]})
	}
	slices.Sort(unreachable)
	return list, unreachable
}

// signersWithNewerToken returns the signers in all that have since moved to a newer token. An
// emergency rotation must not wait for them.
//
// A name identifies a signer, because names are unique. An address does not, because several
// signers with their own tokens may share one. An unnamed signer therefore counts as replaced only
// if its token is invalid and the new token first appeared after its last request.
func signersWithNewerToken(st state.State, all map[Signer]SignerActivity) map[Signer]bool {
	type host struct {
		name    string
		address netip.Addr
	}
	lastSeen, newest := make(map[host]Signer, len(all)), make(map[host]Signer, len(all)) // by last request and by first request
	for s, activity := range all {
		h := host{s.Name, s.Address}
		if other, ok := lastSeen[h]; !s.IsOverflowEntry && (!ok || activity.LastSeenAt > all[other].LastSeenAt) {
			lastSeen[h] = s
		}
		if other, ok := newest[h]; !ok || activity.FirstSeenAt > all[other].FirstSeenAt {
			newest[h] = s
		}
	}
	replaced := make(map[Signer]bool)
	for s, activity := range all {
		h := host{s.Name, s.Address}
		successor, ok := lastSeen[h]
		if !ok || s.IsOverflowEntry || activity.LastSeenAt >= all[successor].LastSeenAt || s.TokenID == successor.TokenID {
			continue
		}
		if s.Name != "" || !isValidToken(st, s.TokenID) && newest[h] != s && all[newest[h]].FirstSeenAt >= activity.LastSeenAt {
			replaced[s] = true
		}
	}
	return replaced
}

func isValidToken(st state.State, id string) bool {
	token, ok := st.Accounts().Token(id)
	return ok && (token.ExpiresAt == 0 || token.ExpiresAt > st.Time())
}

// activityForDomain returns a signer's activity as it applies to one domain. The arguments first
// and last are the times of its requests of any kind, and lastKeyRequest is that of its last
// request for the domain's keys.
//
// For an unnamed signer, any request shows that it ran alongside a newer one. For a named signer,
// only lastKeyRequest counts: two signers may share a name by mistake, and a request from one must
// not hide that the other still uses a key.
func activityForDomain(s Signer, first, last, lastKeyRequest int64) SignerActivity {
	if s.Name != "" {
		last = 0
	}
	return SignerActivity{FirstSeenAt: first, LastSeenAt: max(last, lastKeyRequest)}
}

// dropFetchesOfOldTokens removes from list, in place, the signers that have moved to a newer token.
func dropFetchesOfOldTokens(st state.State, list []SignerFetch) []SignerFetch {
	all := make(map[Signer]SignerActivity, len(list))
	for _, s := range list {
		all[s.Signer] = activityForDomain(s.Signer, s.FirstRequestAt, s.LastRequestAt, max(s.FetchedAt, s.NewerKeyFetchedAt))
	}
	replaced := signersWithNewerToken(st, all)
	return slices.DeleteFunc(list, func(s SignerFetch) bool { return replaced[s.Signer] })
}

// dropDeliveriesOfOldTokens is like [dropFetchesOfOldTokens] for the deliveries of one domain,
// grouped by signer.
func dropDeliveriesOfOldTokens(st state.State, bySigner map[Signer][]delivery, activities map[Signer]SignerActivity) {
	all := make(map[Signer]SignerActivity, len(bySigner))
	for s, list := range bySigner {
		var lastKeyRequest int64
		for _, d := range list {
			lastKeyRequest = max(lastKeyRequest, d.At)
		}
		all[s] = activityForDomain(s, activities[s].FirstSeenAt, activities[s].LastSeenAt, lastKeyRequest)
	}
	for s := range signersWithNewerToken(st, all) {
		delete(bySigner, s)
	}
}
