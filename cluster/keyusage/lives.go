package keyusage

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"authd/cluster/state"
)

// SignerState is what all nodes know of a mail server.
type SignerState struct {
	Signer Signer
	SignerLife
}

type signersReply struct {
	Signers []Signer     `cbor:"1,keyasint"`
	Lives   []SignerLife `cbor:"2,keyasint"`
}

// NoteSigner notes a request of a mail server. current is until when it knows all changes of the keys that sign, in seconds
// since 1970; 0: the request does not say that.
func (e *Record) NoteSigner(s Signer, current int64) {
	now := e.now()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.latest = max(e.latest, now)
	if number, ok := e.signers.number(s); ok {
		e.signers.lives[number].add(SignerLife{SeenAt: now, CurrentAt: min(current, now), FirstAt: now})
	}
}

// tellSigners lists the mail servers that this node knows.
func (e *Record) tellSigners() (r signersReply) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i, s := range e.signers.list {
		if s != (Signer{}) {
			r.Signers, r.Lives = append(r.Signers, s), append(r.Lives, e.signers.lives[i])
		}
	}
	return r
}

// Signers asks every serving node which mail servers it has heard of in the last 70 days. A server that came with a new token
// after its old one ended is there once. silent are nodes that did not
// answer within a few seconds.
func (e *Record) Signers(ctx context.Context) (list []SignerState, silent []string) {
	all := make(map[Signer]SignerLife)
	askAll(ctx, e, question{}, func(node string, r signersReply, err error) {
		if err != nil || len(r.Signers) != len(r.Lives) {
			silent = append(silent, node)
			return
		}
		for i, s := range r.Signers {
			life := all[s]
			life.add(r.Lives[i])
			all[s] = life
		}
	})
	machine := e.c.Machine()
	for s := range replacedSigners(machine, all) {
		if !validToken(machine, s.Token) { // otherwise two mail servers may have the same name, which people should see
			delete(all, s)
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(all), Signer.Compare) {
		list = append(list, SignerState{s, all[s]})
	}
	slices.Sort(silent)
	return list, silent
}

// replacedSigners are the mail servers that have a newer token now, given when each was heard of. An emergency must not
// wait for them.
//
// A name is enough to know a mail server again, because each has its own. An address is not: several may share one, each
// with a token of its own. So there, the old token must be invalid, and the new one must come after its last request.
func replacedSigners(m state.Machine, all map[Signer]SignerLife) map[Signer]bool {
	type host struct {
		name    string
		address netip.Addr
	}
	latest, newest := make(map[host]Signer, len(all)), make(map[host]Signer, len(all)) // by the last and by the first request
	for s, life := range all {
		of := host{s.Name, s.Address}
		if o, ok := latest[of]; !s.Others && (!ok || life.SeenAt > all[o].SeenAt) {
			latest[of] = s
		}
		if o, ok := newest[of]; !ok || life.FirstAt > all[o].FirstAt {
			newest[of] = s
		}
	}
	replaced := make(map[Signer]bool)
	for s, life := range all {
		of := host{s.Name, s.Address}
		now, ok := latest[of]
		if !ok || s.Others || life.SeenAt >= all[now].SeenAt || s.Token == now.Token {
			continue
		}
		if s.Name != "" || !validToken(m, s.Token) && newest[of] != s && all[newest[of]].FirstAt >= life.SeenAt {
			replaced[s] = true
		}
	}
	return replaced
}

func validToken(m state.Machine, id string) bool {
	token, ok := m.Accounts().Token(id)
	return ok && (token.ExpiresAt == 0 || token.ExpiresAt > m.Time())
}

// lifeFor says when a mail server was heard of, as far as one domain is concerned. used is its last request about that domain's keys.
// last is its last request of any kind.
//
// For a server without a name, any request shows that it ran beside a newer one. For a server with a name, only used counts. Two
// servers may have the same name by mistake, and a request of one must not hide that the other still signs with a key.
func lifeFor(s Signer, first, last, used int64) SignerLife {
	if s.Name != "" {
		last = 0
	}
	return SignerLife{FirstAt: first, SeenAt: max(last, used)}
}

// withoutReplaced leaves out mail servers that have a newer token now.
func withoutReplaced(m state.Machine, list []SignerSeen) []SignerSeen {
	all := make(map[Signer]SignerLife, len(list))
	for _, s := range list {
		all[s.Signer] = lifeFor(s.Signer, s.First, s.Last, max(s.At, s.Later))
	}
	replaced := replacedSigners(m, all)
	return slices.DeleteFunc(list, func(s SignerSeen) bool { return replaced[s.Signer] })
}

// dropReplaced is withoutReplaced for all that mail servers got of one domain. lives is when each was heard of.
func dropReplaced(m state.Machine, by map[Signer][]handed, lives map[Signer]SignerLife) {
	all := make(map[Signer]SignerLife, len(by))
	for s, list := range by {
		var used int64
		for _, h := range list {
			used = max(used, h.At)
		}
		all[s] = lifeFor(s, lives[s].FirstAt, lives[s].SeenAt, used)
	}
	for s := range replacedSigners(m, all) {
		delete(by, s)
	}
}
