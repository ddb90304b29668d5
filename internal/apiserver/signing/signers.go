package signing

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"net/http"
	"regexp"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/accounts"
)

// These limits say how long a mail server may be silent or behind before operators are told, in
// seconds. A working one polls at least every twenty seconds, and an agent whose token was revoked
// every minute.
const (
	maxSignerSilence = 120
	maxSignerLag     = 600
)

// markTimeout limits how long a mail server's request waits for the cluster to record that its
// token polls for changes of keys. That is recorded only for the token's first poll.
const markTimeout = time.Second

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
	} else {
		c.Unsigned = nil // a tenant must not write to the operator's status
	}
	a.LocalNode.RecordSigner(c)
	if c.Polls && c.Address != "" && !caller.Token.Polls {
		// Keys must flow without a quorum too. If this fails, the next request tries again.
		ctx, cancel := context.WithTimeout(ctx, markTimeout)
		defer cancel()
		_, _, _ = a.Writer.LocalNode.Propose(ctx, caller.Actor(""), accounts.MarkTokenPolling{ID: caller.ID})
	}
}

// RefusedContact returns the contact to record for r, whose token st has refused. It returns false
// unless r polls the feed with a revoked signer token of the platform.
func RefusedContact(st state.State, r *http.Request, now time.Time) (c cluster.SignerContact, ok bool) {
	if r.URL.Path != feedPath || r.URL.Query().Get("wait") == "0" {
		return c, false
	}
	hash := sha256.Sum256([]byte(request.BearerToken(r)))
	for _, t := range st.Accounts().SnapshotHeader().RevokedTokens {
		if t.Hash == hash && t.Role == accounts.RoleSigner && t.Tenant == "" {
			return cluster.SignerContact{
				TokenID:       t.ID,
				Address:       request.Source(r),
				LastRequestAt: now.Unix(),
				Polls:         true,
				IsRefused:     true,
			}, true
		}
	}
	return c, false
}

// ListRefusedSigners returns the sorted addresses of the mail servers that still poll with a revoked
// token, by the token's ID.
func ListRefusedSigners(members []cluster.MemberStatus, now int64) map[string][]string {
	return addressesByToken(members, func(c cluster.SignerContact) bool {
		return c.IsRefused && now-c.LastRequestAt <= maxSignerSilence
	})
}

// ListRevokedSigners returns the sorted addresses of the platform's mail servers that have recently
// used a token which is now revoked, by the token's ID. Unlike [ListRefusedSigners], it includes
// mail servers that no node has refused yet, and those that never poll for changes, whose refusals
// the nodes do not record.
func ListRevokedSigners(st state.State, members []cluster.MemberStatus, now int64) map[string][]string {
	const maxOnDemandSilence = 3600 // in seconds; such a server calls only when it has mail
	revoked := st.Accounts().SnapshotHeader().RevokedTokens
	return addressesByToken(members, func(c cluster.SignerContact) bool {
		limit := int64(maxOnDemandSilence)
		if c.Polls {
			limit = maxSignerSilence
		}
		isItsToken := func(t accounts.AccessToken) bool { return t.ID == c.TokenID }
		return c.Address != "" && now-c.LastRequestAt <= limit && slices.ContainsFunc(revoked, isItsToken)
	})
}

// addressesByToken returns the sorted addresses of the contacts that match, by their token's ID.
func addressesByToken(members []cluster.MemberStatus, match func(cluster.SignerContact) bool) map[string][]string {
	addresses := make(map[string][]string)
	for _, m := range members {
		for _, c := range m.Signers {
			if match(c) {
				addresses[c.TokenID] = append(addresses[c.TokenID], c.Address)
			}
		}
	}
	for id, list := range addresses {
		slices.Sort(list)
		addresses[id] = slices.Compact(list)
	}
	return addresses
}

// originPattern matches the text with which an agent may say where unsigned mail came from: an
// address, a domain or a short phrase.
var originPattern = regexp.MustCompile(`^[\w .:'-]{1,253}$`)

// parseUnsignedMail parses an agent's report on the mail that it could not sign. The report comes
// with a request for keys, which must not fail because of it. So parseUnsignedMail drops whatever
// it does not understand, such as the causes that a later release adds.
func parseUnsignedMail(text string) (list []api.UnsignedMail) {
	if err := json.Unmarshal([]byte(text), &list); err != nil {
		return nil
	}
	causes := []api.UnsignedCause{api.UnsignedClientDeferred, api.UnsignedForwardedDeferred, api.UnsignedDomainDeferred}
	return slices.DeleteFunc(list, func(u api.UnsignedMail) bool {
		return !slices.Contains(causes, u.Cause) || !originPattern.MatchString(u.LastOrigin)
	})
}

// recentUnsignedMail returns what is still recent in the last report of c.
func recentUnsignedMail(c cluster.SignerContact, now int64) (list []api.UnsignedMail) {
	for _, u := range c.Unsigned {
		u.AgeSeconds += max(0, now-c.LastRequestAt)
		if u.IsRecent() {
			list = append(list, u)
		}
	}
	return list
}

// ListSigners returns the mail servers that have ever polled or have contacted a node, those with
// problems first. It omits those whose tokens were revoked.
func ListSigners(st state.State, members []cluster.MemberStatus, now int64) []api.Signer {
	type signerKey struct {
		token   *accounts.AccessToken
		address string
	}
	contacts := make(map[signerKey]cluster.SignerContact)
	isSeen := make(map[string]bool) // by ID, for the tokens with which a known server polls
	for _, m := range members {
		for _, c := range m.Signers {
			t, ok := st.Accounts().Token(c.TokenID)
			if !ok {
				continue
			}
			key := signerKey{t, c.Address}
			contacts[key] = c.Merge(contacts[key])
			isSeen[t.ID] = isSeen[t.ID] || c.Polls
		}
	}
	// Nodes forget their contacts in a restart, but a working server soon returns.
	hadTime := slices.ContainsFunc(members, func(m cluster.MemberStatus) bool {
		return m.Uptime.Seconds() > maxSignerSilence
	})
	for t := range st.Accounts().Tokens() {
		if t.Polls && !isSeen[t.ID] && hadTime {
			contacts[signerKey{token: t}] = cluster.SignerContact{Polls: true}
		}
	}
	list := make([]api.Signer, 0, len(contacts))
	for key, c := range contacts {
		t := key.token
		list = append(list, api.Signer{
			Name:          cmp.Or(t.Tenant, c.Address, t.Note, t.ID),
			TokenID:       t.ID,
			TokenNote:     t.Note,
			Tenant:        t.Tenant,
			State:         signerState(t, c, now),
			LastRequestAt: request.UnixTimeOrNil(c.LastRequestAt),
			SyncedAt:      request.UnixTimeOrNil(c.SyncedAt),
			Unsigned:      recentUnsignedMail(c, now),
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

func signerState(t *accounts.AccessToken, c cluster.SignerContact, now int64) api.SignerState {
	follows := c.Polls && c.SyncedAt != 0
	lags := now-max(c.SyncedAt, t.CreatedAt) > maxSignerLag
	switch {
	case c.Polls && now-c.LastRequestAt > maxSignerSilence:
		return api.SignerSilent
	case lags && follows:
		return api.SignerBehind
	case c.Polls:
		return api.SignerCurrent
	}
	return api.SignerOnDemand
}
