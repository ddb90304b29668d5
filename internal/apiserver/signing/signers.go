package signing

import (
	"cmp"
	"context"
	"slices"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/request"
)

// These limits say how long a mail server may be silent or behind before operators are told, in
// seconds. A working one polls every twenty seconds.
const (
	maxSignerSilence = 120
	maxSignerLag     = 600
)

// recordContact completes c with the caller's identity, and records it if that is a mail server.
func (a *API) recordContact(ctx context.Context, c cluster.SignerContact) {
	caller := request.FromContext(ctx).Caller
	if caller.Role != accounts.RoleSigner {
		return
	}
	c.TokenID = caller.ID
	c.LastRequestAt = a.Now().Unix()
	if caller.Token.Tenant == "" {
		c.Address = caller.ClientAddr
	}
	a.Replica.RecordSigner(c)
}

// ListSigners returns the mail servers that are tracked, run on a node or have contacted one,
// those with problems first. It omits those whose tokens were revoked.
func ListSigners(st state.State, members []cluster.MemberStatus, now int64) []api.Signer {
	type signerKey struct {
		token   *accounts.AccessToken
		address string
	}
	contacts := make(map[signerKey]cluster.SignerContact)
	for t := range st.Accounts().Tokens() {
		c := cluster.SignerContact{Polls: shouldHavePolled(t, members, now)}
		if !t.Tracked && !c.Polls {
			continue
		}
		if t.Cursor != 0 {
			c.SyncedAt = st.UnixTime(t.Cursor)
		}
		contacts[signerKey{token: t}] = c
	}
	for _, m := range members {
		for _, c := range m.Signers {
			t, ok := st.Accounts().Token(c.TokenID)
			if !ok {
				continue
			}
			key := signerKey{token: t}
			if _, isMilter := t.MilterNode(); isMilter {
				c.Address = t.Note // each node sees another of its addresses
			} else if !t.Tracked {
				key.address = c.Address
			}
			contacts[key] = c.Merge(contacts[key])
		}
	}
	list := make([]api.Signer, 0, len(contacts))
	for key, c := range contacts {
		t := key.token
		list = append(list, api.Signer{
			Name:          cmp.Or(t.Signer, t.Tenant, c.Address, t.Note, t.ID),
			TokenID:       t.ID,
			TokenNote:     t.Note,
			Tenant:        t.Tenant,
			Tracked:       t.Tracked,
			State:         signerState(st, t, c, now),
			LastRequestAt: request.UnixTimeOrNil(c.LastRequestAt),
			SyncedAt:      request.UnixTimeOrNil(c.SyncedAt),
		})
	}
	order := []api.SignerState{api.SignerSilent, api.SignerBehind, api.SignerCurrent, api.SignerOnDemand}
	slices.SortFunc(list, func(a, b api.Signer) int {
		return cmp.Or(
			cmp.Compare(a.Tenant, b.Tenant), // tenants must not crowd out the platform's servers
			slices.Index(order, a.State)-slices.Index(order, b.State),
			cmp.Compare(a.Name, b.Name),
			cmp.Compare(a.TokenID, b.TokenID),
		)
	})
	return list
}

// shouldHavePolled reports whether t belongs to the milter of a node that has run for a while.
// Nodes forget their contacts in a reboot, so a milter that then fails to start is never seen.
func shouldHavePolled(t *accounts.AccessToken, members []cluster.MemberStatus, now int64) bool {
	node, isMilter := t.MilterNode()
	isNew := now-t.CreatedAt <= maxSignerLag
	return isMilter && !isNew && slices.ContainsFunc(members, func(m cluster.MemberStatus) bool {
		return m.ID == node && m.Uptime.Seconds() > maxSignerSilence
	})
}

func signerState(st state.State, t *accounts.AccessToken, c cluster.SignerContact, now int64) api.SignerState {
	follows := c.Polls && c.SyncedAt != 0
	delaysRevocations := t.Tracked && t.Cursor <= st.Watermarks().LastRetired
	lags := now-max(c.SyncedAt, t.CreatedAt) > maxSignerLag
	switch {
	case c.Polls && now-c.LastRequestAt > maxSignerSilence:
		return api.SignerSilent
	case lags && (follows || delaysRevocations):
		return api.SignerBehind
	case c.Polls || t.Tracked:
		return api.SignerCurrent
	}
	return api.SignerOnDemand
}
