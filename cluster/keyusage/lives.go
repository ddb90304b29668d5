package keyusage

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"authd/cluster/state"
)

// SignerState is what all nodes know of a mail server.
type SignerStatus struct {
	Signer Signer
	SignerActivity
}

type signersReply struct {
	Signers  []Signer         `cbor:"1,keyasint"`
	Activity []SignerActivity `cbor:"2,keyasint"`
}

// NoteSigner notes a request of a mail server. current is until when it knows all changes of the keys that sign, in seconds
// since 1970; 0: the request does not say that.
func (t *Tracker) RecordSignerRequest(s Signer, syncedAt int64) {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.latestTime = max(t.latestTime, now)
	if number, ok := t.signers.numberFor(s); ok {
		t.signers.activities[number].merge(SignerActivity{LastSeenAt: now, SyncedAt: min(syncedAt, now), FirstSeenAt: now})
	}
}

// tellSigners lists the mail servers that this node knows.
func (t *Tracker) handleSignersRequest() (r signersReply) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, s := range t.signers.byNumber {
		if s != (Signer{}) {
			r.Signers, r.Activity = append(r.Signers, s), append(r.Activity, t.signers.activities[i])
		}
	}
	return r
}

// Signers asks every serving node which mail servers it has heard of in the last 70 days. A server that came with a new token
// after its old one ended is there once. silent are nodes that did not
// answer within a few seconds.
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
	for s := range replacedSigners(st, all) {
		if !isValidToken(st, s.Token) { // otherwise two mail servers may have the same name, which people should see
			delete(all, s)
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(all), Signer.Compare) {
		list = append(list, SignerStatus{s, all[s]})
	}
	slices.Sort(unreachable)
	return list, unreachable
}

// replacedSigners are the mail servers that have a newer token now, given when each was heard of. An emergency must not
// wait for them.
//
// A name is enough to know a mail server again, because each has its own. An address is not: several may share one, each
// with a token of its own. So there, the old token must be invalid, and the new one must come after its last request.
func replacedSigners(st state.State, all map[Signer]SignerActivity) map[Signer]bool {
	type host struct {
		name    string
		address netip.Addr
	}
	lastSeen, newest := make(map[host]Signer, len(all)), make(map[host]Signer, len(all)) // by the last and by the first request
	for s, activity := range all {
		h := host{s.Name, s.Address}
		if other, ok := lastSeen[h]; !s.Overflow && (!ok || activity.LastSeenAt > all[other].LastSeenAt) {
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
		if !ok || s.Overflow || activity.LastSeenAt >= all[successor].LastSeenAt || s.Token == successor.Token {
			continue
		}
		if s.Name != "" || !isValidToken(st, s.Token) && newest[h] != s && all[newest[h]].FirstSeenAt >= activity.LastSeenAt {
			replaced[s] = true
		}
	}
	return replaced
}

func isValidToken(st state.State, id string) bool {
	token, ok := st.Accounts().Token(id)
	return ok && (token.ExpiresAt == 0 || token.ExpiresAt > st.Time())
}

// lifeFor says when a mail server was heard of, as far as one domain is concerned. used is its last request about that domain's keys.
// last is its last request of any kind.
//
// For a server without a name, any request shows that it ran beside a newer one. For a server with a name, only used counts. Two
// servers may have the same name by mistake, and a request of one must not hide that the other still signs with a key.
func activityForDomain(s Signer, first, last, lastKeyRequest int64) SignerActivity {
	if s.Name != "" {
		last = 0
	}
	return SignerActivity{FirstSeenAt: first, LastSeenAt: max(last, lastKeyRequest)}
}

// withoutReplaced leaves out mail servers that have a newer token now.
func removeReplacedSigners(st state.State, list []SignerFetch) []SignerFetch {
	all := make(map[Signer]SignerActivity, len(list))
	for _, s := range list {
		all[s.Signer] = activityForDomain(s.Signer, s.FirstRequestAt, s.LastRequestAt, max(s.FetchedAt, s.SwitchedAt))
	}
	replaced := replacedSigners(st, all)
	return slices.DeleteFunc(list, func(s SignerFetch) bool { return replaced[s.Signer] })
}

// dropReplaced is withoutReplaced for all that mail servers got of one domain. lives is when each was heard of.
func deleteReplacedSigners(st state.State, bySigner map[Signer][]delivery, activities map[Signer]SignerActivity) {
	all := make(map[Signer]SignerActivity, len(bySigner))
	for s, list := range bySigner {
		var lastKeyRequest int64
		for _, d := range list {
			lastKeyRequest = max(lastKeyRequest, d.At)
		}
		all[s] = activityForDomain(s, activities[s].FirstSeenAt, activities[s].LastSeenAt, lastKeyRequest)
	}
	for s := range replacedSigners(st, all) {
		delete(bySigner, s)
	}
}
