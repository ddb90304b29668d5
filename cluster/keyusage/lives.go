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
func (e *Tracker) RecordSignerRequest(s Signer, current int64) {
	now := e.now()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.latest = max(e.latest, now)
	if number, ok := e.signers.number(s); ok {
		e.signers.lives[number].add(SignerActivity{LastSeenAt: now, SyncedAt: min(current, now), FirstSeenAt: now})
	}
}

// tellSigners lists the mail servers that this node knows.
func (e *Tracker) tellSigners() (r signersReply) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i, s := range e.signers.list {
		if s != (Signer{}) {
			r.Signers, r.Activity = append(r.Signers, s), append(r.Activity, e.signers.lives[i])
		}
	}
	return r
}

// Signers asks every serving node which mail servers it has heard of in the last 70 days. A server that came with a new token
// after its old one ended is there once. silent are nodes that did not
// answer within a few seconds.
func (e *Tracker) Signers(ctx context.Context) (list []SignerStatus, silent []string) {
	all := make(map[Signer]SignerActivity)
	askAll(ctx, e, question{}, func(node string, r signersReply, err error) {
		if err != nil || len(r.Signers) != len(r.Activity) {
			silent = append(silent, node)
			return
		}
		for i, s := range r.Signers {
			life := all[s]
			life.add(r.Activity[i])
			all[s] = life
		}
	})
	machine := e.c.State()
	for s := range replacedSigners(machine, all) {
		if !validToken(machine, s.Token) { // otherwise two mail servers may have the same name, which people should see
			delete(all, s)
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(all), Signer.Compare) {
		list = append(list, SignerStatus{s, all[s]})
	}
	slices.Sort(silent)
	return list, silent
}

// replacedSigners are the mail servers that have a newer token now, given when each was heard of. An emergency must not
// wait for them.
//
// A name is enough to know a mail server again, because each has its own. An address is not: several may share one, each
// with a token of its own. So there, the old token must be invalid, and the new one must come after its last request.
func replacedSigners(m state.State, all map[Signer]SignerActivity) map[Signer]bool {
	type host struct {
		name    string
		address netip.Addr
	}
	latest, newest := make(map[host]Signer, len(all)), make(map[host]Signer, len(all)) // by the last and by the first request
	for s, life := range all {
		of := host{s.Name, s.Address}
		if o, ok := latest[of]; !s.Overflow && (!ok || life.LastSeenAt > all[o].LastSeenAt) {
			latest[of] = s
		}
		if o, ok := newest[of]; !ok || life.FirstSeenAt > all[o].FirstSeenAt {
			newest[of] = s
		}
	}
	replaced := make(map[Signer]bool)
	for s, life := range all {
		of := host{s.Name, s.Address}
		now, ok := latest[of]
		if !ok || s.Overflow || life.LastSeenAt >= all[now].LastSeenAt || s.Token == now.Token {
			continue
		}
		if s.Name != "" || !validToken(m, s.Token) && newest[of] != s && all[newest[of]].FirstSeenAt >= life.LastSeenAt {
			replaced[s] = true
		}
	}
	return replaced
}

func validToken(m state.State, id string) bool {
	token, ok := m.Accounts().Token(id)
	return ok && (token.ExpiresAt == 0 || token.ExpiresAt > m.Time())
}

// lifeFor says when a mail server was heard of, as far as one domain is concerned. used is its last request about that domain's keys.
// last is its last request of any kind.
//
// For a server without a name, any request shows that it ran beside a newer one. For a server with a name, only used counts. Two
// servers may have the same name by mistake, and a request of one must not hide that the other still signs with a key.
func lifeFor(s Signer, first, last, used int64) SignerActivity {
	if s.Name != "" {
		last = 0
	}
	return SignerActivity{FirstSeenAt: first, LastSeenAt: max(last, used)}
}

// withoutReplaced leaves out mail servers that have a newer token now.
func withoutReplaced(m state.State, list []SignerFetch) []SignerFetch {
	all := make(map[Signer]SignerActivity, len(list))
	for _, s := range list {
		all[s.Signer] = lifeFor(s.Signer, s.FirstRequestAt, s.LastRequestAt, max(s.FetchedAt, s.SwitchedAt))
	}
	replaced := replacedSigners(m, all)
	return slices.DeleteFunc(list, func(s SignerFetch) bool { return replaced[s.Signer] })
}

// dropReplaced is withoutReplaced for all that mail servers got of one domain. lives is when each was heard of.
func dropReplaced(m state.State, by map[Signer][]handed, lives map[Signer]SignerActivity) {
	all := make(map[Signer]SignerActivity, len(by))
	for s, list := range by {
		var used int64
		for _, h := range list {
			used = max(used, h.At)
		}
		all[s] = lifeFor(s, lives[s].FirstSeenAt, lives[s].LastSeenAt, used)
	}
	for s := range replacedSigners(m, all) {
		delete(by, s)
	}
}
